//! Keeps Raft's election timer right for a replica that skips ticks, or whose leader is vouched for by node heartbeats.
//! Nothing else of the Raft state depends on those heartbeats.

use super::partition::PartitionRaft;
use raft::StateRole;

impl PartitionRaft {
    /// Lets one heartbeat interval pass on a leader that has paused its heartbeats. The timer stops short of the next
    /// quorum check, which needs responses. Whole intervals keep that check on a tick that sends heartbeats.
    pub fn skip_heartbeat(&mut self) {
        let raft = &mut self.engine.raft;
        if raft.election_elapsed + self.config.heartbeat_ticks < self.config.election_ticks {
            raft.election_elapsed += self.config.heartbeat_ticks;
        }
        self.count_skipped(self.config.heartbeat_ticks);
    }

    /// Returns whether this replica is a follower on which the next `ticks` ticks would have no effect.
    pub fn can_skip_ticks(&self, ticks: usize) -> bool {
        self.trusts_leader()
            && self.engine.raft.election_elapsed + ticks < self.config.election_ticks
    }

    /// Sets a follower's election timer to the `observed` ticks for which its leader has been silent.
    ///
    /// The timer advances only by the `skipped` ticks, because any further silence may be due to a stall of this node.
    /// If the leader's node has listed the leader as silent, it advances up to the random part of the timeout.
    pub fn set_leader_silence(&mut self, observed: usize, skipped: usize, is_listed: bool) {
        self.count_skipped(skipped);
        if !self.trusts_leader() {
            return;
        }
        let raft = &mut self.engine.raft;
        let mut limit = raft.election_elapsed + skipped;
        if is_listed {
            limit = limit.max(self.config.election_ticks - 1);
        }
        raft.election_elapsed = observed.min(limit);
    }

    fn trusts_leader(&self) -> bool {
        self.engine.raft.state == StateRole::Follower
            && self.leader().is_some()
            && self.suspicion.is_none()
    }

    fn count_skipped(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.starvation.tick(self.config.election_ticks);
        }
    }
}
