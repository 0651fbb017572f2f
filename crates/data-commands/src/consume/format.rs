//! Formats records for standard output. This module does no I/O.

use super::csv;
use super::decode::DecodedKeyAndValue;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_model::{Offset, Payload, Record, escape};
use duramen_schemas::DecodedPayload;
use serde::Serialize;
use std::io::Write;
use std::str::FromStr;

/// The output format of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordOutputFormat {
    /// Prints the record's value and a newline. On a terminal, control characters are escaped.
    Text,
    /// Prints the record's value without any escaping, followed by a newline.
    Raw,
    /// One JSON object per line.
    Json,
    /// One CSV row per record. The output starts with a header row.
    Csv,
    /// A user-defined template, such as `%o %v%n`.
    Template(Vec<TemplateToken>),
}

/// One element of a parsed output template: literal text, or a placeholder for a field of the record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TemplateToken {
    /// Literal bytes, which are printed unchanged.
    Literal(Vec<u8>),
    /// The partition (`%p`).
    Partition,
    /// The offset (`%o`).
    Offset,
    /// The key (`%k`).
    Key,
    /// The value (`%v`).
    Value,
    /// The timestamp in milliseconds (`%t`).
    TimestampMs,
    /// The timestamp in RFC 3339 format (`%T`).
    TimestampText,
    /// The headers (`%h`).
    Headers,
    /// The size of the value (`%s`).
    ValueBytes,
    /// The size of the key (`%K`).
    KeyBytes,
}

/// The error for an invalid format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseOutputFormatError {
    /// The text is neither the name of a format nor a template.
    #[error(
        "\"{text}\" is not a format; write text, raw, json, csv, or a template such as '%o %v%n'"
    )]
    UnknownName {
        /// The given text.
        text: String,
    },
    /// A template has an unknown letter after `%`.
    #[error(
        "\"%{letter}\" is unknown in a template; expected one of %p partition, %o offset, %k key, \
         %v value, %t timestamp (ms), %T timestamp (text), %h headers, %s size of the value, %K \
         size of the key, %n newline, %%"
    )]
    UnknownLetter {
        /// The unknown letter, or an empty string if the template ends with `%`.
        letter: String,
    },
}

impl FromStr for RecordOutputFormat {
    type Err = ParseOutputFormatError;

    fn from_str(text: &str) -> Result<Self, ParseOutputFormatError> {
        match text {
            "text" => Ok(Self::Text),
            "raw" => Ok(Self::Raw),
            "json" => Ok(Self::Json),
            "csv" => Ok(Self::Csv),
            template if template.contains('%') => parse_template(template).map(Self::Template),
            _ => Err(ParseOutputFormatError::UnknownName { text: text.into() }),
        }
    }
}

fn parse_template(template: &str) -> Result<Vec<TemplateToken>, ParseOutputFormatError> {
    let mut pieces = Vec::new();
    let mut literal = Vec::new();
    let mut rest = template.chars();
    while let Some(c) = rest.next() {
        let piece = match c {
            '%' => match rest.next() {
                Some('p') => TemplateToken::Partition,
                Some('o') => TemplateToken::Offset,
                Some('k') => TemplateToken::Key,
                Some('v') => TemplateToken::Value,
                Some('t') => TemplateToken::TimestampMs,
                Some('T') => TemplateToken::TimestampText,
                Some('h') => TemplateToken::Headers,
                Some('s') => TemplateToken::ValueBytes,
                Some('K') => TemplateToken::KeyBytes,
                Some('n') => {
                    literal.push(b'\n');
                    continue;
                }
                Some('%') => {
                    literal.push(b'%');
                    continue;
                }
                other => {
                    let letter = other.map(String::from).unwrap_or_default();
                    return Err(ParseOutputFormatError::UnknownLetter { letter });
                }
            },
            '\\' => {
                literal.extend_from_slice(unescape(&mut rest).as_bytes());
                continue;
            }
            c => {
                literal.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
                continue;
            }
        };
        if !literal.is_empty() {
            pieces.push(TemplateToken::Literal(std::mem::take(&mut literal)));
        }
        pieces.push(piece);
    }
    if !literal.is_empty() {
        pieces.push(TemplateToken::Literal(literal));
    }
    Ok(pieces)
}

/// Reads the character after a backslash, and returns what the escape sequence stands for. An unknown escape is kept as
/// it is.
fn unescape(rest: &mut std::str::Chars<'_>) -> String {
    match rest.next() {
        Some('n') => "\n".into(),
        Some('t') => "\t".into(),
        Some('r') => "\r".into(),
        Some('0') => "\0".into(),
        Some('\\') => "\\".into(),
        Some(other) => format!("\\{other}"),
        None => "\\".into(),
    }
}

/// The partition and offset of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordPosition {
    /// The partition, or `None` if the record was read from a file whose partition is unknown.
    pub partition: Option<u32>,
    pub offset: Offset,
}

impl From<Offset> for RecordPosition {
    fn from(offset: Offset) -> Self {
        Self { partition: None, offset }
    }
}

impl RecordOutputFormat {
    /// Returns the header row to print before the first record. It is empty for all formats except CSV.
    pub fn header(&self) -> &'static str {
        if *self == Self::Csv { csv::HEADER } else { "" }
    }

    /// Writes one record. With `for_terminal`, all formats except [`RecordOutputFormat::Raw`] escape control characters.
    pub fn write(
        &self,
        output: &mut Vec<u8>,
        position: impl Into<RecordPosition>,
        record: &Record,
        for_terminal: bool,
    ) {
        let position = position.into();
        match self {
            Self::Text | Self::Raw => {
                push_bytes(output, bytes_of(&record.value), for_terminal && *self == Self::Text);
                output.push(b'\n');
            }
            Self::Json => write_json(output, position, record, &[None, None], for_terminal),
            Self::Csv => push_row(output, position, record, for_terminal),
            Self::Template(pieces) => {
                for piece in pieces {
                    piece.write(output, position, record, for_terminal);
                }
            }
        }
    }
}

impl TemplateToken {
    fn write(
        &self,
        output: &mut Vec<u8>,
        place: RecordPosition,
        record: &Record,
        for_terminal: bool,
    ) {
        let number = |output: &mut Vec<u8>, number: i128| {
            write!(output, "{number}").expect("writing to a Vec cannot fail");
        };
        match self {
            Self::Literal(bytes) => output.extend_from_slice(bytes),
            Self::Partition => {
                if let Some(partition) = place.partition {
                    number(output, partition.into());
                }
            }
            Self::Offset => number(output, place.offset.0.into()),
            Self::Key => push_bytes(output, bytes_of(&record.key), for_terminal),
            Self::Value => push_bytes(output, bytes_of(&record.value), for_terminal),
            Self::TimestampMs => number(output, record.timestamp.0.into()),
            Self::TimestampText => output.extend_from_slice(record.timestamp.rfc3339().as_bytes()),
            Self::ValueBytes => number(output, bytes_of(&record.value).len() as i128),
            Self::KeyBytes => number(output, bytes_of(&record.key).len() as i128),
            Self::Headers => {
                for (position, header) in record.headers.iter().enumerate() {
                    if position > 0 {
                        output.push(b',');
                    }
                    push_bytes(output, header.key.as_bytes(), for_terminal);
                    output.push(b'=');
                    push_bytes(output, bytes_of(&header.value), for_terminal);
                }
            }
        }
    }
}

fn bytes_of(payload: &Option<Payload>) -> &[u8] {
    payload.as_deref().unwrap_or_default()
}

/// Writes a line of [`RecordOutputFormat::Json`]. A decoded key or value is embedded as JSON rather than as a string.
pub fn write_json(
    output: &mut Vec<u8>,
    position: RecordPosition,
    record: &Record,
    decoded: &DecodedKeyAndValue,
    for_terminal: bool,
) {
    let mut line = JsonRecord::of(position, record);
    let start = output.len();
    let is_json =
        |decoded: &Option<DecodedPayload>| decoded.as_ref().is_some_and(|it| it.json.is_ok());
    line.key.take_if(|_| is_json(&decoded[0]));
    line.value.take_if(|_| is_json(&decoded[1]));
    serde_json::to_writer(&mut *output, &line).expect("writing JSON to a Vec cannot fail");
    output.pop();
    for (part, decoded) in ["key", "value"].iter().zip(decoded) {
        let Some(DecodedPayload { id, json }) = decoded else { continue };
        let written = match json {
            Ok(json) => write!(output, r#","{part}_schema_id":{id},"{part}":{json}"#),
            Err(error) => {
                write!(
                    output,
                    r#","{part}_schema_id":{id},"{part}_error":{}"#,
                    serde_json::json!(error.to_string())
                )
            }
        };
        written.expect("writing to a Vec cannot fail");
    }
    output.push(b'}');
    if for_terminal {
        escape_json(output, start);
    }
    output.push(b'\n');
}

/// Writes a record as a CSV row with the columns of [`csv::HEADER`].
fn push_row(output: &mut Vec<u8>, position: RecordPosition, record: &Record, for_terminal: bool) {
    for piece in [TemplateToken::Partition, TemplateToken::Offset] {
        piece.write(output, position, record, for_terminal);
        output.push(b',');
    }
    let time = record.timestamp.rfc3339();
    for cell in [Some(time.as_bytes()), record.key.as_deref(), record.value.as_deref()] {
        csv::push_cell(output, cell, for_terminal);
        output.push(b',');
    }
    if !record.headers.is_empty() {
        let mut headers = Vec::new();
        TemplateToken::Headers.write(&mut headers, position, record, false);
        csv::push_cell(output, Some(&headers), for_terminal);
    }
    output.push(b'\n');
}

/// Escapes the characters in `output[start..]` that JSON permits but a terminal would interpret. These characters occur
/// only inside strings, so the meaning of the JSON does not change.
pub fn escape_json(output: &mut Vec<u8>, start: usize) {
    let json = output.split_off(start);
    for c in String::from_utf8_lossy(&json).chars() {
        if escape::is_odd(c) {
            write!(output, "\\u{:04x}", u32::from(c)).expect("writing to a Vec cannot fail");
        } else {
            output.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }
}

/// Writes a record's bytes. With `for_terminal`, all control characters except tabs are escaped.
fn push_bytes(output: &mut Vec<u8>, bytes: &[u8], for_terminal: bool) {
    if for_terminal {
        push_escaped(output, bytes, |c| escape::is_odd(c) && c != '\t');
    } else {
        output.extend_from_slice(bytes);
    }
}

/// Writes `bytes` as text. Characters for which `is_escaped` is true are written as `\xNN` or `\u{NNNN}`, and bytes
/// that are not valid UTF-8 as `\xNN`.
pub(super) fn push_escaped(output: &mut Vec<u8>, bytes: &[u8], is_escaped: impl Fn(char) -> bool) {
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if !is_escaped(c) {
                output.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
            } else if let Ok(code) = u8::try_from(c) {
                write!(output, "\\x{code:02x}").expect("writing to a Vec cannot fail");
            } else {
                write!(output, "{}", c.escape_unicode()).expect("writing to a Vec cannot fail");
            }
        }
        for byte in chunk.invalid() {
            write!(output, "\\x{byte:02x}").expect("writing to a Vec cannot fail");
        }
    }
}

/// A record as JSON. Valid UTF-8 is written as a string, and other bytes as base64 under a different field name.
#[derive(Serialize)]
struct JsonRecord<'r> {
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<u32>,
    offset: u64,
    timestamp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Option<&'r str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<&'r str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<JsonRecordHeader<'r>>,
}

#[derive(Serialize)]
struct JsonRecordHeader<'r> {
    key: &'r str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<&'r str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

/// Returns the values of a payload's text field and base64 field, exactly one of which is `Some`. The text field is
/// used if the payload is null or valid UTF-8.
fn text_or_base64(payload: &Option<Payload>) -> (Option<Option<&str>>, Option<String>) {
    match payload {
        None => (Some(None), None),
        Some(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => (Some(Some(text)), None),
            Err(_) => (None, Some(STANDARD.encode(&**bytes))),
        },
    }
}

impl<'r> JsonRecord<'r> {
    fn of(position: RecordPosition, record: &'r Record) -> Self {
        let (key, key_base64) = text_or_base64(&record.key);
        let (value, value_base64) = text_or_base64(&record.value);
        let headers = record.headers.iter().map(|header| {
            let (value, value_base64) = text_or_base64(&header.value);
            JsonRecordHeader { key: &header.key, value, value_base64 }
        });
        Self {
            partition: position.partition,
            offset: position.offset.0,
            timestamp: record.timestamp.0,
            key,
            key_base64,
            value,
            value_base64,
            headers: headers.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{Header, Timestamp};

    fn record() -> Record {
        Record {
            key: Some("k".into()),
            value: Some("a value".into()),
            headers: vec![
                Header { key: "h".into(), value: Some("1".into()) },
                Header { key: "n".into(), value: None },
            ],
            timestamp: Timestamp(1_795_255_200_123),
        }
    }

    fn shown(format: &str, record: &Record) -> Vec<u8> {
        let mut output = Vec::new();
        let position = RecordPosition { partition: Some(3), offset: Offset(7) };
        format.parse::<RecordOutputFormat>().unwrap().write(&mut output, position, record, false);
        output
    }

    #[test]
    fn a_template_holds_every_part_of_a_record() {
        let text = shown("%p|%o|%k|%v|%t|%T|%h|%s|%K|%%\\t%n", &record());
        assert_eq!(
            String::from_utf8(text).unwrap(),
            "3|7|k|a value|1795255200123|2026-11-21T10:00:00.123Z|h=1,n=|7|1|%\t\n"
        );
    }

    #[test]
    fn a_template_with_an_unknown_letter_is_refused_with_those_there_are() {
        let refused = "%o %q".parse::<RecordOutputFormat>().unwrap_err();
        assert!(
            refused.to_string().contains("\"%q\"") && refused.to_string().contains("%o offset")
        );
        assert!("%".parse::<RecordOutputFormat>().is_err());
        assert!("yaml".parse::<RecordOutputFormat>().is_err());
    }

    #[test]
    fn raw_is_the_value_and_a_newline_byte_for_byte() {
        let bytes: Vec<u8> = (0..=255).collect();
        let record = Record::of_value(bytes.clone(), Timestamp(0));
        assert_eq!(shown("raw", &record), [&bytes[..], b"\n"].concat());
        assert_eq!(shown("text", &record), [&bytes[..], b"\n"].concat());
    }

    #[test]
    fn on_a_terminal_text_moves_no_cursor() {
        let record = Record::of_value(b"\x1b[2J \xff \xc3\xa9\t\r".to_vec(), Timestamp(0));
        let mut output = Vec::new();
        RecordOutputFormat::Text.write(&mut output, Offset(0), &record, true);
        assert_eq!(String::from_utf8(output).unwrap(), "\\x1b[2J \\xff é\t\\x0d\n");
    }

    #[test]
    fn on_a_terminal_only_raw_lets_control_codes_through() {
        let odd = "\x1b[2J\x7f\u{9b}\u{202e}\u{2066}\u{2028}\r\n";
        let headers = vec![Header { key: odd.into(), value: Some(odd.into()) }];
        let record = Record { key: Some(odd.into()), value: Some(odd.into()), headers, ..record() };
        let on_terminal = |format: &str| {
            let mut output = Vec::new();
            let position = RecordPosition { partition: Some(3), offset: Offset(7) };
            format.parse::<RecordOutputFormat>().unwrap().write(
                &mut output,
                position,
                &record,
                true,
            );
            String::from_utf8(output).unwrap()
        };
        for format in ["text", "json", "csv", "%k %v %h%n"] {
            assert_eq!(on_terminal(format).matches(escape::is_odd).collect::<String>(), "\n");
        }
        assert_eq!(on_terminal("raw"), format!("{odd}\n"));
        assert_eq!(on_terminal("\x1b[1m%o"), "\x1b[1m7", "a template's own codes stay");
        assert_eq!(shown("%k", &record), odd.as_bytes());
        let piped = String::from_utf8(shown("json", &record)).unwrap();
        assert!(piped.contains("\x7f\u{9b}\u{202e}"));
        let read = |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap();
        assert_eq!(read(&on_terminal("json")), read(&piped));
    }

    #[test]
    fn a_row_has_the_columns_of_the_header() {
        let row = String::from_utf8(shown("csv", &record())).unwrap();
        assert_eq!(row, "3,7,2026-11-21T10:00:00.123Z,k,a value,\"h=1,n=\"\n");
    }

    #[test]
    fn json_has_text_as_text_other_bytes_as_base64_and_null_as_null() {
        let line: serde_json::Value = serde_json::from_slice(&shown("json", &record())).unwrap();
        assert_eq!((&line["partition"], &line["offset"]), (&3.into(), &7.into()));
        assert_eq!(line["key"], "k");
        assert_eq!(line["headers"][1], serde_json::json!({"key": "n", "value": null}));
        let bytes = Record::of_value(vec![0xff, 0x00], Timestamp(0));
        let line: serde_json::Value = serde_json::from_slice(&shown("json", &bytes)).unwrap();
        assert_eq!((&line["value_base64"], line.get("value")), (&"/wA=".into(), None));
        assert_eq!(line["key"], serde_json::Value::Null);
    }
}
