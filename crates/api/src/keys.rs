//! Reads and writes by key: the requests that front ends send to a partition, and the versions that clients see.

use super::partition::{Ack, ProduceError, ReadError};
use duramen_model::{Offset, Record};
use std::time::Duration;

/// The maximum total size of the records in one response, in bytes. A response with a single record may exceed it.
pub const ANSWER_BYTES_MAX: usize = 32 << 20;

/// The topic metadata that is needed to read or write a record by its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyValueTopicMetadata {
    /// A checksum of the cluster's id. Version strings include it, so that they are not valid in another cluster.
    cluster: u32,
    /// The topic's id.
    pub id: u32,
    /// The number of partitions.
    pub partitions: u32,
    /// Whether the topic is a table, in which each key belongs to one partition and is found through an index.
    pub is_table: bool,
}

impl KeyValueTopicMetadata {
    /// Describes a topic of the cluster `cluster_id`.
    pub fn new(cluster_id: &str, id: u32, partitions: u32, is_table: bool) -> Self {
        Self { cluster: crc32c::crc32c(cluster_id.as_bytes()), id, partitions, is_table }
    }

    /// Returns the version string of the record at `offset`, which clients use in conditional writes. The string
    /// identifies the cluster and the topic, so it becomes invalid if the topic is restored or recreated.
    pub fn version(&self, partition: u32, offset: Offset) -> String {
        format!("{:08x}-{}-{partition}-{offset}", self.cluster, self.id)
    }

    /// Converts a client's version string to the precondition that the key's newest record has that version. If the
    /// string is not a version in this partition, the precondition never holds.
    pub fn if_version(&self, partition: u32, version: &str) -> Condition {
        let offset = version.rsplit('-').next().and_then(|last| last.parse().ok()).map(Offset);
        offset
            .filter(|at| self.version(partition, *at) == version)
            .map_or(Condition::Never, Condition::At)
    }
}

/// The precondition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// The key must not exist.
    Absent,
    /// The key must exist.
    Present,
    /// The key's newest record must have this offset.
    At(Offset),
    /// The condition never holds, because the client named a version that does not belong to this partition.
    Never,
}

impl Condition {
    /// Returns whether the condition holds for a key. `current` is the offset of the key's value, or `None` if the key
    /// does not exist.
    pub fn holds(self, current: Option<Offset>) -> bool {
        match self {
            Self::Absent => current.is_none(),
            Self::Present => current.is_some(),
            Self::At(offset) => current == Some(offset),
            Self::Never => false,
        }
    }
}

/// A request to write one record with a key.
#[derive(Debug, Clone)]
pub struct KeyWriteRequest {
    /// The record to write. A record without a value deletes the key.
    pub record: Record,
    /// The precondition, or `None` for an unconditional write.
    pub condition: Option<Condition>,
    /// The producer id and sequence number that make the write idempotent. Neither may be negative.
    pub producer_sequence: Option<(i64, i32)>,
}

/// The outcome of a [`KeyWriteRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyWriteOutcome {
    /// The record was stored, by this request or by an earlier request with the same sequence number.
    Stored(Ack),
    /// The condition does not hold. Contains the offset of the key's value, or `None` if the key does not exist.
    Conflict(Option<Offset>),
}

/// The reason why reading or writing a record by its key failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyValueRequestError {
    /// The partition cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The write was not acknowledged.
    #[error(transparent)]
    Produce(#[from] ProduceError),
    /// A read timed out waiting for the transaction that wrote the key. Trying another replica does not help, because
    /// that replica would have to wait too.
    #[error("{IN_TRANSACTION}: try again")]
    InTransaction {
        /// The delay before the caller should retry.
        retry_after: Duration,
    },
    /// Conditional writes are unavailable until an operator intervenes. Nothing was stored.
    #[error("{0}")]
    NoConditions(String),
    /// The records in the response would exceed [`ANSWER_BYTES_MAX`].
    #[error("the records of these keys have more than {} MiB together: request fewer keys at once", ANSWER_BYTES_MAX >> 20)]
    TooLarge,
}

/// The message for a key that cannot be read or written yet because of an open transaction.
pub const IN_TRANSACTION: &str = "a transaction has written the key, and it or an older one is still open \
                                  (`duramen transaction list` shows them)";

impl KeyValueRequestError {
    pub(super) fn unsupported() -> Self {
        ProduceError::Invalid { message: "this partition does not support requests by key".into() }
            .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Chance;

    #[test]
    fn a_version_names_only_its_own_record() {
        let topic = KeyValueTopicMetadata::new("first", 5, 3, true);
        for seed in 0..1000 {
            let mut rng = Chance::new(seed);
            let offset = Offset(rng.next_u64() >> rng.below(64));
            let version = topic.version(1, offset);
            assert_eq!(topic.if_version(1, &version), Condition::At(offset));
            for (other, partition) in [
                (topic, 2),
                (KeyValueTopicMetadata::new("first", 6, 3, true), 1),
                (KeyValueTopicMetadata::new("restored", 5, 3, true), 1),
            ] {
                assert_eq!(other.if_version(partition, &version), Condition::Never);
            }
            let mut changed = version.clone();
            let at = rng.below(version.len() as u64 + 1) as usize;
            changed.insert(at, ['0', '-', '+', 'é', ' '][rng.below(5) as usize]);
            assert_ne!(
                topic.if_version(1, &changed),
                Condition::At(offset),
                "seed {seed}: {changed}"
            );
        }
    }
}
