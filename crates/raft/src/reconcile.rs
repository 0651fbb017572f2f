//! Moves a Raft group from its current members to the wanted ones, one safe step at a time. The leader computes each
//! step from the current state alone, so a new leader can continue where the old one stopped.

use super::effects::ReplicaProgress;
use super::membership::RaftMembership;
use super::membership::{MemberStep, Membership, MembershipChange};
use duramen_metadata::cluster::view::{ReplicaCondition, check_removal};
use duramen_model::{RaftIndex, ReplicaId};
use std::collections::BTreeSet;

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

/// A Raft group as its leader sees it.
#[derive(Clone, Copy)]
pub struct LedGroup<'a> {
    pub leader: ReplicaId,
    pub membership: &'a Membership,
    pub progress: &'a [ReplicaProgress],
    /// The index of the leader's newest entry.
    pub last: RaftIndex,
    /// What each member can do.
    pub conditions: &'a [ReplicaCondition],
    /// The members on nodes that were removed from the cluster. Keeping them would protect nothing.
    pub abandoned: &'a [ReplicaId],
    /// Says whether the group must not pass through these voters, because one zone would have too many of them.
    pub must_avoid: &'a dyn Fn(&BTreeSet<ReplicaId>) -> bool,
}

impl LedGroup<'_> {
    fn condition(&self, replica: ReplicaId) -> Option<&ReplicaCondition> {
        self.conditions.iter().find(|condition| condition.id == replica)
    }

    fn is_running(&self, replica: ReplicaId) -> bool {
        self.condition(replica).is_some_and(|it| it.is_running)
    }

    fn has_caught_up(&self, replica: ReplicaId) -> bool {
        self.condition(replica).is_some_and(|it| it.is_running && it.is_complete)
    }

    /// Returns whether a majority runs during and after the change, the voters that it removes can be spared, and the
    /// zones allow it.
    fn is_safe(&self, change: &MembershipChange) -> bool {
        let Ok(after) = self.membership.with_change(change) else { return false };
        let removed: Vec<_> = self.membership.voters.difference(&after.voters).copied().collect();
        let with_promotions = self.conditions.iter().map(|it| ReplicaCondition {
            is_voter: it.is_voter || after.voters.contains(&it.id),
            ..*it
        });
        let are_dispensable = removed.iter().all(|replica| self.abandoned.contains(replica))
            || check_removal(&with_promotions.collect::<Vec<_>>(), &removed).is_ok();
        are_dispensable
            && after.has_majority(|replica| self.is_running(replica))
            && !(self.must_avoid)(&after.voters)
    }
}

/// Returns the next action that the leader should take so that the Raft group's voters become `wanted`, and its
/// learners become `wanted_learners`. The first replica in `wanted` is the preferred leader. Returns `None` if no action
/// is needed, or if none is safe now.
///
/// Missing replicas join as learners, and become voters when they have caught up. Only then are surplus
/// voters removed, in the same change if possible. A surplus leader hands over, and its successor removes it.
pub fn reconcile(
    group: &LedGroup<'_>,
    wanted: &[ReplicaId],
    wanted_learners: &[ReplicaId],
) -> Option<MembershipReconcileAction> {
    let LedGroup { leader: me, membership, progress, last, .. } = *group;
    if membership.is_joint() || wanted.is_empty() {
        return None;
    }
    let goal: BTreeSet<ReplicaId> = wanted.iter().copied().collect();
    let of = |replica: ReplicaId| progress.iter().find(|progress| progress.replica == replica);
    let learner_step = {
        let removal =
            membership.learners.difference(&goal).find(|it| !wanted_learners.contains(it));
        let removal = removal.map(|replica| MemberStep::Remove(*replica));
        removal.or_else(|| {
            let missing = goal.iter().find(|replica| !membership.contains(**replica));
            missing.map(|replica| MemberStep::AddLearner(*replica))
        })
    };
    if let Some(step) = learner_step {
        return Some(MembershipReconcileAction::Change(MembershipChange::one(step)));
    }
    let promoted =
        membership.learners.intersection(&goal).filter(|replica| group.has_caught_up(**replica));
    let promotions: Vec<MemberStep> = promoted.map(|r| MemberStep::AddVoter(*r)).collect();
    let mut surplus: Vec<ReplicaId> =
        membership.voters.difference(&goal).copied().filter(|replica| *replica != me).collect();
    // Inactive voters are removed first.
    surplus.sort_unstable_by_key(|replica| (group.is_running(*replica), *replica));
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
    if let Some(change) = changes.find(|change| group.is_safe(change)) {
        return Some(MembershipReconcileAction::Change(change));
    }
    let may_lead = |replica: ReplicaId| {
        replica != me && membership.voters.contains(&replica) && group.has_caught_up(replica)
    };
    let next = if goal.contains(&me) {
        let has_all = |p: &ReplicaProgress| p.matched.0.saturating_add(HAND_BACK_LAG_MAX) >= last.0;
        Some(wanted[0]).filter(|replica| may_lead(*replica) && of(*replica).is_some_and(has_all))
    } else {
        let able = wanted.iter().copied().filter(|replica| may_lead(*replica));
        able.min_by_key(|it| !group.condition(*it).is_some_and(ReplicaCondition::is_in_sync))
    };
    next.map(MembershipReconcileAction::Transfer)
}
