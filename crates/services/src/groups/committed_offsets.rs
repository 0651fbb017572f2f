//! A consumer group's committed offsets, each stored in its own record. An offset is kept while members of the group
//! read its topic, and for a retention period afterwards.

use super::group::{ConsumerGroupWithOffsets, RebalancePhase};
use super::step::GroupEventInputsAndEffects;
use super::stored;
use crate::memory::RoomToGrow;
use duramen_api::groups::assigned::ConsumerGroupError;
use duramen_api::groups::{
    COMMIT_BYTES_MAX, CommitGroupOffsetsRequest, CommittedOffset, GroupError, GroupResponse,
    POSITION_TEXT_BYTES_MAX, POSITIONS_MAX, TopicPartition, consumer,
};
use duramen_model::{Timestamp, TopicId, TopicName};
use std::collections::BTreeSet;

/// The age after which recommitting an unchanged offset rewrites its record, so that the offset does not expire.
const RENEWED_AFTER_MS: i64 = 60 * 60 * 1_000;

/// A stored committed offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CommittedOffsetEntry {
    pub committed: CommittedOffset,
    pub committed_at: Timestamp,
    /// The id of the offset's topic. Older records do not store it, so for them it is `None` until
    /// [`Group::reconcile`] fills it in.
    pub topic: Option<TopicId>,
    /// Whether the log record that persists this committed offset includes the topic id.
    pub stores_topic: bool,
}

impl ConsumerGroupWithOffsets {
    pub fn commit(
        &mut self,
        commit: CommitGroupOffsetsRequest,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        self.check_committer(&commit, step)?;
        let has_members = self.has_members();
        self.check_offset_limit(&commit.offsets)?;
        self.check_room_for(&commit.offsets, step)?;
        let recent = Timestamp(step.now.wall.0.saturating_sub(RENEWED_AFTER_MS));
        for (partition, position) in commit.offsets {
            // Consumers commit every few seconds even if their offsets are unchanged, so skip the write in that case.
            let known = self.offsets.get(&partition).filter(|known| known.committed_at > recent);
            if has_members && known.is_some_and(|known| known.committed == position) {
                continue;
            }
            // Skip the offset if its topic was deleted after the front end looked it up.
            let topic @ Some(_) = step.topics.id_of(&partition.topic) else { continue };
            let committed = CommittedOffsetEntry {
                committed: position,
                committed_at: step.now.wall,
                topic,
                stores_topic: true,
            };
            self.store_offset(partition, committed, step);
        }
        Ok(GroupResponse::Done)
    }

    /// Checks that there is memory for these offsets, unless they only replace others of at least their size.
    pub fn check_room_for(
        &self,
        offsets: &[(TopicPartition, CommittedOffset)],
        step: &GroupEventInputsAndEffects,
    ) -> Result<(), GroupError> {
        let grows = |(partition, new): &(TopicPartition, CommittedOffset)| {
            self.offsets.get(partition).is_none_or(|old| old.committed.text.len() < new.text.len())
        };
        let is_exhausted = matches!(step.room, RoomToGrow::Exhausted(_));
        if is_exhausted && offsets.iter().any(grows) { step.check_room() } else { Ok(()) }
    }

    pub fn check_offset_limit(
        &self,
        offsets: &[(TopicPartition, CommittedOffset)],
    ) -> Result<(), GroupError> {
        if offsets.iter().any(|(_, position)| position.text.len() > POSITION_TEXT_BYTES_MAX) {
            return Err(GroupError::PositionTextTooLong);
        }
        let is_new = |at: &TopicPartition| !self.offsets.contains_key(at);
        let new = offsets.iter().filter(|(partition, _)| is_new(partition)).count();
        let sizes = offsets.iter().map(|(partition, position)| {
            self.id.len() + partition.topic.as_str().len() + position.text.len()
        });
        if new > 0 && self.offsets.len() + new > POSITIONS_MAX
            || sizes.sum::<usize>() > COMMIT_BYTES_MAX
        {
            return Err(GroupError::TooManyPositions);
        }
        Ok(())
    }

    /// Checks that the sender of a commit is a current member, in a classic or KIP-848 group. A commit that names no
    /// member is accepted only if the group has no members.
    pub fn check_committer(
        &mut self,
        commit: &CommitGroupOffsetsRequest,
        step: &GroupEventInputsAndEffects,
    ) -> Result<(), GroupError> {
        let Some(by) = &commit.by else {
            return if self.has_members() { Err(GroupError::UnknownMember) } else { Ok(()) };
        };
        if let Some(consumers) = &self.consumers {
            return consumers.check_commit(by, &commit.offsets).map_err(|error| match error {
                ConsumerGroupError::Group(error) => error,
                _ => GroupError::IllegalGeneration,
            });
        }
        self.check_generation(by)?;
        if self.phase == RebalancePhase::Completing {
            return Err(GroupError::RebalanceInProgress);
        }
        self.renew(&by.member, step);
        Ok(())
    }

    pub fn fetch(&self, partitions: Option<Vec<TopicPartition>>) -> GroupResponse {
        let position = |partition: &TopicPartition| {
            self.offsets.get(partition).map(|committed| committed.committed.clone())
        };
        let partitions = partitions.unwrap_or_else(|| self.offsets.keys().cloned().collect());
        let found = partitions.into_iter().map(|partition| {
            let position = position(&partition);
            (partition, position)
        });
        GroupResponse::Positions(found.collect())
    }

    /// Deletes the group and all its stored records. The group must have no members.
    pub fn delete(
        &mut self,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        self.check_empty()?;
        self.remove_offsets(|_, _| true, step);
        for key in std::mem::take(&mut self.parked_offsets).keys() {
            step.change(stored::parked_key(&self.id, key), None);
        }
        self.remove_record(step);
        Ok(GroupResponse::Done)
    }

    /// Returns the topics that members read, or `None` if their subscriptions are not fully known.
    pub fn topics_read(&self) -> Option<BTreeSet<TopicName>> {
        if let Some(consumers) = &self.consumers {
            return Some(consumers.subscribed_topics());
        }
        let is_of_consumers = self.protocol_type == consumer::PROTOCOL_TYPE;
        let is_known =
            self.members.values().all(|one| is_of_consumers && one.subscription.is_fully_parsed);
        is_known.then(|| self.subscribed_topics().into_iter().cloned().collect())
    }

    fn check_empty(&self) -> Result<(), GroupError> {
        if self.has_no_state() {
            Err(GroupError::UnknownGroup)
        } else if self.has_members() {
            Err(GroupError::NonEmptyGroup)
        } else {
            Ok(())
        }
    }

    /// Removes expired offsets, which are those last committed before the retention period. While the group has
    /// members, only the offsets of topics that no member reads can expire. Once the group has been empty for the whole
    /// period, any offset can expire, and the group itself is removed when it has no offsets left.
    pub fn expire(&mut self, step: &mut GroupEventInputsAndEffects) {
        let retention = i64::try_from(step.options.retention.as_millis()).unwrap_or(i64::MAX);
        let oldest = Timestamp(step.now.wall.0.saturating_sub(retention));
        if self.has_members() {
            let is_stable = self.phase == RebalancePhase::Stable || self.consumers.is_some();
            if is_stable && let Some(read) = self.topics_read() {
                // Never expire an offset in the old record format, which has no topic id. Such records were not
                // rewritten when the same offset was committed again, so their timestamp may predate the last commit.
                let is_old = |known: &CommittedOffsetEntry| {
                    known.stores_topic && known.committed_at <= oldest
                };
                self.remove_offsets(|at, known| is_old(known) && !read.contains(&at.topic), step);
            }
            return;
        }
        if self.record.is_none() || self.stored_at <= oldest {
            self.remove_offsets(|_, committed| committed.committed_at <= oldest, step);
        }
        if self.offsets.is_empty() && self.parked_offsets.is_empty() {
            self.remove_record(step);
        }
    }

    pub fn remove_offsets(
        &mut self,
        is_removed: impl Fn(&TopicPartition, &CommittedOffsetEntry) -> bool,
        step: &mut GroupEventInputsAndEffects,
    ) {
        let id = &self.id;
        self.offsets.retain(|partition, committed| {
            let is_removed = is_removed(partition, committed);
            if is_removed {
                step.change(stored::offset_key(id, partition), None);
            }
            !is_removed
        });
    }

    fn remove_record(&mut self, step: &mut GroupEventInputsAndEffects) {
        self.consumers = None;
        if self.record.take().is_some() {
            step.change(stored::group_key(&self.id), None);
        }
        if self.last_reset.take().is_some() {
            step.change(stored::reset_key(&self.id), None);
        }
    }
}
