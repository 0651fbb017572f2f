//! Chooses a replica's election timeout, which is usually random. If the connection to the leader breaks, the replica
//! *suspects* that the leader has failed. To fail over faster, the suspecting replicas then start elections early, one
//! after the other in a fixed order.
//!
//! Early elections do not affect Raft's safety. A wrong suspicion does not disturb a live leader, because candidates
//! request pre-votes first, and a replica that still hears the leader grants none. If two replicas start an election at
//! once, the one that is later in the order supports the earlier one. Otherwise they would split the votes, and would
//! have to wait for a full election timeout.

use super::effects::Role;
use super::partition::PartitionRaft;
use duramen_model::{Chance, PeerKind, PeerMessage, RaftIndex, ReplicaId, Term};

/// The number of ticks that each replica gets to win its election before the next replica starts one. This allows for
/// two round trips and a slow flush.
const STAGGER_TICKS: usize = 3;

#[derive(Debug, Clone)]
pub(super) struct LeaderFailureSuspicion {
    /// The suspected leader's term. The suspicion ends when a later term begins.
    term: u64,
    /// The replicas in the order in which they stand for election to replace the suspected leader.
    order: Vec<ReplicaId>,
    /// The number of replicas that come before this one in `order`.
    candidates_ahead: usize,
    /// The ticks until the suspicion expires. Without a reachable majority, further early elections would be useless.
    ticks_left: usize,
}

impl PartitionRaft {
    /// Reports that the connection to the leader broke, which allows this replica to vote for a new leader.
    ///
    /// The replicas in `order` start elections one after the other. If this replica is listed, it waits for its turn.
    /// If it is the first, it starts immediately if `at_once` is set, and otherwise at the next tick.
    pub fn suspect_leader(&mut self, order: Vec<ReplicaId>, at_once: bool) {
        let election_ticks = self.config.election_ticks;
        let raft = &mut self.engine.raft;
        if raft.state != raft::StateRole::Follower || raft.leader_id == raft::INVALID_ID {
            return;
        }
        raft.election_elapsed = raft.election_elapsed.max(election_ticks);
        let Some(ahead) = order.iter().position(|candidate| *candidate == self.config.me) else {
            return;
        };
        self.suspicion = Some(LeaderFailureSuspicion {
            term: raft.term,
            order,
            candidates_ahead: ahead,
            ticks_left: 2 * election_ticks,
        });
        self.draw_timeout();
        if ahead == 0 && at_once {
            self.campaign_now();
        }
    }

    /// Sets the election timeout for the current attempt. The timeout is derived from the seed, so that it is
    /// reproducible. The Raft library would use the thread's random generator.
    pub(super) fn draw_timeout(&mut self) {
        let parts = [self.config.me.raw(), self.engine.raft.term, self.election_attempts];
        let drawn =
            parts.iter().fold(self.config.seed, |seed, part| Chance::new(seed ^ part).next_u64());
        let ticks = self.config.election_ticks;
        let random_ticks =
            usize::try_from(drawn % ticks as u64).expect("less than a count of ticks");
        let staggered_ticks =
            self.suspicion().map(|s| (s.candidates_ahead * STAGGER_TICKS).min(ticks - 1));
        self.engine
            .raft
            .set_randomized_election_timeout(ticks + staggered_ticks.unwrap_or(random_ticks));
    }

    fn suspicion(&self) -> Option<&LeaderFailureSuspicion> {
        self.suspicion.as_ref().filter(|s| s.term == self.engine.raft.term && s.ticks_left > 0)
    }

    /// Advances the early-election timer by one tick while the leader is suspected to have failed. A late message from
    /// the suspected leader delays the election by one heartbeat interval only.
    pub(super) fn tick_suspicion(&mut self) {
        if self.suspicion().is_none() {
            self.suspicion = None;
        }
        let Some(suspicion) = &mut self.suspicion else { return };
        suspicion.ticks_left -= 1;
        let raft = &mut self.engine.raft;
        if raft.election_elapsed >= self.config.heartbeat_ticks {
            raft.election_elapsed = raft.election_elapsed.max(self.config.election_ticks);
        }
    }

    /// Returns whether this replica, which suspects its leader, should ignore another candidate's pre-vote request.
    ///
    /// It does if the candidate's log is behind this replica's, or if the logs are equal and this replica is earlier in
    /// the election order. Otherwise both would pass the pre-vote and split the real vote. This replica then starts an
    /// election at once, because it may have been waiting for a permit, and the candidate would hold its own in vain.
    pub(super) fn campaigns_instead_of(&mut self, request: &PeerMessage) -> bool {
        if request.kind != PeerKind::PreVote {
            return false;
        }
        let Some(suspicion) = self.suspicion() else { return false };
        let turn = suspicion.order.iter().position(|candidate| *candidate == request.from);
        let is_before = turn.is_some_and(|turn| suspicion.candidates_ahead < turn);
        let log = &self.engine.raft.raft_log;
        let mine = (Term(log.last_term()), RaftIndex(log.last_index()));
        let theirs = (request.log_term, request.index);
        let goes_first = theirs == mine && is_before;
        if theirs < mine || goes_first && self.role() == Role::Follower {
            self.campaign_now();
        }
        theirs < mine || goes_first
    }

    fn campaign_now(&mut self) {
        if self.role() != Role::Leader {
            // If the Raft library refuses to start the election now, a later tick retries.
            let _ = self.campaign();
        }
    }
}
