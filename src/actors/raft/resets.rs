//! A snapshot resets the state machine at once, but the log only with the next append. If a full disk refuses that
//! append, the replica continues with its old log. This module therefore keeps the state of the old log until the reset
//! is on disk.

use crate::log::Placed;
use crate::raft::RunLengthTerms;
use crate::transactions::sequences::ProducerSequenceTracker;
use duramen_model::RaftIndex;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct PendingLogResets {
    /// The terms of the log before the newest snapshot was received.
    offered: RunLengthTerms,
    /// The resets that are not on disk yet, oldest first. There is more than one only if snapshots arrive during an
    /// append.
    unpersisted: VecDeque<UnpersistedReset>,
    /// The terms of the log that a refused append has left in place.
    restored: Option<RunLengthTerms>,
}

#[derive(Debug)]
struct UnpersistedReset {
    /// The entry after which the new log starts.
    index: RaftIndex,
    old_terms: RunLengthTerms,
    old_sequences: ProducerSequenceTracker,
}

impl PendingLogResets {
    /// Saves the log's current terms. Must be called before the state machine gets a snapshot.
    pub fn offer(&mut self, terms: RunLengthTerms) {
        self.offered = terms;
    }

    /// Records that the state machine has accepted the offered snapshot.
    pub fn begin(&mut self, index: RaftIndex, old_sequences: ProducerSequenceTracker) {
        let old_terms = std::mem::take(&mut self.offered);
        self.unpersisted.push_back(UnpersistedReset { index, old_terms, old_sequences });
    }

    /// Records a completed append, which reset the log to `installed` and then added `entries`.
    pub fn persisted(&mut self, installed: Option<RaftIndex>, entries: &[Placed]) {
        self.unpersisted.retain(|reset| Some(reset.index) > installed);
        if let Some(next) = self.unpersisted.front_mut() {
            entries.iter().for_each(|placed| next.old_sequences.record_base_offset(placed));
        }
    }

    /// Handles a refused append, after which all later appends are dropped too. If any of them would have reset the
    /// log, returns the producer state of the log on disk.
    pub fn undo(&mut self) -> Option<ProducerSequenceTracker> {
        let oldest = std::mem::take(&mut self.unpersisted).pop_front()?;
        self.restored = Some(oldest.old_terms);
        Some(oldest.old_sequences)
    }

    /// Takes the terms of the log on disk. They are available once after [`PendingLogResets::undo`].
    pub fn take_restored(&mut self) -> Option<RunLengthTerms> {
        self.restored.take()
    }
}
