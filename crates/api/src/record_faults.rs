//! Which records of a rejected request are at fault, so that their producer can send the others again.

/// The most faults that are listed for a request. No client puts more records into a batch by default.
pub const RECORD_FAULTS_MAX: usize = 10_000;

/// A record for which its request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordFault {
    /// Its place in the request, from 0.
    pub index: u32,
    /// The rule that it breaks.
    pub kind: FaultKind,
}

/// What is wrong with a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// It is over the node's limit.
    TooLarge,
    /// Its topic is compacted, and it has no key.
    NoKey,
    /// Its topic has values of one length, and it has another length, a key or headers.
    NotFixedLength,
    /// Its timestamp is outside the limits of its topic.
    Timestamp,
    /// Its topic is a table, and its key belongs to another partition.
    Misplaced,
}

impl RecordFault {
    /// The fault of the record at this place.
    pub const fn new(index: u32, kind: FaultKind) -> Self {
        Self { index, kind }
    }
}

impl FaultKind {
    /// The same for people. It is short, because an answer repeats it for each record.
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
