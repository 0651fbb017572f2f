//! The members of a Raft group.

use super::ReplicaId;
use std::collections::BTreeSet;

/// Returns the smallest number that is more than half of `all`.
pub const fn majority(all: usize) -> usize {
    all / 2 + 1
}

/// Returns whether `count` is more than half of `all`.
pub const fn is_majority(count: usize, all: usize) -> bool {
    count >= majority(all)
}

/// The members of a Raft group, including the previous voters during a joint consensus change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// The replicas that vote and count towards commits.
    pub voters: BTreeSet<ReplicaId>,
    /// The voters of the old configuration during joint consensus. Decisions also need a majority of these voters.
    pub outgoing: BTreeSet<ReplicaId>,
    /// The replicas that receive all entries but do not vote.
    pub learners: BTreeSet<ReplicaId>,
    /// The outgoing voters that will become learners when the group leaves joint consensus.
    pub learners_next: BTreeSet<ReplicaId>,
    /// Whether the leader leaves the joint configuration automatically.
    pub auto_leave: bool,
}

impl Membership {
    /// Creates a group with a single voter.
    pub fn lone(voter: ReplicaId) -> Self {
        Self::of([voter])
    }

    /// Creates a group with the given voters and no learners.
    pub fn of(voters: impl IntoIterator<Item = ReplicaId>) -> Self {
        Self { voters: voters.into_iter().collect(), ..Self::default() }
    }

    /// Whether a replica votes.
    pub fn is_voter(&self, replica: ReplicaId) -> bool {
        self.voters.contains(&replica) || self.outgoing.contains(&replica)
    }

    /// Whether a replica belongs to the group, voting or not.
    pub fn contains(&self, replica: ReplicaId) -> bool {
        self.is_voter(replica)
            || self.learners.contains(&replica)
            || self.learners_next.contains(&replica)
    }

    /// Whether a joint change is in progress.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether the replica is the only member.
    pub fn is_alone(&self, replica: ReplicaId) -> bool {
        self.is_only_voter(replica) && self.learners.is_empty()
    }

    /// Returns whether the replica is the only voter, and so forms a majority by itself.
    pub fn is_only_voter(&self, replica: ReplicaId) -> bool {
        self.voters.len() == 1 && self.voters.contains(&replica) && self.outgoing.is_empty()
    }

    /// Returns whether the voters that `counts` accepts form a majority. During a joint change, they must also form a
    /// majority of the outgoing voters.
    pub fn has_majority(&self, counts: impl Fn(ReplicaId) -> bool) -> bool {
        [&self.voters, &self.outgoing].into_iter().all(|voters| {
            let counted = voters.iter().filter(|voter| counts(**voter)).count();
            voters.is_empty() || is_majority(counted, voters.len())
        })
    }

    /// Returns all voters and learners.
    pub fn members(&self) -> BTreeSet<ReplicaId> {
        let sets = [&self.voters, &self.outgoing, &self.learners, &self.learners_next];
        sets.into_iter().flatten().copied().collect()
    }
}
