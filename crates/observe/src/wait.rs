//! What a worker of a partition waits for, from a closed list, and since when. The code that waits sets it.

use duramen_model::Clock;
use parking_lot::Mutex;
use std::fmt;
use std::time::Duration;

/// What a worker of a partition can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Wait {
    /// For something to do.
    #[default]
    Work,
    /// For an abandoned thread of an earlier start to stop using the disk.
    Fence,
    /// For the log to be read after a start.
    Recovery,
    /// For a write to the disk.
    Write,
    /// For a sync: the disk must confirm that writes are on stable storage.
    Sync,
    /// For free disk space.
    Space {
        /// The bytes that must be free before writes are accepted again.
        free_bytes: u64,
    },
    /// For the process to have fewer files open, before the log is opened.
    Files,
    /// For blocks to be prepared for later writes.
    Prepare,
    /// For old segments to be removed and a checkpoint to be written.
    Tend,
    /// For the current flush, before the next entry is made.
    Flush,
    /// For more records of other producers for the same entry, a millisecond at most.
    Gather,
}

impl Wait {
    /// The name in reports.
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

/// Holds what one worker waits for. Shared with the code that explains delays.
#[derive(Default)]
pub struct WaitCell(Mutex<(Wait, Duration)>);

impl WaitCell {
    /// Sets what the worker waits for. If that is the same as before, the start of the wait does not change.
    pub fn set(&self, wait: Wait, clock: &dyn Clock) {
        let mut cell = self.0.lock();
        if cell.0 != wait {
            *cell = (wait, clock.monotonic());
        }
    }

    /// What the worker waits for, and since when (monotonic time).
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
