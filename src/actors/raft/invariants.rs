//! Asserts the raft actor's invariants in the simulation. A violation is then noticed at once, whereas clients would
//! notice it only after a crash at just the right moment. Outside the simulation, these functions do nothing.

use super::RaftActor;
use duramen_hooks::raft_events::is_observed;
use duramen_model::{PeerKind, PeerMessage, ReplicaId};

impl RaftActor {
    /// Asserts that the vote or the entries that an outgoing message vouches for are on disk.
    pub(super) fn assert_claims_are_durable(&self, message: &PeerMessage) {
        if !is_observed() || message.reject {
            return;
        }
        let has_voted_for = |candidate: ReplicaId| {
            self.hard_state.as_ref().is_some_and(|stored| {
                stored.term > message.term
                    || stored.term == message.term && stored.vote == Some(candidate)
            })
        };
        // The leader of a later term may have replaced the entries while the message was held back.
        let is_outdated = self.raft.as_ref().is_some_and(|raft| raft.term() > message.term);
        let is_durable = match message.kind {
            PeerKind::Vote => has_voted_for(message.from),
            PeerKind::VoteAnswer => has_voted_for(message.to),
            PeerKind::AppendAnswer => is_outdated || message.index <= self.last_persisted,
            _ => true,
        };
        assert!(
            is_durable,
            "{message:?} is sent while the disk has {:?} and the entries up to {}",
            self.hard_state, self.last_persisted
        );
    }

    /// Asserts that no replaced entry is still waiting to be committed.
    pub(super) fn assert_one_entry_per_index(&self) {
        if !is_observed() {
            return;
        }
        let indexes = self.persisted_entries.iter().map(|entry| entry.placed.index);
        assert!(
            indexes.is_sorted_by(|earlier, later| earlier < later),
            "a replaced entry is among {:?}",
            self.persisted_entries
        );
    }

    /// Asserts that the disk has the state machine's state, unless a write is outstanding.
    pub(super) fn assert_state_is_persisted(&self) {
        if !is_observed() || self.in_flight_append.is_some() {
            return;
        }
        let Some(raft) = &self.raft else { return };
        assert_eq!(raft.last(), self.last_persisted, "{raft:?} ends where its log ends");
        if let Some(stored) = &self.hard_state {
            assert!(raft.is_saved_in(stored), "{raft:?} has changed since {stored:?} was written");
        }
    }
}
