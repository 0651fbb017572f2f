//! Collects the evidence on which a leader changes its members: what their nodes report, and what they have
//! acknowledged in the current [`CatchUpRound`].

use super::RaftActor;
use crate::raft::{CatchUpRound, ReplicaProgress};
use duramen_api::cluster_observer::ClusterObserver;
use duramen_metadata::cluster::Catalogue;
use duramen_metadata::cluster::view::ReplicaCondition;
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::{PeerKind, PeerMessage};
use std::sync::Arc;

impl RaftActor {
    fn new_catch_up_round(&self) -> Option<CatchUpRound> {
        let raft = self.raft.as_ref().filter(|_| self.has_unreached_targets())?;
        Some(CatchUpRound::begin(
            raft.term(),
            raft.commit(),
            self.ticks,
            self.plan.options.election_ticks,
        ))
    }

    /// Keeps a round running for as long as this leader has not reached its targets.
    pub(super) fn update_catch_up_round(&mut self) {
        let is_current =
            |round: &CatchUpRound| !round.is_over(self.published_role.term, self.ticks);
        if self.catch_up.as_deref().is_some_and(is_current) && self.has_unreached_targets() {
            return;
        }
        self.catch_up = self.new_catch_up_round().map(Box::new);
        if let (Some(raft), Some(_)) = (&mut self.raft, &self.catch_up) {
            raft.ping();
        }
    }

    /// Counts a follower's response for the current round, and takes the step that may have waited for it.
    pub(super) fn note_response(&mut self, message: &PeerMessage) {
        if let Some(round) = &mut self.catch_up
            && matches!(message.kind, PeerKind::HeartbeatAnswer | PeerKind::AppendAnswer)
            && round.record_response(message.from)
        {
            self.reconcile();
            self.drive();
        }
    }

    /// Returns whether a membership change or transfer is possible as soon as the active members have responded.
    pub(super) fn has_possible_step(&self) -> bool {
        let Some(mut round) = self.new_catch_up_round() else { return false };
        for member in self.published_role.members.members() {
            round.record_response(member);
        }
        self.next_step(&round).is_some()
    }

    pub(super) fn member_conditions(
        &self,
        catalogue: &Catalogue,
        progress: &[ReplicaProgress],
        round: &CatchUpRound,
    ) -> Vec<ReplicaCondition> {
        // A leader hears from its members itself, so it needs no hint from gossip.
        let observer = ClusterObserver {
            catalogue,
            me: Some(self.plan.me.node()),
            gossip: Arc::default(),
            connections: Some(&*self.plan.post),
            reports: self.plan.leadership.conditions(),
        };
        let snapshot = observer.snapshot();
        let conditions = progress.iter().map(|member| {
            let reported = snapshot.voter(self.plan.group, member.replica);
            let needs_no_proof = member.replica == self.plan.me
                || member.is_learner && is_injected(InjectedBug::PromoteSilentLearners);
            let responds = member.is_active && round.has_responded(member.replica);
            ReplicaCondition {
                is_voter: !member.is_learner,
                is_running: needs_no_proof || reported.is_running && responds,
                is_complete: needs_no_proof || round.has_caught_up(member),
                ..reported
            }
        });
        conditions.collect()
    }
}
