//! Computes target assignments, and moves individual members towards their targets.

use super::assignors::{Assignor, AssignorMember};
use super::member::{CONFIRMATION_WAIT, ConsumerMemberState};
use super::{ASSIGN_INTERVAL, ConsumerGroupState};
use crate::groups::step::GroupEventInputsAndEffects;
use duramen_api::groups::assigned::TopicIdPartitionSet;
use duramen_model::TopicId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of paused members (static members that have left temporarily) that one heartbeat takes
/// partitions from. The limit bounds the size of the append that stores their records.
const PAUSED_CHANGED_MAX: usize = 4;

/// The effect of a heartbeat on its member, ordered from least to most significant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HeartbeatEffectOnMember {
    Nothing,
    /// Only the member's metadata changed.
    Record,
    /// The member's assignment changed.
    Assignment,
    /// The member has stopped reading partitions that other members may get.
    Released,
}

impl ConsumerGroupState {
    /// Recomputes the target assignments if members or topics have changed, at most once per `ASSIGN_INTERVAL`.
    pub(super) fn assign_if_due(&mut self, step: &mut GroupEventInputsAndEffects) {
        let list = Arc::clone(&self.topic_list);
        let now = step.now.monotonic;
        if list.newest() < self.newest_topic {
            // Wait for the catalogue to catch up. An earlier coordinator knew newer topics, which this node would
            // mistake for deleted ones.
            self.next_assignment_at = now + ASSIGN_INTERVAL;
            return;
        }
        if std::mem::replace(&mut self.counts.1, list.fingerprint) != list.fingerprint
            && self.has_members()
            && self.counts.0.iter().any(|(id, count)| list.partitions(*id) != *count)
        {
            self.invalidate_targets("a topic was deleted, or has more partitions".into(), now);
        }
        if !self.is_outdated || now < self.next_assignment_at {
            return;
        }
        self.is_outdated = false;
        self.next_assignment_at = now + ASSIGN_INTERVAL;
        let mut subscribed: Vec<_> =
            self.members.values().map(|m| &m.subscription.topics).collect();
        subscribed.dedup();
        let subscribed = subscribed.into_iter().flat_map(|topics| topics.iter());
        self.counts.0.clear();
        self.counts.0.extend(subscribed.map(|id| (*id, list.partitions(*id))));
        if self.assign() {
            self.generation = self.generation.saturating_add(1);
            self.is_record_due = true;
            step.generations += 1;
        }
    }

    /// Computes every member's target assignment, and returns whether any of them changed.
    fn assign(&mut self) -> bool {
        let votes = |wanted| self.members.values().filter(|m| m.assignor == Some(wanted)).count();
        let is_range = votes(Assignor::Range) > votes(Assignor::Uniform);
        self.assignor = if is_range { Assignor::Range } else { Assignor::Uniform };
        let mut counts: BTreeMap<TopicId, u32> = self.counts.0.clone();
        for (topic, partition) in &self.owned_partitions {
            // An earlier coordinator may have known partitions that this node has not learned of yet.
            if let Some(count) = counts.get_mut(topic).filter(|count| **count > 0) {
                *count = (*count).max(partition.saturating_add(1));
            }
        }
        let expected = self.expected_topics();
        let mut members: Vec<_> = self.members.values_mut().zip(&expected).collect();
        // Sort by instance id, so that a static member gets the same partition range after rejoining with a new member
        // id.
        members.sort_by(|(a, _), (b, _)| a.instance.cmp(&b.instance));
        let readers = members
            .iter()
            .map(|(member, topics)| AssignorMember { topics, assigned: &member.assigned });
        let targets = self.assignor.assign(&readers.collect::<Vec<_>>(), &counts);
        let mut is_changed = false;
        for ((member, _), target) in members.into_iter().zip(targets) {
            is_changed |= member.target != target;
            member.target = target;
        }
        is_changed
    }

    /// Moves a member one step towards its target assignment. The member must already have received its current
    /// assignment. `owned` holds the partitions that its heartbeat reports as owned.
    pub(super) fn reconcile(
        &mut self,
        member: &mut ConsumerMemberState,
        owned: Option<&TopicIdPartitionSet>,
        step: &mut GroupEventInputsAndEffects,
    ) -> HeartbeatEffectOnMember {
        let list = Arc::clone(&self.topic_list);
        let now = step.now.monotonic;
        let is_deleted = |at: &(TopicId, u32)| list.get(at.0).is_none();
        let is_owned = |at: &(TopicId, u32)| owned.map(|owned| owned.contains(at));
        if member.assigned.iter().all(|at| is_owned(at) == Some(true) || is_deleted(at)) {
            member.unconfirmed_until = now;
        }
        if !member.revoking.iter().all(|at| is_owned(at) == Some(false) || is_deleted(at)) {
            return HeartbeatEffectOnMember::Nothing;
        }
        let mut changed = if self.release(member) {
            HeartbeatEffectOnMember::Released
        } else {
            HeartbeatEffectOnMember::Nothing
        };
        if member.is_settled() {
            return changed;
        }
        let (deleted, surplus): (Vec<_>, Vec<_>) =
            member.assigned.difference(&member.target).copied().partition(is_deleted);
        let before = member.assigned.len();
        for at in &deleted {
            member.assigned.remove(at);
            self.owned_partitions.remove(at);
        }
        if surplus.is_empty() {
            self.acquire(member, step);
        } else if member.unconfirmed_until <= now {
            member.revoking.extend(surplus);
            member.assigned.retain(|at| !member.revoking.contains(at));
            member.revocation_deadline = now + member.rebalance_timeout;
            self.schedule_timeout_check(member.revocation_deadline);
        }
        if !deleted.is_empty() || member.assigned.len() != before {
            changed = changed.max(HeartbeatEffectOnMember::Assignment);
        }
        changed
    }

    /// Gives a member the free partitions of its target.
    pub(super) fn acquire(
        &mut self,
        member: &mut ConsumerMemberState,
        step: &mut GroupEventInputsAndEffects,
    ) {
        self.take_from_paused(member, step);
        for at in member.target.iter().filter(|at| self.topic_list.get(at.0).is_some()) {
            if self.owned_partitions.insert(*at) {
                member.assigned.insert(*at);
                member.unconfirmed_until = step.now.monotonic + CONFIRMATION_WAIT;
            }
        }
    }

    /// Frees the partitions that were being revoked from a member. Returns whether there were any.
    pub(super) fn release(&mut self, member: &mut ConsumerMemberState) -> bool {
        let released = std::mem::take(&mut member.revoking);
        for at in &released {
            self.owned_partitions.remove(at);
        }
        !released.is_empty()
    }

    /// Frees the partitions in `recipient`'s target assignment that are held by paused members (static members whose client
    /// has stopped). A paused member is not reading, so there is no need to wait for it to release them.
    pub(super) fn take_from_paused(
        &mut self,
        recipient: &ConsumerMemberState,
        step: &mut GroupEventInputsAndEffects,
    ) {
        let paused = self.members.iter_mut().filter(|(_, member)| member.is_paused);
        let donors = paused.filter(|(_, member)| !member.assigned.is_disjoint(&recipient.target));
        let mut changed = Vec::new();
        for (id, donor) in donors.take(PAUSED_CHANGED_MAX) {
            donor
                .assigned
                .retain(|at| donor.target.contains(at) || !self.owned_partitions.remove(at));
            changed.push(id.clone());
        }
        changed.iter().for_each(|id| self.store(id, step));
    }
}
