//! Avoids needless elections on a node that is starved of CPU time. A replica on such a node cannot tell whether its
//! peers are silent or it is late in reading their messages. A follower therefore waits one more election timeout
//! before it gives up on its leader, and a leader waits equally long before it steps down.
//!
//! The longer wait does not affect Raft's safety, because no read relies on a leader lease.

use super::partition::PartitionRaft;
use duramen_model::ReplicaId;
use raft::StateRole;

impl PartitionRaft {
    /// Like [`PartitionRaft::tick`], but postpones an expiring election timeout. Use it when the node's timers have
    /// just fired late, which indicates CPU starvation.
    pub fn tick_starved(&mut self) {
        if self.postponed_ticks >= self.config.election_ticks || !self.is_about_to_give_up() {
            return self.tick();
        }
        if self.postponed_ticks.is_multiple_of(self.config.heartbeat_ticks) {
            self.ping();
        }
        self.postponed_ticks += 1;
    }

    /// Returns whether the election timeout expires with the next tick.
    pub(super) fn is_timeout_due(&self) -> bool {
        self.engine.raft.election_elapsed + 1 >= self.config.election_ticks
    }

    fn is_about_to_give_up(&self) -> bool {
        let raft = &self.engine.raft;
        let was_heard = |replica: ReplicaId| {
            replica == self.config.me
                || raft.prs().get(replica.raw()).is_some_and(|progress| progress.recent_active)
        };
        self.is_timeout_due()
            && match raft.state {
                // Give no extra time if the connection to the leader broke, because starvation is not the cause.
                StateRole::Follower => self.leader().is_some() && self.suspicion.is_none(),
                StateRole::Leader => !self.membership().has_majority(was_heard),
                StateRole::PreCandidate | StateRole::Candidate => false,
            }
    }
}
