//! Tracks how long each of the journal's files has held copies of log entries. Does no I/O.
//!
//! A reused file keeps its age, because data from its earlier use may remain after the new rounds.

use super::FILES_MAX;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct JournalFileAges {
    /// A bit for each file that may hold copies.
    written: u8,
    /// A bit for each file that has expired and must be erased.
    expired: u8,
    /// The monotonic time at which each file was first seen to be written.
    since: [Option<Duration>; FILES_MAX],
}

impl JournalFileAges {
    /// Returns the state for files found at start-up. Their age is unknown, so they count as expired.
    pub fn found(slots: u8) -> Self {
        Self { written: slots, expired: slots, ..Self::default() }
    }

    pub fn written(&self) -> u8 {
        self.written
    }

    pub fn expired(&self) -> u8 {
        self.expired
    }

    /// Marks a file as written. Call this before the file gets its first round.
    pub fn write(&mut self, slot: usize) {
        self.written |= 1 << slot;
    }

    /// Expires the files that were first seen to be written at least `age_max` ago.
    pub fn look(&mut self, now: Duration, age_max: Duration) {
        for (slot, since) in self.since.iter_mut().enumerate() {
            let is_written = self.written & 1 << slot != 0;
            if is_written && now.saturating_sub(*since.get_or_insert(now)) >= age_max {
                self.expired |= 1 << slot;
            }
        }
    }

    pub fn erased(&mut self, slots: u8) {
        self.written &= !slots;
        self.expired &= !slots;
        slots_in(slots).for_each(|slot| self.since[slot] = None);
    }
}

/// The numbers of the files whose bits are set.
pub(super) fn slots_in(slots: u8) -> impl Iterator<Item = usize> {
    (0..FILES_MAX).filter(move |slot| slots & 1 << slot != 0)
}
