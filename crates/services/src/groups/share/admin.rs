//! Administrative operations on a share group: describing it, changing its offsets and settings, and deleting it.

use super::ShareGroupState;
use super::deliveries::{InFlightOffsetRange, PartitionDeliveryState};
use super::members::ShareMemberState;
use super::stored::{self, ShareGroupStateKey};
use crate::groups::permission::check_consume_all;
use crate::groups::step::GroupEventInputsAndEffects;
use duramen_api::groups::RestoredGroupOffsets;
use duramen_api::groups::share::{
    PARTITIONS_MAX, PROTOCOL_TYPE, RelayError, ShareGroup, ShareGroupError, ShareMember,
    SharePartition, UnsettledRecordRange,
};
use duramen_api::groups::{
    DescribedGroup, DescribedMember, GroupClientPermissions, GroupError, GroupState, ListedGroup,
    TopicPartition,
};
use duramen_model::{Payload, TopicId, TopicName};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The name of Kafka's assignor for share groups.
const ASSIGNOR: &str = "simple";

impl ShareGroupState {
    fn state(&self) -> GroupState {
        if self.members.is_empty() { GroupState::Empty } else { GroupState::Stable }
    }

    pub(super) fn to_listing(&self) -> ListedGroup {
        let group = self.id.to_string();
        let protocol_type = PROTOCOL_TYPE.into();
        ListedGroup {
            group,
            protocol_type,
            state: self.state(),
            members: self.members.len(),
            last_commit: None,
        }
    }

    pub(super) fn to_description(
        &self,
        step: &GroupEventInputsAndEffects,
    ) -> Result<ShareGroup, GroupError> {
        let now = step.now.monotonic;
        let list = &step.topic_list;
        let members = self.members.iter().map(|(id, member)| DescribedMember {
            member: id.clone(),
            instance: None,
            client: member.client.clone(),
            host: member.host.clone(),
            metadata: Payload::default(),
            assignment: Payload::default(),
            silent_for: now.saturating_sub(member.last_heartbeat_at),
            is_awaited: false,
        });
        let group = DescribedGroup {
            state: self.state(),
            protocol_type: PROTOCOL_TYPE.into(),
            protocol: ASSIGNOR.into(),
            generation: self.epoch.ok_or(GroupError::UnknownGroup)?,
            rebalanced_because: String::new(),
            rebalances_for: None,
            last_exit: self.last_exit,
            resets: 0,
            members: members.collect(),
        };
        let details = |member: &ShareMemberState| {
            let named = |&(topic, count): &(TopicId, u32)| {
                Some((topic, list.get(topic)?.name.clone(), (0..count).collect()))
            };
            ShareMember {
                epoch: member.epoch,
                rack: Some(member.rack.clone()).filter(|rack| !rack.is_empty()),
                names: member.names.iter().cloned().collect(),
                assigned: member.assigned.iter().filter_map(named).collect(),
            }
        };
        let members = self.members.values().map(details).collect();
        Ok(ShareGroup {
            group,
            members,
            partitions: self.describe_partitions(step),
            terms: self.config,
        })
    }

    fn describe_partitions(&self, step: &GroupEventInputsAndEffects) -> Vec<SharePartition> {
        let subscribed: BTreeSet<_> = self.members.values().flat_map(|it| &it.names).collect();
        let mut all = BTreeMap::new();
        let mut add = |(topic, partition): (TopicId, u32),
                       known: &PartitionDeliveryState,
                       next: Option<u64>| {
            let ago = |at: Duration| step.now.monotonic.saturating_sub(at);
            let unsettled = known.in_flight.iter().map(
                |InFlightOffsetRange { offsets, delivery_count: count, lock, .. }| {
                    UnsettledRecordRange {
                        offsets: offsets.clone(),
                        deliveries: *count,
                        lock: lock.as_ref().map(|lock| (lock.by.member.clone(), ago(lock.since))),
                    }
                },
            );
            let at = TopicPartition { topic: known.topic.clone(), partition };
            all.entry(at.clone()).or_insert_with(|| SharePartition {
                is_subscribed: subscribed.contains(&at.topic),
                at,
                topic,
                next,
                unsettled: unsettled.collect(),
                redelivered: known.redelivered,
                dropped: known.dropped,
                last_dropped: known.last_dropped.clone(),
                dropped_ago: known.dropped_at.map(ago),
                idle_for: ago(known.active_at),
            });
        };
        self.listed_partitions().for_each(|(key, known)| add(*key, known, Some(known.next)));
        let list = &step.topic_list;
        for topic in subscribed.iter().filter_map(|name| list.get(list.id_of(name)?)) {
            let unread = PartitionDeliveryState::new(topic.name.clone(), 0, self.has_members_since);
            (0..topic.partitions).for_each(|partition| add((topic.id, partition), &unread, None));
        }
        all.into_values().collect()
    }

    /// Returns the topics that the group has read or that its members subscribe to, sorted by name.
    pub(super) fn topics(&self) -> Vec<TopicName> {
        let read = self.listed_partitions().map(|(_, known)| &known.topic);
        let all: BTreeSet<_> = read.chain(self.members.values().flat_map(|it| &it.names)).collect();
        all.into_iter().cloned().collect()
    }

    /// Checks that the client may add these topics to the share group. The client needs either an ACL for the group, or
    /// permission to consume all of the group's existing topics. Without this check, any client could lock the group's
    /// owner out by adding a topic, because changing or deleting a group requires permission for all of its topics.
    pub(super) fn check_new_topics<'t>(
        &self,
        topics: impl IntoIterator<Item = &'t TopicName>,
        client: Option<&dyn GroupClientPermissions>,
    ) -> Result<(), GroupError> {
        let Some(client) = client else { return Ok(()) };
        let present = self.topics();
        let adds_topic = topics.into_iter().any(|topic| present.binary_search(topic).is_err());
        if !adds_topic || client.is_granted_group(&self.id) {
            return Ok(());
        }
        present.iter().try_for_each(|topic| client.check_consume(Some(topic)))
    }

    /// Checks that the group has no members, and that the client may consume these topics.
    fn check_idle<'t>(
        &self,
        topics: impl IntoIterator<Item = &'t TopicName>,
        client: Option<&dyn GroupClientPermissions>,
    ) -> Result<(), GroupError> {
        client.map_or(Ok(()), |client| check_consume_all(topics, client))?;
        if self.members.is_empty() { Ok(()) } else { Err(GroupError::NonEmptyGroup) }
    }

    pub(super) fn set_start_offsets(
        &mut self,
        starts: Vec<(TopicPartition, u64)>,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<(), ShareGroupError> {
        self.check_idle(starts.iter().map(|(at, _)| &at.topic), client)?;
        self.check_new_topics(starts.iter().map(|(at, _)| &at.topic), client)?;
        // The topic may have been deleted after the front end looked it up.
        let numbered = starts.into_iter().filter_map(|(at, start)| {
            Some(((step.topics.id_of(&at.topic)?, at.partition), (at.topic, start)))
        });
        let starts: BTreeMap<_, _> = numbered.collect();
        let new = starts.keys().filter(|key| !self.partitions.contains_key(key));
        if self.partitions.len() + new.count() > PARTITIONS_MAX {
            return Err(ShareGroupError::TooLarge);
        }
        if !starts.is_empty() {
            self.next_epoch(step);
        }
        for (key, (topic, start)) in starts {
            self.partitions
                .insert(key, PartitionDeliveryState::new(topic, start, step.now.monotonic));
            self.store_deliveries(key, step);
        }
        Ok(())
    }

    /// Restores the share group's start offsets for a topic that is being restored, and that no member reads yet.
    /// Existing start offsets are kept. A new group also gets its settings from the backup, because the default
    /// settings would make it skip the records of partitions that it had not started to read.
    pub(super) fn restore_start_offsets(
        &mut self,
        RestoredGroupOffsets { topic: (name, number), mut offsets, settings, .. }: RestoredGroupOffsets,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<(), GroupError> {
        offsets.retain(|(partition, _)| !self.partitions.contains_key(&(number, *partition)));
        if self.partitions.len() + offsets.len() > PARTITIONS_MAX {
            return Err(GroupError::TooManyPositions);
        }
        if self.epoch.is_none() && !offsets.is_empty() {
            if self.settings.0.is_empty()
                && !settings.0.is_empty()
                && let Ok(config) = settings.to_config()
            {
                step.change(
                    stored::key(&self.id, ShareGroupStateKey::Settings),
                    Some(stored::encode_settings(&settings)),
                );
                self.settings = settings;
                self.config = config;
            }
            self.next_epoch(step);
        }
        for (partition, position) in offsets {
            let start = u64::try_from(position.offset).unwrap_or(0);
            let known = PartitionDeliveryState::new(name.clone(), start, step.now.monotonic);
            self.partitions.insert((number, partition), known);
            self.store_deliveries((number, partition), step);
        }
        Ok(())
    }

    pub(super) fn delete_topic_offsets(
        &mut self,
        topics: &[TopicName],
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<Vec<TopicName>, GroupError> {
        self.epoch.ok_or(GroupError::UnknownGroup)?;
        self.check_idle(topics, client)?;
        let topics: BTreeSet<_> = topics.iter().collect();
        Ok(self.remove_partitions(|_, name, _| topics.contains(name), step))
    }

    /// Deletes the group. As in Kafka, its settings are kept.
    pub(super) fn delete(
        &mut self,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<(), GroupError> {
        self.check_idle(self.listed_partitions().map(|(_, known)| &known.topic), client)?;
        self.remove_partitions(|_, _, _| true, step);
        self.epoch = None;
        step.change(stored::key(&self.id, ShareGroupStateKey::Group), None);
        Ok(())
    }

    /// Removes the state of the matching partitions, and returns the names of their topics.
    pub(super) fn remove_partitions(
        &mut self,
        is_removed: impl Fn(TopicId, &TopicName, &GroupEventInputsAndEffects) -> bool,
        step: &mut GroupEventInputsAndEffects,
    ) -> Vec<TopicName> {
        let removed = self.partitions.extract_if(.., |key, it| is_removed(key.0, &it.topic, step));
        let (keys, mut topics): (Vec<_>, Vec<_>) = removed.map(|(key, it)| (key, it.topic)).unzip();
        for (topic, partition) in keys {
            step.change(
                stored::key(&self.id, ShareGroupStateKey::Deliveries(topic, partition)),
                None,
            );
        }
        topics.dedup();
        topics
    }

    pub(super) fn configure(
        &mut self,
        edits: Vec<(String, Option<String>)>,
        resets_others: bool,
        is_dry_run: bool,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<(), RelayError> {
        let mut settings = if resets_others { Default::default() } else { self.settings.clone() };
        for (name, value) in edits {
            match value {
                Some(value) => settings.0.insert(name, value),
                None => settings.0.remove(&name),
            };
        }
        let config = settings.to_config().map_err(RelayError::InvalidSetting)?;
        if !is_dry_run {
            let value = (!settings.0.is_empty()).then(|| stored::encode_settings(&settings));
            step.change(stored::key(&self.id, ShareGroupStateKey::Settings), value);
            self.settings = settings;
            self.config = config;
        }
        Ok(())
    }
}
