//! Remembers a group's offsets from before its last reset, so that the reset can be undone.

use super::committed_offsets::CommittedOffsetEntry;
use super::group::ConsumerGroupWithOffsets;
use super::step::GroupEventInputsAndEffects;
use super::stored::{self, RecordValueReader, UnreadableGroupRecord, put, put_len};
use bytes::{Buf, BufMut, Bytes};
use duramen_api::groups::{
    CommitGroupOffsetsRequest, CommittedOffset, GroupClientPermissions, GroupError, GroupResponse,
    OffsetChange, TopicPartition,
};
use duramen_model::{Feature, TopicId, TopicName};
use std::collections::BTreeMap;

const VERSION: u8 = 1;
/// The total size of the offsets' metadata strings above which they are not remembered.
const TEXTS_BYTES_MAX: usize = 1 << 20;

/// For each partition, its topic's id and a committed offset, or `None` for no offset.
type Offsets = BTreeMap<TopicPartition, (TopicId, Option<CommittedOffset>)>;

impl ConsumerGroupWithOffsets {
    /// Returns whether a commit is a reset. Kafka's tools reset with ordinary commits from outside the group. So does a
    /// consumer that assigns its own partitions, but that moves forward and knows the leader epochs of its records.
    pub fn looks_like_reset(&self, commit: &CommitGroupOffsetsRequest) -> bool {
        commit.by.is_none()
            && commit.offsets.iter().any(|(at, new)| {
                let old = self.offsets.get(at).map(|known| known.committed.offset);
                old > Some(new.offset) || old != Some(new.offset) && new.leader_epoch < 0
            })
    }

    /// Commits offsets, and remembers those that they replace. A reset that changes nothing, such as a repeated request,
    /// leaves the last one in place.
    pub fn reset(
        &mut self,
        commit: CommitGroupOffsetsRequest,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        let before = self.offsets_in(commit.offsets.iter().map(|(at, _)| at), step);
        self.commit(commit, step)?;
        Ok(self.remember(before, step))
    }

    /// Returns to the offsets before the last reset. This is a reset too, so it can be undone in turn.
    pub fn undo_reset(
        &mut self,
        is_trial: bool,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        if self.has_no_state() {
            return Err(GroupError::UnknownGroup);
        }
        let stored =
            self.last_reset.clone().map(read).transpose().map_err(|_| GroupError::Newer)?;
        let mut earlier = stored.unwrap_or_default();
        // This node's catalogue may lag behind that of the coordinator which made the reset.
        if earlier.iter().any(|(at, (id, _))| step.topics.find(&at.topic).newest < *id) {
            return Err(GroupError::Loading);
        }
        earlier.retain(|at, (id, _)| step.topics.id_of(&at.topic) == Some(*id));
        if let Some(client) = client {
            super::permission::check_consume_all(earlier.keys().map(|at| &at.topic), client)?;
        }
        let current = self.offsets_in(earlier.keys(), step);
        if is_trial {
            return Ok(GroupResponse::Reset(changes(&current, &earlier)));
        }
        if self.has_members() {
            return Err(GroupError::NonEmptyGroup);
        }
        let offsets =
            earlier.iter().filter_map(|(at, (_, offset))| Some((at.clone(), offset.clone()?)));
        self.commit(CommitGroupOffsetsRequest { by: None, offsets: offsets.collect() }, step)?;
        let had_none =
            |at: &_, _: &CommittedOffsetEntry| matches!(earlier.get(at), Some((_, None)));
        self.remove_offsets(had_none, step);
        Ok(self.remember(current, step))
    }

    fn offsets_in<'p>(
        &self,
        partitions: impl Iterator<Item = &'p TopicPartition>,
        step: &GroupEventInputsAndEffects,
    ) -> Offsets {
        let found = partitions.filter_map(|at| {
            let offset = self.offsets.get(at).map(|known| known.committed.clone());
            Some((at.clone(), (step.topics.id_of(&at.topic)?, offset)))
        });
        found.collect()
    }

    fn remember(
        &mut self,
        before: Offsets,
        step: &mut GroupEventInputsAndEffects,
    ) -> GroupResponse {
        let changes = changes(&before, &self.offsets_in(before.keys(), step));
        if !changes.is_empty() && step.topics.supports(Feature::ResetUndo) {
            self.last_reset = Some(encode(&before));
            step.change(stored::reset_key(&self.id), self.last_reset.clone());
        }
        GroupResponse::Reset(changes)
    }
}

fn changes(before: &Offsets, after: &Offsets) -> Vec<OffsetChange> {
    let offset = |of: &Offsets, at| Some(of.get(at)?.1.as_ref()?.offset);
    let all = before.keys().map(|at| OffsetChange {
        at: at.clone(),
        before: offset(before, at),
        after: offset(after, at),
    });
    all.filter(|change| change.before != change.after).collect()
}

fn encode(offsets: &Offsets) -> Bytes {
    let texts = offsets.values().filter_map(|(_, offset)| Some(offset.as_ref()?.text.len()));
    let has_texts = texts.sum::<usize>() <= TEXTS_BYTES_MAX;
    let mut value = vec![VERSION];
    put_len(&mut value, offsets.len());
    for (at, (topic, offset)) in offsets {
        put(&mut value, at.topic.as_str().as_bytes());
        value.put_u32(topic.0);
        value.put_u32(at.partition);
        value.put_u8(offset.is_some().into());
        if let Some(CommittedOffset { offset, leader_epoch, text }) = offset {
            value.put_i64(*offset);
            value.put_i32(*leader_epoch);
            put(&mut value, if has_texts { text.as_bytes() } else { &[] });
        }
    }
    value.into()
}

fn read(value: Bytes) -> Result<Offsets, UnreadableGroupRecord> {
    let mut reader = RecordValueReader::new(value, VERSION)?;
    let mut offsets = Offsets::new();
    for _ in 0..reader.0.try_get_u32()? {
        let topic = TopicName::new(&reader.text()?).map_err(|_| UnreadableGroupRecord)?;
        let id = TopicId(reader.0.try_get_u32()?);
        let at = TopicPartition { topic, partition: reader.0.try_get_u32()? };
        let mut committed = None;
        if reader.0.try_get_u8()? != 0 {
            let offset = reader.0.try_get_i64()?;
            let leader_epoch = reader.0.try_get_i32()?;
            committed = Some(CommittedOffset { offset, leader_epoch, text: reader.text()? });
        }
        offsets.insert(at, (id, committed));
    }
    reader.end(offsets)
}

/// Decodes and re-encodes the record of a reset, for fuzzing. Returns `None` if the record is unreadable.
pub fn reencode_reset(stored: &[u8]) -> Option<Bytes> {
    read(Bytes::copy_from_slice(stored)).ok().as_ref().map(encode)
}
