//! Decides when to start the write-back of a file. Does no I/O.
//!
//! A sync that finds megabytes in the page cache keeps the device busy, and the syncs of clients' appends wait behind
//! it. So each file is written back in small steps while it grows. Write-back does not make the data durable, so a sync
//! is still needed.

use std::ops::Range;

/// The number of bytes written to a file after which their write-back from the page cache to the device is started.
const STEP_BYTES: u64 = 256 << 10;
/// A write-back ends at a multiple of this size. That excludes the file's tail, which the next append would dirty
/// again.
const TAIL_BYTES: u64 = 64 << 10;

/// Tracks what has been written to a file since its last sync or write-back, to decide when to start a write-back.
#[derive(Debug, Default)]
pub(super) struct WriteBackTracker {
    lowest: Option<u64>,
    bytes: u64,
}

impl WriteBackTracker {
    /// Records a write. Returns a range of earlier writes to write back, if enough have accumulated. The range excludes
    /// the current write, which avoids a needless system call if the caller is about to sync that write anyway.
    pub fn wrote(&mut self, written: Range<u64>) -> Option<Range<u64>> {
        let end = written.start - written.start % TAIL_BYTES;
        let step = self.lowest.filter(|lowest| self.bytes >= STEP_BYTES && *lowest < end);
        if step.is_some() {
            *self = Self { lowest: Some(end), bytes: 0 };
        }
        self.lowest = Some(self.lowest.map_or(written.start, |lowest| lowest.min(written.start)));
        self.bytes += written.end - written.start;
        step.map(|lowest| lowest..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_are_written_back_in_steps_without_a_gap_or_their_last_block() {
        let mut behind = WriteBackTracker::default();
        let mut started = 100;
        for at in (100..10_000_000).step_by(3_000) {
            if let Some(step) = behind.wrote(at..at + 3_000) {
                assert_eq!(step.start, started);
                assert!(step.end.is_multiple_of(TAIL_BYTES) && step.end <= at);
                started = step.end;
            }
            assert!(at - started < STEP_BYTES + TAIL_BYTES);
        }
    }

    #[test]
    fn a_single_write_and_writes_within_one_block_start_nothing() {
        assert_eq!(WriteBackTracker::default().wrote(0..8 << 20), None);
        let mut behind = WriteBackTracker::default();
        assert!((0..1_000).all(|_| behind.wrote(4_096..8_192).is_none()));
    }
}
