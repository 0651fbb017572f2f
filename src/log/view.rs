//! Reads the log from any thread, without involving the writer.
//!
//! A view is a list of segments behind an atomic pointer. If retention deletes a segment during a read, the read still
//! succeeds on the open files. If the disk's cache had closed them, the read is repeated on the new list.

use super::buffer::PooledReadBuffer;
use super::chunk::{BatchesReadFromFrames, OffsetRangeToRead, extract_batches, truncate_chunk};
use super::disk::Disk;
use super::early_roll::EarlySegmentRollThreshold;
use super::entry::{ReadMode, ReadOutcome};
use super::error::LogError;
use super::frame_part;
use super::index::SegmentIndex;
use super::scrub::DamagedFileReporter;
use super::segment::Segment;
use arc_swap::{ArcSwap, ArcSwapOption};
use duramen_model::{Offset, RaftIndex};
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A read-only view of a [`super::Log`]. If it outlives the log, it keeps showing the log's last state.
#[derive(Debug)]
pub struct LogView {
    pub(super) segments: ArcSwap<Vec<Arc<Segment>>>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: PathBuf,
    pub(super) early_roll: ArcSwapOption<EarlySegmentRollThreshold>,
    /// The end offsets of some entries, in ascending order. See [`LogView::keep_ends_from`].
    pub(super) kept_ends: Mutex<Vec<(RaftIndex, Offset)>>,
    start: AtomicU64,
    damage: DamagedFileReporter,
}

/// The largest frame size that a non-blocking read accepts from the segment index without verifying it. This keeps a
/// damaged index from causing a huge allocation.
pub(super) const TRUSTED_BYTES_MAX: u64 = 4 << 20;

/// The byte range of a segment to read next.
#[derive(Debug, Clone, Copy)]
struct SegmentReadRange {
    first: u64,
    position: u64,
    bytes: usize,
    /// Whether the range was found by scanning frame headers instead of through the segment's index. If so, an invalid
    /// frame proves that the segment is damaged, because the index cannot be at fault.
    walked: bool,
}

impl LogView {
    pub(super) fn new(
        segments: Vec<Arc<Segment>>,
        start: Offset,
        disk: Arc<dyn Disk>,
        directory: PathBuf,
    ) -> Self {
        let segments = ArcSwap::from_pointee(segments);
        let start = AtomicU64::new(start.0);
        let damage = DamagedFileReporter::default();
        Self {
            segments,
            disk,
            directory,
            early_roll: ArcSwapOption::empty(),
            kept_ends: Mutex::default(),
            start,
            damage,
        }
    }

    pub(super) fn set_start(&self, start: Offset) {
        self.start.store(start.0, Ordering::Release);
    }

    /// Returns the sink to which readers of this view report damage.
    pub fn damage(&self) -> &DamagedFileReporter {
        &self.damage
    }

    /// The first offset that may be read.
    pub fn start(&self) -> Offset {
        Offset(self.start.load(Ordering::Acquire))
    }

    /// Returns the offset after the last written record. That record is not necessarily durable or committed yet.
    pub fn next_offset(&self) -> Offset {
        self.segments.load().last().map_or(self.start(), |segment| segment.extent().next)
    }

    /// Returns whether the log holds no records.
    pub fn is_empty(&self) -> bool {
        self.start() == self.next_offset()
    }

    /// Returns the index of the first Raft entry in the log. If the log is empty, this is `last_index` plus one.
    pub fn first_index(&self) -> RaftIndex {
        // The default value is never used, because a log always has an active segment.
        self.segments.load().first().map_or(RaftIndex(1), |segment| segment.first_index)
    }

    /// Returns the index of the last written Raft entry. That entry is not necessarily durable or committed yet.
    pub fn last_index(&self) -> RaftIndex {
        self.segments.load().last().map_or(RaftIndex(0), |segment| segment.last_index())
    }

    /// Returns the total size of the log's frames.
    pub fn size_bytes(&self) -> u64 {
        self.segments.load().iter().map(|segment| segment.extent().bytes).sum()
    }

    /// Returns the number of segments.
    pub fn segments(&self) -> usize {
        self.segments.load().len()
    }

    /// Reads whole record batches, beginning with the one that contains `from`. Frames that end after `until` are left
    /// out, so passing the high watermark hides uncommitted records.
    ///
    /// # Arguments
    /// - `max_bytes`: about how much to return; a larger first frame is returned whole.
    /// - `mode`: whether to wait for the device.
    ///
    /// # Errors
    /// - [`LogError::OffsetOutOfRange`]: `from` is below the start or after the end.
    /// - [`LogError::Corrupt`]: the record at `from` is damaged. Reads that begin
    ///   before it still return the records up to it.
    /// - [`LogError::ReadFailed`]: the disk returned an error.
    pub fn read(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
        mode: ReadMode,
    ) -> Result<ReadOutcome, LogError> {
        self.read_with(from, until, |segment| read_segment(segment, from, until, max_bytes, mode))
    }

    /// Like [`LogView::read`], but may stop in the middle of a frame to stay within `max_bytes`. The result exceeds
    /// that limit only if its first batch alone does.
    pub(crate) fn read_within(
        &self,
        from: Offset,
        until: Offset,
        max_bytes: usize,
        mode: ReadMode,
    ) -> Result<ReadOutcome, LogError> {
        self.read_with(from, until, |segment| {
            if let Some(part) = frame_part::read(segment, from, until, max_bytes, mode) {
                return Ok(part);
            }
            Ok(match read_segment(segment, from, until, max_bytes, mode)? {
                ReadOutcome::Chunk(chunk) => ReadOutcome::Chunk(truncate_chunk(chunk, max_bytes)),
                other => other,
            })
        })
    }

    /// Checks that `from` is within the log, and performs the given read on the segment that holds it.
    fn read_with(
        &self,
        from: Offset,
        until: Offset,
        read: impl Fn(&Segment) -> Result<ReadOutcome, LogError>,
    ) -> Result<ReadOutcome, LogError> {
        self.read_with_retry(|segments| {
            // Take the end offset from `segments`, not from `self.next_offset()`, which could include a newer segment
            // that this list lacks.
            let start = self.start();
            let next = segments.last().map_or(start, |segment| segment.extent().next);
            if from < start || from > next {
                return Err(LogError::OffsetOutOfRange { offset: from, start, next });
            }
            if from >= until.min(next) {
                return Ok(ReadOutcome::AtEnd);
            }
            let place = segments.partition_point(|segment| segment.base <= from);
            let Some(segment) = place.checked_sub(1).and_then(|place| segments.get(place)) else {
                return Err(LogError::OffsetOutOfRange { offset: from, start, next });
            };
            read(segment)
        })
    }
}

/// Reads a chunk from one segment, at the position that the segment index gives. If the expected frame is not there,
/// the index may be wrong, so this scans the frame headers before it reports corruption.
fn read_segment(
    segment: &Segment,
    from: Offset,
    until: Offset,
    max_bytes: usize,
    mode: ReadMode,
) -> Result<ReadOutcome, LogError> {
    let segment_index = segment.index_for(mode)?;
    let segment_index = segment_index.as_deref();
    let mut planned =
        segment_index.and_then(|index| plan(segment, index, from, until, max_bytes, mode));
    loop {
        let run = match planned {
            Some(run) => run,
            None if mode == ReadMode::Cached => return Ok(ReadOutcome::NeedsBlocking),
            None => match walk_to(segment, from)? {
                Some(run) => run,
                None => return Ok(ReadOutcome::AtEnd),
            },
        };
        let mut bytes = PooledReadBuffer::take(run.bytes);
        if !segment.fill(&mut bytes, run.position, mode)? {
            return Ok(ReadOutcome::NeedsBlocking);
        }
        let index = RaftIndex(segment.first_index.0 + run.first);
        let BatchesReadFromFrames { chunk, frames, fault, reached_limit: bounded } =
            extract_batches(bytes, OffsetRangeToRead { index, from, until });
        if let Some(chunk) = chunk {
            return Ok(ReadOutcome::Chunk(chunk));
        }
        match fault {
            Some((at, fault)) if run.walked => {
                return Err(segment.corrupt(run.position + at as u64, fault));
            }
            Some(_) => {
                planned = None;
                continue;
            }
            None if bounded => return Ok(ReadOutcome::AtEnd),
            None => {}
        }
        // The frames read so far held no records, so continue with the frames after them.
        planned = segment_index
            .and_then(|index| plan_at(segment, index, run.first + frames, until, max_bytes, mode));
        if run.first + frames >= segment.extent().entries {
            return Ok(ReadOutcome::AtEnd);
        }
    }
}

/// Uses the segment index to compute the byte range to read for the records from `from` on. Returns `None` if the index
/// is inconsistent, or if verifying it needs a blocking read that `mode` forbids.
fn plan(
    segment: &Segment,
    index: &SegmentIndex,
    from: Offset,
    until: Offset,
    max_bytes: usize,
    mode: ReadMode,
) -> Option<SegmentReadRange> {
    let relative = u32::try_from(from.0 - segment.base.0).ok()?;
    let first = index.entries(segment.extent().entries).entry_containing(relative)?;
    plan_at(segment, index, first, until, max_bytes, mode)
}

fn plan_at(
    segment: &Segment,
    index: &SegmentIndex,
    first: u64,
    until: Offset,
    max_bytes: usize,
    mode: ReadMode,
) -> Option<SegmentReadRange> {
    let extent = segment.extent();
    let entries = index.entries(extent.entries);
    if first >= entries.count() {
        return None;
    }
    let position = entries.get(first).position_bytes;
    let until_relative = until.0.saturating_sub(segment.base.0);
    let last = entries.read_end(first, until_relative, max_bytes as u64, extent.bytes);
    let end = if last < entries.count() { entries.get(last).position_bytes } else { extent.bytes };
    if position >= end || end > extent.bytes {
        return None;
    }
    let mut bytes = end - position;
    if last == first + 1 && bytes > max_bytes as u64 {
        // According to the index, the first frame alone exceeds `max_bytes`. The index could be damaged, so confirm the
        // size in the frame's header before making a large allocation.
        bytes = match mode {
            ReadMode::Blocking => segment.header_at(position).ok()?.frame_bytes,
            ReadMode::Cached if bytes > TRUSTED_BYTES_MAX => return None,
            ReadMode::Cached => bytes,
        };
    }
    if bytes > extent.bytes - position {
        return None;
    }
    Some(SegmentReadRange { first, position, bytes: bytes as usize, walked: false })
}

/// Finds the frame that holds offset `from` by scanning the segment, and marks the segment's index for a rebuild.
fn walk_to(segment: &Segment, from: Offset) -> Result<Option<SegmentReadRange>, LogError> {
    segment.is_index_suspect.store(true, Ordering::Relaxed);
    let found = segment.walk(|_, _, header| header.next_offset() > from)?;
    Ok(found.map(|(first, position, header)| SegmentReadRange {
        first,
        position,
        bytes: header.frame_bytes as usize,
        walked: true,
    }))
}
