//! Parses the output of `duramen consume --format json`.

use super::jsonl::{not_json, reason};
use super::text::InputLine;
use super::{InputError, InputRecord, InputRecordSink};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_model::{Header, Timestamp};
use serde::{Deserialize, Deserializer};

/// A field that may be absent (the outer `None`) or null (the inner `None`).
type NullableField = Option<Option<String>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportedRecord {
    partition: Option<u32>,
    /// The original offset. It is ignored, because the log assigns a new one.
    #[serde(rename = "offset")]
    _offset: Option<u64>,
    timestamp: Option<i64>,
    #[serde(default, deserialize_with = "present")]
    key: NullableField,
    key_base64: Option<String>,
    #[serde(default, deserialize_with = "present")]
    value: NullableField,
    value_base64: Option<String>,
    #[serde(default)]
    headers: Vec<ExportedRecordHeader>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportedRecordHeader {
    key: String,
    #[serde(default, deserialize_with = "present")]
    value: NullableField,
    value_base64: Option<String>,
}

pub fn parse_line<S: InputRecordSink>(line: InputLine<'_>, sink: &mut S) -> Result<(), S::Error> {
    let text = line.without_bom().trim();
    let line = line.number;
    if text.is_empty() {
        return Ok(());
    }
    let wrong = |cause: String| {
        let advice = "--input records reads what `duramen consume --format json` writes; \
                      --input jsonl stores other JSON as it is";
        InputError::new(line, "is not an exported record", cause, advice)
    };
    if !text.starts_with('{') {
        return Err(wrong("it is not a JSON object".into()).into());
    }
    let record: ExportedRecord = serde_json::from_str(text).map_err(|error| {
        if error.is_data() {
            wrong(reason(&error).chars().take(CAUSE_CHARS_MAX).collect())
        } else {
            not_json(line, text, &error)
        }
    })?;
    // Reject a missing value instead of treating it as null, because a null value deletes its key in a compacted topic.
    if record.value.is_none() && record.value_base64.is_none() {
        return Err(wrong("it has neither value nor value_base64".into()).into());
    }
    let key = bytes("key", record.key, record.key_base64).map_err(wrong)?;
    let value = bytes("value", record.value, record.value_base64).map_err(wrong)?;
    let mut headers = Vec::new();
    for header in record.headers {
        let value = bytes("a header's value", header.value, header.value_base64).map_err(wrong)?;
        headers.push(Header { key: header.key, value: value.map(Into::into) });
    }
    sink.record(InputRecord {
        line,
        last_line: line,
        key: key.as_deref(),
        value: value.as_deref(),
        headers: &headers,
        timestamp: record.timestamp.map(Timestamp),
        partition: record.partition,
    })
}

/// The maximum length of a JSON error message. The limit is needed because the message can quote any amount of input.
const CAUSE_CHARS_MAX: usize = 300;

fn present<'de, D: Deserializer<'de>>(field: D) -> Result<NullableField, D::Error> {
    Option::deserialize(field).map(Some)
}

fn bytes(
    name: &str,
    text: NullableField,
    base64: Option<String>,
) -> Result<Option<Vec<u8>>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("it has both {name} and {name}_base64")),
        (text, None) => Ok(text.flatten().map(String::into_bytes)),
        (None, Some(base64)) => match STANDARD.decode(base64) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) => Err(format!("{name}_base64 is not base64: {error}")),
        },
    }
}
