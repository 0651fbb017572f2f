//! Remembers a group's offsets from before its last reset, so that the reset can be undone.

use super::TopicStatus;
use super::committed_offsets::CommittedOffsetEntry;
use super::group::ConsumerGroupWithOffsets;
use super::step::GroupEventInputsAndEffects;
use super::stored::{self, RecordValueReader, UnreadableGroupRecord, put, put_len};
use bytes::{Buf, BufMut, Bytes};
use duramen_api::groups::{
    CommitGroupOffsetsRequest, CommittedOffset, GroupClientPermissions, GroupError, GroupResponse,
    OffsetChange, TopicPartition,
};
use duramen_model::{Feature, Timestamp, TopicId, TopicName};
use std::collections::BTreeMap;
use std::time::Duration;

const VERSION: u8 = 1;
/// The total size of the offsets' metadata strings above which they are not remembered.
const TEXTS_BYTES_MAX: usize = 1 << 20;

/// The number of forward commits in a row that count as resets, and the pause that ends such a row.
const FORWARD_RESETS_MAX: u32 = 3;
const CONSUMER_PAUSE_MAX: Duration = Duration::from_secs(30);

/// For each partition, its topic's id and a committed offset, or `None` for no offset.
type Offsets = BTreeMap<TopicPartition, (TopicId, Option<CommittedOffset>)>;

impl ConsumerGroupWithOffsets {
    /// Commits offsets, as a reset if they look like one. Kafka's tools reset with ordinary commits from outside the
    /// group. So does a consumer that assigns its own partitions, but that moves forward, and either knows the leader
    /// epochs of its records or gives itself away by committing again and again.
    pub fn commit_or_reset(
        &mut self,
        commit: CommitGroupOffsetsRequest,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        if commit.by.is_some() || self.has_members() {
            return self.commit(commit, step);
        }
        let moves = commit
            .offsets
            .iter()
            .map(|(at, new)| (self.offsets.get(at).map(|known| known.committed.offset), new));
        let goes_back = moves.clone().any(|(old, new)| old > Some(new.offset));
        let lacks_epoch =
            moves.clone().any(|(old, new)| old != Some(new.offset) && new.leader_epoch < 0);
        let (count, last_at) = self.outside_commits;
        let is_in_a_row = !goes_back && step.now.monotonic < last_at + CONSUMER_PAUSE_MAX;
        let earlier = if is_in_a_row { count } else { 0 };
        self.outside_commits = (earlier.saturating_add((!goes_back).into()), step.now.monotonic);
        if goes_back || lacks_epoch && earlier < FORWARD_RESETS_MAX {
            self.reset(commit, step)
        } else {
            self.commit(commit, step)
        }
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
        Ok(GroupResponse::Reset(self.remember(before, step)))
    }

    /// Returns to the offsets before the last reset. This is a reset too, so it can be undone in turn.
    pub fn undo_reset(
        &mut self,
        starts: Vec<(TopicPartition, CommittedOffset)>,
        is_trial: bool,
        client: Option<&dyn GroupClientPermissions>,
        step: &mut GroupEventInputsAndEffects,
    ) -> Result<GroupResponse, GroupError> {
        if self.has_no_state() {
            return Err(GroupError::UnknownGroup);
        }
        let stored =
            self.last_reset.clone().map(read).transpose().map_err(|_| GroupError::Newer)?;
        let (reset_at, mut earlier) = stored.unwrap_or((step.now.wall, Offsets::new()));
        // This node's catalogue may lag behind that of the coordinator which made the reset.
        if earlier.values().any(|(id, _)| step.topics.status(*id) == TopicStatus::NotKnownYet) {
            return Err(GroupError::Loading);
        }
        earlier.retain(|at, (id, _)| step.topics.id_of(&at.topic) == Some(*id));
        if let Some(client) = client {
            super::permission::check_consume_all(earlier.keys().map(|at| &at.topic), client)?;
        }
        for (at, start) in starts {
            let offset = earlier.get_mut(&at).and_then(|(_, offset)| offset.as_mut());
            if let Some(offset) = offset.filter(|it| it.offset < start.offset) {
                *offset = start;
            }
        }
        let current = self.offsets_in(earlier.keys(), step);
        if is_trial {
            return Ok(GroupResponse::Undone(changes(&current, &earlier), reset_at));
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
        Ok(GroupResponse::Undone(self.remember(current, step), reset_at))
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
    ) -> Vec<OffsetChange> {
        let changes = changes(&before, &self.offsets_in(before.keys(), step));
        if !changes.is_empty() && step.topics.supports(Feature::ResetUndo) {
            self.last_reset = Some(encode(step.now.wall, &before));
            step.change(stored::reset_key(&self.id), self.last_reset.clone());
        }
        changes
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

fn encode(at: Timestamp, offsets: &Offsets) -> Bytes {
    let texts = offsets.values().filter_map(|(_, offset)| Some(offset.as_ref()?.text.len()));
    let has_texts = texts.sum::<usize>() <= TEXTS_BYTES_MAX;
    let mut value = vec![VERSION];
    value.put_i64(at.0);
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

fn read(value: Bytes) -> Result<(Timestamp, Offsets), UnreadableGroupRecord> {
    let mut reader = RecordValueReader::new(value, VERSION)?;
    let time = Timestamp(reader.0.try_get_i64()?);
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
    reader.end((time, offsets))
}

/// Decodes and re-encodes the record of a reset, for fuzzing. Returns `None` if the record is unreadable.
pub fn reencode_reset(stored: &[u8]) -> Option<Bytes> {
    read(Bytes::copy_from_slice(stored)).ok().map(|(at, offsets)| encode(at, &offsets))
}
