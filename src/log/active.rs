//! The segment to which the log appends, and the writes to its data file.
//!
//! The file lacks the frames in the segment's [tail](super::tail). Other modules therefore reach it only through
//! [`Log::written_store`], which writes the tail first.

use super::checkpoint::DurableLogPosition;
use super::commit_log::{Log, write_failed};
use super::control::{InjectedLogBug, is_injected};
use super::disk::DiskFile;
use super::error::{LogError, is_full};
use super::index::SegmentIndex;
use super::roll::BLOCK_BYTES;
use super::segment::{Segment, SegmentEndPosition};
use super::space::Priority;
use super::zeros;
use duramen_hooks::coverage_point;
use duramen_model::Timestamp;
use std::ops::Range;
use std::sync::Arc;

/// An append of this size gains less from the tail than it costs to copy it there.
pub const TAIL_APPEND_BYTES_MAX: u64 = 32 << 10;
/// The most disk space that is allocated at once for the tail.
const ALLOCATION_BYTES_MAX: u64 = 256 << 10;
/// The initial step size for preallocating a segment with zeros, equal to one file system block. Each further step is
/// four times as large, up to the configured limit.
const ZERO_STEP_BYTES: u64 = 4 << 10;

/// The segment to which the log currently appends, together with the state that only the writer needs.
#[derive(Debug)]
pub(super) struct ActiveSegment {
    pub segment: Arc<Segment>,
    /// The segment's data file. It and the index stay open until the segment is sealed.
    store: Arc<dyn DiskFile>,
    pub index: Arc<SegmentIndex>,
    /// The end of the disk space that was allocated for the tail.
    allocated_bytes: u64,
    /// The end of the region that has been preallocated with zeros.
    pub zeroed_bytes: u64,
    /// The size of the next preallocation. Zeros only speed up small appends that sync the segment, and would double
    /// the writes of all others. So a large append, or one through the journal, resets the step to 0.
    pub zero_step_bytes: u64,
    /// The time at which the segment was created.
    pub created_at: Timestamp,
    /// Whether the file may have been truncated since its last sync. If so, a power cut could bring removed frames
    /// back.
    pub has_unsynced_truncation: bool,
    /// Whether the index on disk may hold entries for frames that a truncation, a crash or a full disk has removed.
    pub may_have_stale_index: bool,
}

impl ActiveSegment {
    pub fn new(segment: Arc<Segment>, zeroed_bytes: u64, since: Timestamp) -> Self {
        let files = segment.store.get().zip(segment.index.get());
        let (store, index) = files.expect("only the files of sealed segments are closed");
        Self {
            segment,
            store: Arc::clone(&*store),
            index,
            allocated_bytes: 0,
            zeroed_bytes,
            zero_step_bytes: ZERO_STEP_BYTES,
            created_at: since,
            has_unsynced_truncation: false,
            may_have_stale_index: true,
        }
    }

    /// Returns the position after the segment's last frame.
    pub fn mark(&self) -> DurableLogPosition {
        let SegmentEndPosition { entries, bytes, next } = self.segment.extent();
        let base = self.segment.base;
        DurableLogPosition {
            base,
            position_bytes: bytes,
            entries,
            index: self.segment.last_index(),
            next,
        }
    }

    /// Hints that a range of the data file will not be read soon.
    pub fn release_cache(&self, range: Range<u64>) {
        self.store.release_cache(range);
    }
}

impl Log {
    /// Writes the frames that [`Log::append_to_tail`] has kept in memory to the segment, without syncing it. Blocks.
    ///
    /// # Errors
    /// [`LogError::WriteFailed`]: the log is poisoned, and the frames stay readable. Their disk space was allocated, so
    /// only a copy-on-write file system can be too full for them.
    pub fn write_tail(&mut self) -> Result<(), LogError> {
        let ActiveSegment { segment, store, .. } = &self.active;
        if segment.tail.start().is_none() {
            return Ok(());
        }
        self.check_alive()?;
        let write = || segment.tail.write_to(&**store);
        if let Err(source) = self.space.using_ballast(Priority::Freeing, write) {
            return Err(self.poison(write_failed("write", &segment.path, source)));
        }
        coverage_point!("log.tail-written");
        self.active.zeroed_bytes = self.active.zeroed_bytes.max(segment.extent().bytes);
        Ok(())
    }

    /// Returns the active segment's data file, with all frames in it. Fails like [`Log::write_tail`].
    pub(super) fn written_store(&mut self) -> Result<Arc<dyn DiskFile>, LogError> {
        self.write_tail()?;
        Ok(Arc::clone(&self.active.store))
    }

    /// Frees the space that was preallocated after the active segment's last frame.
    pub(super) fn trim_store(&mut self) -> Result<(), LogError> {
        let store = self.written_store()?;
        let segment = &self.active.segment;
        let bytes = segment.extent().bytes;
        store.set_len(bytes).map_err(|source| write_failed("trim", &segment.path, source))?;
        self.active.zeroed_bytes = bytes;
        self.active.allocated_bytes = bytes;
        Ok(())
    }

    /// Prepares the tail for `bytes` more, and writes it first if it is full. Returns `false` if the bytes must go
    /// straight to the file. Fails like [`Log::write_tail`].
    pub(super) fn make_room_in_tail(&mut self, bytes: u64) -> Result<bool, LogError> {
        if !self.may_use_tail(bytes) {
            return Ok(false);
        }
        if !self.has_room_in_tail(bytes) {
            self.write_tail()?;
        }
        Ok(self.has_room_in_tail(bytes) && self.allocate_for(bytes))
    }

    /// Returns whether [`Log::make_room_in_tail`] would return `true` without any I/O.
    pub(super) fn is_tail_ready_for(&self, bytes: u64) -> bool {
        self.may_use_tail(bytes) && self.has_room_in_tail(bytes) && self.is_allocated_for(bytes)
    }

    fn may_use_tail(&self, bytes: u64) -> bool {
        bytes < TAIL_APPEND_BYTES_MAX && !self.space.is_short()
    }

    fn has_room_in_tail(&self, bytes: u64) -> bool {
        let member = self.journal_membership.as_ref().filter(|member| member.is_allowed());
        let tail = &self.active.segment.tail;
        member.is_some_and(|member| tail.has_room(bytes as usize, member.tail_memory()))
    }

    fn is_allocated_for(&self, bytes: u64) -> bool {
        self.active.segment.extent().bytes + bytes <= self.active.allocated_bytes
    }

    /// Allocates disk space for `bytes` more, and returns whether that has worked. A frame in the tail is acknowledged
    /// before it is written, so its write must not find the disk full. If the disk has failed, the direct write says so.
    fn allocate_for(&mut self, bytes: u64) -> bool {
        if self.is_allocated_for(bytes) {
            return true;
        }
        let len_bytes = self.active.segment.extent().bytes;
        let end = len_bytes + bytes;
        // The step grows with the segment, so that a barely used partition takes little space.
        let step = (len_bytes / 2).clamp(BLOCK_BYTES, ALLOCATION_BYTES_MAX);
        let allocated = (len_bytes + step).min(self.active_bytes_max()).max(end);
        let allocated = allocated.next_multiple_of(BLOCK_BYTES);
        let range = self.active.allocated_bytes.max(len_bytes)..allocated;
        let claim = self.space.claim(range.end - range.start, Priority::Optional);
        let is_allocated = claim.is_ok_and(|_claim| self.active.store.allocate(range).is_ok());
        if is_allocated {
            self.active.allocated_bytes = allocated;
        }
        is_allocated
    }

    /// Adds the encoded frames to the tail, after [`Log::make_room_in_tail`] has returned `true` for them.
    pub(super) fn push_to_tail(&mut self, segment: &Segment) -> Result<(), LogError> {
        let member = self.journal_membership.as_ref().expect("only a member has room in its tail");
        segment.tail.push(segment.extent(), self.encoder.parts(), member.tail_memory());
        Ok(())
    }

    /// Writes the encoded frames with one vectored write, followed by zeros if preallocation is worthwhile. If the disk is
    /// full, truncates the file back to the segment's end.
    pub(super) fn write_parts(&mut self, segment: &Segment) -> Result<(), LogError> {
        let position = segment.extent().bytes;
        let store = self.written_store()?;
        let bytes = self.encoder.bytes();
        let end = position + bytes;
        let wanted = self.zeros_for(end, bytes);
        let claim = (wanted > 0).then(|| self.space.claim(wanted, Priority::Optional));
        let ahead = if matches!(claim, Some(Ok(_))) { wanted } else { 0 };
        let parts = self.encoder.parts().collect::<Vec<_>>();
        let mut outcome = zeros::write_after(&*store, &parts, ahead, position);
        let mut zeroed = end + ahead;
        if ahead > 0 && outcome.as_ref().is_err_and(is_full) {
            // Preallocation is optional, so retry the write without the zeros.
            outcome = store.write_at(&parts, position);
            zeroed = end;
        }
        if let Err(source) = outcome {
            if is_full(&source) && !is_injected(InjectedLogBug::LeaveHalfAWrite) {
                // Remove the partial write. Otherwise a later, shorter write would overwrite only some of it, and
                // recovery would find the rest.
                self.trim_store()?;
                self.active.has_unsynced_truncation = true;
            }
            return Err(self.io_error("write", &segment.path, source));
        }
        if end > self.active.zeroed_bytes {
            self.active.zeroed_bytes = zeroed;
            self.active.zero_step_bytes = self.next_zero_step(bytes, ahead);
        }
        Ok(())
    }

    /// Returns the step of preallocation after a write that extended the file with `bytes` of frames and `zero_bytes`
    /// of zeros.
    fn next_zero_step(&self, bytes: u64, zero_bytes: u64) -> u64 {
        let step = self.active.zero_step_bytes;
        if bytes >= self.options.zero_ahead_below_bytes {
            0
        } else if zero_bytes > 0 {
            (step * 4).min(self.options.zero_ahead_bytes)
        } else {
            step.max(ZERO_STEP_BYTES)
        }
    }

    /// Returns how many zero bytes to preallocate after a write of `bytes` bytes that ends at file position `end`.
    fn zeros_for(&self, end: u64, bytes: u64) -> u64 {
        let small = bytes < self.options.zero_ahead_below_bytes;
        if !small || end <= self.active.zeroed_bytes {
            return 0;
        }
        let step = self.active.zero_step_bytes.min(self.options.zero_ahead_bytes);
        // Round up to a multiple of the step, so that a barely used partition takes only one block.
        let ahead = end.checked_next_multiple_of(step).map_or(0, |whole| whole - end);
        ahead.min(self.active_bytes_max().saturating_sub(end))
    }
}
