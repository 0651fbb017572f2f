//! Compares an open log with its files, for the simulation.
//!
//! The check runs the read-only half of recovery, which must find the state that the log has in memory. It thus tests
//! recovery without a crash, and notices a change that was made only in memory or only on disk.

use super::checkpoint::LogRecoveryCheckpoint;
use super::disk::Disk;
use super::index::{IndexEntry, SegmentIndex};
use super::recovery_plan::{LogDirectoryInspector, SegmentRecoveryFindings};
use super::scan::{self, FrameScanStart, ScannedFrame};
use super::segment::{Segment, SegmentFileKind, TIME_MAGIC, TIME_VERSION};
use super::time_index::TimeIndex;
use super::{Log, LogView, stable};
use duramen_model::{RaftIndex, Term, Timestamp};
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The number of segments, counted from the log's end, whose frames are read. Older ones were read by earlier checks.
const SCANNED_SEGMENTS: usize = 2;

impl Log {
    /// Checks that recovery would restore the log's current state if the process were killed now. Reads the files
    /// through `disk`, at the paths that `translate` returns, and changes nothing. A poisoned log passes. The log's
    /// background work must make no progress during the call.
    ///
    /// # Errors
    /// Returns a description of the first difference.
    pub fn compare_with_files(
        &self,
        disk: &dyn Disk,
        translate: fn(&Path) -> &Path,
    ) -> Result<(), String> {
        if self.is_poisoned() {
            return Ok(());
        }
        self.compare_with_recovery(disk, translate(&self.directory))
            .and_then(|()| self.compare_with_journal(disk, translate))
            .map_err(|reason| format!("{}: {reason}", self.directory.display()))
    }

    fn compare_with_recovery(&self, disk: &dyn Disk, directory: &Path) -> Result<(), String> {
        let inspector = LogDirectoryInspector {
            disk,
            directory,
            segment_bytes: self.options.segment_bytes_max,
            now: Timestamp(i64::MAX),
            progress: &mut |_, _| {},
            scanned_bytes: 0,
            identity: None,
        };
        let found = inspector.survey().map_err(|error| error.to_string())?;
        if found.torn {
            return Err("invalid bytes follow the last entry".into());
        }
        if self.durable_index() > self.last_index() {
            return Err(format!("the removed entry {} counts as durable", self.durable_index()));
        }
        expect_equal("the start offset", self.log_start(), found.log_start)?;
        expect_equal("the term before the first entry", self.previous_term, found.previous_term)?;
        if self.first_index() > RaftIndex(1) && self.previous_term == Term(0) {
            return Err("the term before the first entry is lost".into());
        }
        let last_run = found.segments.iter().rev().find_map(|segment| segment.terms.last());
        // The journal has the entries in the tail, and their terms.
        if self.active.segment.tail.start().is_none() {
            let last_term = last_run.map_or(found.previous_term, |(_, term)| *term);
            expect_equal("the last term", self.last_term, last_term)?;
        }
        self.compare_with_checkpoint(found.checkpoint.as_ref())?;

        let segments = self.view.segments.load_full();
        let in_memory: Vec<_> =
            segments.iter().map(|it| (it.base, it.first_index, it.written_extent())).collect();
        let on_disk =
            found.segments.iter().map(|it| (it.base, it.first_index, it.extent)).collect();
        expect_equal("the list of segments", in_memory, on_disk)?;
        for (segment, found) in segments.iter().zip(&found.segments).rev().take(SCANNED_SEGMENTS) {
            self.compare_with_frames(disk, directory, segment, found)
                .map_err(|reason| format!("segment {}: {reason}", segment.base))?;
        }
        Ok(())
    }

    /// Checks the checkpoint file. It may have either of two contents only while it is being replaced.
    fn compare_with_checkpoint(&self, found: Option<&LogRecoveryCheckpoint>) -> Result<(), String> {
        let written = self.pending_checkpoint.as_ref().filter(|pending| {
            pending.write.is_written().unwrap_or_else(|| found == Some(&pending.content))
        });
        let expected = written.map_or(&self.persisted, |pending| &pending.content);
        // A new log has no file yet.
        expect_equal("the checkpoint", expected, found.unwrap_or(&self.persisted))
    }

    /// Checks everything that is derived from a segment's frames: its terms, its index and its time index.
    fn compare_with_frames(
        &self,
        disk: &dyn Disk,
        directory: &Path,
        segment: &Segment,
        found: &SegmentRecoveryFindings,
    ) -> Result<(), String> {
        let frames = self.read_frames(disk, found)?;
        expect_equal(
            "the number of entries",
            segment.written_extent().entries,
            frames.len() as u64,
        )?;
        let mut terms: Vec<_> = frames.iter().map(|it| (it.header.index, it.header.term)).collect();
        terms.dedup_by_key(|(_, term)| *term);
        expect_equal("the recovered list of terms", &found.terms, &terms)?;

        let index = index_of(disk, directory, segment).map_err(|error| error.to_string())?;
        let entries = index.entries(segment.extent().entries);
        for (number, frame) in frames.iter().enumerate() {
            let relative_offset = (frame.header.base.0 - segment.base.0) as u32;
            let entry = IndexEntry { relative_offset, position_bytes: frame.position_bytes };
            if !segment.is_index_suspect.load(Ordering::Relaxed) {
                expect_equal("an index entry", entries.get(number as u64), entry)?;
            }
        }

        let path = SegmentFileKind::Time.path(directory, segment.base);
        let bytes = found.extent.bytes;
        let time_file = stable::read(disk, &path, TIME_MAGIC, TIME_VERSION).ok();
        let saved = time_file.and_then(|(_, content)| TimeIndex::decode(&content, bytes, bytes));
        let recovered = found.time_index.as_ref().or(saved.as_ref());
        for times in segment.time_index().into_iter().chain(recovered) {
            if let Some(frame) = frames.iter().find(|frame| is_skipped(frame, segment, times)) {
                return Err(format!("a search by time would skip {frame:?}"));
            }
        }
        Ok(())
    }

    fn read_frames(
        &self,
        disk: &dyn Disk,
        found: &SegmentRecoveryFindings,
    ) -> Result<Vec<ScannedFrame>, String> {
        let start = FrameScanStart {
            position_bytes: 0,
            index: Some(found.first_index),
            next: found.base,
            term: Term(0),
            durable: RaftIndex(0),
            identity: Some(self.identity()),
        };
        let (_, store) = found.open_store(disk).map_err(|error| error.to_string())?;
        let scanned = scan::scan(store.as_ref(), found.extent.bytes, start, &mut |_| {});
        scanned.map(|scanned| scanned.frames).map_err(|error| error.to_string())
    }
}

impl LogView {
    /// Returns whether the index of some segment is waiting to be rebuilt.
    pub fn has_suspect_index(&self) -> bool {
        self.segments.load().iter().any(|segment| segment.is_index_suspect.load(Ordering::Relaxed))
    }
}

/// Returns the index that a reader would use, without adding it to the node's file cache.
fn index_of(disk: &dyn Disk, directory: &Path, segment: &Segment) -> io::Result<Arc<SegmentIndex>> {
    if let Some(index) = segment.index.peek() {
        return Ok(index);
    }
    let path = SegmentFileKind::Index.path(directory, segment.base);
    let file = disk.open(&path)?;
    SegmentIndex::open_sealed(path, file).map(Arc::new)
}

/// Returns whether a search for the frame's newest timestamp would skip the segment, or begin after the frame.
fn is_skipped(frame: &ScannedFrame, segment: &Segment, times: &TimeIndex) -> bool {
    frame.newest.is_some_and(|newest| {
        let search_start = segment.base.plus(u64::from(times.search_from(newest)));
        times.newest() < Some(newest) || search_start > frame.header.base
    })
}

fn expect_equal<T: PartialEq + Debug>(name: &str, in_memory: T, on_disk: T) -> Result<(), String> {
    if in_memory == on_disk {
        return Ok(());
    }
    Err(format!("{name} is {in_memory:?}, but the files have {on_disk:?}"))
}
