//! The JSON representation of records. Valid UTF-8 is written as a string, and other bytes as `{"base64": "…"}`.
//! Requests may use either form. JSON `null` stands for a null key or value.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use duramen_model::{Header, Offset, Payload, Record, Timestamp};
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;

/// Bytes that are represented in JSON as a string or as a base64 object.
#[derive(Debug, PartialEq, Eq)]
pub struct TextOrBase64Bytes(pub Payload);

impl Serialize for TextOrBase64Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => {
                let mut map = serializer.serialize_map(Some(1))?;
                map.serialize_entry("base64", &STANDARD.encode(&*self.0))?;
                map.end()
            }
        }
    }
}

impl<'de> Deserialize<'de> for TextOrBase64Bytes {
    fn deserialize<D: Deserializer<'de>>(decoder: D) -> Result<Self, D::Error> {
        decoder.deserialize_any(TextOrBase64Visitor)
    }
}

struct TextOrBase64Visitor;

impl<'de> Visitor<'de> for TextOrBase64Visitor {
    type Value = TextOrBase64Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(r#"a string or {"base64": "…"}"#)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<TextOrBase64Bytes, E> {
        Ok(TextOrBase64Bytes(text.as_bytes().to_vec().into()))
    }

    fn visit_string<E: Error>(self, text: String) -> Result<TextOrBase64Bytes, E> {
        Ok(TextOrBase64Bytes(text.into_bytes().into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<TextOrBase64Bytes, A::Error> {
        let wrong = || {
            A::Error::custom(r#"expected a string or {"base64": "…"}: send other JSON as a string"#)
        };
        map.next_key::<String>()?.filter(|key| key == "base64").ok_or_else(wrong)?;
        let encoded: String = map.next_value()?;
        if map.next_key::<String>()?.is_some() {
            return Err(wrong());
        }
        let bytes = STANDARD.decode(encoded).map_err(A::Error::custom)?;
        Ok(TextOrBase64Bytes(bytes.into()))
    }
}

/// Deserializes a list of at most `max` items. `what` names the items in errors. The limit is needed because a decoded
/// item can take far more memory than its text.
pub fn list_of_at_most<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    max: usize,
    what: &'static str,
    decoder: D,
) -> Result<Vec<T>, D::Error> {
    decoder.deserialize_seq(BoundedListVisitor { max, what, item: PhantomData })
}

struct BoundedListVisitor<T> {
    max: usize,
    what: &'static str,
    item: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for BoundedListVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list of {}", self.what)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
        let Self { max, what, .. } = self;
        let mut items = Vec::new();
        while let Some(item) = list.next_element()? {
            if items.len() == max {
                return Err(A::Error::custom(format!(
                    "more than {max} {what}; send fewer at once"
                )));
            }
            items.push(item);
        }
        Ok(items)
    }
}

/// A header of a record.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JsonRecordHeader {
    key: String,
    value: Option<TextOrBase64Bytes>,
}

/// A record as a client sends it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JsonInputRecord {
    key: Option<TextOrBase64Bytes>,
    value: Option<TextOrBase64Bytes>,
    #[serde(default)]
    headers: Vec<JsonRecordHeader>,
    timestamp_ms: Option<i64>,
}

impl JsonInputRecord {
    /// Converts the JSON input into a `Record`. If the client gave no timestamp, `arrival` is used.
    pub fn into_record(self, arrival: Timestamp) -> Record {
        let header = |header: JsonRecordHeader| Header {
            key: header.key,
            value: header.value.map(|value| value.0),
        };
        Record {
            key: self.key.map(|key| key.0),
            value: self.value.map(|value| value.0),
            headers: self.headers.into_iter().map(header).collect(),
            timestamp: self.timestamp_ms.map_or(arrival, Timestamp),
        }
    }
}

/// A record as a client receives it.
#[derive(Debug, Serialize)]
pub struct JsonOutputRecord {
    offset: u64,
    timestamp_ms: i64,
    key: Option<TextOrBase64Bytes>,
    value: Option<TextOrBase64Bytes>,
    headers: Vec<JsonRecordHeader>,
}

impl JsonOutputRecord {
    /// Converts a stored record.
    pub fn new(offset: Offset, record: Record) -> Self {
        let header = |header: Header| JsonRecordHeader {
            key: header.key,
            value: header.value.map(TextOrBase64Bytes),
        };
        Self {
            offset: offset.0,
            timestamp_ms: record.timestamp.0,
            key: record.key.map(TextOrBase64Bytes),
            value: record.value.map(TextOrBase64Bytes),
            headers: record.headers.into_iter().map(header).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn bytes_survive_json(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            let text = TextOrBase64Bytes(bytes.into());
            let json = serde_json::to_string(&text).unwrap();
            prop_assert_eq!(serde_json::from_str::<TextOrBase64Bytes>(&json).unwrap(), text);
        }
    }

    #[test]
    fn other_forms_are_refused_with_a_hint() {
        for json in [r#"7"#, r#"{}"#, r#"{"hex":"00"}"#, r#"{"base64":"?"}"#, r#"["a"]"#] {
            let error = serde_json::from_str::<TextOrBase64Bytes>(json).unwrap_err().to_string();
            assert!(error.contains("base64") || error.contains("symbol"), "{json}: {error}");
        }
    }
}
