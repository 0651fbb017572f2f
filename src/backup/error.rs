//! Why a backup was not made, read or deleted.

use crate::wire::client::ClientError;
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
    #[error("the node at {address} is too old for backups")]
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
