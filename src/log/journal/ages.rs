//! For how long each of the journal's files has held copies. Pure.
//!
//! A reused file keeps its age: what its earlier use wrote may lie behind the new rounds.

use super::FILES_MAX;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct Ages {
    /// A bit for each file that may hold copies.
    written: u8,
    /// A bit for each of those that must be erased.
    expired: u8,
    /// When each was first seen to be written (monotonic time).
    since: [Option<Duration>; FILES_MAX],
}

impl Ages {
    /// For the files of an earlier run, whose age is not known.
    pub fn found(slots: u8) -> Self {
        Self { written: slots, expired: slots, ..Self::default() }
    }

    pub fn written(&self) -> u8 {
        self.written
    }

    pub fn expired(&self) -> u8 {
        self.expired
    }

    /// Call it before a file gets its first round.
    pub fn write(&mut self, slot: usize) {
        self.written |= 1 << slot;
    }

    /// Lets the files expire that were seen to be written `age_max` ago.
    pub fn look(&mut self, now: Duration, age_max: Duration) {
        for (slot, since) in self.since.iter_mut().enumerate() {
            let is_written = self.written & 1 << slot != 0;
            if is_written && now.saturating_sub(*since.get_or_insert(now)) >= age_max {
                self.expired |= 1 << slot;
            }
        }
    }

    pub fn erased(&mut self, slots: u8) {
        (self.written, self.expired) = (self.written & !slots, self.expired & !slots);
        slots_in(slots).for_each(|slot| self.since[slot] = None);
    }
}

/// The numbers of the files whose bits are set.
pub(super) fn slots_in(slots: u8) -> impl Iterator<Item = usize> {
    (0..FILES_MAX).filter(move |slot| slots & 1 << slot != 0)
}
