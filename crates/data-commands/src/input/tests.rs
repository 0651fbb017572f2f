//! Tests of parsing whole input files, such as CSV and JSON files, into records.

use super::*;
use proptest::prelude::*;

#[derive(Debug, Default, PartialEq)]
struct ParsedFileOutput {
    /// The parsed records, each formatted as `KEY VALUE`, with `-` for a null key or value.
    records: Vec<String>,
    notes: String,
    error: String,
}

impl InputRecordSink for ParsedFileOutput {
    type Error = InputError;

    fn record(&mut self, entry: InputRecord<'_>) -> Result<(), InputError> {
        let text =
            |bytes: Option<&[u8]>| String::from_utf8_lossy(bytes.unwrap_or(b"-")).into_owned();
        self.records.push(format!("{} {}", text(entry.key), text(entry.value)));
        Ok(())
    }

    fn note(&mut self, text: &str) {
        self.notes += text;
    }
}

/// Reads a file both in one piece and byte by byte, and checks that the results are equal.
fn read(format: InputFormat, options: &InputOptions, file: impl AsRef<[u8]>) -> ParsedFileOutput {
    let [whole, cut] = [usize::MAX, 1].map(|piece_bytes| {
        let mut reader = InputFileReader::new(format, options);
        let mut found = ParsedFileOutput::default();
        let mut pieces = file.as_ref().chunks(piece_bytes);
        let outcome = pieces.try_for_each(|piece| reader.push_bytes(piece, &mut found));
        if let Err(error) = outcome.and_then(|()| reader.finish(&mut found)) {
            found.error = format!("{error}; {}; {}", error.cause, error.advice);
        }
        found
    });
    assert_eq!(whole, cut);
    whole
}

fn by(key: &str) -> InputOptions {
    InputOptions { key_field: Some(key.into()), ..InputOptions::default() }
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

const CLEAN: &str = "id,name\n007,\"Doe, Zoë\"\n2,\"two\nlines\"\n";
const RECORDS: [&str; 2] =
    [r#"007 {"id":"007","name":"Doe, Zoë"}"#, r#"2 {"id":"2","name":"two\nlines"}"#];

#[test]
fn csv_as_people_save_it_gives_the_records_of_the_clean_file() {
    let files: [(Vec<u8>, &str); _] = [
        (CLEAN.into(), ""),
        (format!("\u{feff}{}", CLEAN.replace('\n', "\r\n")).into(), ""),
        (CLEAN.trim_end().replace('\n', "\r").into(), ""),
        (utf16(&format!("\u{feff}{CLEAN}"), u16::to_be_bytes), ""),
        (utf16(&format!("\u{feff}{CLEAN}"), u16::to_le_bytes), ""),
        ("id;name\n007;Doe, Zoë\n\n  \n2;\"two\nlines\"\n;\n".into(), ""),
        ("id \tname\t\n007\tDoe, Zoë\t\n2\t\"two\nlines\"\t\n".into(), ""),
        ("id, name\n007, \"Doe, Zoë\" \n2, \"two\nlines\"\n".into(), "space after each"),
        (format!("Report\n\n{CLEAN}").into(), "title above line 3"),
        (format!("Report,\n,\n{CLEAN}").into(), "title above line 3"),
        (format!("{CLEAN}\u{feff}id,name\n").into(), "line 5 repeats"),
    ];
    for (file, note) in files {
        let found = read(InputFormat::Csv, &by("id"), &file);
        assert_eq!((found.records, &*found.error), (RECORDS.map(String::from).to_vec(), ""));
        assert!(found.notes.contains(note) && found.notes.is_empty() == note.is_empty(), "{note}");
    }
}

#[test]
fn an_ambiguous_csv_file_is_an_error_that_names_line_and_remedy() {
    let files: [(&[u8], usize, &str, &str); _] = [
        (b"a,b;c\nx,y;z\n", 0, "line 1 can be split", "--separator ';'"),
        (b"Report\na,b\nx,y\n", 0, "line 2 has a value in column 2", "--header-line 2"),
        (b"sep=;\na;b\nx;y\n", 0, "line 1 is not a row", "--header-line 2"),
        (b"sep=,\nname\nada\n", 0, "line 1 is not a row", "--separator"),
        (b"sep=:\na:b\nx:y\n", 0, "line 1 is not a row", "--separator"),
        (b"By,Ada\nOn,Monday\n\na,b,c\nx,y,z\n", 0, "line 4 has a value", "--header-line 4"),
        (b"ada,1\nbob,2\n", 0, "line 1 cannot be the header", "--columns"),
        (b"a,a\nx,y\n", 0, "line 1 cannot be the header", "two columns are called \"a\""),
        (b",b\n0,y\n", 0, "line 2 has a value in column 1", "--columns a,b,… --from-line 2"),
        (b"a,b\nx,y,\n", 0, "line 2 has 3 cells", "--columns"),
        (b"a,,c\nx,y,z\n", 0, "line 2 has a value in column 2", "--from-line 2"),
        (b"a,b\nx,y\nb,a\nw,v\n", 1, "line 3 is a header with another", "--header-line 3"),
        (b"a,b\nx,y\nz\n", 1, "line 3 has 1 cell", "--pad-rows"),
        (b"a,b\nx,y\nDoe, Jane,\n", 1, "line 3 has 3 cells", "quote"),
        (b"a,b\nx,y\nz,\"open\nv,w\n", 1, "line 3 has a quote that is not closed", "ends"),
        (b"a,b\nz,\"open\nv,\"w\"\n", 0, "line 2 has a quote that is not closed", "line 3"),
        (b"a,b\nx,K\xf6ln\n", 0, "line 2 is not UTF-8", "--encoding windows-1252"),
        (b"\x1f\x8b\x08\0\0", 0, "line 1", "unpack a compressed file"),
        (b"PK\x03\x04\x14\0", 0, "line 1", "spreadsheet"),
        (b"a\0\n\0x\0\n\0", 0, "line 1 contains NUL", "--encoding utf-16le"),
        (b"\0a\0\n\0x\0\n", 0, "line 1 contains NUL", "--encoding utf-16be"),
        (b"\xff\xfe\0\0a\0\0\0", 0, "line 1 contains NUL", "UTF-32"),
        (b"\xff\xfea\0\n\0x", 0, "line 2 is not UTF-16LE", "cut off"),
        (b"{\"a\":1,\"b\":2}\n", 0, "line 1 is not CSV", "--input jsonl"),
    ];
    for (file, records, start, remedy) in files {
        let found = read(InputFormat::Csv, &InputOptions::default(), file);
        assert!(found.error.starts_with(start) && found.error.contains(remedy), "{found:?}");
        assert_eq!(found.records.len(), records, "{found:?}");
    }
}

#[test]
fn flags_settle_what_a_csv_file_leaves_open() {
    let plain = InputOptions::default;
    let columns = Some(vec!["a".into(), "b".into()]);
    let unmarked = utf16("a,b\nö,\n", u16::to_le_bytes);
    let latin = || InputOptions { encoding: Encoding::for_label(b"latin1"), ..plain() };
    let cases: [(InputOptions, &[u8]); _] = [
        (InputOptions { separator: Some(b';'), ..plain() }, "a;b\nö;\n".as_bytes()),
        (InputOptions { header_line: Some(2), ..plain() }, "x,y\na,b\nö,\n".as_bytes()),
        (InputOptions { columns, from_line: 2, ..plain() }, "x,x\nö,\n".as_bytes()),
        (InputOptions { from_line: 3, ..plain() }, "a,b\n\"x,y,z\nö,\n".as_bytes()),
        (InputOptions { pads_rows: true, ..plain() }, "a,b\nö\n".as_bytes()),
        (latin(), b"a,b\n\xf6,\n"),
        (latin(), "\u{feff}a,b\nö,\n".as_bytes()),
        (InputOptions { encoding: Encoding::for_label(b"utf-16le"), ..plain() }, &unmarked),
    ];
    for (options, file) in cases {
        let found = read(InputFormat::Csv, &options, file);
        assert_eq!(found.records, [r#"- {"a":"ö","b":""}"#], "{options:?} {found:?}");
    }
}

/// Returns the values of column `b`, as JSON.
fn column_b(found: &ParsedFileOutput) -> String {
    let values = found.records.iter().map(|record| {
        let object: serde_json::Value =
            serde_json::from_str(record.split_once(' ').unwrap().1).unwrap();
        object["b"].to_string()
    });
    values.collect::<Vec<_>>().join(" ")
}

#[test]
fn quotes_in_a_file_with_tabs_join_no_rows_in_silence() {
    let as_text = InputOptions { quote: Some(CsvQuoteCharacter::None), ..by("a") };
    for cells in [
        &["\"We came, early.", "No, nobody.", "So, we left.\"", "End"][..],
        &["Oslo", "\"", "\"", "Rome"],
        &["\"Heroes\" (live)", "Low"],
        &["\"Open", "Low"],
    ] {
        let rows = cells.iter().map(|cell| format!("1\t{cell}\n"));
        let file = format!("a\tb\n{}", rows.collect::<String>());
        let found = read(InputFormat::Csv, &by("a"), &file);
        assert!(
            found.error.contains("quotes are ordinary") && found.error.contains("--quote none"),
            "{found:?}"
        );
        let found = read(InputFormat::Csv, &as_text, &file);
        let expected: Vec<_> =
            cells.iter().map(|cell| serde_json::json!(cell).to_string()).collect();
        assert_eq!((column_b(&found), &*found.notes), (expected.join(" "), ""));
    }
    let quoted = InputOptions { quote: Some(CsvQuoteCharacter::Character(b'"')), ..by("a") };
    let found = read(InputFormat::Csv, &quoted, "a\tb\n1\t\"x\n2\ty\"\n");
    assert_eq!((&*column_b(&found), &*found.notes), (r#""x\n2\ty""#, ""));
}

#[test]
fn an_error_from_other_quotes_or_escapes_names_their_flag() {
    for (file, flag) in [
        ("a\tb\n1\t\"x\n2\n3\ty\"\n", "--quote none"),
        ("a,b\n1,'x, y'\n", "--quote"),
        ("a,b\n1,\"say \\\"hi\\\" now\"\n", "--escapes spark"),
    ] {
        let found = read(InputFormat::Csv, &by("a"), file);
        assert!(found.error.contains(flag), "{file} {found:?}");
    }
    let found =
        read(InputFormat::Csv, &by("a"), "\"a\"\t\"b\"\n\"1\"\t\"24\"\" screen\"\n2\t3\"\n");
    assert_eq!((found.records.len(), &*found.notes), (2, ""));
}

#[test]
fn flags_read_other_quotes_and_escapes() {
    let escaped = |escapes| InputOptions { escapes: Some(escapes), ..by("a") };
    let apostrophes = InputOptions { quote: Some(CsvQuoteCharacter::Character(b'\'')), ..by("a") };
    for (options, file, values) in [
        (apostrophes, "'a','b'\n1,'it''s, \"so\"'\n", r#""it's, \"so\"""#),
        (
            escaped(CsvEscapeStyle::Spark),
            "a,b\n1,\"5\\\", \\\\\"\n2,C:\\new\n",
            r#""5\", \\" "C:\\new""#,
        ),
        (
            escaped(CsvEscapeStyle::Mysql),
            "a\tb\n1\tx\\\ty\r\\\nz\\0\\\\\r\n",
            r#""x\ty\r\nz\u0000\\""#,
        ),
        (
            escaped(CsvEscapeStyle::Mysql),
            "a,b\n\\N,\\N\n2,\"\\\"\\n\"\n3,\\\\N\n",
            r#"null "\"\n" "\\N""#,
        ),
        (escaped(CsvEscapeStyle::None), "a,b\n1,\\N\n", r#""\\N""#),
    ] {
        let found = read(InputFormat::Csv, &options, file);
        assert_eq!((&*column_b(&found), &*found.error), (values, ""), "{file}");
        assert!(!found.notes.contains("--"), "{found:?}");
    }
}

#[test]
fn comments_above_the_header_are_left_out() {
    let many = "## one; of; many\n".repeat(300);
    for comments in
        ["# it's \"open\n", "#v1\n\n#by: Ada\n", "# by Ada, Monday\n", "\"# a, b\",\n", &many]
    {
        for options in [by("id"), InputOptions::default()] {
            let found = read(InputFormat::Csv, &options, format!("{comments}id,b\n1,x\n#2,y\n"));
            assert_eq!(column_b(&found), r#""x" "y""#, "{comments} {found:?}");
            assert!(found.notes.starts_with("the comments above line"), "{found:?}");
        }
    }
    let columns =
        InputOptions { columns: Some(vec!["a".into(), "b".into()]), ..InputOptions::default() };
    assert_eq!(
        column_b(&read(InputFormat::Csv, &columns, "# colours\n#fff,x\nred,y\n")),
        r#""x" "y""#
    );
}

#[test]
fn a_header_and_rows_may_begin_like_comments() {
    for (file, note) in [
        ("#,b\n1,x\n", ""),
        ("# id,b\n1,x\n", ""),
        ("#hex,b\n#fff,x\n", ""),
        ("##format\n#id\tb\nk\tx\n", "comments above line 2"),
        ("# name,b\nada,x\n", "if it is a comment, give --header-line 2"),
    ] {
        let found = read(InputFormat::Csv, &InputOptions::default(), file);
        assert!(column_b(&found) == "\"x\"" && found.notes.contains(note), "{file} {found:?}");
    }
    assert_eq!(
        read(InputFormat::Csv, &InputOptions::default(), "#tag\n#one\ntwo\n").records.len(),
        2
    );
}

#[test]
fn a_continued_file_is_read_as_the_whole_one() {
    let csv = format!("n,ID,\n{}", "0,x,\n".repeat(200));
    let found = read(InputFormat::Csv, &InputOptions { from_line: 201, ..by("id") }, csv);
    assert_eq!(found.records, [r#"x {"n":"0","ID":"x"}"#], "{found:?}");
    let found =
        read(InputFormat::Jsonl, &InputOptions { from_line: 2, ..by("k") }, "{\"k\":1}\n{}\n");
    assert_eq!(found.records, ["- {}"], "{found:?}");
}

#[test]
fn a_pause_releases_the_rows_that_were_held() {
    let mut reader = InputFileReader::new(InputFormat::Csv, &by("a"));
    let mut found = ParsedFileOutput::default();
    for (piece, records) in [("a,b\n", 0), ("x,y\n", 1)] {
        reader.push_bytes(piece.as_bytes(), &mut found).unwrap();
        assert!(found.records.is_empty());
        reader.pause(&mut found).unwrap();
        assert_eq!(found.records.len(), records);
    }
}

#[test]
fn an_open_quote_is_not_read_beyond_the_limit_of_a_row() {
    let mut reader = InputFileReader::new(InputFormat::Csv, &by("a"));
    let mut found = ParsedFileOutput::default();
    reader.push_bytes(b"a,b\nx,\"", &mut found).unwrap();
    let line = "y".repeat(1 << 16) + "\n";
    let error = (0..300).find_map(|_| reader.push_bytes(line.as_bytes(), &mut found).err());
    assert_eq!(error.unwrap().to_string(), "line 2 has a quote that is not closed");
}

#[test]
fn json_is_stored_as_written_and_its_key_is_found_by_a_path() {
    let line = r#"{"n": 12345678901234567890123, "a.b": 1.50, "u": {"l": [0, {"s": "\u00e9"}]}}"#;
    let keys =
        [("n", "12345678901234567890123"), ("a.b", "1.50"), ("$.u.l[1].s", "é"), ("u.l.0", "0")];
    for (path, key) in keys {
        let found = read(InputFormat::Jsonl, &by(path), format!("\u{feff}{line}\r\n \r\n"));
        assert_eq!(found.records, [format!("{key} {line}")], "{found:?}");
    }
    let found = read(InputFormat::Jsonl, &by("k"), "{\"k\":1}\n{}\n");
    assert!(found.records[1] == "- {}" && found.notes.starts_with("line 2"), "{found:?}");
    assert_eq!(read(InputFormat::Jsonl, &by("0"), "[1]\n[2]\n").records, ["1 [1]", "2 [2]"]);
}

#[test]
fn other_json_is_an_error_that_names_the_cause() {
    let files = [
        (InputFormat::Jsonl, "[{\"k\":1},{\"k\":2}]\n", "jq -c '.[]'"),
        (InputFormat::Jsonl, "[\n{\"k\":1}\n]\n", "jq -c '.[]'"),
        (InputFormat::Jsonl, "{\n\"k\": 1\n}\n", "pretty-printed"),
        (InputFormat::Jsonl, "{\"k\":1},\n", "trailing characters"),
        (InputFormat::Jsonl, "{\"id\":1}\n", "its fields are \"id\""),
        (InputFormat::Jsonl, "{\"k\":[]}\n", "an object or an array"),
        (InputFormat::Records, "{\"id\":1}\n", "unknown field `id`"),
        (InputFormat::Records, "{\"key\":\"k\"}\n", "neither value nor"),
        (InputFormat::Records, "{\"value\":null,\"value_base64\":\"\"}\n", "both"),
        (InputFormat::Records, "{\"value_base64\":\"?\"}\n", "not base64"),
    ];
    for (format, file, cause) in files {
        let found = read(format, &by("k"), file);
        assert!(found.error.starts_with("line 1 ") && found.error.contains(cause), "{found:?}");
        assert!(found.records.is_empty());
    }
}

proptest! {
    #[test]
    fn any_table_that_is_written_with_backslashes_is_read_back(
        cells in proptest::collection::vec("[a-cnNé,\t\"' \n\\\\]{0,6}", 1..8),
        is_quoted: bool,
    ) {
        let (escapes, quote) = if is_quoted { (CsvEscapeStyle::Spark, "\"") } else { (CsvEscapeStyle::Mysql, "") };
        let mut file = String::from("a\tb\n");
        let mut expected = Vec::new();
        for cell in &cells {
            let mut written = cell.replace('\\', "\\\\").replace('"', "\\\"");
            if !is_quoted {
                written = written.replace('\t', "\\\t").replace('\n', "\\\n");
            }
            file += &format!("k\t{quote}{written}{quote}\n");
            expected.push(format!("k {}", serde_json::json!({"a": "k", "b": cell})));
        }
        let escapes = Some(escapes);
        let quote = Some(CsvQuoteCharacter::Character(b'"'));
        let options = InputOptions { separator: Some(b'\t'), escapes, quote, ..by("a") };
        prop_assert_eq!(read(InputFormat::Csv, &options, &file).records, expected);
    }

    #[test]
    fn any_table_that_is_written_as_csv_is_read_back(
        rows in proptest::collection::vec(["k[a-z\" ]{0,3}k", "[a-zé,;\t\" \n]{0,6}"], 1..8),
        separator in proptest::sample::select(vec![",", ";", "\t"]),
        end in proptest::sample::select(vec!["\n", "\r\n"]),
    ) {
        let cell = |text: &String| format!("\"{}\"", text.replace('"', "\"\""));
        let mut file = format!("a{separator}b{end}");
        let mut expected = Vec::new();
        for [a, b] in &rows {
            file += &format!("{}{separator}{}{end}", cell(a), cell(b));
            expected.push(format!("{a} {}", serde_json::json!({"a": a, "b": b})));
        }
        let options = InputOptions { separator: Some(separator.as_bytes()[0]), ..by("a") };
        prop_assert_eq!(&read(InputFormat::Csv, &options, &file).records, &expected);
        // Without `--separator`, the reader must return either the same records, or no records and an error.
        let found = read(InputFormat::Csv, &by("a"), &file);
        prop_assert!(found.records == expected || (found.records.is_empty() && !found.error.is_empty()));
    }
}

#[test]
fn json_lines_can_allow_text_and_a_lone_array() {
    let with_text = InputOptions { allows_text: true, ..InputOptions::default() };
    let found = read(InputFormat::Jsonl, &with_text, "\u{feff} a b \r\n\n[1]");
    assert_eq!(found.records, ["-  a b ", "- [1]"]);
    let with_array = InputOptions { allows_lone_array: true, ..InputOptions::default() };
    assert_eq!(read(InputFormat::Jsonl, &with_array, "[1]\n").records, ["- [1]"]);
    assert!(read(InputFormat::Jsonl, &with_array, "a\n").error.contains("is not a JSON value"));
}
