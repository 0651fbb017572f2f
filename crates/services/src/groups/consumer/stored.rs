//! The stored records of KIP-848 groups and their members. `docs/dev/formats/groups.md` specifies the byte layout.

use super::ConsumerGroupState;
use super::assignors::Assignor;
use super::member::{ClassicSession, ConsumerMemberState};
use super::subscription::Subscription;
use crate::groups::stored::{RecordValueReader, UnreadableGroupRecord, millis, put, put_len};
use bytes::{Buf, BufMut, Bytes};
use duramen_api::groups::assigned::TopicIdPartitionSet;
use duramen_model::{Timestamp, TopicId, TopicName};
use std::sync::Arc;
use std::time::Duration;

/// The version of a group record that marks the group as a KIP-848 group.
pub(super) const GROUP_VERSION: u8 = 2;
const MEMBER_VERSION: u8 = 1;
/// The format version of a member record that also stores the epoch in which each partition was assigned.
const MEMBER_VERSION_WITH_EPOCHS: u8 = 2;
/// The format version of a member record that stores both those epochs and the member's owner.
const MEMBER_VERSION_WITH_OWNER: u8 = 3;
/// The format version of the record of a member that speaks the classic protocol.
const CLASSIC_MEMBER_VERSION: u8 = 4;

pub(super) fn encode_group(consumers: &ConsumerGroupState, at: Timestamp) -> Bytes {
    let mut value = vec![GROUP_VERSION];
    value.put_i32(consumers.generation);
    value.put_i64(at.0);
    value.put_i32(consumers.retired_epoch);
    value.into()
}

/// Decodes a group record. Returns the group's state without members, and the time at which the record was written.
pub(super) fn read_group(
    value: Bytes,
) -> Result<(ConsumerGroupState, Timestamp), UnreadableGroupRecord> {
    let mut reader = RecordValueReader::new(value, GROUP_VERSION)?;
    let generation = reader.0.try_get_i32()?;
    let at = Timestamp(reader.0.try_get_i64()?);
    let retired_epoch = reader.0.try_get_i32()?;
    reader.end((
        ConsumerGroupState { generation, retired_epoch, ..ConsumerGroupState::default() },
        at,
    ))
}

pub(super) fn encode_member(member: &ConsumerMemberState) -> Bytes {
    let Subscription { names, pattern, topics, .. } = &member.subscription;
    let mut value = vec![match (&member.classic, &member.owner) {
        (Some(_), _) => CLASSIC_MEMBER_VERSION,
        (None, Some(_)) => MEMBER_VERSION_WITH_OWNER,
        (None, None) => MEMBER_VERSION_WITH_EPOCHS,
    }];
    for epoch in [member.epoch, member.previous_epoch, member.commits_from] {
        value.put_i32(epoch);
    }
    value.put_u8(member.is_paused.into());
    value.put_u64(millis(member.rebalance_timeout));
    let assignor = member.assignor.map(Assignor::name);
    for text in [member.instance.as_deref(), member.rack.as_deref(), assignor] {
        put(&mut value, text.unwrap_or_default().as_bytes());
    }
    for text in [&member.client, &member.host, pattern] {
        put(&mut value, text.as_bytes());
    }
    put_len(&mut value, names.len());
    names.iter().for_each(|name| put(&mut value, name.as_str().as_bytes()));
    put_len(&mut value, topics.len());
    topics.iter().for_each(|topic| value.put_u32(topic.0));
    for partitions in [&member.assigned, &member.revoking] {
        put_len(&mut value, partitions.len());
        for (topic, partition) in partitions {
            value.put_u32(topic.0);
            value.put_u32(*partition);
        }
    }
    for at in member.assigned.union(&member.revoking) {
        value.put_i32(member.assigned_in.get(at).copied().unwrap_or(member.commits_from));
    }
    if let Some(ClassicSession { timeout, protocols }) = &member.classic {
        value.put_u64(millis(*timeout));
        put_len(&mut value, protocols.len());
        protocols.iter().for_each(|name| put(&mut value, name.as_bytes()));
        value.put_u8(member.owner.is_some().into());
    }
    if let Some(owner) = &member.owner {
        put(&mut value, owner.as_bytes());
    }
    value.into()
}

pub(super) fn read_member(value: Bytes) -> Result<ConsumerMemberState, UnreadableGroupRecord> {
    let known = MEMBER_VERSION..=CLASSIC_MEMBER_VERSION;
    let version =
        value.first().copied().filter(|it| known.contains(it)).ok_or(UnreadableGroupRecord)?;
    let stores_epochs = version >= MEMBER_VERSION_WITH_EPOCHS;
    let mut reader = RecordValueReader::new(value, version)?;
    let mut member = ConsumerMemberState {
        epoch: reader.0.try_get_i32()?,
        previous_epoch: reader.0.try_get_i32()?,
        commits_from: reader.0.try_get_i32()?,
        is_paused: reader.0.try_get_u8()? != 0,
        rebalance_timeout: Duration::from_millis(reader.0.try_get_u64()?),
        instance: optional(&mut reader)?,
        rack: optional(&mut reader)?,
        assignor: match optional(&mut reader)? {
            Some(name) => Some(Assignor::named(&name).ok_or(UnreadableGroupRecord)?),
            None => None,
        },
        client: reader.text()?,
        host: reader.text()?,
        ..ConsumerMemberState::default()
    };
    let pattern = reader.text()?;
    let mut names = Vec::new();
    let mut topics = Vec::new();
    for _ in 0..reader.0.try_get_u32()? {
        names.push(TopicName::new(&reader.text()?).map_err(|_| UnreadableGroupRecord)?);
    }
    for _ in 0..reader.0.try_get_u32()? {
        topics.push(TopicId(reader.0.try_get_u32()?));
    }
    member.subscription = Subscription::new(names, pattern, Arc::new(topics));
    member.assigned = partitions(&mut reader)?;
    member.revoking = partitions(&mut reader)?;
    for at in member.assigned.union(&member.revoking) {
        let epoch = if stores_epochs { reader.0.try_get_i32()? } else { member.commits_from };
        member.assigned_in.insert(*at, epoch);
    }
    let mut has_owner = version == MEMBER_VERSION_WITH_OWNER;
    if version == CLASSIC_MEMBER_VERSION {
        let timeout = Duration::from_millis(reader.0.try_get_u64()?);
        let protocols = (0..reader.0.try_get_u32()?).map(|_| reader.text());
        member.classic =
            Some(ClassicSession { timeout, protocols: protocols.collect::<Result<_, _>>()? });
        has_owner = reader.0.try_get_u8()? != 0;
    }
    if has_owner {
        member.owner = Some(reader.text()?);
    }
    reader.end(member)
}

/// Decodes and re-encodes a member record, for fuzzing. Returns `None` if the record is unreadable.
pub fn reencode_member(stored: &[u8]) -> Option<Bytes> {
    read_member(Bytes::copy_from_slice(stored)).ok().as_ref().map(encode_member)
}

fn optional(reader: &mut RecordValueReader) -> Result<Option<String>, UnreadableGroupRecord> {
    Ok(Some(reader.text()?).filter(|text| !text.is_empty()))
}

fn partitions(
    reader: &mut RecordValueReader,
) -> Result<TopicIdPartitionSet, UnreadableGroupRecord> {
    let mut all = TopicIdPartitionSet::new();
    for _ in 0..reader.0.try_get_u32()? {
        all.insert((TopicId(reader.0.try_get_u32()?), reader.0.try_get_u32()?));
    }
    Ok(all)
}
