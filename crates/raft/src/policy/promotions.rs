//! Decides when a leader promotes, adds or removes a member. [`reconcile`] plans the step. This state machine collects
//! the evidence for it: responses within a [`CatchUpRound`], and a confirmation that the targets are current.

use super::{GroupView, PolicyEffect, TargetMembers, TransferReason};
use crate::reconcile::{LedGroup, MembershipReconcileAction, reconcile};
use crate::{CatchUpRound, MemberStep, ReplicaProgress, Role};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_metadata::cluster::view::ReplicaCondition;
use duramen_metadata::cluster::zone_tolerance::VoterChange;
use duramen_model::{GroupId, PeerKind, PeerMessage, ReplicaId, Term};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Promotions {
    /// Set while this replica leads, and has not reached its targets.
    round: Option<Box<CatchUpRound>>,
    /// The last term in which this replica asked for a confirmation of its targets.
    confirmation_term: Option<Term>,
}

impl Promotions {
    /// Counts a peer's message for the current round. Returns whether a step may have waited for it.
    pub fn on_message(&mut self, message: &PeerMessage) -> bool {
        matches!(message.kind, PeerKind::HeartbeatAnswer | PeerKind::AppendAnswer)
            && self.round.as_mut().is_some_and(|round| round.record_response(message.from))
    }

    pub(super) fn has_round(&self) -> bool {
        self.round.is_some()
    }

    pub(super) fn end_round(&mut self) {
        self.round = None;
    }

    pub(super) fn advance(
        &mut self,
        view: &GroupView<'_>,
        confirmed_targets: Option<Arc<TargetMembers>>,
    ) -> Vec<PolicyEffect> {
        let mut effects = Vec::new();
        if !view.has_unreached_targets() {
            self.end_round();
            return effects;
        }
        let term = view.raft.term();
        self.round.take_if(|round| round.is_over(term, view.tick));
        let round = self.round.get_or_insert_with(|| {
            effects.push(PolicyEffect::Ping);
            Box::new(begin_round(view))
        });
        let is_confirmed = confirmed_targets.is_some();
        let targets = confirmed_targets.unwrap_or_else(|| view.env.targets());
        match next_step(view, round, &targets, |change| view.env.must_wait(change)) {
            None => {}
            Some(MembershipReconcileAction::Transfer(to)) => {
                effects.push(PolicyEffect::Transfer(to, TransferReason::Placement));
            }
            Some(MembershipReconcileAction::Change(change)) => {
                let is_requested = self.confirmation_term == Some(term);
                // The controller's leader has no targets until it has confirmed its catalogue.
                let are_targets_current = view.group() == GroupId::CONTROLLER
                    || is_requested && is_confirmed
                    || is_injected(InjectedBug::TargetsNotConfirmed);
                if !are_targets_current && !is_requested {
                    self.confirmation_term = Some(term);
                    effects.push(PolicyEffect::ConfirmTargets);
                }
                // Only a new voter has to wait. A learner does not count towards the majority, and can catch up meanwhile.
                let adds_voter =
                    change.steps.iter().any(|step| matches!(step, MemberStep::AddVoter(_)));
                if are_targets_current || !adds_voter {
                    effects.push(PolicyEffect::Change(change));
                }
            }
        }
        effects
    }
}

/// Returns whether a membership change or transfer is possible as soon as the active members have responded.
pub(super) fn has_possible_step(view: &GroupView<'_>) -> bool {
    if !view.has_unreached_targets() {
        return false;
    }
    let mut round = begin_round(view);
    for member in view.raft.membership().members() {
        round.record_response(member);
    }
    // A step that waits for the sake of zones counts too. It can become due without a change of the targets.
    next_step(view, &round, &view.env.targets(), |_| false).is_some()
}

fn begin_round(view: &GroupView<'_>) -> CatchUpRound {
    let raft = view.raft;
    CatchUpRound::begin(raft.term(), raft.commit(), view.tick, raft.config.election_ticks)
}

/// Returns the membership change or transfer that brings the group closer to its targets, if one is possible now.
fn next_step(
    view: &GroupView<'_>,
    round: &CatchUpRound,
    targets: &TargetMembers,
    must_wait: impl Fn(&VoterChange<'_>) -> bool,
) -> Option<MembershipReconcileAction> {
    // A member that the catalogue does not list yet must not be removed.
    if view.raft.role() != Role::Leader || view.has_member_newer_than_catalogue() {
        return None;
    }
    let members = view.raft.membership();
    let progress = view.raft.progress();
    let abandoned: Vec<_> =
        members.voters.iter().copied().filter(|voter| view.env.is_removed(voter.node())).collect();
    let must_avoid = |after: &BTreeSet<ReplicaId>| {
        must_wait(&VoterChange {
            group: view.group(),
            before: &members.voters,
            after,
            wanted: &targets.voters,
        })
    };
    let group = LedGroup {
        leader: view.me(),
        membership: &members,
        progress: &progress,
        last: view.raft.last(),
        conditions: &member_conditions(view, &progress, round),
        abandoned: &abandoned,
        must_avoid: &must_avoid,
    };
    match reconcile(&group, &targets.voters, &targets.learners)? {
        MembershipReconcileAction::Transfer(to)
            if targets.voters.contains(&view.me()) && view.is_worse_leader(to) =>
        {
            None
        }
        step => Some(step),
    }
}

/// Combines what the members' nodes report with what the members have acknowledged in this round.
fn member_conditions(
    view: &GroupView<'_>,
    progress: &[ReplicaProgress],
    round: &CatchUpRound,
) -> Vec<ReplicaCondition> {
    let snapshot = view.env.snapshot();
    let conditions = progress.iter().map(|member| {
        let reported = snapshot.voter(view.group(), member.replica);
        let needs_no_proof = member.replica == view.me()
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
