//! Cold files: immutable files with the records that lie before the start of a Raft log. In Raft's
//! terms they are the snapshot. `docs/dev/formats/cold.md` describes the file format.
//!
//! A [`ColdFileStore`] holds the [`ColdList`] of one replica. A file is part of the partition only while it is in that
//! list, so every change first writes its new file and then replaces the list. Readers take a [`ColdView`], without
//! a lock. [`super::compact`] writes the files, and [`IncomingColdFile`] copies those of another replica.

mod copy;
mod encoder;
mod file;
mod list;
mod open_files;
mod ranges;
mod reader;
mod rows;
mod store;
mod table;
mod view;
mod writer;

pub use copy::IncomingColdFile;
pub use encoder::ColdFileEncoder;
pub use file::ColdFile;
pub use list::ColdList;
pub use ranges::{ColdFileBlockIndex, ColdFileBlockRange};
pub use reader::ColdFileReader;
pub use store::{Change, ColdFileStore};
pub use view::{ColdView, first_since};

pub use list::is_older;
pub(super) use list::{PENDING_LIST_NAME, install_snapshot_list};
pub(super) use writer::{ColdFileWriter, ColdWriterLimits, FinishedColdFile};

use super::LogError;
use super::commit_log::write_failed;
use super::disk::Disk;
use super::error::is_full;
use std::io;
use std::path::Path;

/// The number of bytes written to a cold file between two syncs. A single large sync at the end would delay the syncs
/// of log appends on the same disk.
const SYNC_BYTES: u64 = 8 << 20;

fn corrupt(path: &Path, position_bytes: u64, reason: impl ToString) -> LogError {
    let file = path.display().to_string();
    LogError::Corrupt { file, position_bytes, reason: reason.to_string() }
}

fn read_failed(path: &Path, position_bytes: u64, source: io::Error) -> LogError {
    let file = path.display().to_string();
    match source.kind() {
        io::ErrorKind::NotFound => LogError::FileMissing { file },
        io::ErrorKind::UnexpectedEof => corrupt(path, position_bytes, "the file ends early"),
        _ => LogError::ReadFailed { file, position_bytes, source },
    }
}

/// Converts an I/O error from writing or syncing a new cold file into `DiskFull` or `WriteFailed`.
fn write_error(disk: &dyn Disk, path: &Path, needed_bytes: u64, source: io::Error) -> LogError {
    if !is_full(&source) {
        return write_failed("write", path, source);
    }
    let free_bytes = disk.free_bytes(path.parent().unwrap_or(path)).unwrap_or(0);
    LogError::DiskFull { needed_bytes, free_bytes, reserve_bytes: 0 }
}

/// Removes a file if it exists.
fn remove(disk: &dyn Disk, path: &Path) -> Result<(), LogError> {
    match disk.exists(path) {
        Ok(true) => disk.remove(path),
        other => other.map(drop),
    }
    .map_err(|source| write_failed("removal", path, source))
}
