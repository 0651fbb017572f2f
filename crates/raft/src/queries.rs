//! Read-only queries about a replica.

use super::effects::{ReplicaProgress, Role};
use super::hard_state::HardState;
use super::membership::Membership;
use super::partition::PartitionRaft;
use super::term_runs::RunLengthEncodedRaftTerms;
use duramen_model::{RaftIndex, ReplicaId, Term};
use raft::{ProgressState, StateRole};
use std::cell::Ref;

impl PartitionRaft {
    /// Returns the terms of all entries, from which a new state machine can be started on the same log.
    pub fn terms(&self) -> RunLengthEncodedRaftTerms {
        self.storage.0.borrow().terms.clone()
    }

    /// Returns whether `stored` has the current vote and members, so that a restart would restore them.
    pub fn is_saved_in(&self, stored: &HardState) -> bool {
        let vote = ReplicaId::from_raw(self.engine.raft.vote);
        let state = self.storage.0.borrow();
        let current = &state.hard_state;
        // A restart also learns the term of the last entry from the log.
        let last_term = state.terms.term(state.terms.last());
        let has_vote = if stored.term == self.term() {
            stored.vote == vote
        } else {
            vote.is_none() && last_term == Some(self.term())
        };
        let has_members = stored.membership == current.membership
            && stored.membership_index == current.membership_index
            && stored.pending == current.pending;
        has_vote && (has_members || self.must_rewrite_hard_state)
    }

    /// Returns whether the group no longer depends on the members that this leader has removed. `stored` is its vote file.
    ///
    /// A replica that restarts without knowing that a removal is committed still waits for the removed voter. So this
    /// leader must have stored the new members, and a majority of them must know of the commit.
    pub fn are_members_saved(&self, stored: Option<&HardState>) -> bool {
        let index = self.storage.0.borrow().hard_state.membership_index;
        let knows_commit = |voter: ReplicaId| {
            let progress = self.engine.raft.prs().get(voter.raw());
            voter == self.config.me || progress.is_some_and(|it| it.committed_index >= index.0)
        };
        stored.map_or(RaftIndex(0), |stored| stored.membership_index) >= index
            && self.membership().has_majority(knows_commit)
    }

    pub fn role(&self) -> Role {
        match self.engine.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower if self.membership().is_voter(self.config.me) => Role::Follower,
            StateRole::Follower => Role::Learner,
        }
    }

    pub fn term(&self) -> Term {
        Term(self.engine.raft.term)
    }

    /// The leader of this term, if known.
    pub fn leader(&self) -> Option<ReplicaId> {
        ReplicaId::from_raw(self.engine.raft.leader_id)
    }

    /// Returns the commit index. The entries up to it may not be durable on this replica yet.
    pub fn commit(&self) -> RaftIndex {
        RaftIndex(self.engine.raft.raft_log.committed)
    }

    /// Returns the index of the newest entry, which may not be durable yet.
    pub fn last(&self) -> RaftIndex {
        RaftIndex(self.engine.raft.raft_log.last_index())
    }

    /// Returns the Raft group's members as of the last applied membership change.
    pub fn membership(&self) -> Ref<'_, Membership> {
        Ref::map(self.storage.0.borrow(), |state| &state.hard_state.membership)
    }

    /// Returns the leader's view of each member's progress, itself included, sorted by replica. Empty if this replica
    /// is not the leader.
    pub fn progress(&self) -> Vec<ReplicaProgress> {
        if self.role() != Role::Leader {
            return Vec::new();
        }
        let membership = self.membership();
        let followers = self.engine.raft.prs().iter().filter_map(|(id, progress)| {
            let replica = ReplicaId::from_raw(*id)?;
            Some(ReplicaProgress {
                replica,
                is_learner: !membership.is_voter(replica),
                matched: RaftIndex(progress.matched),
                is_active: replica == self.config.me || progress.recent_active,
                needs_snapshot: progress.state == ProgressState::Snapshot,
            })
        });
        let mut followers: Vec<_> = followers.collect();
        followers.sort_unstable_by_key(|progress| progress.replica);
        followers
    }

    /// Returns the first entry that any recently active member lacks, or `None` if this replica is not the leader.
    pub fn first_needed(&self) -> Option<RaftIndex> {
        let raft = Some(&self.engine.raft).filter(|raft| raft.state == StateRole::Leader)?;
        let active = raft.prs().iter().filter(|(id, it)| **id == raft.id || it.recent_active);
        active.map(|(_, progress)| RaftIndex(progress.matched + 1)).min()
    }

    /// Whether the next tick makes this replica start an election.
    pub fn is_about_to_campaign(&self) -> bool {
        let raft = &self.engine.raft;
        let is_due = raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        is_due && raft.state != StateRole::Leader && raft.promotable()
    }

    /// Returns the number of messages dropped since the last call, because too many were waiting for the disk.
    pub fn take_dropped(&mut self) -> u64 {
        self.outbox.take_dropped()
    }

    /// Returns whether this replica is a leader with nothing left to send: every member has all entries and knows that
    /// they are committed. This does not check whether the members were recently active, because the Raft library
    /// resets that information at each election timeout.
    pub fn is_idle(&self) -> bool {
        self.is_idle_without(|_| false)
    }

    /// Like [`PartitionRaft::is_idle`], but ignores the unreachable replicas, for which `is_unreachable` returns `true`.
    pub fn is_idle_without(&self, is_unreachable: impl Fn(ReplicaId) -> bool) -> bool {
        self.is_replicated(self.last(), is_unreachable)
    }

    /// Like [`PartitionRaft::is_idle_without`], but members need to have confirmed only the commit of the last membership
    /// change. They learn of later commits from notices, which have no response.
    pub(crate) fn is_settled_without(&self, is_unreachable: impl Fn(ReplicaId) -> bool) -> bool {
        let membership_index = self.storage.0.borrow().hard_state.membership_index;
        self.is_replicated(membership_index, is_unreachable)
    }

    /// Returns the other replicas to which a leader sends entries.
    pub fn peers(&self) -> impl Iterator<Item = ReplicaId> {
        let members = self.engine.raft.prs().iter().filter_map(|(id, _)| ReplicaId::from_raw(*id));
        members.filter(|member| *member != self.config.me)
    }

    fn is_replicated(
        &self,
        known_commit: RaftIndex,
        is_unreachable: impl Fn(ReplicaId) -> bool,
    ) -> bool {
        let raft = &self.engine.raft;
        let last = raft.raft_log.last_index();
        let knows = |(id, progress): (&u64, &raft::Progress)| {
            *id == raft.id
                || (progress.matched == last && progress.committed_index >= known_commit.0)
                || ReplicaId::from_raw(*id).is_some_and(&is_unreachable)
        };
        self.role() == Role::Leader
            && raft.raft_log.committed == last
            && raft.lead_transferee.is_none()
            && raft.pending_read_count() == 0
            && !self.membership().is_joint()
            && !self.outbox.has_outstanding()
            && !self.engine.has_ready()
            && raft.prs().iter().all(knows)
    }
}
