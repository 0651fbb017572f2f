//! Avoids needless elections on a node that is starved of CPU time. A replica on such a node cannot tell whether its
//! peers are silent or it is late in reading their messages. A follower therefore waits one more election timeout
//! before it gives up on its leader, and a leader waits equally long before it steps down.
//!
//! Elections add to the load, so that wait doubles each time that it proves too short. From then on, the replica also
//! gives elections more time to finish.
//!
//! The longer wait does not affect Raft's safety, because no read relies on a leader lease.

use super::partition::PartitionRaft;
use duramen_model::ReplicaId;
use raft::StateRole;

/// How often the additional wait of a starved replica may double.
const DOUBLINGS_MAX: u32 = 3;
/// The time without starvation after which the wait returns to its first length, in election timeouts.
const RESET_AFTER_ELECTIONS: usize = 10;

/// Remembers how often a replica has timed out since its node became starved.
#[derive(Debug, Default)]
pub(super) struct StarvationBackoff {
    doublings: u32,
    ticks_since_starved: usize,
}

impl StarvationBackoff {
    pub(super) fn tick(&mut self, election_ticks: usize) {
        self.ticks_since_starved += 1;
        if self.ticks_since_starved > RESET_AFTER_ELECTIONS * election_ticks {
            *self = Self::default();
        }
    }
}

impl PartitionRaft {
    /// Like [`PartitionRaft::tick`], but postpones an expiring election timeout. Use it when the node's timers have
    /// just fired late, which indicates CPU starvation.
    pub fn tick_starved(&mut self) {
        self.starvation.ticks_since_starved = 0;
        if !self.is_about_to_give_up() {
            return self.tick();
        }
        if self.postponed_ticks >= self.postponed_ticks_max() {
            let state_before = self.engine.raft.state;
            self.tick();
            if self.engine.raft.state != state_before {
                self.starvation.doublings = DOUBLINGS_MAX.min(self.starvation.doublings + 1);
            }
            return;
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

    fn postponed_ticks_max(&self) -> usize {
        let ticks = self.config.election_ticks << self.starvation.doublings;
        // Without a leader, waiting prolongs an outage, so the first attempt gets no additional time.
        if self.leader().is_some() { ticks } else { ticks - self.config.election_ticks }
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
                StateRole::Follower => self.suspicion.is_none(),
                StateRole::Leader => !self.membership().has_majority(was_heard),
                StateRole::Candidate => true,
                // Late pre-votes still count for the next attempt, because its term is the same.
                StateRole::PreCandidate => false,
            }
    }
}
