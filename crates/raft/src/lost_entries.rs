//! Detects that a replica no longer has entries that it once acknowledged.

use super::messages::InvalidPeerMessage;
use super::partition::PartitionRaft;
use duramen_model::{PeerKind, PeerMessage, Term};

impl PartitionRaft {
    /// Returns whether `message` proves that this replica has lost entries.
    ///
    /// The commit index in a heartbeat is at most the index that its receiver has acknowledged, and committed entries
    /// are never truncated. Only a voter is believed, because no other replica can lead.
    pub fn proves_lost_entries(&self, message: &PeerMessage) -> bool {
        message.kind == PeerKind::Heartbeat
            && message.commit > self.last()
            && matches!(self.check(message), Err(InvalidPeerMessage::LogConflict))
            && self.membership().is_voter(message.from)
    }

    /// Moves to the term after `term`, which makes that term's leader step down. A leader never resends what was
    /// acknowledged in its own term, but the next one finds out where this replica's log ends.
    pub fn end_term(&mut self, term: Term) {
        self.engine.raft.become_follower(term.0 + 1, raft::INVALID_ID);
        self.draw_timeout();
    }
}
