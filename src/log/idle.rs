//! Preallocates disk blocks while the log's writer is idle. The writer fills the space past the end of the data with
//! zeros, so that small appends change no file metadata. It also prepares a spare data file for the next segment.

use super::commit_log::{Log, write_failed};
use super::error::{LogError, is_full};
use super::spare::{self, SpareSegmentFile};
use super::zeros;

/// The maximum number of bytes that one preallocation step writes, so that it blocks the writer only briefly.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// The minimum segment size for which a spare segment file is prepared.
const SPARE_FROM_BYTES: u64 = 4 << 20;

impl Log {
    /// Performs one step of preallocation, to speed up later appends. Returns whether more steps remain.
    ///
    /// A step writes zeros after the data in the active segment, or prepares a spare data file once that segment is a
    /// quarter full. It blocks while it writes up to `budget_bytes`, capped at 1 MiB. Does nothing for an empty log.
    ///
    /// # Errors
    /// Any returned error poisons the log. A full disk is not an error, and only skips the preallocation.
    pub fn zero_ahead(&mut self, budget_bytes: u64) -> Result<bool, LogError> {
        self.check_alive()?;
        let budget = budget_bytes.min(STEP_BYTES_MAX);
        let bytes = self.active.segment.extent().bytes;
        if budget == 0 || bytes == 0 {
            return Ok(false);
        }
        // Preallocation is optional, so it must not take disk space that appends may need soon.
        let floor_bytes = self.options.segment_bytes_max * 2 + self.options.reserve_free_bytes;
        let Ok(_claim) = self.space.claim_above(budget, floor_bytes) else { return Ok(false) };
        if self.wants_zeros(bytes) {
            let outcome = self.zero_active(budget);
            return self.poison_unless_full(outcome).or_else(none_when_full);
        }
        if self.wants_spare(bytes) {
            let outcome = self.extend_spare(budget);
            return self.poison_unless_full(outcome).or_else(none_when_full);
        }
        Ok(false)
    }

    /// Frees the memory of the indexes and the encoder's buffers, for a log that will not be used for a while.
    pub fn rest(&mut self) {
        for index in self.view.segments.load().iter().filter_map(|segment| segment.index.peek()) {
            // The error is ignored, because the only consequence is that the index pages stay in memory.
            let _ = index.release_memory();
        }
        self.encoder.free_buffers();
    }

    /// Returns whether appends have almost used up the preallocated zeros.
    fn wants_zeros(&self, bytes: u64) -> bool {
        let step = self.options.zero_ahead_bytes;
        let ahead = self.active.zeroed_bytes.saturating_sub(bytes);
        // If no preallocated zeros are left at all, the appends are large ones, which do not benefit from zeros.
        ahead > 0 && ahead < step / 2 && self.active.zeroed_bytes < self.active_bytes_max()
    }

    fn zero_active(&mut self, budget: u64) -> Result<bool, LogError> {
        let segment = self.active.segment.clone();
        let room = self.active_bytes_max() - self.active.zeroed_bytes;
        let step = budget.min(self.options.zero_ahead_bytes).min(room);
        zeros::write_after(&*self.written_store()?, &[], step, self.active.zeroed_bytes)
            .map_err(|source| self.io_error("write", &segment.path, source))?;
        self.active.zeroed_bytes += step;
        // Sync now, so that the next append's sync is fast.
        self.sync_active()?;
        Ok(self.wants_zeros(segment.extent().bytes))
    }

    fn wants_spare(&self, bytes: u64) -> bool {
        let segment_bytes = self.next_bytes_max();
        segment_bytes >= SPARE_FROM_BYTES
            && bytes > segment_bytes / 4
            && self.spare.as_ref().is_none_or(|spare| !spare.is_ready())
    }

    fn extend_spare(&mut self, budget: u64) -> Result<bool, LogError> {
        let path = self.directory.join(spare::NAME);
        let target = self.next_bytes_max();
        let taken = self.spare.take();
        let step = || {
            let mut spare = match taken {
                Some(spare) => spare,
                None => SpareSegmentFile::create(self.disk.as_ref(), &self.directory)?,
            };
            let more = spare.extend(budget, target)?;
            Ok((spare, more))
        };
        match step() {
            Ok((spare, more)) => {
                self.spare = Some(spare);
                Ok(more)
            }
            Err(error) if is_full(&error) => {
                self.remove_spare_file()?;
                Err(self.io_error("write", &path, error))
            }
            Err(error) => Err(write_failed("write", &path, error)),
        }
    }

    /// Removes the spare segment file to free its disk space.
    pub(super) fn drop_spare(&mut self) -> Result<(), LogError> {
        match self.spare.take() {
            None => Ok(()),
            Some(_) => self.remove_spare_file(),
        }
    }

    fn remove_spare_file(&self) -> Result<(), LogError> {
        let path = self.directory.join(spare::NAME);
        let outcome = match self.disk.exists(&path) {
            Ok(false) => Ok(()),
            Ok(true) => self.disk.remove(&path),
            Err(error) => Err(error),
        };
        outcome.map_err(|source| write_failed("removal", &path, source))
    }
}

fn none_when_full(error: LogError) -> Result<bool, LogError> {
    if error.is_disk_full() { Ok(false) } else { Err(error) }
}
