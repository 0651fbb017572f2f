//! Reads and writes by key: what front ends ask of a partition, and the versions that clients see.

use super::append::AppendError;
use super::partition::{Ack, ProduceError, ReadError};
use duramen_model::{Offset, Record};
use std::time::Duration;

/// The most that the records in one answer hold, unless it has only one (unit: bytes).
pub const ANSWER_BYTES_MAX: usize = 32 << 20;

/// What a request by key needs to know of its topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyedTopic {
    /// A checksum of the cluster's id.
    cluster: u32,
    /// The topic's number.
    pub id: u32,
    /// How many partitions it has.
    pub partitions: u32,
    /// Whether each key has one partition, and an index finds it.
    pub is_table: bool,
}

impl KeyedTopic {
    /// A topic of the cluster with this id.
    pub fn new(cluster_id: &str, id: u32, partitions: u32, is_table: bool) -> Self {
        Self { cluster: crc32c::crc32c(cluster_id.as_bytes()), id, partitions, is_table }
    }

    /// The version of a record. It means nothing after a restore, or in a later topic of the same name.
    pub fn version(&self, partition: u32, offset: Offset) -> String {
        format!("{:08x}-{}-{partition}-{offset}", self.cluster, self.id)
    }

    /// The condition that a key of this partition has a version.
    pub fn if_version(&self, partition: u32, version: &str) -> Condition {
        let offset = version.rsplit('-').next().and_then(|last| last.parse().ok()).map(Offset);
        offset
            .filter(|at| self.version(partition, *at) == version)
            .map_or(Condition::Never, Condition::At)
    }
}

/// When a write is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// If there is no such key.
    Absent,
    /// If there is one.
    Present,
    /// If the key's newest record has this offset.
    At(Offset),
    /// The client has named a version that is not of this partition.
    Never,
}

impl Condition {
    /// Whether it holds for a key whose value is at this offset.
    pub fn holds(self, current: Option<Offset>) -> bool {
        match self {
            Self::Absent => current.is_none(),
            Self::Present => current.is_some(),
            Self::At(offset) => current == Some(offset),
            Self::Never => false,
        }
    }
}

/// One record with a key.
#[derive(Debug, Clone)]
pub struct KeyWrite {
    /// Without a value it deletes the key.
    pub record: Record,
    /// `None`: it is stored in any case.
    pub condition: Option<Condition>,
    /// The id of its producer and its sequence number, neither negative.
    pub number: Option<(i64, i32)>,
}

/// What became of a [`KeyWrite`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Written {
    /// It is stored, now or by an earlier request with its number.
    Stored(Ack),
    /// Its condition does not hold: the key's value is at this offset, or there is no such key.
    Conflict(Option<Offset>),
}

/// Why a request by key failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The partition cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The write was not acknowledged.
    #[error(transparent)]
    Produce(#[from] ProduceError),
    /// A read has waited in vain for the transaction that has written its key. Every replica would wait for it.
    #[error("{IN_TRANSACTION}: ask again")]
    InTransaction {
        /// When to try again.
        retry_after: Duration,
    },
    /// Conditions cannot be judged until an operator acts; nothing was stored.
    #[error("{0}")]
    NoConditions(String),
    /// See [`ANSWER_BYTES_MAX`].
    #[error("the records of these keys have more than {} MiB together: ask for fewer at once", ANSWER_BYTES_MAX >> 20)]
    TooLarge,
}

/// Why a key is not read or written yet.
pub const IN_TRANSACTION: &str = "a transaction has written the key, and it or an older one is still open \
                                  (`duramen transaction list` shows them)";

impl From<AppendError> for KeyError {
    fn from(error: AppendError) -> Self {
        Self::Produce(error.into())
    }
}

impl KeyError {
    pub(super) fn unsupported() -> Self {
        ProduceError::Invalid { message: "this partition has no requests by key".into() }.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Chance;

    #[test]
    fn a_version_names_only_its_own_record() {
        let topic = KeyedTopic::new("first", 5, 3, true);
        for seed in 0..1000 {
            let mut chance = Chance::new(seed);
            let offset = Offset(chance.next_u64() >> chance.below(64));
            let version = topic.version(1, offset);
            assert_eq!(topic.if_version(1, &version), Condition::At(offset));
            for (other, partition) in [
                (topic, 2),
                (KeyedTopic::new("first", 6, 3, true), 1),
                (KeyedTopic::new("restored", 5, 3, true), 1),
            ] {
                assert_eq!(other.if_version(partition, &version), Condition::Never);
            }
            let mut changed = version.clone();
            let at = chance.below(version.len() as u64 + 1) as usize;
            changed.insert(at, ['0', '-', '+', 'é', ' '][chance.below(5) as usize]);
            assert_ne!(
                topic.if_version(1, &changed),
                Condition::At(offset),
                "seed {seed}: {changed}"
            );
        }
    }
}
