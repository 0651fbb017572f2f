//! Connects KIP-848 groups to the rest of the coordinator: requests, timers and records.

use super::member::CONFIRMATION_WAIT;
use super::{heartbeat, stored};
use crate::groups::GroupCoordinatorState;
use crate::groups::group::ConsumerGroupWithOffsets;
use crate::groups::step::GroupEventInputsAndEffects;
use crate::groups::stored::{UnreadableGroupRecord, group_key};
use crate::state_machine::StateChangesAndResponses;
use bytes::Bytes;
use duramen_api::groups::assigned::{
    ConsumerGroupError, ConsumerGroupRequest, ConsumerGroupResponse, ConsumerHeartbeat, JOINS,
    MemberHeartbeatResponse,
};
use duramen_api::groups::{
    GROUP_ID_BYTES_MAX, GroupClientPermissions, GroupError, GroupRequest, GroupResponse,
    LeavingMember,
};
use duramen_model::Feature;
use std::sync::Arc;
use std::time::Duration;

impl GroupCoordinatorState {
    pub(in crate::groups) fn handle_consumer_request(
        &mut self,
        id: &str,
        request: ConsumerGroupRequest,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<ConsumerGroupResponse, ConsumerGroupError> {
        if id.is_empty() || id.len() > GROUP_ID_BYTES_MAX {
            return Err(GroupError::InvalidGroupId.into());
        }
        if self.shares.has(id) {
            return match request {
                ConsumerGroupRequest::Heartbeat(_) => Err(ConsumerGroupError::Share),
                _ => Err(GroupError::UnknownGroup.into()),
            };
        }
        if !self.groups.contains_key(id) {
            self.groups.insert(id.into(), ConsumerGroupWithOffsets::new(id));
        }
        let group = self.groups.get_mut(id).ok_or(GroupError::UnknownGroup)?;
        let is_new = group.has_no_state();
        let response = group.handle_consumer_request(request, client, step);
        if is_new && !group.has_no_state() && self.rejects_new_group(self.groups.len() - 1) {
            self.groups.remove(id);
            step.output = StateChangesAndResponses::default();
            return Err(GroupError::TooManyGroups.into());
        }
        self.reschedule_group(id);
        response
    }
}

impl ConsumerGroupWithOffsets {
    fn handle_consumer_request(
        &mut self,
        request: ConsumerGroupRequest,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<ConsumerGroupResponse, ConsumerGroupError> {
        if self.is_unreadable {
            return Err(GroupError::Newer.into());
        }
        self.reconcile(step);
        match request {
            ConsumerGroupRequest::Heartbeat(heartbeat) => self
                .consumer_heartbeat(&heartbeat, client, step)
                .map(ConsumerGroupResponse::Assigned),
            ConsumerGroupRequest::CheckEpoch(by) => {
                self.consumers.iter().try_for_each(|all| all.check_epoch(&by))?;
                Ok(ConsumerGroupResponse::Checked)
            }
            ConsumerGroupRequest::Describe if self.has_no_state() => {
                Err(GroupError::UnknownGroup.into())
            }
            ConsumerGroupRequest::Describe => {
                let details = self.consumers.as_ref().map(|all| all.details());
                Ok(ConsumerGroupResponse::Described(Box::new((
                    self.to_description(step.now.monotonic),
                    details,
                ))))
            }
        }
    }

    fn consumer_heartbeat(
        &mut self,
        heartbeat: &ConsumerHeartbeat,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<MemberHeartbeatResponse, ConsumerGroupError> {
        heartbeat::check(heartbeat)?;
        let response = match &mut self.consumers {
            Some(consumers) => consumers.heartbeat(heartbeat, client, step)?,
            None => {
                if let Some(client) = client.filter(|_| heartbeat.epoch == JOINS) {
                    // The joiner's own subscription comes first, as in a group of either type.
                    super::ConsumerGroupState::default().authorize_heartbeat(heartbeat, client)?;
                    self.check_members(self.members.values(), client)?;
                }
                let mut new = match self.to_consumers(step) {
                    Err(_) if heartbeat.epoch != JOINS => {
                        return Err(GroupError::UnknownMember.into());
                    }
                    converted => converted?,
                };
                let response = new.heartbeat(heartbeat, client, step)?;
                self.become_consumers(new, step);
                response
            }
        };
        self.store_consumers(step);
        Ok(response)
    }

    /// Handles the join, sync or heartbeat of a classic member in a KIP-848 group.
    pub fn serve_classic_member(
        &mut self,
        request: GroupRequest,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        let all = self.consumers.as_mut().ok_or(GroupError::UnknownMember)?;
        let response = match request {
            GroupRequest::Join(_) if !step.topics.supports(Feature::MixedGroups) => {
                Err(GroupError::InconsistentProtocol)
            }
            GroupRequest::Join(join) => all.join_classic(*join, client, step),
            GroupRequest::Sync(sync) => all.sync_classic(sync, step),
            GroupRequest::Heartbeat(by) => all.heartbeat_classic(&by, client, step),
            _ => Err(GroupError::UnknownMember),
        };
        self.store_consumers(step);
        response
    }

    /// Removes members from the group, whether it uses the classic or the KIP-848 protocol.
    pub fn remove_members(
        &mut self,
        members: Vec<LeavingMember>,
        step: &mut GroupEventInputsAndEffects,
    ) -> GroupResponse {
        let Some(consumers) = &mut self.consumers else { return self.leave(members, step) };
        let response = consumers.leave_group(members, step);
        self.store_consumers(step);
        response
    }

    /// Updates a KIP-848 group's copy of the list of the cluster's topics.
    pub fn update_topic_list(&mut self, step: &GroupEventInputsAndEffects) {
        self.consumers.iter_mut().for_each(|all| all.topic_list = Arc::clone(&step.topic_list));
    }

    pub fn tick_consumers(&mut self, step: &mut GroupEventInputsAndEffects) {
        self.update_topic_list(step);
        self.consumers.iter_mut().for_each(|consumers| consumers.tick(step));
        self.store_consumers(step);
    }

    /// Stores the group-level record of a KIP-848 group, if its epochs have changed, or converts the group.
    fn store_consumers(&mut self, step: &mut GroupEventInputsAndEffects) {
        self.become_classic_if_due(step);
        let Some(consumers) = self.consumers.as_mut().filter(|all| all.is_record_due) else {
            return;
        };
        consumers.is_record_due = false;
        self.generation = consumers.generation;
        self.stored_at = step.now.wall;
        self.record = Some(stored::encode_group(consumers, self.stored_at));
        step.change(group_key(&self.id), self.record.clone());
    }

    /// Applies a committed member record.
    pub fn apply_member(&mut self, id: &str, value: Option<&[u8]>) {
        match value {
            Some(value) => self.member_records.insert(id.into(), Bytes::copy_from_slice(value)),
            None => self.member_records.remove(id),
        };
    }

    /// Returns the current encoded record of a KIP-848 member.
    pub fn member_record(&self, id: &str) -> Option<Bytes> {
        let member = self.consumers.as_ref().and_then(|consumers| consumers.members.get(id));
        member.map(stored::encode_member).or_else(|| self.member_records.get(id).cloned())
    }

    /// Rebuilds the group from its stored records if it is a KIP-848 group, and returns whether it is one. Every
    /// member's timeouts restart at `now`.
    pub fn restore_consumers(&mut self, now: Duration) -> Result<bool, UnreadableGroupRecord> {
        let is_of_type = |record: &Bytes| record.first() == Some(&stored::GROUP_VERSION);
        let Some(record) = self.record.clone().filter(is_of_type) else {
            return if self.member_records.is_empty() {
                Ok(false)
            } else {
                Err(UnreadableGroupRecord)
            };
        };
        let (mut all, stored_at) = stored::read_group(record)?;
        for (id, record) in &self.member_records {
            let mut member = stored::read_member(record.clone())?;
            member.target.clone_from(&member.assigned);
            member.last_heartbeat_at = now;
            member.unconfirmed_until = now + CONFIRMATION_WAIT;
            member.revocation_deadline = now + member.rebalance_timeout;
            all.owned_partitions.extend(member.assigned.iter().chain(&member.revoking));
            let newest = member.subscription.topics.last().map_or(0, |topic| topic.0);
            all.newest_topic = all.newest_topic.max(newest);
            all.members.insert(id.clone(), member);
        }
        all.newest_topic =
            all.newest_topic.max(all.owned_partitions.last().map_or(0, |(topic, _)| topic.0));
        all.members.values_mut().for_each(|member| member.newest_topic = all.newest_topic);
        all.group = Arc::clone(&self.id);
        all.cause.1 = now;
        all.is_outdated = all.has_members();
        all.next_timeout_check_at = all.has_members().then_some(now);
        self.generation = all.generation;
        self.stored_at = stored_at;
        self.consumers = Some(Box::new(all));
        self.member_records.clear();
        Ok(true)
    }
}
