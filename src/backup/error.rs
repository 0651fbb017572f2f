//! Why a backup was not made, read or deleted.

use super::kafka::KafkaError;
use duramen_client::ClientError;
use duramen_model::TopicName;
use duramen_store::StoreError;

/// Why a backup was not made, read or deleted.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages show the fields")]
pub enum BackupError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A node refused a request, or none can be reached.
    #[error(transparent)]
    Node(#[from] ClientError),
    /// Apache Kafka cannot be copied.
    #[error(transparent)]
    Kafka(#[from] KafkaError),
    /// A backup lacks a topic that is to be restored, or has it only as part of a service.
    #[error("the topic {topic} cannot be restored into a cluster: {why}")]
    NotRestorable { topic: TopicName, why: &'static str },
    /// The cluster has topics of the names that restored ones are to get.
    #[error("a restore never touches an existing topic, and the cluster has {}", .topics.join(", "))]
    TopicExists { topics: Vec<String> },
    /// The registry cannot take the schemas of the records that are to be restored.
    #[error(
        "no topic was restored, because the records' schemas cannot be added to this cluster:\n{reason}"
    )]
    Schemas { reason: String },
    /// A standby's disk cannot take the next backup beside the one that it has.
    #[error("the next backup needs {needed_bytes} more bytes, and the disk has {free_bytes} free")]
    NoRoom { needed_bytes: u64, free_bytes: u64 },
    /// The store has no complete backup.
    #[error("there is no backup in {place}")]
    NoBackup { place: String },
    /// The store has no complete backup of this name.
    #[error("there is no backup {name:?} in {place}")]
    Unknown { name: String, place: String },
    /// An object that a backup needs is not there.
    #[error("{object} is missing")]
    Missing { object: String },
    /// An object is not what was written.
    #[error("{object} is damaged: {reason}")]
    Damaged { object: String, reason: String },
    /// A manifest has a format that this program does not know.
    #[error("{object} was written by a newer version of duramen")]
    Newer { object: String },
    /// A node does not know backups.
    #[error("the node at {address} is too old for this")]
    OldNode { address: String },
    /// Another attempt may succeed.
    #[error("{reason}")]
    Interrupted { reason: String },
    /// Another attempt would fail in the same way.
    #[error("{reason}")]
    Failed { reason: String },
}

impl BackupError {
    /// Whether the store failed, so that nothing is known of the object. An archived one is a fault of its backup.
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
