//! The error type of the backup module.

use super::kafka::KafkaError;
use duramen_client::ClientError;
use duramen_model::TopicName;
use duramen_store::StoreError;

/// An error that prevented a backup from being created, read or deleted.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages show the fields")]
pub enum BackupError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A node rejected a request, or no node is reachable.
    #[error(transparent)]
    Node(#[from] ClientError),
    /// The Apache Kafka cluster cannot be copied.
    #[error(transparent)]
    Kafka(#[from] KafkaError),
    /// A topic to be restored is missing from the backup, or is an internal topic of a service.
    #[error("the topic {topic} cannot be restored into a cluster: {why}")]
    NotRestorable { topic: TopicName, why: &'static str },
    /// The cluster already has topics with the names that the restored topics would get.
    #[error("a restore never touches an existing topic, and the cluster has {}", .topics.join(", "))]
    TopicExists { topics: Vec<String> },
    /// The schemas of the records to be restored cannot be added to the registry.
    #[error(
        "no topic was restored, because the records' schemas cannot be added to this cluster:\n{reason}"
    )]
    Schemas { reason: String },
    /// A standby's disk has no room to download the next backup while it keeps the current backup.
    #[error("the next backup needs {needed_bytes} more bytes, and the disk has {free_bytes} free")]
    NoRoom { needed_bytes: u64, free_bytes: u64 },
    /// The store has no complete backup.
    #[error("there is no backup in {place}")]
    NoBackup { place: String },
    /// The store has no backup, although the cluster was backed up to its URL before.
    #[error("the cluster's earlier backups in {place} are gone")]
    EarlierBackupsGone { place: String },
    /// The store has no complete backup of this name.
    #[error("there is no backup {name:?} in {place}")]
    Unknown { name: String, place: String },
    /// An object that a backup needs does not exist.
    #[error("{object} is missing")]
    Missing { object: String },
    /// An object's content differs from what was written.
    #[error("{object} is damaged: {reason}")]
    Damaged { object: String, reason: String },
    /// A backup's manifest has a newer format than this binary can read.
    #[error("{object} was written by a newer version of duramen")]
    Newer { object: String },
    /// A transient failure: another attempt may succeed.
    #[error("{reason}")]
    Interrupted { reason: String },
    /// A permanent failure: another attempt would fail in the same way.
    #[error("{reason}")]
    Failed { reason: String },
}

impl BackupError {
    /// Returns whether this error is a failure of the object store, which says nothing about the backup's integrity.
    /// Returns `false` for an archived object, because that makes the backup itself unusable.
    pub fn is_of_store(&self) -> bool {
        matches!(self, Self::Store(error) if !error.is_archived())
    }
}

pub(super) fn interrupted(reason: impl Into<String>) -> BackupError {
    BackupError::Interrupted { reason: reason.into() }
}

pub(super) fn failed(reason: impl ToString) -> BackupError {
    BackupError::Failed { reason: reason.to_string() }
}
