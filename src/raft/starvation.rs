//! A replica on a node that was short of CPU time cannot distinguish silent peers from its own delay in reading their
//! messages. It therefore waits for one more election timeout: a follower before it gives up its leader, and a leader
//! before it steps down.
//!
//! Safety does not depend on this, because no read relies on a lease.

use super::partition::PartitionRaft;
use duramen_model::ReplicaId;
use raft::StateRole;

impl PartitionRaft {
    /// As [`PartitionRaft::tick`], on a node whose timers were late a moment ago.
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
                // A broken connection is not explained by starvation, so do not wait longer.
                StateRole::Follower => self.leader().is_some() && self.suspicion.is_none(),
                StateRole::Leader => !self.membership().has_majority(was_heard),
                StateRole::PreCandidate | StateRole::Candidate => false,
            }
    }
}
