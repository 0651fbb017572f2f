//! Finds out which replicas are alive and have caught up, before a leader changes its voters or hands over.
//!
//! A number of missing entries cannot show that, because entries have any size. Instead, the leader notes its commit
//! index at the start of a *round*. A replica has caught up if it stores that index before the round ends. Only
//! responses from within the round count, because the leader notices a lost machine late.

use super::effects::ReplicaProgress;
use duramen_model::{RaftIndex, ReplicaId, Term};
use std::collections::BTreeSet;

/// The length of a round, in election timeouts.
const ROUND_ELECTIONS: u64 = 8;

#[derive(Debug)]
pub struct CatchUpRound {
    term: Term,
    commit: RaftIndex,
    ends_at_tick: u64,
    responded: BTreeSet<ReplicaId>,
}

impl CatchUpRound {
    pub fn begin(term: Term, commit: RaftIndex, tick: u64, election_ticks: usize) -> Self {
        let ends_at_tick = tick + ROUND_ELECTIONS * election_ticks as u64;
        Self { term, commit, ends_at_tick, responded: BTreeSet::new() }
    }

    pub fn is_over(&self, term: Term, tick: u64) -> bool {
        term != self.term || tick >= self.ends_at_tick
    }

    /// Records a response, and returns whether it is the replica's first in this round.
    pub fn record_response(&mut self, from: ReplicaId) -> bool {
        self.responded.insert(from)
    }

    pub fn has_responded(&self, replica: ReplicaId) -> bool {
        self.responded.contains(&replica)
    }

    /// Returns whether a follower holds everything that was committed when the round began. That includes cold files,
    /// because a replica accepts a snapshot only after it has copied them.
    pub fn has_caught_up(&self, follower: &ReplicaProgress) -> bool {
        !follower.needs_snapshot && follower.matched >= self.commit.max(RaftIndex(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_lacks_one_committed_entry_or_has_none_has_not_caught_up() {
        let has_caught_up = |commit, matched| {
            CatchUpRound::begin(Term(1), RaftIndex(commit), 0, 10).has_caught_up(&ReplicaProgress {
                replica: ReplicaId::FIRST,
                is_learner: true,
                matched: RaftIndex(matched),
                is_active: true,
                needs_snapshot: false,
            })
        };
        assert!(has_caught_up(60, 60));
        assert!(!has_caught_up(60, 59));
        assert!(!has_caught_up(0, 0));
    }
}
