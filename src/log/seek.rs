//! Finds the first record whose timestamp is at or after a given time.

use super::batch::{self, BatchLimits};
use super::disk::Disk;
use super::entry::{ReadMode, ReadOutcome};
use super::error::LogError;
use super::frame::{self, HEADER_BYTES};
use super::segment::{Segment, SegmentFileKind, TIME_MAGIC, TIME_VERSION};
use super::stable;
use super::time_index::TimeIndex;
use super::view::LogView;
use duramen_model::{Offset, Timestamp};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The number of bytes to read at a time while searching for a record.
const STEP_BYTES: usize = 256 << 10;

impl LogView {
    /// Returns the offset of the first record below `until` whose timestamp is `at` or later, or `until` if there is
    /// none. The timestamps need not be in order. Blocks on disk I/O.
    ///
    /// # Errors
    /// As [`LogView::read`], and [`LogError::Undecodable`].
    pub fn find_time(&self, at: Timestamp, until: Offset) -> Result<Offset, LogError> {
        self.find_time_from(at, Offset(0), until)
    }

    /// Like [`LogView::find_time`], but ignores the records below `first`.
    pub(super) fn find_time_from(
        &self,
        at: Timestamp,
        first: Offset,
        until: Offset,
    ) -> Result<Offset, LogError> {
        self.read_with_retry(|segments| self.find_time_in(segments, at, first, until))
    }

    fn find_time_in(
        &self,
        segments: &[Arc<Segment>],
        at: Timestamp,
        first: Offset,
        until: Offset,
    ) -> Result<Offset, LogError> {
        for segment in segments {
            let extent = segment.extent();
            if extent.next <= self.start().max(first) || extent.entries == 0 {
                continue;
            }
            let times = times_of(self.disk.as_ref(), segment, &self.directory)?;
            if times.newest().is_none_or(|newest| newest < at) {
                continue;
            }
            let from = segment.base.plus(u64::from(times.search_from(at))).max(first);
            let end = until.min(extent.next);
            if let Some(found) = self.scan_for_time(from.max(self.start()), end, at)? {
                return Ok(found);
            }
            if end == until {
                break;
            }
        }
        Ok(until)
    }

    /// Finds the first segment that ends after `from` and has a record newer than `at`, and returns its offset range
    /// and newest timestamp. Segments whose time index is not in memory are skipped. A segment that holds up retention
    /// is still found, because retention has loaded its time index.
    pub fn first_segment_after(
        &self,
        at: Timestamp,
        from: Offset,
    ) -> Option<(Range<Offset>, Timestamp)> {
        let segments = self.segments.load();
        segments.iter().find_map(|segment| {
            let newest = segment.time_index()?.newest()?;
            let end = segment.extent().next;
            (newest > at && end > from).then_some((segment.base..end, newest))
        })
    }

    /// Scans `from..end` for the first record whose timestamp is `at` or later. Skips older batches without decoding
    /// their records.
    fn scan_for_time(
        &self,
        mut from: Offset,
        end: Offset,
        at: Timestamp,
    ) -> Result<Option<Offset>, LogError> {
        while from < end {
            let ReadOutcome::Chunk(chunk) = self.read(from, end, STEP_BYTES, ReadMode::Blocking)?
            else {
                break;
            };
            let undecodable = |source| LogError::Undecodable { offset: chunk.base, source };
            for one in batch::batches(&chunk.batches) {
                let (header, bytes) = one.map_err(undecodable)?;
                if header.newest() < at {
                    continue;
                }
                for record in batch::records(bytes, BatchLimits::STORED) {
                    let (offset, record) = record.map_err(undecodable)?;
                    if record.timestamp >= at && offset >= from {
                        return Ok(Some(offset));
                    }
                }
            }
            from = chunk.next;
        }
        Ok(None)
    }
}

/// Returns a segment's time index, and loads it from its file if it is not in memory yet.
///
/// If the file is missing, damaged, of an older version or older than the segment's records, the index is rebuilt
/// from the batches, and the next checkpoint writes the file.
pub(super) fn times_of<'s>(
    disk: &dyn Disk,
    segment: &'s Segment,
    directory: &Path,
) -> Result<&'s TimeIndex, LogError> {
    if let Some(times) = segment.time_index() {
        return Ok(times);
    }
    let extent = segment.extent();
    let path = SegmentFileKind::Time.path(directory, segment.base);
    let loaded = stable::read(disk, &path, TIME_MAGIC, TIME_VERSION).ok();
    let current = loaded.filter(|(version, _)| *version == TIME_VERSION);
    let decoded =
        current.and_then(|(_, bytes)| TimeIndex::decode(&bytes, extent.bytes, extent.bytes));
    if let Some(times) = decoded.filter(|times| covers_first_batch(times, segment)) {
        return Ok(segment.cache_time_index(times));
    }
    let times = segment.cache_time_index(rebuild(segment)?);
    segment.has_unsaved_time_index.store(true, Ordering::Relaxed);
    Ok(times)
}

/// Returns whether a time index loaded from disk can belong to `segment`, which requires that its newest timestamp is
/// not older than the segment's first batch. The file does not identify its segment, and a stale one would make
/// retention delete records too soon.
///
/// If the first batch is unreadable or damaged, the index is accepted, because it could not be rebuilt anyway.
fn covers_first_batch(times: &TimeIndex, segment: &Segment) -> bool {
    let Ok(Some((_, position, header))) = segment.walk(|_, _, header| header.records > 0) else {
        return true;
    };
    let newest = times.newest().unwrap_or(Timestamp(i64::MIN));
    let first = batch_header_at(segment, position + HEADER_BYTES as u64);
    if !first.is_ok_and(|first| first.newest() > newest) {
        return true;
    }
    // The batch header contradicts the time index, but the header itself may be damaged. Reject the index only if the
    // frame passes verification.
    let mut bytes = vec![0; header.frame_bytes as usize];
    segment.read_at(&mut bytes, position).is_err() || frame::verify(&bytes).is_err()
}

/// Returns a lower bound for the segment's newest timestamp, taken from a time index file of the old format version 1.
/// This avoids reading the segment. Returns `None` if the segment already has a time index in the current format.
pub(super) fn legacy_newest_timestamp(
    disk: &dyn Disk,
    segment: &Segment,
    directory: &Path,
) -> Option<Timestamp> {
    if segment.time_index().is_some() {
        return None;
    }
    let path = SegmentFileKind::Time.path(directory, segment.base);
    let (version, bytes) = stable::read(disk, &path, TIME_MAGIC, TIME_VERSION).ok()?;
    let end_bytes = segment.extent().bytes;
    (version < TIME_VERSION).then(|| TimeIndex::decode(&bytes, end_bytes, end_bytes)?.newest())?
}

/// Builds the time index of a sealed segment again, from its batches' headers.
fn rebuild(segment: &Segment) -> Result<TimeIndex, LogError> {
    let times = TimeIndex::new(segment.extent().bytes);
    let mut failed = None;
    segment.walk(|_, position, header| {
        if header.records > 0 {
            let end = position + header.frame_bytes;
            match newest_in_frame(segment, position + HEADER_BYTES as u64, end) {
                Ok(newest) => {
                    // Offsets relative to a segment's base fit into 32 bits: see `Log::append`.
                    let relative = (header.next_offset().0 - segment.base.0) as u32;
                    times.note(newest, relative, end);
                }
                Err(error) => failed = Some(error),
            }
        }
        failed.is_some()
    })?;
    failed.map_or(Ok(times), Err)
}

/// Returns the newest timestamp of the batches in the byte range `position..end` of the segment's data file.
fn newest_in_frame(segment: &Segment, mut position: u64, end: u64) -> Result<Timestamp, LogError> {
    let mut newest = Timestamp(i64::MIN);
    while position < end {
        let header = batch_header_at(segment, position)?;
        newest = newest.max(header.newest());
        position += header.length_bytes as u64;
    }
    Ok(newest)
}

fn batch_header_at(segment: &Segment, position: u64) -> Result<batch::BatchHeader, LogError> {
    let mut bytes = [0; batch::HEADER_BYTES];
    segment.read_at(&mut bytes, position)?;
    batch::BatchHeader::parse(&bytes).map_err(|error| segment.corrupt(position, error))
}
