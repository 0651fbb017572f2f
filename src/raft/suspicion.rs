//! Chooses a replica's election timeout. Usually the timeout is random. If the connection to the leader broke, the
//! replica waits only until the replicas before it have had their turn.
//!
//! Safety does not depend on this. Candidates request pre-votes first, and a replica that still hears the leader grants
//! none, so a connection that broke while the leader is alive disturbs nobody. Replicas that lost the leader start
//! elections one after the other. If two do so at once, the later in order supports the earlier; otherwise they would
//! split the votes and wait for a timeout after all.

use super::effects::Role;
use super::partition::PartitionRaft;
use duramen_model::{Chance, PeerKind, PeerMessage, RaftIndex, ReplicaId, Term};

/// Ticks between the elections of two replicas: time for two round trips and a slow flush.
const APART_TICKS: usize = 3;

#[derive(Debug, Clone)]
pub(super) struct LeaderFailureSuspicion {
    /// The term of the leader; a later term ends the suspicion.
    term: u64,
    /// The replicas that start elections, in order.
    order: Vec<ReplicaId>,
    /// The number of replicas that come before this one.
    ahead: usize,
    /// The ticks until the suspicion expires. It expires because early elections are useless without a majority.
    left: usize,
}

impl PartitionRaft {
    /// Reports that the connection to the leader broke. From now on this replica may vote for another
    /// one. The replicas in `order` start elections one after the other. If this replica is among
    /// them it waits for its turn; if it is the first, it starts `at_once` or at the next tick.
    pub fn suspect_leader(&mut self, order: Vec<ReplicaId>, at_once: bool) {
        let election_ticks = self.config.election_ticks;
        let raft = &mut self.engine.raft;
        if raft.state != raft::StateRole::Follower || raft.leader_id == raft::INVALID_ID {
            return;
        }
        raft.election_elapsed = raft.election_elapsed.max(election_ticks);
        let Some(ahead) = order.iter().position(|one| *one == self.config.me) else { return };
        self.suspicion = Some(LeaderFailureSuspicion {
            term: raft.term,
            order,
            ahead,
            left: 2 * election_ticks,
        });
        self.draw_timeout();
        if ahead == 0 && at_once {
            self.campaign_now();
        }
    }

    /// Sets the replica's election timeout. Each attempt draws it from the seed, not from the thread's random generator
    /// as the engine does.
    pub(super) fn draw_timeout(&mut self) {
        let parts = [self.config.me.raw(), self.engine.raft.term, self.attempts];
        let drawn =
            parts.iter().fold(self.config.seed, |seed, part| Chance::new(seed ^ part).next_u64());
        let ticks = self.config.election_ticks;
        let by_chance = usize::try_from(drawn % ticks as u64).expect("less than a count of ticks");
        let in_turn = self.suspicion().map(|s| (s.ahead * APART_TICKS).min(ticks - 1));
        self.engine.raft.set_randomized_election_timeout(ticks + in_turn.unwrap_or(by_chance));
    }

    fn suspicion(&self) -> Option<&LeaderFailureSuspicion> {
        self.suspicion.as_ref().filter(|s| s.term == self.engine.raft.term && s.left > 0)
    }

    /// Advances the suspicion by one tick. A late message from the suspected leader delays the election by one
    /// heartbeat interval only.
    pub(super) fn tick_suspicion(&mut self) {
        if self.suspicion().is_none() {
            self.suspicion = None;
        }
        let Some(suspicion) = &mut self.suspicion else { return };
        suspicion.left -= 1;
        let raft = &mut self.engine.raft;
        if raft.election_elapsed >= self.config.heartbeat_ticks {
            raft.election_elapsed = raft.election_elapsed.max(self.config.election_ticks);
        }
    }

    /// Returns whether to ignore a pre-vote request. Of two candidates, the earlier in order ignores the later;
    /// otherwise both would pass the pre-vote, and neither would get a majority. A candidate that lacks entries of this
    /// replica cannot win, so this replica then starts an election at once.
    pub(super) fn campaigns_instead_of(&mut self, asking: &PeerMessage) -> bool {
        if asking.kind != PeerKind::PreVote {
            return false;
        }
        let Some(suspicion) = self.suspicion() else { return false };
        let turn = suspicion.order.iter().position(|one| *one == asking.from);
        let is_before = turn.is_some_and(|turn| suspicion.ahead < turn);
        let log = &self.engine.raft.raft_log;
        let mine = (Term(log.last_term()), RaftIndex(log.last_index()));
        let theirs = (asking.log_term, asking.index);
        if theirs < mine {
            self.campaign_now();
        }
        theirs < mine || theirs == mine && is_before
    }

    fn campaign_now(&mut self) {
        if self.role() != Role::Leader {
            // If the engine refuses now, a later tick retries.
            let _ = self.campaign();
        }
    }
}
