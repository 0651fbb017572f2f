//! Moves a Raft group from its current members to the wanted ones, one safe step at a time. The leader computes each
//! step from the current state alone, so a new leader can continue where the old one stopped.

use super::effects::ReplicaProgress;
use super::membership::RaftMembership;
use super::membership::{MemberStep, Membership, MembershipChange};
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::{RaftIndex, ReplicaId};
use std::collections::BTreeSet;

/// The maximum number of entries that a replica may lag and still count as caught up.
const LAG_MAX: u64 = 64;
/// The maximum number of entries that the preferred leader may lag when leadership goes back to it. The limit is low
/// because the group accepts no entries until that replica has caught up, and the transfer is not urgent.
const HAND_BACK_LAG_MAX: u64 = 2;

/// The next step that a leader takes to bring its Raft group to the desired membership and leadership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipReconcileAction {
    /// Propose this change.
    Change(MembershipChange),
    /// Hand leadership to this voter.
    Transfer(ReplicaId),
}

/// Returns the next action that the leader `me` should take so that the Raft group's voters become `wanted`, and
/// its learners become `wanted_learners`. The first replica in `wanted` is the preferred leader. Returns `None` if no
/// action is needed, or if none is safe now. `progress` is the leader's view of the members, and `last` is the index of
/// its newest entry.
///
/// Missing replicas join as learners, and become voters when they have caught up. Only then are surplus
/// voters removed, in the same change if possible. Each change leaves a majority of the voters active.
pub fn reconcile(
    me: ReplicaId,
    membership: &Membership,
    progress: &[ReplicaProgress],
    last: RaftIndex,
    wanted: &[ReplicaId],
    wanted_learners: &[ReplicaId],
) -> Option<MembershipReconcileAction> {
    if membership.is_joint() || wanted.is_empty() {
        return None;
    }
    let goal: BTreeSet<ReplicaId> = wanted.iter().copied().collect();
    let of = |replica: ReplicaId| progress.iter().find(|progress| progress.replica == replica);
    let is_active = |replica: ReplicaId| replica == me || of(replica).is_some_and(|p| p.is_active);
    let caught_up = |replica: ReplicaId| {
        let near = |p: &ReplicaProgress| p.matched.0.saturating_add(LAG_MAX) >= last.0;
        // Require an acknowledged entry as proof that the replica has responded. The Raft library marks a new member as
        // active from the start, and with a short log even an empty replica is within `LAG_MAX`.
        let has_responded = |p: &ReplicaProgress| {
            p.matched > RaftIndex(0) || is_injected(InjectedBug::PromoteSilentLearners)
        };
        is_active(replica)
            && of(replica).is_some_and(|p| has_responded(p) && !p.needs_snapshot && near(p))
    };
    let is_safe = |change: &MembershipChange| {
        membership.with_change(change).is_ok_and(|after| {
            let active = |voters: &BTreeSet<ReplicaId>| {
                voters.iter().filter(|replica| is_active(**replica)).count() * 2 > voters.len()
            };
            active(&after.voters) && (!after.is_joint() || active(&after.outgoing))
        })
    };
    let learner_step = {
        let goes = membership.learners.difference(&goal).find(|it| !wanted_learners.contains(it));
        let goes = goes.map(|replica| MemberStep::Remove(*replica));
        goes.or_else(|| {
            let missing = goal.iter().find(|replica| !membership.contains(**replica));
            missing.map(|replica| MemberStep::AddLearner(*replica))
        })
    };
    if let Some(step) = learner_step {
        return Some(MembershipReconcileAction::Change(MembershipChange::one(step)));
    }
    let promoted = membership.learners.intersection(&goal).filter(|replica| caught_up(**replica));
    let promotions: Vec<MemberStep> = promoted.map(|r| MemberStep::AddVoter(*r)).collect();
    let mut surplus: Vec<ReplicaId> =
        membership.voters.difference(&goal).copied().filter(|replica| *replica != me).collect();
    // Inactive voters are removed first.
    surplus.sort_unstable_by_key(|replica| (is_active(*replica), *replica));
    let spare = (membership.voters.len() + promotions.len()).saturating_sub(goal.len());
    let remove_voter = |replica| {
        if wanted_learners.contains(&replica) {
            MemberStep::AddLearner(replica)
        } else {
            MemberStep::Remove(replica)
        }
    };
    let removals: Vec<MemberStep> = surplus.into_iter().take(spare).map(remove_voter).collect();
    let whole: Vec<MemberStep> = promotions.iter().chain(&removals).copied().collect();
    let single = whole.iter().map(|step| vec![*step]);
    let changes = std::iter::once(whole.clone()).chain([promotions.clone()]).chain(single);
    let missing_learner = wanted_learners.iter().find(|replica| !membership.contains(**replica));
    let changes =
        changes.chain(missing_learner.map(|replica| vec![MemberStep::AddLearner(*replica)]));
    let mut changes =
        changes.filter(|steps| !steps.is_empty()).map(|steps| MembershipChange { steps });
    if let Some(change) = changes.find(is_safe) {
        return Some(MembershipReconcileAction::Change(change));
    }
    let may_lead = |replica: ReplicaId| {
        replica != me && membership.voters.contains(&replica) && caught_up(replica)
    };
    let next = if goal.contains(&me) {
        let has_all = |p: &ReplicaProgress| p.matched.0.saturating_add(HAND_BACK_LAG_MAX) >= last.0;
        Some(wanted[0]).filter(|replica| may_lead(*replica) && of(*replica).is_some_and(has_all))
    } else {
        wanted.iter().copied().find(|replica| may_lead(*replica))
    };
    next.map(MembershipReconcileAction::Transfer)
}
