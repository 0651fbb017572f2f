//! The stored records of consumer groups. `docs/dev/formats/groups.md` specifies the byte layout. A key begins with its
//! kind, and a value with its format version. The decoder rejects any data that it does not know, so a change to any
//! field needs a new version.

use super::committed_offsets::CommittedOffsetEntry;
use super::group::ConsumerGroupWithOffsets;
use super::member::{ClassicMemberState, Subscription};
use super::permission::MemberPrincipal;
use bytes::{Buf, BufMut, Bytes, TryGetError};
use duramen_api::groups::{
    AssignmentProtocol, CommittedOffset, MEMBERS_MAX, PROTOCOLS_MAX, TopicPartition,
};
use duramen_model::{Payload, Timestamp, TopicId, TopicName};
use std::string::FromUtf8Error;
use std::time::Duration;

const GROUP: u8 = 1;
const OFFSET: u8 = 2;
const MEMBER: u8 = 4;
const RESET: u8 = 9;
const PARKED_OFFSET: u8 = 10;
/// The format version of group records, and of committed-offset records without a topic id.
const VERSION: u8 = 1;
/// The format version of committed-offset records that include a topic id.
const VERSION_WITH_TOPIC_ID: u8 = 2;
/// The format version of group records that include each member's owner. Version 2 is a KIP-848 group.
const VERSION_WITH_OWNERS: u8 = 3;

/// The error for a record that was written by a newer release, or is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct UnreadableGroupRecord;

impl From<TryGetError> for UnreadableGroupRecord {
    fn from(_: TryGetError) -> Self {
        Self
    }
}

impl From<FromUtf8Error> for UnreadableGroupRecord {
    fn from(_: FromUtf8Error) -> Self {
        Self
    }
}

/// The decoded key of a record in the group coordinator's internal topic. It says what the record's value holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum GroupRecordKey {
    /// A group's generation and members.
    Group(String),
    /// One of a group's committed offsets.
    Offset(String, TopicPartition),
    /// A member of a KIP-848 consumer group. The fields are the group's name and the member's id.
    Member(String, String),
    /// A group's offsets before its last reset.
    Reset(String),
    /// A group's committed offset in a deleted topic.
    ParkedOffset(String, ParkedOffsetKey),
}

/// The id of a deleted topic, and a partition under the name that the topic had.
pub(super) type ParkedOffsetKey = (TopicId, TopicPartition);

pub(super) fn group_key(group: &str) -> Bytes {
    [&[GROUP], group.as_bytes()].concat().into()
}

pub(super) fn reset_key(group: &str) -> Bytes {
    [&[RESET], group.as_bytes()].concat().into()
}

pub(super) fn offset_key(group: &str, at: &TopicPartition) -> Bytes {
    let length = u8::try_from(group.len()).unwrap_or(u8::MAX);
    let partition = at.partition.to_be_bytes();
    let topic = at.topic.as_str().as_bytes();
    [&[OFFSET, length], group.as_bytes(), &partition, topic].concat().into()
}

pub(super) fn parked_key(group: &str, (topic, at): &ParkedOffsetKey) -> Bytes {
    [&[PARKED_OFFSET][..], &topic.0.to_be_bytes(), &offset_key(group, at)].concat().into()
}

pub(super) fn member_key(group: &str, member: &str) -> Bytes {
    let length = u8::try_from(group.len()).unwrap_or(u8::MAX);
    [&[MEMBER, length], group.as_bytes(), member.as_bytes()].concat().into()
}

pub(super) fn read_key(key: &[u8]) -> Result<GroupRecordKey, UnreadableGroupRecord> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec());
    match key {
        [GROUP, group @ ..] => Ok(GroupRecordKey::Group(text(group)?)),
        [RESET, group @ ..] => Ok(GroupRecordKey::Reset(text(group)?)),
        [OFFSET, length, rest @ ..] => {
            let (group, rest) =
                rest.split_at_checked(usize::from(*length)).ok_or(UnreadableGroupRecord)?;
            let (partition, topic) = rest.split_first_chunk().ok_or(UnreadableGroupRecord)?;
            let topic = TopicName::new(&text(topic)?).map_err(|_| UnreadableGroupRecord)?;
            let partition = u32::from_be_bytes(*partition);
            Ok(GroupRecordKey::Offset(text(group)?, TopicPartition { topic, partition }))
        }
        [PARKED_OFFSET, a, b, c, d, rest @ ..] if rest.first() == Some(&OFFSET) => {
            let GroupRecordKey::Offset(group, at) = read_key(rest)? else {
                return Err(UnreadableGroupRecord);
            };
            let topic = TopicId(u32::from_be_bytes([*a, *b, *c, *d]));
            Ok(GroupRecordKey::ParkedOffset(group, (topic, at)))
        }
        [MEMBER, length, rest @ ..] => {
            let (group, member) =
                rest.split_at_checked(usize::from(*length)).ok_or(UnreadableGroupRecord)?;
            Ok(GroupRecordKey::Member(text(group)?, text(member)?))
        }
        _ => Err(UnreadableGroupRecord),
    }
}

pub(super) fn encode_offset(committed: &CommittedOffsetEntry) -> Bytes {
    let CommittedOffsetEntry { committed: position, committed_at: at, topic, stores_topic } =
        committed;
    let topic = if *stores_topic { *topic } else { None };
    let mut value = Vec::with_capacity(29 + position.text.len());
    value.put_u8(if topic.is_some() { VERSION_WITH_TOPIC_ID } else { VERSION });
    value.put_i64(position.offset);
    value.put_i32(position.leader_epoch);
    value.put_i64(at.0);
    put(&mut value, position.text.as_bytes());
    if let Some(TopicId(number)) = topic {
        value.put_u32(number);
    }
    value.into()
}

pub(super) fn read_offset(value: &[u8]) -> Result<CommittedOffsetEntry, UnreadableGroupRecord> {
    let stores_topic = value.first() == Some(&VERSION_WITH_TOPIC_ID);
    let version = if stores_topic { VERSION_WITH_TOPIC_ID } else { VERSION };
    let mut reader = RecordValueReader::new(Bytes::copy_from_slice(value), version)?;
    let offset = reader.0.try_get_i64()?;
    let leader_epoch = reader.0.try_get_i32()?;
    let at = Timestamp(reader.0.try_get_i64()?);
    let position = CommittedOffset { offset, leader_epoch, text: reader.text()? };
    let topic = stores_topic.then(|| reader.0.try_get_u32().map(TopicId)).transpose()?;
    reader.end(CommittedOffsetEntry { committed: position, committed_at: at, topic, stores_topic })
}

pub(super) fn encode_group(group: &ConsumerGroupWithOffsets) -> Bytes {
    let has_owners = group.members.values().any(|member| member.owner.is_some());
    let mut value = vec![if has_owners { VERSION_WITH_OWNERS } else { VERSION }];
    value.put_i32(group.generation);
    value.put_i64(group.stored_at.0);
    for text in [&group.protocol_type, &group.protocol, &group.leader] {
        put(&mut value, text.as_bytes());
    }
    put_len(&mut value, group.members.len());
    for (id, member) in group.stored_members() {
        put(&mut value, id.as_bytes());
        value.put_u8(member.instance.is_some().into());
        for text in member.instance.iter().chain([&member.client, &member.host]) {
            put(&mut value, text.as_bytes());
        }
        value.put_u64(millis(member.session_timeout));
        value.put_u64(millis(member.rebalance_timeout));
        put_len(&mut value, member.protocols.len());
        for protocol in &member.protocols {
            put(&mut value, protocol.name.as_bytes());
            put(&mut value, &protocol.metadata);
        }
        put(&mut value, &member.assignment);
        if has_owners {
            put_owner(&mut value, &member);
        }
    }
    value.into()
}

/// Encodes a member's owner. Each subscribed topic gets a flag, because repeating the names could double the record.
fn put_owner(value: &mut Vec<u8>, member: &ClassicMemberState) {
    value.put_u8(member.owner.is_some().into());
    let Some(owner) = &member.owner else { return };
    put(value, owner.name.as_bytes());
    put_len(value, member.subscription.topics.len());
    for topic in &member.subscription.topics {
        value.put_u8(owner.readable_topics.binary_search(topic).is_ok().into());
    }
}

/// Decodes a record written by [`encode_group`]. Fields that are not stored get their default values.
pub(super) fn read_group(value: Bytes) -> Result<ConsumerGroupWithOffsets, UnreadableGroupRecord> {
    let has_owners = value.first() == Some(&VERSION_WITH_OWNERS);
    let version = if has_owners { VERSION_WITH_OWNERS } else { VERSION };
    let mut reader = RecordValueReader::new(value, version)?;
    let mut group = ConsumerGroupWithOffsets {
        generation: reader.0.try_get_i32()?,
        stored_at: Timestamp(reader.0.try_get_i64()?),
        protocol_type: reader.text()?,
        protocol: reader.text()?,
        leader: reader.text()?,
        ..ConsumerGroupWithOffsets::default()
    };
    for _ in 0..reader.count(MEMBERS_MAX)? {
        let id = reader.text()?;
        let mut member = reader.member()?;
        if has_owners {
            member.owner = reader.owner(&member.subscription.topics)?;
        }
        group.members.insert(id, member);
    }
    reader.end(group)
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn put_len(value: &mut Vec<u8>, length: usize) {
    value.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}

pub(super) fn put(value: &mut Vec<u8>, bytes: &[u8]) {
    put_len(value, bytes.len());
    value.put_slice(bytes);
}

/// A cursor over a record's value. The bytes that it returns share the value's memory.
pub(super) struct RecordValueReader(pub Bytes);

impl RecordValueReader {
    pub fn new(mut value: Bytes, version: u8) -> Result<Self, UnreadableGroupRecord> {
        if value.try_get_u8()? == version { Ok(Self(value)) } else { Err(UnreadableGroupRecord) }
    }

    fn count(&mut self, max: usize) -> Result<usize, UnreadableGroupRecord> {
        let count = self.0.try_get_u32()? as usize;
        if count <= max { Ok(count) } else { Err(UnreadableGroupRecord) }
    }

    fn bytes(&mut self) -> Result<Bytes, UnreadableGroupRecord> {
        let length = self.count(self.0.len())?;
        if length <= self.0.len() {
            Ok(self.0.split_to(length))
        } else {
            Err(UnreadableGroupRecord)
        }
    }

    pub fn text(&mut self) -> Result<String, UnreadableGroupRecord> {
        Ok(String::from_utf8(self.bytes()?.into())?)
    }

    fn member(&mut self) -> Result<ClassicMemberState, UnreadableGroupRecord> {
        let instance = (self.0.try_get_u8()? != 0).then(|| self.text()).transpose()?;
        let client = self.text()?;
        let host = self.text()?;
        let session_timeout = Duration::from_millis(self.0.try_get_u64()?);
        let rebalance_timeout = Duration::from_millis(self.0.try_get_u64()?);
        let mut protocols = Vec::new();
        for _ in 0..self.count(PROTOCOLS_MAX)? {
            protocols
                .push(AssignmentProtocol { name: self.text()?, metadata: Payload(self.bytes()?) });
        }
        let assignment = Payload(self.bytes()?);
        let expires = Duration::ZERO;
        let waits = None;
        let has_synced = true;
        Ok(ClassicMemberState {
            instance,
            client,
            host,
            session_timeout,
            rebalance_timeout,
            owner: None,
            subscription: Subscription::of(&protocols),
            protocols,
            assignment,
            expires,
            pending_request: waits,
            has_synced,
        })
    }

    fn owner(
        &mut self,
        subscribed: &[TopicName],
    ) -> Result<Option<MemberPrincipal>, UnreadableGroupRecord> {
        if self.0.try_get_u8()? == 0 {
            return Ok(None);
        }
        let name = self.text()?;
        let flags = self.bytes()?;
        let readable = subscribed.iter().zip(flags).filter(|(_, flag)| *flag != 0);
        let readable_topics = readable.map(|(topic, _)| topic.clone()).collect();
        Ok(Some(MemberPrincipal { name, readable_topics }))
    }

    /// Finishes decoding, and returns the decoded result `read`. Fails if the record's value has unread bytes left.
    pub fn end<T>(self, read: T) -> Result<T, UnreadableGroupRecord> {
        if self.0.is_empty() { Ok(read) } else { Err(UnreadableGroupRecord) }
    }
}
