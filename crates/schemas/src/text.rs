//! Reads and writes JSON, enforcing the crate's limits on size and nesting depth.

use crate::Error;
use crate::limits::{DECODED_BYTES_MAX, DEPTH_MAX};
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use serde_json::{Number, Value};
use std::io;

/// Parses JSON. The parser enforces its own depth limit.
pub fn value_of(json: &[u8]) -> Result<Value, Error> {
    serde_json::from_slice(json).map_err(|error| Error::new(format!("it is not JSON: {error}")))
}

/// Removes the white space between the tokens of valid JSON. Unlike parsing, this keeps the order of keys and all
/// digits.
pub fn compact(json: &str) -> String {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let is_kept = |c: &char| {
        is_quoted ^= *c == '"' && !is_escaped;
        is_escaped = is_quoted && *c == '\\' && !is_escaped;
        is_quoted || !c.is_ascii_whitespace()
    };
    json.chars().filter(is_kept).collect()
}

/// Returns a JSON number as an integer if it is a whole number, even if it was written as `1.0` or `1e3`.
pub fn integer_of(number: &Number) -> Option<i128> {
    const INTEGERS: std::ops::Range<f64> = i64::MIN as f64..u64::MAX as f64;
    number.as_i128().or_else(|| {
        let float = number.as_f64().filter(|it| it.fract() == 0.0 && INTEGERS.contains(it))?;
        Some(float as i128)
    })
}

/// Returns a copy in which numbers such as `1.0` are written as `1`.
pub fn with_plain_integers(value: &Value) -> Value {
    match value {
        Value::Number(number) => {
            integer_of(number).and_then(Number::from_i128).unwrap_or_else(|| number.clone()).into()
        }
        Value::Array(items) => items.iter().map(with_plain_integers).collect(),
        Value::Object(members) => members
            .iter()
            .map(|(key, member)| (key.as_str(), with_plain_integers(member)))
            .collect(),
        other => other.clone(),
    }
}

/// Describes a value for an error message: the value itself if it is short, or otherwise its JSON type.
pub fn describe_value(value: &Value) -> String {
    match value {
        Value::Array(_) => "an array".into(),
        Value::Object(_) => "an object".into(),
        Value::String(text) if text.len() > 60 => "a long string".into(),
        short => short.to_string(),
    }
}

/// Serializes a decoded record as one line of JSON, within the size and depth limits.
pub fn line(record: &impl Serialize) -> Result<String, Error> {
    let mut output = SizeLimitedBuffer(Vec::new());
    record
        .serialize(&mut Serializer::with_formatter(&mut output, DepthLimitedFormatter(0)))
        .map_err(Error::new)?;
    String::from_utf8(output.0).map_err(Error::new)
}

struct SizeLimitedBuffer(Vec<u8>);

impl io::Write for SizeLimitedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > DECODED_BYTES_MAX {
            return Err(io::Error::other(format!(
                "its JSON has more than {DECODED_BYTES_MAX} bytes"
            )));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A JSON formatter that limits nesting depth. The depth cannot be checked beforehand, because the content of a
/// Protobuf `Any` is decoded only while it is being serialized.
struct DepthLimitedFormatter(usize);

impl Formatter for DepthLimitedFormatter {
    fn begin_object<W: ?Sized + io::Write>(&mut self, output: &mut W) -> io::Result<()> {
        self.0 += 1;
        if self.0 > DEPTH_MAX {
            return Err(io::Error::other(crate::limits::too_deep()));
        }
        output.write_all(b"{")
    }

    fn end_object<W: ?Sized + io::Write>(&mut self, output: &mut W) -> io::Result<()> {
        self.0 -= 1;
        output.write_all(b"}")
    }
}
