//! Decodes and encodes committed offset records for backups, and restores a group's offsets for a topic that is being
//! restored.

use super::committed_offsets::CommittedOffsetEntry;
use super::group::ConsumerGroupWithOffsets;
use super::step::GroupEventInputsAndEffects;
use super::stored::{self, GroupRecordKey};
use super::{GroupCoordinatorState, share};
use crate::state_machine::KeyValueUpdate;
use duramen_api::groups::{
    CommittedOffset, GROUP_ID_BYTES_MAX, GROUPS_MAX, GroupError, RestoredGroupOffsets,
    TopicPartition,
};
use duramen_model::{Timestamp, TopicId};

/// Returns the partition of the internal topic that holds a group's records.
pub fn partition_of_group(group: &str, partitions: u32) -> u32 {
    crc32c::crc32c(group.as_bytes()) % partitions
}

/// A committed offset, as read from a record of the internal topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredGroupOffset {
    pub group: String,
    /// Whether the group is a share group, in which case the offset is that of its first unsettled record.
    pub is_share: bool,
    pub topic_partition: TopicPartition,
    /// The id of the topic. Older records have none.
    pub topic: Option<TopicId>,
    pub committed: CommittedOffset,
}

impl StoredGroupOffset {
    /// Decodes a record. Returns `None` if the record does not hold a committed offset.
    pub fn read(key: &[u8], value: &[u8]) -> Option<Self> {
        if let Ok(GroupRecordKey::Offset(group, at)) = stored::read_key(key) {
            let CommittedOffsetEntry { committed: position, topic, .. } =
                stored::read_offset(value).ok()?;
            return Some(Self {
                group,
                is_share: false,
                topic_partition: at,
                topic,
                committed: position,
            });
        }
        share::stored_offset(key, value)
    }

    /// Returns the record that a consumer group would store if it committed this offset at time `at`.
    pub fn into_change(self, at: Timestamp) -> KeyValueUpdate {
        let Self { committed: position, topic, .. } = self;
        let committed = CommittedOffsetEntry {
            committed: position,
            committed_at: at,
            topic,
            stores_topic: topic.is_some(),
        };
        let key = stored::offset_key(&self.group, &self.topic_partition);
        KeyValueUpdate { key, value: Some(stored::encode_offset(&committed)) }
    }
}

impl GroupCoordinatorState {
    /// Restores committed offsets. Existing offsets are never replaced, because this may be a delayed duplicate
    /// request, and the topic may be in use by now.
    pub(super) fn restore(
        &mut self,
        id: &str,
        restored: RestoredGroupOffsets,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<(), GroupError> {
        let (name, number) = &restored.topic;
        if step.topics.id_of(name) != Some(*number) {
            return Err(GroupError::Loading);
        }
        let is_consumer_group = self.groups.contains_key(id) || self.pending.has(id);
        if restored.is_share {
            if !self.shares.has(id) && is_consumer_group {
                return Err(GroupError::InconsistentProtocol);
            }
            return self.restore_share(id, restored, step);
        }
        if self.shares.has(id) {
            return Err(GroupError::InconsistentProtocol);
        }
        if id.is_empty() || id.len() > GROUP_ID_BYTES_MAX {
            return Err(GroupError::InvalidGroupId);
        }
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(id) {
            return Err(GroupError::TooManyGroups);
        }
        let group =
            self.groups.entry(id.into()).or_insert_with(|| ConsumerGroupWithOffsets::new(id));
        let outcome = group.restore_offsets(restored, step);
        self.reschedule_group(id);
        outcome
    }
}

impl ConsumerGroupWithOffsets {
    fn restore_offsets(
        &mut self,
        RestoredGroupOffsets { topic: (name, number), offsets, .. }: RestoredGroupOffsets,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<(), GroupError> {
        if self.is_unreadable {
            return Err(GroupError::Newer);
        }
        if !self.reconcile(step) {
            return Err(GroupError::Loading);
        }
        let is_new = |(at, _): &(TopicPartition, CommittedOffset)| {
            self.offsets
                .get(at)
                .is_none_or(|known| known.topic != Some(number) || !known.stores_topic)
        };
        let placed = offsets.into_iter().map(|(partition, position)| {
            (TopicPartition { topic: name.clone(), partition }, position)
        });
        let new: Vec<_> = placed.filter(is_new).collect();
        self.check_offset_limit(&new)?;
        for (at, position) in new {
            let committed = CommittedOffsetEntry {
                committed: position,
                committed_at: step.now.wall,
                topic: Some(number),
                stores_topic: true,
            };
            self.store_offset(at, committed, step);
        }
        Ok(())
    }
}
