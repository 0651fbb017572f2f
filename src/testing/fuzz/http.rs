//! Fuzzes the parsing of request bodies and query strings on the HTTP port.

use ::http::Uri;
use duramen_frontends::http::fuzz::{log_v1, queries, queue, record_json, records};
use duramen_model::{Offset, Timestamp};
use serde_json::{Value, json};

const KINDS: u8 = 3;
const ARRIVAL: Timestamp = Timestamp(1_700_000_000_000);

pub(super) fn run(bytes: &[u8]) {
    let Some((kind, bytes)) = super::choice(bytes, KINDS) else { return };
    match kind {
        0 => append(bytes),
        1 => {
            let read = log_v1(bytes);
            assert_eq!(read, log_v1(bytes), "results differ for the same body");
            assert_eq!(queue(bytes), queue(bytes), "results differ for the same body");
        }
        _ => query(bytes),
    }
}

/// Parses the bytes as the body of an append request, and checks that the records round-trip through their JSON form.
fn append(bytes: &[u8]) {
    let taken = records(bytes, ARRIVAL);
    assert_eq!(taken, records(bytes, ARRIVAL), "results differ for the same body");
    let Ok(taken) = taken else { return };
    let shown: Vec<Value> = taken
        .iter()
        .enumerate()
        .map(|(at, record)| {
            let mut shown = record_json(Offset(at as u64), record.clone());
            let offset = shown.as_object_mut().and_then(|record| record.remove("offset"));
            assert_eq!(offset, Some(json!(at)), "its place");
            shown
        })
        .collect();
    let body = serde_json::to_vec(&json!({ "records": shown })).expect("plain values");
    assert_eq!(records(&body, Timestamp(0)), Ok(taken), "stored again as it was shown");
}

fn query(bytes: &[u8]) {
    let Ok(uri) = Uri::try_from([b"/v1/topics/log/records?", bytes].concat()) else { return };
    assert_eq!(queries(&uri), queries(&uri), "results differ for the same query");
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let texts: [(u8, &str); 15] = [
        (
            0,
            r#"{"records":[{"value":"one"},{"key":"k","value":{"base64":"/w=="},"timestamp_ms":5}]}"#,
        ),
        (
            0,
            r#"{"records":[{"key":null,"value":null,"headers":[{"key":"h","value":"x"},{"key":"n"}]}]}"#,
        ),
        (0, r#"{"records":[{"value":{"base64":"?"}}]}"#),
        (0, r#"{"records":[]}"#),
        (0, r#"[[[[[[[[[[[[[[[[[[[["#),
        (1, r#"{"record":{"value":"SGVsbG8=","offset":3}}"#),
        (1, r#"{"Record":{"Value":"SGVs\nbG8="}} and more"#),
        (1, r#"{"offset":18446744073709551615}"#),
        (1, r#"[{"namespace":2,"topic":"q","uniqueKey":"k","attempts":3,"ttlSeconds":0.5}]"#),
        (1, r#"[{"id":"a","ack":false,"delaySeconds":2,"error":"e"},{"id":"b","ack":true}]"#),
        (1, r#"{"namespace":"n","topic":"q","state":"leased","from":"0.7.-5.1"}"#),
        (2, "partition=key"),
        (2, "partition=3&forward=false"),
        (2, "offset=7&max_records=10&max_bytes=1000&wait_ms=5&consistency=linearizable"),
        (2, "time=-1&partition=%30"),
    ];
    texts.map(|(kind, text)| super::of_kind(kind, text)).to_vec()
}
