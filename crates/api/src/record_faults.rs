//! Identifies the invalid records of a rejected request, so that the producer can resend the others.

/// The maximum number of invalid records that are reported for one request. This is enough for a whole batch, because
/// no client with default settings puts more records into one.
pub const RECORD_FAULTS_MAX: usize = 10_000;

/// A record that caused its request to be rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordFault {
    /// The record's zero-based index in the request.
    pub index: u32,
    /// The constraint that the record violates.
    pub kind: FaultKind,
}

/// The way in which a record is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// The record exceeds the node's size limit.
    TooLarge,
    /// The record has no key, but its topic is compacted.
    NoKey,
    /// The topic stores only values of a fixed length, but the record has a value of another length, a key or headers.
    NotFixedLength,
    /// The record's timestamp is outside the limits of its topic.
    Timestamp,
    /// The topic is a table, and the record's key belongs to another partition.
    Misplaced,
}

impl RecordFault {
    /// Creates the fault for the record at `index`.
    pub const fn new(index: u32, kind: FaultKind) -> Self {
        Self { index, kind }
    }
}

impl FaultKind {
    /// Returns a human-readable description. It is short because a response repeats it for each record.
    pub const fn sentence(self) -> &'static str {
        match self {
            Self::TooLarge => "the record is over log.record_bytes_max",
            Self::NoKey => "the record has no key, and the topic is compacted",
            Self::NotFixedLength => "the record is not just a value of the topic's record_bytes",
            Self::Timestamp => "the record's timestamp is outside the topic's limits",
            Self::Misplaced => {
                "the key belongs to another partition of this table; with librdkafka set partitioner=murmur2_random"
            }
        }
    }
}
