//! Checks the files of a running log for damage. A check proceeds in steps, and reads from the device rather than from
//! the page cache.
//!
//! [`ReplicaFileSet`] lists a replica's files, and opens a [`FileIntegrityCheck`] for one of them. The caller decides when each
//! step runs. A file that the log has removed or truncated during the check is never reported as damaged. Readers
//! report their errors to [`SuspectFiles`], as hints about which files to check.

mod cold;
mod segment;
mod suspects;
mod uncached;

pub use suspects::{DamagedFileReporter, SuspectFiles};

use super::cold::ColdFileStore;
use super::segment::SegmentFileKind;
use super::{LogError, LogView};
use cold::ColdFileIntegrityCheck;
use duramen_model::{Offset, with_causes};
use rustix::io::Errno;
use segment::SegmentIntegrityCheck;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// The approximate number of bytes that one step of an integrity check reads.
const STEP_BYTES: usize = 1 << 20;

/// Gives integrity checks access to the files of one replica.
#[derive(Debug, Clone)]
pub struct ReplicaFileSet {
    /// The replica's log segments.
    pub log: Arc<LogView>,
    /// The replica's cold files.
    pub cold: Option<Arc<ColdFileStore>>,
}

/// A file that can be checked: a segment's data file or a cold file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileToScrub {
    /// The file's name in the replica's directory.
    pub name: String,
    /// The offsets that the file covers.
    pub offsets: Range<Offset>,
    /// The number of bytes that a check reads.
    pub bytes: u64,
}

/// An integrity check of one file, which proceeds in steps.
#[derive(Debug)]
pub struct FileIntegrityCheck(FileCheckKind);

#[derive(Debug)]
enum FileCheckKind {
    Segment(SegmentIntegrityCheck),
    Cold(ColdFileIntegrityCheck),
}

/// The result of one step of a file's integrity check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileCheckStepOutcome {
    /// The step has verified this many bytes, and the check is not finished yet.
    Read(u64),
    /// The check is complete.
    Ended(FileCheckOutcome),
}

/// The result of checking a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileCheckOutcome {
    /// All records match their checksums.
    Intact,
    /// All records match their checksums, but an index was wrong. The log's next checkpoint rewrites it.
    IndexDamaged,
    /// The file is damaged at `offset`. All earlier records are intact.
    Damaged {
        /// The first offset that cannot be read.
        offset: Offset,
        /// A description of the damage.
        reason: String,
    },
    /// The log removed or replaced the file during the check.
    Replaced,
    /// The file cannot be read at the moment, but the error does not indicate damage.
    Unknown(String),
}

impl ReplicaFileSet {
    /// The replica's directory.
    pub fn directory(&self) -> &Path {
        &self.log.directory
    }

    /// Lists the cold files and then the non-empty segment data files, each in order of offsets. Does no I/O.
    pub fn list(&self) -> Vec<FileToScrub> {
        let mut all = Vec::new();
        if let Some(view) = self.cold.as_ref().map(|store| store.view()) {
            for file in &view.list().files {
                all.push(FileToScrub {
                    name: file.name(),
                    offsets: file.base..file.end,
                    bytes: file.bytes,
                });
            }
        }
        for segment in self.log.segments.load().iter() {
            let name = SegmentFileKind::Store.name(segment.base);
            let extent = segment.extent();
            if extent.bytes > 0 {
                all.push(FileToScrub {
                    name,
                    offsets: segment.base..extent.next,
                    bytes: extent.bytes,
                });
            }
        }
        all
    }

    /// Prepares the check of a file. Returns `None` if the replica does not have the file. Does no I/O.
    pub fn check(&self, name: &str) -> Option<FileIntegrityCheck> {
        let kind = match SegmentFileKind::parse(name) {
            Some((_, base)) => FileCheckKind::Segment(SegmentIntegrityCheck::new(&self.log, base)?),
            None => FileCheckKind::Cold(ColdFileIntegrityCheck::new(
                &self.log,
                self.cold.as_ref()?,
                name,
            )?),
        };
        Some(FileIntegrityCheck(kind))
    }

    /// Evicts a file from the page cache, because its cached pages may be corrupt even if the data on the device is
    /// intact. Blocks on disk I/O.
    pub fn drop_cache(&self, name: &str) {
        let _ = self.log.disk.open(&self.directory().join(name)).and_then(|file| file.drop_cache());
    }
}

impl FileIntegrityCheck {
    /// Verifies the next part of the file. Blocks on disk I/O.
    pub fn step(&mut self) -> FileCheckStepOutcome {
        // Retry once, because a device may fail a read and then succeed on the same sector.
        let error = match self.read().or_else(|_| self.read()) {
            Ok(step) => return step,
            Err(error) => error,
        };
        let offset = match &self.0 {
            FileCheckKind::Segment(check) => check.next,
            FileCheckKind::Cold(check) => check.next,
        };
        FileCheckStepOutcome::Ended(match damage_in(&error) {
            _ if !self.is_current() => FileCheckOutcome::Replaced,
            Some((_, reason)) => FileCheckOutcome::Damaged { offset, reason },
            None => FileCheckOutcome::Unknown(with_causes(&error)),
        })
    }

    /// Returns whether the checked file is still part of the log. During a reset of the log, this may return true for a
    /// file that is already deleted, so call it again once the reset has finished.
    pub fn is_current(&self) -> bool {
        match &self.0 {
            FileCheckKind::Segment(check) => check.is_current(),
            FileCheckKind::Cold(check) => check.is_current(),
        }
    }

    /// Returns whether the check has rebuilt the segment's time index, which the log's next checkpoint saves. A rebuild
    /// does not indicate damage, because time index files are never synced and a power cut can leave them incomplete.
    pub fn has_rebuilt_times(&self) -> bool {
        matches!(&self.0, FileCheckKind::Segment(check) if check.has_new_times)
    }

    fn read(&mut self) -> Result<FileCheckStepOutcome, LogError> {
        match &mut self.0 {
            FileCheckKind::Segment(check) => check.step(),
            FileCheckKind::Cold(check) => check.step(),
        }
    }
}

/// Returns the file's name and a description of the damage, if the error indicates damage.
fn damage_in(error: &LogError) -> Option<(&str, String)> {
    // File systems with their own checksums report a mismatch with one of these errors.
    const MEDIA_ERRORS: &[Errno] = &[
        Errno::IO,
        Errno::BADMSG,
        #[cfg(target_os = "linux")]
        Errno::UCLEAN,
    ];
    match error {
        LogError::Corrupt { file, position_bytes, reason } => {
            Some((file, format!("{reason} at byte {position_bytes}")))
        }
        LogError::FileMissing { file } => Some((file, "the file does not exist".into())),
        LogError::ReadFailed { file, position_bytes, source } => {
            let is_damage =
                Errno::from_io_error(source).is_some_and(|it| MEDIA_ERRORS.contains(&it));
            is_damage
                .then(|| (&**file, format!("the read at byte {position_bytes} failed: {source}")))
        }
        _ => None,
    }
}
