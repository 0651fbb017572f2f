//! Tracks how long each of the journal's files has held copies of log entries. Does no I/O.
//!
//! Reusing a file does not reset its age, because new writes may overwrite only part of the old data.

use super::FILES_MAX;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct JournalFileAges {
    /// A bitmask of the journal files that may hold copies of log entries.
    written: u8,
    /// A bitmask of the journal files that have expired and must be erased.
    expired: u8,
    /// For each file, the monotonic time of the first expiry check that found data in it.
    written_since: [Option<Duration>; FILES_MAX],
}

impl JournalFileAges {
    /// Creates the state for the journal files that were found at startup, given as the bitmask `slots`. Their age is
    /// unknown, so they count as expired.
    pub fn from_existing_files(slots: u8) -> Self {
        Self { written: slots, expired: slots, ..Self::default() }
    }

    pub fn written(&self) -> u8 {
        self.written
    }

    pub fn expired(&self) -> u8 {
        self.expired
    }

    /// Marks a journal file as holding data. Call this before the first write to the file.
    pub fn write(&mut self, slot: usize) {
        self.written |= 1 << slot;
    }

    /// Marks the files that have held data for at least `age_max` as expired. A file's age counts from the first call
    /// after it was written.
    pub fn expire_older_than(&mut self, now: Duration, age_max: Duration) {
        for (slot, since) in self.written_since.iter_mut().enumerate() {
            let is_written = self.written & 1 << slot != 0;
            if is_written && now.saturating_sub(*since.get_or_insert(now)) >= age_max {
                self.expired |= 1 << slot;
            }
        }
    }

    pub fn erased(&mut self, slots: u8) {
        self.written &= !slots;
        self.expired &= !slots;
        slots_in(slots).for_each(|slot| self.written_since[slot] = None);
    }
}

/// Returns the numbers of the journal files in the bitmask `slots`.
pub(super) fn slots_in(slots: u8) -> impl Iterator<Item = usize> {
    (0..FILES_MAX).filter(move |slot| slots & 1 << slot != 0)
}
