//! Fuzzes the file readers of `duramen produce --input`: CSV, JSON Lines and exported records.

use duramen_data_commands::input::{
    CsvEscapeStyle, CsvQuoteCharacter, InputError, InputFileReader, InputFormat, InputOptions,
    InputRecord, InputRecordSink,
};
use serde::de::IgnoredAny;
use std::collections::BTreeMap;

const KINDS: u8 = 8;

#[derive(Debug, Default, PartialEq)]
struct ParsedInputFile {
    entries: Vec<String>,
    values: Vec<Vec<u8>>,
    last_line: u64,
    error: Option<InputError>,
}

impl InputRecordSink for ParsedInputFile {
    type Error = InputError;

    fn record(&mut self, entry: InputRecord<'_>) -> Result<(), InputError> {
        assert!(self.last_line < entry.line && entry.line <= entry.last_line, "lines in order");
        self.last_line = entry.last_line;
        self.entries.push(format!("{:?}", InputRecord { value: None, ..entry }));
        self.values.extend(entry.value.map(<[u8]>::to_vec));
        Ok(())
    }

    fn note(&mut self, text: &str) {
        self.entries.push(text.into());
    }
}

pub(super) fn run(bytes: &[u8]) {
    let Some((kind, bytes)) = super::choice(bytes, KINDS) else { return };
    let plain = InputOptions::default();
    let (format, options) = match kind {
        0 => (InputFormat::Csv, plain),
        1 => (
            InputFormat::Csv,
            InputOptions { key_field: Some("id".into()), pads_rows: true, ..plain },
        ),
        2 => (
            InputFormat::Csv,
            InputOptions { columns: Some(vec!["a".into(), "b".into()]), ..plain },
        ),
        3 => (InputFormat::Jsonl, InputOptions { key_field: Some("a.b[0]".into()), ..plain }),
        4 => (InputFormat::Records, plain),
        5 => (InputFormat::Csv, InputOptions { quote: Some(CsvQuoteCharacter::None), ..plain }),
        6 => (InputFormat::Csv, InputOptions { escapes: Some(CsvEscapeStyle::Spark), ..plain }),
        _ => {
            let quote = Some(CsvQuoteCharacter::Character(b'\''));
            let escapes = Some(CsvEscapeStyle::Mysql);
            (InputFormat::Csv, InputOptions { quote, escapes, ..plain })
        }
    };
    let found = read(format, &options, bytes, usize::MAX);
    assert_eq!(found, read(format, &options, bytes, 3), "however the file is cut");
    for value in &found.values {
        match format {
            // Skip the round-trip check for MySQL's dialect, which can contain nulls and carriage returns that other
            // CSV files cannot.
            InputFormat::Csv if options.escapes == Some(CsvEscapeStyle::Mysql) => {
                serde_json::from_slice::<IgnoredAny>(value).expect("JSON");
            }
            InputFormat::Csv => check_csv_round_trip(value),
            InputFormat::Jsonl => drop(serde_json::from_slice::<IgnoredAny>(value).expect("JSON")),
            InputFormat::Records => {}
        }
    }
}

fn read(
    format: InputFormat,
    options: &InputOptions,
    bytes: &[u8],
    piece_bytes: usize,
) -> ParsedInputFile {
    let mut reader = InputFileReader::new(format, options);
    let mut found = ParsedInputFile::default();
    let outcome =
        bytes.chunks(piece_bytes).try_for_each(|piece| reader.push_bytes(piece, &mut found));
    found.error = outcome.and_then(|()| reader.finish(&mut found)).err();
    found
}

/// Checks that a parsed CSV row is a JSON object with string values, and that those values are unchanged after they are
/// written as quoted CSV and parsed again.
fn check_csv_round_trip(value: &[u8]) {
    let object = |json: &[u8]| -> BTreeMap<String, String> {
        serde_json::from_slice(json).expect("an object of texts")
    };
    let mut row = object(value);
    // Add a fixed cell, so that the row cannot be mistaken for an empty line or a header.
    row.insert(String::from("\rfirst"), "cell".into());
    let cells: Vec<_> =
        row.values().map(|cell| format!("\"{}\"", cell.replace('"', "\"\""))).collect();
    let columns = Some(row.keys().cloned().collect());
    let options = InputOptions { columns, separator: Some(b','), ..InputOptions::default() };
    let again =
        read(InputFormat::Csv, &options, format!("\n{}", cells.join(",")).as_bytes(), usize::MAX);
    assert_eq!(again.values.first().map(|json| object(json)), Some(row), "written and read again");
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let files: [(u8, &[u8]); 10] = [
        (0, b"Report\n\nid,name\n1,\"Doe, \"\"J\"\"\"\n2,\"two\nlines\"\n"),
        (0, b"\xff\xfea\0\t\0b\0\r\0\n\0x\0\t\0y\0"),
        (1, b"\xef\xbb\xbfrow;id;n\r\n0;1;2,5\r\n1;2\r\n"),
        (2, b"ada, \"1\" \nbob, 2\n"),
        (3, b"{\"a\":{\"b\":[\"k\"]}}\n\n{\"a\":null}\n[1]\n"),
        (4, b"{\"partition\":1,\"timestamp\":5,\"key_base64\":\"/w==\",\"value\":null}\n"),
        (4, b"{\"value\":\"v\",\"headers\":[{\"key\":\"h\",\"value\":\"\"}]}\n"),
        (5, b"# a, comment\n#id\ttext\n1\t\"open\n2\t3\"\n"),
        (6, b"a,b\n\"5\\\" \\\\\",C:\\new\n"),
        (7, b"a\tb\n\\N\t'it\\'s'\nx\\\ty\r\\\nz\t\\0\r\n"),
    ];
    files.map(|(kind, file)| super::of_kind(kind, file)).to_vec()
}
