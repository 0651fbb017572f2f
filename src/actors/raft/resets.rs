//! Keeps the terms and producer state of a log that a snapshot replaces, until the replacement is on disk.
//!
//! A snapshot resets the Raft state machine immediately, whereas the log is reset by the next append. If that append is
//! rejected because the disk is full, the replica has to continue with its old log.

use crate::partition::sequences::ProducerSequenceTracker;
use duramen_log::Placed;
use duramen_model::RaftIndex;
use duramen_raft::RunLengthEncodedRaftTerms;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct PendingLogResets {
    /// The Raft terms of the log's entries, as they were before the newest snapshot was received.
    terms_before_snapshot: RunLengthEncodedRaftTerms,
    /// The log resets that snapshots have caused and that are not on disk yet, oldest first. There is more than one
    /// only if snapshots arrive during an append.
    unpersisted: VecDeque<UnpersistedLogReset>,
    /// The terms of the old log, which remains in use because the append that would have reset it was rejected.
    restored_terms: Option<RunLengthEncodedRaftTerms>,
}

#[derive(Debug)]
struct UnpersistedLogReset {
    /// The index of the snapshot's last Raft entry. After the reset, the log starts with the next entry.
    index: RaftIndex,
    old_terms: RunLengthEncodedRaftTerms,
    old_sequences: ProducerSequenceTracker,
}

impl PendingLogResets {
    /// Saves the terms of the log's entries, so that they can be restored if the log cannot be reset. Call this before
    /// passing a snapshot to the Raft state machine.
    pub fn offer(&mut self, terms: RunLengthEncodedRaftTerms) {
        self.terms_before_snapshot = terms;
    }

    /// Records a pending log reset, after the Raft state machine has accepted a snapshot that ends at `index`.
    pub fn begin(&mut self, index: RaftIndex, old_sequences: ProducerSequenceTracker) {
        let old_terms = std::mem::take(&mut self.terms_before_snapshot);
        self.unpersisted.push_back(UnpersistedLogReset { index, old_terms, old_sequences });
    }

    /// Returns whether a reset is not on disk yet.
    pub fn is_pending(&self) -> bool {
        !self.unpersisted.is_empty()
    }

    /// Records that an append has written `entries` to disk. If the append first reset the log to a snapshot,
    /// `installed` is that snapshot's index, and the resets up to it are no longer pending.
    pub fn persisted(&mut self, installed: Option<RaftIndex>, entries: &[Placed]) {
        self.unpersisted.retain(|reset| Some(reset.index) > installed);
        if let Some(next) = self.unpersisted.front_mut() {
            entries.iter().for_each(|placed| next.old_sequences.record_base_offset(placed));
        }
    }

    /// Cancels the pending resets after a rejected append, which also discards all later appends. If a reset was
    /// pending, returns the producer state of the old log, which is still on disk.
    pub fn undo(&mut self) -> Option<ProducerSequenceTracker> {
        let oldest = std::mem::take(&mut self.unpersisted).pop_front()?;
        self.restored_terms = Some(oldest.old_terms);
        Some(oldest.old_sequences)
    }

    /// Takes the terms of the old log, if [`PendingLogResets::undo`] has restored them since the last call.
    pub fn take_restored(&mut self) -> Option<RunLengthEncodedRaftTerms> {
        self.restored_terms.take()
    }
}
