//! Decides when the producer table is saved.
//!
//! A small table is saved at every checkpoint. A large one waits until the log has grown in proportion to it, so that
//! the cost for each batch does not depend on the number of producers. Meanwhile the log holds the changes, and a
//! restart replays them.

use super::ProducerSequenceTracker;
use duramen_hooks::{coverage_point, knob};
use duramen_log::producers::ProducerTable;
use duramen_model::RaftIndex;

/// The number of applied entries after which the producer table is saved even if it is empty. This bounds the entries
/// that recovery must scan, and still lets a partition without idempotent producers write the table only rarely.
pub(super) const SAVE_EMPTY_AFTER: u64 = 1024;
/// A large table is saved once a restart would have to replay this many bytes for each of its producers.
const REPLAY_BYTES_PER_PRODUCER: u64 = 512;
/// The fixed cost that an entry, a batch or a forgotten producer has for a restart, as a number of bytes to read.
const ITEM_REPLAY_BYTES: u64 = 256;

impl ProducerSequenceTracker {
    /// Returns the producer table and the index of the last entry that it covers, so that the caller can save the table
    /// before retention removes entries. Returns `None` if the saved table is recent enough.
    pub fn take_unsaved(&mut self) -> Option<(RaftIndex, ProducerTable)> {
        let since = self.applied_index.0.saturating_sub(self.saved_index.0);
        let is_recent = since == 0
            || self.is_table_empty() && since < SAVE_EMPTY_AFTER
            || self.may_defer_save();
        if !std::mem::take(&mut self.is_unsaved) && is_recent {
            coverage_point!("producers.save-deferred", since > 0 && !self.is_table_empty());
            return None;
        }
        self.saved_index = self.applied_index;
        self.replay_bytes = 0;
        Some((self.applied_index, self.committed.clone()))
    }

    /// Makes [`ProducerSequenceTracker::take_unsaved`] return the producer table again, for example after a failed
    /// save.
    pub fn mark_unsaved(&mut self) {
        self.is_unsaved = true;
    }

    /// Returns whether the producer table needs housekeeping even if nothing more is appended, because the table has
    /// unsaved changes or exceeds its size limit.
    pub fn needs_housekeeping(&self) -> bool {
        self.is_unsaved
            || self.committed.is_over_limit()
            || self.committed.idle_count() > self.idle_kept_max()
    }

    /// Returns whether the table is large, and too little has changed to justify saving it.
    pub fn may_defer_save(&self) -> bool {
        let table = &self.committed;
        let bytes_each = knob!("producers.replay-bytes", REPLAY_BYTES_PER_PRODUCER, [1 << 20]);
        (table.has_grown() || table.is_over_limit())
            && self.replay_bytes < table.len() as u64 * bytes_each
    }

    /// Returns the first entry that a restart needs besides the saved table, or `None` if no producer is remembered.
    pub fn replay_from(&self) -> Option<RaftIndex> {
        (!self.is_table_empty()).then(|| self.saved_index.next())
    }

    /// Returns whether a restart needs an entry up to `index` that it would not need if the table were saved now.
    pub fn would_replay(&self, index: RaftIndex) -> bool {
        self.replay_from().is_some_and(|first| first <= index.min(self.applied_index))
    }

    pub(super) fn add_replay_work(&mut self, items: usize, bytes: u64) {
        let added = items as u64 * ITEM_REPLAY_BYTES + bytes;
        self.replay_bytes = self.replay_bytes.saturating_add(added);
    }

    fn is_table_empty(&self) -> bool {
        self.committed.is_empty() && !self.committed.has_transactions()
    }
}
