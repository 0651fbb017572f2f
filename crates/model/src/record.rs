//! Records, which users append and read, and a wrapper that keeps user data out of `Debug` output.

use super::Timestamp;
use bytes::Bytes;
use std::fmt;

/// User data, such as a record's key or value. Its `Debug` output shows only the length, so that the data cannot leak
/// into error messages, logs or crash reports.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Payload(pub Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}B", self.0.len())
    }
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Self {
        Self(bytes)
    }
}

impl From<&'static str> for Payload {
    fn from(text: &'static str) -> Self {
        Self(Bytes::from_static(text.as_bytes()))
    }
}

impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl std::ops::Deref for Payload {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// A named value that travels with a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// The header's name, which need not be unique within a record.
    pub key: String,
    /// The header's value. `None` is Kafka's null, which differs from an empty value.
    pub value: Option<Payload>,
}

/// A record that a user appends and reads. It does not include an offset, which the log assigns.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Record {
    /// The key, which is used for compaction and partitioning, or `None` if the record has no key.
    pub key: Option<Payload>,
    /// The value. In a compacted topic, `None` is a tombstone.
    pub value: Option<Payload>,
    /// The record's headers, in the order in which the producer gave them.
    pub headers: Vec<Header>,
    /// The event time by the producer's clock, or the time at which the server first saw the record.
    pub timestamp: Timestamp,
}

impl Record {
    /// Creates a record with only a value.
    pub fn of_value(value: impl Into<Payload>, timestamp: Timestamp) -> Self {
        Self { value: Some(value.into()), timestamp, ..Self::default() }
    }

    /// Returns the total size of the key, the value and the headers.
    pub fn len_bytes(&self) -> usize {
        let part = |payload: &Option<Payload>| payload.as_deref().map_or(0, <[u8]>::len);
        let headers = self.headers.iter().map(|header| header.key.len() + part(&header.value));
        part(&self.key) + part(&self.value) + headers.sum::<usize>()
    }
}
