//! The error type of an offline restore.

use crate::BackupError;
use duramen_log::LogError;
use duramen_ops::data_dir::DataDirError;
use duramen_store::StoreError;
use std::path::PathBuf;

/// An error that prevented building a data directory. The source of the restore is unchanged, and nodes refuse to start
/// on a partly written directory.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the variants and their fields")]
pub enum RestoreError {
    #[error(transparent)]
    Directory(#[from] DataDirError),
    #[error("{} is not empty: it holds {example:?}", path.display())]
    NotEmpty { path: PathBuf, example: String },
    #[error("{} is not a standby: {why}", path.display())]
    NoStandby { path: PathBuf, why: &'static str },
    #[error("another process uses {}", path.display())]
    InUse { path: PathBuf },
    #[error("{} lies inside the survivor's directory, which must stay as it is", path.display())]
    InsideSurvivor { path: PathBuf },
    #[error("the records need {needed_bytes} bytes, and {} has {free_bytes} free", path.display())]
    NoRoom { path: PathBuf, needed_bytes: u64, free_bytes: u64 },
    #[error("the new directory cannot be written")]
    Write(#[from] LogError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("the catalogue cannot be used: {reason}")]
    Catalogue { reason: String },
    #[error("there is no {what} {name}")]
    Unknown { what: &'static str, name: String },
    #[error("{} is not the data directory of a cluster's node", path.display())]
    NoMember { path: PathBuf },
    #[error("the survivor's files of {partition} cannot be read")]
    Unreadable { partition: String, source: LogError },
    #[error("the topic {topic} keeps old records in a store, and none was given")]
    NoStore { topic: String },
}
