//! Handles heartbeats, with which members join, stay in and leave a group.

use super::ConsumerGroupState;
use super::assignors::Assignor;
use super::member::{CONFIRMATION_WAIT, ConsumerMemberState};
use super::reconcile::HeartbeatEffectOnMember;
use super::subscription::Subscription;
use crate::groups::member::rebalance_timeout;
use crate::groups::step::GroupEventInputsAndEffects;
use duramen_api::groups::assigned::{
    ConsumerGroupError, ConsumerHeartbeat, JOINS, LEAVES, MemberHeartbeatResponse, PAUSES,
};
use duramen_api::groups::{
    GroupClientPermissions, GroupError, GroupResponse, LeavingMember, MEMBER_TEXT_BYTES_MAX,
    MEMBERS_MAX,
};
use duramen_hooks::coverage_point;
use std::time::Duration;

/// The number of heartbeats per session timeout.
const HEARTBEATS_PER_SESSION: u32 = 9;
/// The maximum heartbeat interval.
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The maximum heartbeat interval for a member that has not reached its target assignment.
const UNSETTLED_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Validates the parts of a heartbeat that do not depend on the group's state.
pub(super) fn check(heartbeat: &ConsumerHeartbeat) -> Result<(), ConsumerGroupError> {
    let optional = [&heartbeat.instance, &heartbeat.rack].into_iter().flatten();
    let mut texts =
        [&heartbeat.member, &heartbeat.client, &heartbeat.host].into_iter().chain(optional);
    if texts.any(|text| text.len() > MEMBER_TEXT_BYTES_MAX) {
        return Err(GroupError::InvalidMember.into());
    }
    if heartbeat.assignor.as_ref().is_some_and(|name| Assignor::named(name).is_none()) {
        return Err(ConsumerGroupError::UnknownAssignor);
    }
    let broken = match heartbeat.epoch {
        ..PAUSES => "an epoch must be at least -2",
        _ if heartbeat.instance.as_deref() == Some("") => "an instance id must not be empty",
        PAUSES if heartbeat.instance.is_none() => {
            "only a member with an instance id may use epoch -2"
        }
        JOINS if heartbeat.rebalance_timeout.is_none() => {
            "a member must join with a rebalance timeout"
        }
        JOINS if heartbeat.names.is_none() && heartbeat.pattern.is_none() => {
            "a member must join with topic names or with a pattern"
        }
        JOINS if heartbeat.owned.as_ref().is_some_and(|owned| !owned.is_empty()) => {
            "a member must join without partitions"
        }
        _ => return Ok(()),
    };
    Err(ConsumerGroupError::Invalid(broken))
}

impl ConsumerGroupState {
    /// Handles a heartbeat that has passed [`check`]. If it returns an error, the group's stored state is unchanged.
    pub(super) fn heartbeat(
        &mut self,
        heartbeat: &ConsumerHeartbeat,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<MemberHeartbeatResponse, ConsumerGroupError> {
        if let Some(client) = client {
            self.authorize_heartbeat(heartbeat, client)?;
        }
        let known = self.sender(heartbeat)?;
        if known.is_none() {
            step.check_room()?;
        }
        if let Some(member) = known.as_ref().and_then(|id| self.members.get_mut(id)) {
            member.last_heartbeat_at = step.now.monotonic;
        }
        if heartbeat.epoch < JOINS {
            self.leave(heartbeat, step);
            let member = heartbeat.member.clone();
            let interval = Duration::ZERO;
            return Ok(MemberHeartbeatResponse {
                member,
                epoch: heartbeat.epoch,
                interval,
                partitions: None,
            });
        }
        if heartbeat.newest_topic < self.newest_topic {
            return Err(GroupError::Loading.into());
        }
        let subscription = self.resolve(known.as_deref(), heartbeat, client, step)?;
        let id = match heartbeat.member.as_str() {
            "" => uuid::Builder::from_random_bytes(step.member_id_entropy.to_be_bytes())
                .into_uuid()
                .to_string(),
            id => id.to_owned(),
        };
        let mut changed = HeartbeatEffectOnMember::Nothing;
        if heartbeat.epoch == JOINS {
            self.join(&id, known.as_deref(), heartbeat, step);
            changed = HeartbeatEffectOnMember::Released;
        }
        changed = changed.max(self.update(&id, heartbeat, subscription, step));
        self.assign_if_due(step);
        let mut member = self.members.remove(&id).ok_or(GroupError::UnknownMember)?;
        if let (None, Some(client)) = (&member.owner, client) {
            member.owner = Some(client.name().to_owned());
            changed = changed.max(HeartbeatEffectOnMember::Record);
        }
        // Leave the assignment unchanged if the heartbeat carries the member's previous epoch. Such a heartbeat was
        // delayed, or its sender missed the last response, so that response must be repeated.
        if heartbeat.epoch == JOINS || heartbeat.epoch == member.epoch {
            changed = changed.max(self.reconcile(&mut member, heartbeat.owned.as_ref(), step));
        }
        if changed >= HeartbeatEffectOnMember::Assignment {
            member.advance(self.generation, changed == HeartbeatEffectOnMember::Released);
        }
        let response = self.heartbeat_response(id.clone(), &member, heartbeat, step);
        self.members.insert(id, member);
        if changed > HeartbeatEffectOnMember::Nothing {
            self.store(&response.member, step);
        }
        Ok(response)
    }

    /// Returns the existing member id of the heartbeat's sender, or `None` if the sender is joining for the first time.
    fn sender(&self, heartbeat: &ConsumerHeartbeat) -> Result<Option<String>, ConsumerGroupError> {
        let member = self.members.get(&heartbeat.member);
        let is_same = |member: &ConsumerMemberState| {
            member.classic.is_none()
                && (heartbeat.instance.is_none() || member.instance == heartbeat.instance)
        };
        let Some(member) = member.filter(|member| is_same(member)) else {
            return match (self.member_of(heartbeat.instance.as_deref()), heartbeat.epoch) {
                (_, JOINS) if member.is_some() => Err(ConsumerGroupError::Invalid(
                    "a member cannot change its instance id or its protocol",
                )),
                // A static member of the classic protocol stops without a word.
                (Some((id, holder)), JOINS) if holder.is_paused || holder.classic.is_some() => {
                    Ok(Some(id.clone()))
                }
                (Some(_), JOINS) => Err(ConsumerGroupError::UnreleasedInstance),
                (Some(_), _) => Err(GroupError::FencedInstance.into()),
                (None, JOINS) if self.members.len() >= MEMBERS_MAX => Err(ConsumerGroupError::Full),
                (None, JOINS) => Ok(None),
                (None, _) => Err(GroupError::UnknownMember.into()),
            };
        };
        let is_current = [member.epoch, member.previous_epoch].contains(&heartbeat.epoch);
        if heartbeat.epoch > JOINS && (member.is_paused || !is_current) {
            return Err(ConsumerGroupError::FencedEpoch);
        }
        coverage_point!(
            "groups.heartbeat-with-previous-epoch",
            heartbeat.epoch > JOINS && heartbeat.epoch != member.epoch
        );
        Ok(Some(heartbeat.member.clone()))
    }

    /// Returns the member with the given instance id, and its member id.
    pub(super) fn member_of(
        &self,
        instance: Option<&str>,
    ) -> Option<(&String, &ConsumerMemberState)> {
        let instance = instance?;
        self.members.iter().find(|(_, member)| member.instance.as_deref() == Some(instance))
    }

    /// Adds a member to the group. For a rejoining member, `before` is its previous member id. Such a member is assumed
    /// to have stopped reading all its partitions, and is given its previous assignment again.
    pub(super) fn join(
        &mut self,
        id: &str,
        before: Option<&str>,
        heartbeat: &ConsumerHeartbeat,
        step: &mut GroupEventInputsAndEffects,
    ) {
        let now = step.now.monotonic;
        let mut member = before.and_then(|id| self.members.remove(id)).unwrap_or_else(|| {
            self.invalidate_targets(format!("member {id} joined"), now);
            ConsumerMemberState {
                instance: heartbeat.instance.clone(),
                epoch: self.retired_epoch,
                ..ConsumerMemberState::default()
            }
        });
        if let Some(before) = before.filter(|before| *before != id) {
            self.store(before, step);
            self.retired_epoch = self.retired_epoch.max(member.epoch);
            member.epoch = self.retired_epoch;
            self.is_record_due = true;
        }
        self.release(&mut member);
        member.assigned_in.clear();
        member.client = heartbeat.client.clone();
        member.host = heartbeat.host.clone();
        member.is_paused = false;
        member.classic = None;
        member.rejoin_deadline = None;
        member.owner = None;
        member.last_heartbeat_at = now;
        member.unconfirmed_until = now + CONFIRMATION_WAIT;
        self.schedule_timeout_check(member.removed_at(step.options.session_timeout));
        self.members.insert(id.to_owned(), member);
    }

    /// Updates a member with the subscription and settings from its heartbeat.
    pub(super) fn update(
        &mut self,
        id: &str,
        heartbeat: &ConsumerHeartbeat,
        subscription: Option<Subscription>,
        step: &GroupEventInputsAndEffects,
    ) -> HeartbeatEffectOnMember {
        let Some(member) = self.members.get(id) else { return HeartbeatEffectOnMember::Nothing };
        let kept = if heartbeat.epoch == JOINS { None } else { member.assignor };
        let assignor = heartbeat.assignor.as_deref().and_then(Assignor::named).or(kept);
        let is_resolved = subscription.is_some();
        // Also compare the member's target assignment with its subscription. The target may already include a new topic
        // that the member turns out not to be authorized for.
        let has_other_topics = subscription.as_ref().is_some_and(|new| {
            new.topics != member.subscription.topics
                || !member.target.iter().all(|at| new.has(at.0))
        });
        let subscription = subscription.filter(|new| *new != member.subscription);
        let mut is_changed = assignor != member.assignor || subscription.is_some();
        if has_other_topics || assignor != member.assignor {
            let what = if heartbeat.epoch == JOINS { "joined" } else { "changed its subscription" };
            self.invalidate_targets(format!("member {id} {what}"), step.now.monotonic);
        }
        let Some(member) = self.members.get_mut(id) else {
            return HeartbeatEffectOnMember::Nothing;
        };
        member.assignor = assignor;
        if is_resolved {
            member.resolved = Some((self.topic_list.fingerprint, step.now.monotonic));
            member.newest_topic = self.topic_list.newest();
        }
        if let Some(new) = subscription {
            self.newest_topic = self.newest_topic.max(new.topics.last().map_or(0, |id| id.0));
            member.subscription = new;
        }
        if is_resolved {
            // Remove unsubscribed topics from the target assignment now, because its recomputation may be delayed.
            member.target.retain(|at| member.subscription.has(at.0));
        }
        if let Some(timeout) = heartbeat.rebalance_timeout.map(rebalance_timeout) {
            is_changed |= std::mem::replace(&mut member.rebalance_timeout, timeout) != timeout;
        }
        if heartbeat.rack.is_some() && heartbeat.rack != member.rack {
            member.rack.clone_from(&heartbeat.rack);
            is_changed = true;
        }
        if is_changed { HeartbeatEffectOnMember::Record } else { HeartbeatEffectOnMember::Nothing }
    }

    fn heartbeat_response(
        &self,
        id: String,
        member: &ConsumerMemberState,
        heartbeat: &ConsumerHeartbeat,
        step: &GroupEventInputsAndEffects,
    ) -> MemberHeartbeatResponse {
        let is_settled = !self.is_outdated && member.is_settled();
        let longest = if is_settled { INTERVAL_MAX } else { UNSETTLED_INTERVAL_MAX };
        // After an error, clients send their full state, and expect the full assignment in return.
        let is_full = heartbeat.names.is_some() || heartbeat.pattern.is_some();
        let sends_assignment = heartbeat.epoch != member.epoch
            || heartbeat.owned.as_ref().is_some_and(|owned| is_full || *owned != member.assigned);
        MemberHeartbeatResponse {
            member: id,
            epoch: member.epoch,
            interval: (step.options.session_timeout / HEARTBEATS_PER_SESSION).min(longest),
            partitions: sends_assignment.then(|| member.assigned.clone()),
        }
    }

    fn leave(&mut self, heartbeat: &ConsumerHeartbeat, step: &mut GroupEventInputsAndEffects) {
        if heartbeat.epoch == LEAVES {
            return self.remove(&heartbeat.member, "left", step);
        }
        if let Some((id, mut member)) = self.members.remove_entry(&heartbeat.member) {
            member.is_paused = true;
            self.release(&mut member);
            self.members.insert(id, member);
            self.store(&heartbeat.member, step);
        }
    }

    /// Handles `LeaveGroup`, which comes from a classic member or from an operator.
    pub(super) fn leave_group(
        &mut self,
        members: Vec<LeavingMember>,
        step: &mut GroupEventInputsAndEffects,
    ) -> GroupResponse {
        let left = members.into_iter().map(|LeavingMember { member, instance, .. }| {
            let found = match &instance {
                Some(instance) => self.member_of(Some(instance)),
                None => self.members.get_key_value(&member),
            };
            let (id, found) = found.ok_or(GroupError::UnknownMember)?;
            let what = if found.classic.is_some() { "left" } else { "was removed" };
            let id = id.clone();
            if !member.is_empty() && member != id {
                return Err(GroupError::FencedInstance);
            }
            self.remove(&id, what, step);
            Ok(())
        });
        GroupResponse::Left(left.collect())
    }
}
