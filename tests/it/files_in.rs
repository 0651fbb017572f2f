// Files go in as people have them: CSV by key, JSON Lines, and exported records byte for byte.

use crate::harness::binary::{Binary, run};
use duramen_client::partition_of_key;
use serde_json::{Value, json};
use std::process::Output;

fn call(node: &Binary, line: &str, input: &[u8]) -> Output {
    let words: Vec<&str> = line.split_whitespace().chain(["--addr", &node.rpc]).collect();
    run(&words, input)
}

/// Runs a command that must end with this code, and returns its standard error.
fn ends(code: i32, node: &Binary, line: &str, input: &[u8]) -> String {
    let output = call(node, line, input);
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{line}: {told}");
    told
}

fn export(node: &Binary, topic: &str) -> Vec<u8> {
    let output = call(node, &format!("consume {topic} --format json"), b"");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn records(node: &Binary, topic: &str) -> Vec<Value> {
    let export = export(node, topic);
    let records = serde_json::Deserializer::from_slice(&export).into_iter::<Value>();
    let mut records: Vec<Value> = records.map(Result::unwrap).collect();
    records.sort_by_key(|record| (record["partition"].as_u64(), record["offset"].as_u64()));
    records
}

#[test]
fn an_export_is_copied_exactly() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    for topic in ["original", "copy"] {
        ends(0, &node, &format!("topic create {topic} --partitions 3"), b"");
    }
    let headers = json!([
        {"key": "h", "value": "1"}, {"key": "h", "value": null}, {"key": "h", "value": ""},
        {"key": "", "value_base64": "/wA="}, {"key": "h", "value": "1"},
    ]);
    let written = [
        json!({"partition": 0, "offset": 0, "timestamp": 1_700_000_000_123_u64,
            "key_base64": "//4A", "value_base64": "gAoN", "headers": headers}),
        json!({"partition": 0, "offset": 1, "timestamp": 0, "key": "gone", "value": null}),
        json!({"partition": 2, "offset": 0, "timestamp": 7, "key": "", "value": ""}),
        json!({"partition": 2, "offset": 1, "timestamp": 5, "key": null,
            "value": "\u{feff} a\r\n\0\u{1b}\u{2028}é "}),
    ];
    let file: String = written.iter().map(|record| format!("{record}\n")).collect();
    ends(0, &node, "produce original --input records", file.as_bytes());
    assert_eq!(records(&node, "original"), written);

    let export = export(&node, "original");
    ends(0, &node, "produce copy --input records", &export);
    assert_eq!(records(&node, "copy"), written);

    let told = ends(64, &node, "produce log --input records", written[2].to_string().as_bytes());
    assert!(told.contains("line 1 belongs to partition 2"), "{told}");
    ends(0, &node, "produce log --input records --partition key", &export);
    assert_eq!(node.high_watermark(), 4);
}

#[test]
fn a_csv_file_goes_in_by_key_and_continues_where_its_error_says() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    ends(0, &node, "topic create people --partitions 4", b"");
    let load = "produce people --input csv --key-field id";
    let start = "\u{feff}id;note\r\nada;\"two\r\nlines\"\r\n\r\nbob;007\r\n";
    let told = ends(64, &node, load, format!("{start}cy\r\n").as_bytes());
    for part in ["line 6 has 1 cell", "acknowledged 2 records", "--from-line 6"] {
        assert!(told.contains(part), "{told}");
    }
    ends(0, &node, &format!("{load} --from-line 6"), format!("{start}cy;\r\n").as_bytes());

    let mut stored = records(&node, "people");
    stored.sort_by_key(|record| record["key"].to_string());
    assert_eq!(stored.len(), 3);
    for (record, (id, note)) in
        stored.iter().zip([("ada", "two\nlines"), ("bob", "007"), ("cy", "")])
    {
        assert_eq!(record["key"], id);
        assert_eq!(record["value"], json!({"id": id, "note": note}).to_string());
        assert_eq!(record["partition"], partition_of_key(id.as_bytes(), 4));
    }
    for flags in ["--key-field id", "--input jsonl --columns a", "--input csv --partition key"] {
        ends(64, &node, &format!("produce people {flags}"), b"");
    }
}

#[test]
fn a_file_with_tabs_is_read_by_the_flag_that_its_error_names() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    let file = b"# by Ada\nid\ttext\n1\t\"We came\n2\tand left.\"\n3\t\\N\n";
    let told = ends(64, &node, "produce log --input csv", file);
    assert!(
        told.contains("line 3 can be read in two ways") && told.contains("--quote none"),
        "{told}"
    );
    ends(0, &node, "produce log --input csv --quote none --escapes mysql", file);
    let values: Vec<_> = records(&node, "log").into_iter().map(|it| it["value"].clone()).collect();
    let rows = [json!("\"We came"), json!("and left.\""), Value::Null];
    let rows =
        (1..).zip(rows).map(|(id, text)| json!({"id": format!("{id}"), "text": text}).to_string());
    assert_eq!(values, rows.collect::<Vec<_>>());
    for flags in ["--quote none", "--input csv --separator : --quote :"] {
        ends(64, &node, &format!("produce log {flags}"), b"");
    }
}

#[test]
fn a_csv_file_comes_out_as_it_went_in_but_for_formulas() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    let file = "id,note,n\n007,\"Doe, \"\"J\"\"\",-3.50\n2,\"two\nlines\",\n";
    ends(0, &node, "produce log --input csv", file.as_bytes());
    let output = call(&node, "consume log --format csv --columns id,note,n", b"");
    assert_eq!((&*String::from_utf8_lossy(&output.stdout), output.stderr.len()), (file, 0));

    let values = "{\"=f\":\"=1+1\",\"u\":{\"n\":1.50,\"l\":[1,2]}}\n{\"=f\":null}\nplain\n";
    ends(0, &node, "produce log", values.as_bytes());
    let output = call(&node, "consume log -o 2 --format csv --columns =f,u.n,u.l", b"");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        "'=f,u.n,u.l\n'=1+1,1.50,\"[1,2]\"\n,,\n,,\n"
    );
    let notes = String::from_utf8_lossy(&output.stderr);
    for note in
        ["offset 3 of partition 0 has no field \"u.n\"", "offset 4 of partition 0 has no JSON"]
    {
        assert!(notes.contains(note), "{notes}");
    }
    ends(64, &node, "consume log --columns id", b"");
}

#[test]
fn plain_lines_stay_bytes_with_a_note_for_each_surprise() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    let file = "\u{feff}ada\t1\r\nbob\t2\r\n".as_bytes();
    let told = ends(0, &node, "produce log", file);
    for part in ["byte-order mark", "line 1 ends with CRLF"] {
        assert_eq!(told.matches(part).count(), 1, "{told}");
    }
    assert_eq!(call(&node, "consume log --format raw", b"").stdout, file);
    let told = ends(0, &node, "produce log --key-separator \\t", file);
    assert_eq!(told.matches("$'\\t'").count(), 1, "{told}");
    assert!(ends(0, &node, "produce log", b"\xff\xfea\0\n\0").contains("UTF-16LE"));
    assert!(!ends(0, &node, "produce log --key-separator =", b"a=1\n").contains("note:"));
}
