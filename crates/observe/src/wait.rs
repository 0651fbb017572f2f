//! Records what a partition's worker is waiting for, and since when. The waiting code reports this itself.

use duramen_model::Clock;
use parking_lot::Mutex;
use std::fmt;
use std::time::Duration;

/// The event that a worker of a partition is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Wait {
    /// The worker is idle.
    #[default]
    Work,
    /// The worker is waiting for a hung thread from before the partition's restart to stop using the disk.
    Fence,
    /// The log is being recovered after a start.
    Recovery,
    /// A disk write is in progress.
    Write,
    /// A sync is in progress: the disk must confirm that writes are on stable storage.
    Sync,
    /// The worker is waiting for free disk space.
    Space {
        /// The bytes that must be free before writes are accepted again.
        free_bytes: u64,
    },
    /// The log cannot be opened until the process has closed some of its open files.
    Files,
    /// Disk blocks are being prepared in advance for later writes.
    Prepare,
    /// Old segments are being removed and a checkpoint is being written.
    Tend,
    /// The current flush must complete before the next Raft entry is created.
    Flush,
    /// The worker is waiting up to a millisecond for more producers' records, to combine them into one Raft entry.
    Gather,
}

impl Wait {
    /// Returns the wait state's name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Work => "work",
            Self::Fence => "fence",
            Self::Recovery => "recovery",
            Self::Write => "write",
            Self::Sync => "sync",
            Self::Space { .. } => "space",
            Self::Files => "files",
            Self::Prepare => "prepare",
            Self::Tend => "tend",
            Self::Flush => "flush",
            Self::Gather => "gather",
        }
    }
}

/// The wait state of one worker, which is shared with the code that explains delays.
#[derive(Default)]
pub struct WaitCell(Mutex<(Wait, Duration)>);

impl WaitCell {
    /// Records what the worker is waiting for. Repeating the current value keeps the wait's original start time.
    pub fn set(&self, wait: Wait, clock: &dyn Clock) {
        let mut cell = self.0.lock();
        if cell.0 != wait {
            *cell = (wait, clock.monotonic());
        }
    }

    /// Returns the wait state and its monotonic start time.
    pub fn get(&self) -> (Wait, Duration) {
        *self.0.lock()
    }

    /// Continues a wait that began at `since` (monotonic time).
    pub fn resume(&self, wait: Wait, since: Duration) {
        *self.0.lock() = (wait, since);
    }
}

impl fmt::Debug for WaitCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (wait, since) = self.get();
        write!(f, "{} since {since:?}", wait.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{ManualClock, Timestamp};

    #[test]
    fn a_wait_lasts_until_another_begins_and_one_that_is_resumed_keeps_its_beginning() {
        let clock = ManualClock::at(Timestamp(0));
        let cell = WaitCell::default();
        clock.advance(Duration::from_millis(5));
        cell.set(Wait::Work, &clock);
        assert_eq!(cell.get(), (Wait::Work, Duration::ZERO), "the same goes on");
        cell.set(Wait::Sync, &clock);
        assert_eq!(cell.get(), (Wait::Sync, Duration::from_millis(5)));
        cell.resume(Wait::Space { free_bytes: 1 }, Duration::from_millis(2));
        assert_eq!(cell.get().1, Duration::from_millis(2));
    }
}
