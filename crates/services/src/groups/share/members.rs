//! The members of a share group. Each is assigned all partitions of its topics, so nothing is ever revoked.

use super::ShareGroupState;
use super::stored::{self, ShareGroupStateKey};
use crate::groups::permission::check_consume_all;
use crate::groups::step::GroupEventInputsAndEffects;
use duramen_api::groups::assigned::{JOINS, LEAVES, MemberHeartbeatResponse};
use duramen_api::groups::share::{PARTITIONS_MAX, ShareGroupError, ShareHeartbeat, TOPICS_MAX};
use duramen_api::groups::{
    GroupClientPermissions, GroupError, MEMBER_TEXT_BYTES_MAX, MEMBERS_MAX, MemberDepartureReason,
};
use duramen_model::{TopicId, TopicName};
use std::collections::BTreeSet;
use std::time::Duration;

/// The poll interval that the coordinator assumes, because members of share groups do not report theirs. It is the
/// default of Kafka's `max.poll.interval.ms`.
const POLL_INTERVAL_USUAL: Duration = Duration::from_secs(300);
/// The maximum length of a member id, in bytes. The limit is low because the id is stored with each lock, but it is
/// enough for the UUIDs that clients use.
const MEMBER_ID_BYTES_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ShareMemberState {
    /// The group's epoch when the member's assignment last changed.
    pub epoch: i32,
    /// The member's rack, or empty if it has none.
    pub rack: String,
    pub client: String,
    pub host: String,
    pub names: BTreeSet<TopicName>,
    /// The assigned topics, with their partition counts.
    pub assigned: Vec<(TopicId, u32)>,
    /// The monotonic time of the member's last heartbeat. It is kept only in memory.
    pub last_heartbeat_at: Duration,
}

fn check(heartbeat: &ShareHeartbeat) -> Result<(), ShareGroupError> {
    let texts = [&heartbeat.client, &heartbeat.host].into_iter().chain(&heartbeat.rack);
    if heartbeat.member.is_empty() || heartbeat.member.len() > MEMBER_ID_BYTES_MAX {
        Err(ShareGroupError::Invalid("a member's id must have 1 to 64 bytes"))
    } else if { texts }.any(|text| text.len() > MEMBER_TEXT_BYTES_MAX) {
        Err(GroupError::InvalidMember.into())
    } else if heartbeat.epoch < LEAVES {
        Err(ShareGroupError::Invalid("a member's epoch must be at least -1"))
    } else if heartbeat.epoch == JOINS && heartbeat.names.as_ref().is_none_or(Vec::is_empty) {
        Err(ShareGroupError::Invalid("a member must join with the topics that it subscribes to"))
    } else if heartbeat.names.as_ref().is_some_and(|names| names.len() > TOPICS_MAX) {
        Err(ShareGroupError::TooLarge)
    } else {
        Ok(())
    }
}

impl ShareGroupState {
    pub(super) fn heartbeat(
        &mut self,
        heartbeat: ShareHeartbeat,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<MemberHeartbeatResponse, ShareGroupError> {
        check(&heartbeat)?;
        let known = self.members.get(&heartbeat.member);
        if let Some(client) = client {
            // Check the client's permissions for the member's current topics too. Otherwise a
            // client that knows the member id could act as the member in topics that the client may not read.
            let names =
                heartbeat.names.iter().flatten().chain(known.iter().flat_map(|it| &it.names));
            check_consume_all(names, client).map_err(GroupError::for_subscription)?;
        }
        if let Some(names) = &heartbeat.names {
            self.check_new_topics(names, client)?;
        }
        let mut member = match known {
            _ if self.epoch.is_none() && heartbeat.epoch != JOINS => {
                return Err(GroupError::UnknownGroup.into());
            }
            None if heartbeat.epoch != JOINS => return Err(GroupError::UnknownMember.into()),
            None if self.members.len() >= MEMBERS_MAX => return Err(GroupError::GroupFull.into()),
            Some(known) if heartbeat.epoch > known.epoch => {
                return Err(ShareGroupError::FencedEpoch);
            }
            known => known.cloned().unwrap_or_default(),
        };
        if known.is_none() {
            step.check_room()?;
        }
        if heartbeat.epoch == LEAVES {
            let exit = MemberDepartureReason::Left { poll_interval: POLL_INTERVAL_USUAL };
            self.remove_member(&heartbeat.member, exit, step);
            let interval = Duration::ZERO;
            return Ok(MemberHeartbeatResponse {
                member: heartbeat.member,
                epoch: LEAVES,
                interval,
                partitions: None,
            });
        }
        let is_subscribing = heartbeat.names.is_some();
        member.client = heartbeat.client;
        member.host = heartbeat.host;
        member.rack = heartbeat.rack.unwrap_or(member.rack);
        member.names = heartbeat.names.map_or(member.names, BTreeSet::from_iter);
        let list = &step.topic_list;
        let topics = member.names.iter().filter_map(|name| list.id_of(name));
        let assigned: Vec<_> = topics.map(|topic| (topic, list.partitions(topic))).collect();
        let all = assigned.iter().flat_map(|&(topic, count)| (0..count).map(move |at| (topic, at)));
        let new = all.clone().filter(|at| !self.partitions.contains_key(at));
        if assigned != member.assigned && self.partitions.len() + new.count() > PARTITIONS_MAX {
            return Err(ShareGroupError::TooLarge);
        }
        if heartbeat.epoch == JOINS || assigned != member.assigned {
            member.epoch = self.next_epoch(step);
        }
        // If the heartbeat has an older epoch, the member missed a response, so send the assignment again.
        let partitions = (is_subscribing || heartbeat.epoch != member.epoch).then(|| all.collect());
        member.assigned = assigned;
        if self.members.get(&heartbeat.member) != Some(&member) {
            let key = stored::key(&self.id, ShareGroupStateKey::Member(&heartbeat.member));
            step.change(key, Some(stored::encode_member(&member)));
        }
        if self.members.is_empty() {
            self.partitions.values_mut().for_each(|one| one.active_at = step.now.monotonic);
            self.has_members_since = step.now.monotonic;
        }
        let epoch = member.epoch;
        let interval = self.config.heartbeat;
        self.members.insert(
            heartbeat.member.clone(),
            ShareMemberState { last_heartbeat_at: step.now.monotonic, ..member },
        );
        Ok(MemberHeartbeatResponse { member: heartbeat.member, epoch, interval, partitions })
    }

    /// Increments and stores the group's epoch, and returns the new value. Storing the first epoch creates the group.
    pub(super) fn next_epoch(&mut self, step: &mut GroupEventInputsAndEffects) -> i32 {
        let epoch = self.epoch.map_or(1, |epoch| epoch.saturating_add(1));
        self.epoch = Some(epoch);
        step.change(
            stored::key(&self.id, ShareGroupStateKey::Group),
            Some(stored::encode_group(epoch)),
        );
        epoch
    }

    /// Removes a member but keeps its record locks, because a client may leave while its last acknowledgements are
    /// still in flight.
    pub(super) fn remove_member(
        &mut self,
        id: &str,
        exit: MemberDepartureReason,
        step: &mut GroupEventInputsAndEffects,
    ) {
        self.last_exit = Some(exit);
        self.members.remove(id);
        step.change(stored::key(&self.id, ShareGroupStateKey::Member(id)), None);
        self.next_epoch(step);
    }
}
