//! Tracks which logs need which of the journal's files, and when each log should sync its segment. Does no I/O.

use super::ages::slots_in;
use super::{FILES_MAX, LogKey};
use duramen_hooks::injected;
use duramen_model::RaftIndex;
use std::collections::{BTreeSet, HashMap};

/// The earliest point at which a log is asked to sync its segment, measured as the bytes that the journal has written
/// since the log's first unsynced entry, in percent of the journal's size. Each log gets its own point between this and
/// `DUE_UPTO_PERCENT`, so that logs do not all sync at once.
const DUE_FROM_PERCENT: u64 = 35;
/// The latest point at which a log is asked to sync its segment, in the same unit as `DUE_FROM_PERCENT`. It stays below
/// 75 %, where the journal may need to reuse the file with the oldest entries of that log.
const DUE_UPTO_PERCENT: u64 = 65;
/// The points at which logs must sync are rounded to this many steps per cycle through the journal, so that several
/// logs are notified at a time.
const STEPS: u64 = 256;
/// The full invariant check after each change runs only up to this number of logs, because it would slow tests down.
const CHECKED_MAX: usize = 64;

#[derive(Debug, Clone, Copy)]
struct JournalFilePin {
    /// A bitmask of the journal files that hold entries which the log has not synced to its segment yet.
    slots: u8,
    due_at_bytes: u64,
    /// The index of the log's last entry in the journal.
    last: RaftIndex,
    /// For each file in `slots`, an upper bound on the indexes of the log's entries in that file.
    last_by_slot: [RaftIndex; FILES_MAX],
}

/// The logs that have entries which are durable only in the journal. They pin the files that hold those entries.
#[derive(Debug, Default)]
pub(super) struct JournalFilePins {
    by_log: HashMap<LogKey, JournalFilePin>,
    /// The logs that have not been asked to sync yet, ordered by the value of `written_bytes` at which they are due.
    by_due: BTreeSet<(u64, LogKey)>,
    /// The total number of bytes that the journal has written since start-up.
    written_bytes: u64,
}

impl JournalFilePins {
    /// Pins the journal files in the bitmask `slots`, which hold a log's entries up to index `last`. `slots` is 0 if
    /// the entries are staged but not yet written to a file.
    pub fn add(&mut self, key: LogKey, last: RaftIndex, slots: u8, journal_bytes: u64) {
        let pin = self.by_log.entry(key).or_insert_with(|| {
            let due_at_bytes = due_position(key, self.written_bytes, journal_bytes);
            self.by_due.insert((due_at_bytes, key));
            JournalFilePin { slots: 0, due_at_bytes, last, last_by_slot: [last; FILES_MAX] }
        });
        pin.slots |= slots;
        pin.last = pin.last.max(last);
        for slot in slots_in(slots) {
            pin.last_by_slot[slot] = pin.last;
        }
        self.check();
    }

    pub fn remove(&mut self, key: LogKey) {
        if let Some(pin) = self.by_log.remove(&key) {
            self.by_due.remove(&(pin.due_at_bytes, key));
        }
        self.check();
    }

    /// Unpins the files in which a log has no entry after `durable`, and schedules the log's next sync. `since_bytes` is
    /// the value of `written_bytes` before the remaining entries were written.
    pub fn remove_upto(
        &mut self,
        key: LogKey,
        durable: RaftIndex,
        since_bytes: u64,
        journal_bytes: u64,
    ) {
        let Some(pin) = self.by_log.get_mut(&key) else { return };
        let needed = slots_in(pin.slots).filter(|slot| pin.last_by_slot[*slot] > durable);
        pin.slots = needed.fold(0, |slots, slot| slots | 1 << slot);
        self.by_due.remove(&(pin.due_at_bytes, key));
        pin.due_at_bytes = due_position(key, since_bytes, journal_bytes);
        self.by_due.insert((pin.due_at_bytes, key));
        self.check();
    }

    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Returns the bitmask of the journal files needed to restore a log whose last entry is `last`. Returns `None` if
    /// the journal has no later entry of that log.
    pub fn slots_after(&self, key: LogKey, last: RaftIndex) -> Option<u8> {
        self.by_log.get(&key).filter(|pin| pin.last > last).map(|pin| pin.slots)
    }

    /// Returns the bitmask of the journal files that at least one log still needs.
    pub fn slots(&self) -> u8 {
        self.by_log.values().fold(0, |slots, pin| slots | pin.slots)
    }

    /// Returns the logs that still need any journal file in the bitmask `slots`.
    pub fn holding(&self, slots: u8) -> impl Iterator<Item = LogKey> {
        self.by_log.iter().filter(move |(_, pin)| pin.slots & slots != 0).map(|(key, _)| *key)
    }

    pub fn len(&self) -> usize {
        self.by_log.len()
    }

    pub fn wrote(&mut self, bytes: u64) {
        self.written_bytes += bytes;
    }

    /// Returns the logs that are due to sync their own segments, and removes them from the schedule.
    pub fn take_due(&mut self) -> Vec<LogKey> {
        let mut due = Vec::new();
        while self.by_due.first().is_some_and(|(at, _)| *at <= self.written_bytes) {
            due.extend(self.by_due.pop_first().map(|(_, key)| key));
        }
        self.check();
        due
    }

    /// Checks the invariants of the pins.
    fn check(&self) {
        injected::check_invariants(|| {
            let checked = if self.by_log.len() <= CHECKED_MAX { usize::MAX } else { 0 };
            let is_pinned = |(at, key): &(u64, LogKey)| {
                self.by_log.get(key).is_some_and(|pin| pin.due_at_bytes == *at)
            };
            let is_scheduled = |(key, pin): (&LogKey, &JournalFilePin)| {
                pin.due_at_bytes <= self.written_bytes
                    || self.by_due.contains(&(pin.due_at_bytes, *key))
            };
            [
                (self.by_due.len() <= self.by_log.len(), "a log is due once"),
                (
                    self.by_due.iter().take(checked).all(is_pinned),
                    "only logs with copies become due",
                ),
                (
                    self.by_log.iter().take(checked).all(is_scheduled),
                    "a log with copies is or becomes due",
                ),
            ]
        });
    }
}

/// Returns the value of `written_bytes` at which a log should sync the entries that it has copied since `since_bytes`.
fn due_position(key: LogKey, since_bytes: u64, journal_bytes: u64) -> u64 {
    let spread = (key.group ^ since_bytes).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    let steps = STEPS * DUE_FROM_PERCENT / 100
        + spread % (STEPS * (DUE_UPTO_PERCENT - DUE_FROM_PERCENT) / 100);
    let step_bytes = (journal_bytes / STEPS).max(1);
    (since_bytes / step_bytes + steps) * step_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_whose_sync_has_missed_entries_becomes_due_again() {
        const JOURNAL_BYTES: u64 = 1 << 20;
        let key = LogKey { group: 1, replica: 1 };
        let mut pins = JournalFilePins::default();
        pins.add(key, RaftIndex(1), 0b01, JOURNAL_BYTES);
        pins.wrote(JOURNAL_BYTES);
        assert_eq!(pins.take_due(), [key]);

        let since_bytes = pins.written_bytes();
        pins.add(key, RaftIndex(2), 0b10, JOURNAL_BYTES);
        pins.wrote(JOURNAL_BYTES * DUE_UPTO_PERCENT / 100);
        pins.remove_upto(key, RaftIndex(1), since_bytes, JOURNAL_BYTES);
        assert_eq!(pins.slots(), 0b10);
        assert_eq!(pins.take_due(), [key], "the writes during the sync count");
    }
}
