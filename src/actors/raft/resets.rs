//! A snapshot resets the state machine at once, and the log only with the next append. If a full disk refuses that, the
//! replica goes on with its old log. So what it knew of that log is kept until the reset is on disk.

use crate::log::Placed;
use crate::raft::TermRuns;
use crate::transactions::sequences::Sequences;
use duramen_model::RaftIndex;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct Resets {
    /// The terms of the log before the newest snapshot was received.
    offered: TermRuns,
    /// Oldest first. There is more than one only if snapshots arrive during an append.
    unpersisted: VecDeque<Reset>,
    /// The terms of the log that a refused append has left in place.
    restored: Option<TermRuns>,
}

#[derive(Debug)]
struct Reset {
    /// The entry after which the new log starts.
    index: RaftIndex,
    old_terms: TermRuns,
    old_sequences: Sequences,
}

impl Resets {
    /// Call it before the state machine gets a snapshot.
    pub fn offer(&mut self, terms: TermRuns) {
        self.offered = terms;
    }

    /// The state machine has accepted that snapshot.
    pub fn begin(&mut self, index: RaftIndex, old_sequences: Sequences) {
        let old_terms = std::mem::take(&mut self.offered);
        self.unpersisted.push_back(Reset { index, old_terms, old_sequences });
    }

    /// An append is done, which has reset the log to `installed` and then added these entries.
    pub fn persisted(&mut self, installed: Option<RaftIndex>, entries: &[Placed]) {
        self.unpersisted.retain(|reset| Some(reset.index) > installed);
        if let Some(next) = self.unpersisted.front_mut() {
            entries.iter().for_each(|placed| next.old_sequences.placed(placed));
        }
    }

    /// An append was refused, and all later ones are dropped. Returns the producers of the log on disk, if one of them
    /// was to reset it.
    pub fn undo(&mut self) -> Option<Sequences> {
        let oldest = std::mem::take(&mut self.unpersisted).pop_front()?;
        self.restored = Some(oldest.old_terms);
        Some(oldest.old_sequences)
    }

    /// The terms of the log on disk, once after [`Resets::undo`].
    pub fn take_restored(&mut self) -> Option<TermRuns> {
        self.restored.take()
    }
}
