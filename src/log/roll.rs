//! Creates segments and closes them.
//!
//! A roll syncs the old data file, creates the new files, and syncs the directory. Only then does it trim the old files
//! and continue writing. A segment with a successor is therefore known to be synced, and a crash between any two steps
//! leaves a log that recovery can read.
//!
//! The trims and the old index are left for a checkpoint to sync. If a power cut comes first, recovery finds that the
//! index does not match the data file, and rebuilds it.

use super::active::ActiveSegment;
use super::commit_log::{Log, sync_failed, write_failed};
use super::disk::Disk;
use super::error::{LogError, is_full};
use super::index::SegmentIndex;
use super::options::{INDEX_ENTRY_BYTES, LogOptions};
use super::segment::{
    Segment, SegmentEndPosition, SegmentFileKind, StoreFile, TIME_MAGIC, TIME_VERSION,
};
use super::spare::SpareSegmentFile;
use super::stable;
use super::time_index::TimeIndex;
use duramen_hooks::coverage_point;
use duramen_model::{Offset, RaftIndex, Timestamp};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The smallest unit that file systems commonly allocate.
pub(super) const BLOCK_BYTES: u64 = 4096;

/// The first offset, first Raft index and creation time of a new segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct NewSegmentMetadata {
    pub base: Offset,
    pub first_index: RaftIndex,
    pub created_at: Timestamp,
}

impl Log {
    /// Closes the active segment and begins the next.
    ///
    /// # Errors
    /// After [`LogError::DiskFull`], the old segment remains active and usable. After any other error, the caller must
    /// poison the log.
    pub(super) fn roll(&mut self) -> Result<(), LogError> {
        let index_bytes = u64::from(self.options.index_entries_step) * INDEX_ENTRY_BYTES as u64;
        let needed = index_bytes.next_multiple_of(BLOCK_BYTES) + 2 * BLOCK_BYTES;
        let _claim = self.space.claim(needed, self.priority)?;
        self.sync_active()?;
        let old = self.active.segment.clone();
        let since = self.clock.wall();
        let start = NewSegmentMetadata {
            base: self.next_offset(),
            first_index: self.last_index().next(),
            created_at: since,
        };
        let spare = self.spare.take_if(|spare| spare.is_ready());
        let disk = self.disk.clone();
        let active = match create(disk.as_ref(), &self.directory, &self.options, start, spare) {
            Ok(active) => active,
            Err(error) => {
                let path = SegmentFileKind::Store.path(&self.directory, start.base);
                if is_full(&error) {
                    // Appends will continue in the old segment, so durably remove the new files first. Recovery assumes
                    // that a segment with a successor is complete and synced.
                    Segment::remove_files(disk.as_ref(), &self.directory, start.base)
                        .map_err(|source| write_failed("removal", &path, source))?;
                    disk.sync_dir(&self.directory)
                        .map_err(|source| sync_failed(&self.directory, source))?;
                }
                return Err(self.io_error("creation", &path, error));
            }
        };
        coverage_point!("log.rolled-before-seal");
        self.seal_active()?;
        let mut segments = self.view.segments.load_full().to_vec();
        segments.push(active.segment.clone());
        self.view.segments.store(Arc::new(segments));
        self.active = active;
        self.durable = self.active.mark();
        old.allow_closing();
        Ok(())
    }

    /// Trims the unused space from the old segment's files. Disk-full errors are ignored and the trims are not synced,
    /// because untrimmed files only make the next recovery slower.
    fn seal_active(&mut self) -> Result<(), LogError> {
        let store = self.written_store()?;
        let ActiveSegment { segment: old, index, may_have_stale_index, .. } = &self.active;
        let extent = old.extent();
        // Recovery notices the zeros that a lost write leaves in an index, but it could accept stale entries.
        let trimmed = if *may_have_stale_index {
            index.seal(extent.entries)
        } else {
            index.trim(extent.entries)
        };
        ignore_disk_full(trimmed).map_err(|source| write_failed("trim", &index.path, source))?;
        ignore_disk_full(store.set_len(extent.bytes))
            .map_err(|source| write_failed("trim", &old.path, source))?;
        old.has_unsynced_seal.store(true, Ordering::Relaxed);
        self.write_times(old)
    }

    /// Saves the time indexes that were rebuilt in memory, so that they need not be rebuilt again after a restart.
    pub(super) fn save_times(&self) -> Result<(), LogError> {
        let segments = self.view.segments.load();
        let rebuilt =
            |segment: &&Arc<Segment>| segment.has_unsaved_time_index.swap(false, Ordering::Relaxed);
        segments.iter().filter(rebuilt).try_for_each(|segment| self.write_times(segment))
    }

    fn write_times(&self, sealed: &Segment) -> Result<(), LogError> {
        let path = SegmentFileKind::Time.path(&self.directory, sealed.base);
        let Some(times) = sealed.time_index() else { return Ok(()) };
        let content = times.encode(sealed.extent().next.0 - sealed.base.0);
        ignore_disk_full(self.write_time_file(&path, &content))
            .map_err(|source| write_failed("write", &path, source))
    }

    /// Writes a time index file. It needs no atomic rename, because a torn file fails its checksum and is rebuilt.
    fn write_time_file(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        if self.disk.exists(path)? {
            self.disk.remove(path)?;
        }
        let file = self.disk.create_new(path)?;
        file.write_at(&[&stable::encode(TIME_MAGIC, TIME_VERSION, content)], 0)
    }
}

pub(super) fn ignore_disk_full(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if is_full(&error) { Ok(()) } else { Err(error) })
}

/// Creates a segment's files, durably.
pub(super) fn create(
    disk: &dyn Disk,
    directory: &Path,
    options: &LogOptions,
    start: NewSegmentMetadata,
    spare: Option<SpareSegmentFile>,
) -> io::Result<ActiveSegment> {
    let path = SegmentFileKind::Store.path(directory, start.base);
    let (file, zeroed_bytes) = match spare {
        Some(spare) => spare.become_store(disk, directory, &path)?,
        None => (disk.create_new(&path)?, 0),
    };
    let index_path = SegmentFileKind::Index.path(directory, start.base);
    let index_file = disk.create_new(&index_path)?;
    index_file.set_len(u64::from(options.index_entries_step) * INDEX_ENTRY_BYTES as u64)?;
    let index = SegmentIndex::open(index_path, index_file)?;
    disk.sync_dir(directory)?;
    let extent = SegmentEndPosition { entries: 0, bytes: 0, next: start.base };
    let times = TimeIndex::new(options.segment_bytes_max);
    let store: StoreFile = (path, file);
    let segment =
        Segment::new(disk, start.base, start.first_index, store, index, Some(times), extent);
    let mut active = ActiveSegment::new(Arc::new(segment), zeroed_bytes, start.created_at);
    active.may_have_stale_index = false;
    Ok(active)
}
