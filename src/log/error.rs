//! The errors of the commit log, with the facts that an operator needs.

use super::batch::BatchError;
use duramen_model::{Disposition, Offset, RaftIndex, Term};
use rustix::io::Errno;
use std::io;

/// An error of the commit log: either a rejected request or a storage failure.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the message of each variant names its fields")]
pub enum LogError {
    /// A read requested an offset below the log's start offset or above its end offset.
    #[error("offset {offset} is outside the log [{start}, {next})")]
    OffsetOutOfRange { offset: Offset, start: Offset, next: Offset },
    /// A read or truncation named a Raft index that is not in the log.
    #[error("raft index {index} is outside the log [{first}, {last}]")]
    IndexOutOfRange { index: RaftIndex, first: RaftIndex, last: RaftIndex },
    /// An appended entry does not directly follow the log's last entry.
    #[error("entry has raft index {found}, but the log continues at {expected}")]
    NotContiguous { expected: RaftIndex, found: RaftIndex },
    /// An appended entry has a lower term than the entry before it.
    #[error("entry {index} has term {found}, older than the log's last term {last}")]
    TermWentBack { index: RaftIndex, last: Term, found: Term },
    /// A data entry without a record batch.
    #[error("entry {index} holds no record batch")]
    EmptyEntry { index: RaftIndex },
    /// An entry exceeds the maximum size of a frame, the unit in which an entry is stored on disk.
    #[error(
        "entry of {frame_bytes} bytes exceeds the limit of {frame_bytes_max}; split the batch or raise the limit"
    )]
    EntryTooLarge { frame_bytes: u64, frame_bytes_max: u64 },
    /// The log's options contradict each other, or one of them is outside its allowed range.
    #[error("option {field} is out of range: {reason}")]
    InvalidOption { field: &'static str, reason: String },
    /// Not enough free space. Nothing was written. Reads continue; appends resume when there is space.
    #[error(
        "disk full: {needed_bytes} bytes needed, {free_bytes} free, {reserve_bytes} kept in reserve; free some space, no restart is needed{}",
        disk_full_hint(*needed_bytes, *free_bytes, *reserve_bytes)
    )]
    DiskFull { needed_bytes: u64, free_bytes: u64, reserve_bytes: u64 },
    /// A sync failed. It must not be retried, because the writes since the last successful sync may already be lost.
    #[error("sync of {file} failed; what the disk holds is unknown until the log is recovered")]
    SyncFailed { file: String, source: io::Error },
    /// A write, a create, a rename or a removal failed for another reason than a full disk.
    #[error("{action} of {file} failed")]
    WriteFailed { action: &'static str, file: String, source: io::Error },
    /// A read from the disk failed.
    #[error("read of {file} at byte {position_bytes} failed")]
    ReadFailed { file: String, position_bytes: u64, source: io::Error },
    /// Data that had been synced no longer matches what was written. The log has left the damaged file untouched.
    #[error(
        "{file} is corrupt at byte {position_bytes}: {reason}; nothing was changed, `duramen partition repair` replaces a damaged replica, `duramen segment verify` shows more"
    )]
    Corrupt { file: String, position_bytes: u64, reason: String },
    /// The file was written by a version of the format that this binary does not know.
    #[error(
        "{file} has format version {found}, this binary reads up to {supported}; use a newer duramen"
    )]
    UnknownVersion { file: String, found: u32, supported: u32 },
    /// A required file does not exist.
    #[error("{file} does not exist")]
    FileMissing { file: String },
    /// A metadata file, such as the checkpoint, does not match its checksum or length.
    #[error("{file} is damaged: {reason}; see docs/runbooks.md, \"A replica is damaged\"")]
    FileDamaged { file: String, reason: String },
    /// The producer table's file does not match its checksum, or its content is invalid.
    #[error(
        "{file} is damaged: {reason}; restore it from a copy, or remove it: then producers that were sending are rejected as unknown until they restart"
    )]
    ProducersDamaged { file: String, reason: String },
    /// The log rejects all changes, because an earlier write or sync failed.
    #[error("the log is closed to writes after an earlier failure: {cause}")]
    Poisoned { cause: String },
    /// A stored record batch that passed its checksum cannot be decoded.
    #[error("record batch at offset {offset} cannot be decoded")]
    Undecodable { offset: Offset, source: BatchError },
}

impl LogError {
    /// Returns who must act on the error. The match has no `_` arm, so a new variant must be classified before it
    /// compiles.
    pub fn disposition(&self) -> Disposition {
        match self {
            // Running out of file descriptors is temporary, so restart the actor and let recovery restore the log's
            // state. A failed sync is not handled this way, because recovery could not tell what reached the disk.
            Self::WriteFailed { .. } if self.is_out_of_files() => Disposition::RebuildActor,
            Self::OffsetOutOfRange { .. }
            | Self::IndexOutOfRange { .. }
            | Self::EmptyEntry { .. }
            | Self::EntryTooLarge { .. }
            | Self::InvalidOption { .. }
            | Self::DiskFull { .. }
            | Self::Undecodable { .. }
            // One bad sector must not make the healthy rest of the partition unreadable.
            | Self::ReadFailed { .. } => Disposition::TellCaller,
            // The caller and the log disagree about the log's last entry, so restart and recover the state from disk.
            Self::NotContiguous { .. } | Self::TermWentBack { .. } => Disposition::RebuildActor,
            // Do not restart after these errors. A restart could hide damage, or retry a failed sync, which may then
            // report success although data was lost.
            Self::SyncFailed { .. }
            | Self::WriteFailed { .. }
            | Self::Corrupt { .. }
            | Self::UnknownVersion { .. }
            | Self::FileMissing { .. }
            | Self::FileDamaged { .. }
            | Self::ProducersDamaged { .. }
            | Self::Poisoned { .. } => Disposition::Quarantine,
        }
    }

    /// Returns whether the disk is full, the only failure that clears when space is freed.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::DiskFull { .. })
    }

    /// Returns whether a read needed to reopen a segment that the node had removed meanwhile.
    pub fn is_stale_read(&self) -> bool {
        let Self::ReadFailed { source, .. } = self else { return false };
        source.kind() == io::ErrorKind::StaleNetworkFileHandle
    }

    /// True when the process or the system had reached its limit of open files.
    pub fn is_out_of_files(&self) -> bool {
        match self {
            Self::SyncFailed { source, .. }
            | Self::WriteFailed { source, .. }
            | Self::ReadFailed { source, .. } => is_out_of_files(source),
            _ => false,
        }
    }
}

/// Names the likely cause of a full disk on which `df` shows free space.
fn disk_full_hint(needed_bytes: u64, free_bytes: u64, reserve_bytes: u64) -> &'static str {
    if free_bytes == 0 {
        "; if `df` shows free space, the disk is out of inodes (`df -i`)"
    } else if free_bytes.saturating_sub(reserve_bytes) > needed_bytes {
        "; the file system reports enough room, so a disk quota may be exhausted (`quota -s`)"
    } else {
        ""
    }
}

/// Returns whether an operation failed because the disk is full or the user's disk quota is exhausted.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// True when an operation failed because too many files are open, by this process or in the whole system.
pub(super) fn is_out_of_files(error: &io::Error) -> bool {
    [Errno::MFILE, Errno::NFILE]
        .map(|errno| Some(errno.raw_os_error()))
        .contains(&error.raw_os_error())
}
