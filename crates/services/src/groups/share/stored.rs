//! The stored records of share groups. `docs/dev/formats/groups.md` specifies the byte layout.

use super::deliveries::{AcquisitionLock, InFlightOffsetRange, PartitionDeliveryState};
use super::members::ShareMemberState;
use crate::groups::stored::{RecordValueReader, UnreadableGroupRecord, put, put_len};
use bytes::{Buf, BufMut, Bytes};
use duramen_api::groups::share::{ShareFetchId, ShareOffsetRange, ShareSettingOverrides};
use duramen_model::{TopicId, TopicName};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const GROUP: u8 = 5;
const MEMBER: u8 = 6;
const DELIVERIES: u8 = 7;
const SETTINGS: u8 = 8;
const VERSION: u8 = 1;

/// Identifies one of the records in which the coordinator persists a share group's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShareGroupStateKey<'k> {
    Group,
    Member(&'k str),
    Deliveries(TopicId, u32),
    Settings,
}

pub(super) fn key(group: &str, part: ShareGroupStateKey<'_>) -> Bytes {
    let (kind, rest) = match part {
        ShareGroupStateKey::Group => (GROUP, Vec::new()),
        ShareGroupStateKey::Member(member) => (MEMBER, member.into()),
        ShareGroupStateKey::Deliveries(TopicId(topic), partition) => {
            (DELIVERIES, [topic.to_be_bytes(), partition.to_be_bytes()].concat())
        }
        ShareGroupStateKey::Settings => (SETTINGS, Vec::new()),
    };
    let length = u8::try_from(group.len()).unwrap_or(u8::MAX);
    [&[kind, length], group.as_bytes(), &rest].concat().into()
}

/// Decodes a key into the group's name and the record that it identifies. Returns `None` for other kinds of keys.
pub(super) fn read_key(key: &[u8]) -> Option<(&str, ShareGroupStateKey<'_>)> {
    let ([kind @ GROUP..=SETTINGS, length], rest) = key.split_first_chunk()? else { return None };
    let (group, mut rest) = rest.split_at_checked(usize::from(*length))?;
    let part = match (*kind, rest.len()) {
        (GROUP, 0) => ShareGroupStateKey::Group,
        (MEMBER, _) => ShareGroupStateKey::Member(std::str::from_utf8(rest).ok()?),
        (DELIVERIES, 8) => ShareGroupStateKey::Deliveries(TopicId(rest.get_u32()), rest.get_u32()),
        (SETTINGS, 0) => ShareGroupStateKey::Settings,
        _ => return None,
    };
    Some((std::str::from_utf8(group).ok()?, part))
}

fn reader(value: &[u8]) -> Result<RecordValueReader, UnreadableGroupRecord> {
    RecordValueReader::new(Bytes::copy_from_slice(value), VERSION)
}

/// Reads a list without preallocating, so that a corrupt length cannot cause a large allocation.
fn list<T, C: FromIterator<T>>(
    reader: &mut RecordValueReader,
    mut item: impl FnMut(&mut RecordValueReader) -> Result<T, UnreadableGroupRecord>,
) -> Result<C, UnreadableGroupRecord> {
    (0..reader.0.try_get_u32()?).map(|_| item(reader)).collect()
}

fn name(reader: &mut RecordValueReader) -> Result<TopicName, UnreadableGroupRecord> {
    TopicName::new(&reader.text()?).map_err(|_| UnreadableGroupRecord)
}

pub(super) fn encode_group(epoch: i32) -> Bytes {
    [&[VERSION][..], &epoch.to_be_bytes()].concat().into()
}

pub(super) fn read_group(value: &[u8]) -> Result<i32, UnreadableGroupRecord> {
    let mut reader = reader(value)?;
    let epoch = reader.0.try_get_i32()?;
    reader.end(epoch)
}

pub(super) fn encode_settings(settings: &ShareSettingOverrides) -> Bytes {
    let mut value = vec![VERSION];
    put_len(&mut value, settings.0.len());
    for text in settings.0.iter().flat_map(<[&String; 2]>::from) {
        put(&mut value, text.as_bytes());
    }
    value.into()
}

pub(super) fn read_settings(value: &[u8]) -> Result<ShareSettingOverrides, UnreadableGroupRecord> {
    let mut reader = reader(value)?;
    let settings = ShareSettingOverrides(list(&mut reader, |it| Ok((it.text()?, it.text()?)))?);
    reader.end(settings)
}

pub(super) fn encode_member(member: &ShareMemberState) -> Bytes {
    let mut value = vec![VERSION];
    value.put_i32(member.epoch);
    for text in [&member.rack, &member.client, &member.host] {
        put(&mut value, text.as_bytes());
    }
    put_len(&mut value, member.names.len());
    member.names.iter().for_each(|name| put(&mut value, name.as_str().as_bytes()));
    put_len(&mut value, member.assigned.len());
    for (TopicId(topic), partitions) in &member.assigned {
        value.put_u32(*topic);
        value.put_u32(*partitions);
    }
    value.into()
}

pub(super) fn read_member(value: &[u8]) -> Result<ShareMemberState, UnreadableGroupRecord> {
    let mut reader = reader(value)?;
    let member = ShareMemberState {
        epoch: reader.0.try_get_i32()?,
        rack: reader.text()?,
        client: reader.text()?,
        host: reader.text()?,
        names: list(&mut reader, name)?,
        assigned: list(&mut reader, |it| Ok((TopicId(it.0.try_get_u32()?), it.0.try_get_u32()?)))?,
        last_heartbeat_at: Duration::ZERO,
    };
    reader.end(member)
}

fn put_offsets(value: &mut Vec<u8>, offsets: &ShareOffsetRange) {
    value.put_u64(offsets.start);
    value.put_u64(offsets.end);
}

fn offsets(reader: &mut RecordValueReader) -> Result<ShareOffsetRange, UnreadableGroupRecord> {
    Some(reader.0.try_get_u64()?..reader.0.try_get_u64()?)
        .filter(|it| !it.is_empty())
        .ok_or(UnreadableGroupRecord)
}

pub(super) fn encode_deliveries(all: &PartitionDeliveryState) -> Bytes {
    let mut value = vec![VERSION];
    put(&mut value, all.topic.as_str().as_bytes());
    [all.next, all.term, all.redelivered, all.dropped].into_iter().for_each(|it| value.put_u64(it));
    put_len(&mut value, all.last_dropped.len());
    all.last_dropped.iter().for_each(|offsets| put_offsets(&mut value, offsets));
    let holders =
        all.in_flight.iter().filter_map(|run| Some(run.lock.as_ref()?.by.member.as_str()));
    let mut members: BTreeMap<&str, u32> = holders.map(|member| (member, 0)).collect();
    put_len(&mut value, members.len());
    for ((member, number), next) in members.iter_mut().zip(1..) {
        put(&mut value, member.as_bytes());
        *number = next;
    }
    put_len(&mut value, all.in_flight.len());
    for InFlightOffsetRange { offsets, delivery_count: count, lock, .. } in &all.in_flight {
        put_offsets(&mut value, offsets);
        value.put_u16(*count);
        value.put_u32(lock.as_ref().map_or(0, |lock| members[lock.by.member.as_str()]));
        if let Some(AcquisitionLock { by, .. }) = lock {
            value.put_u64(by.session);
            value.put_u64(by.stamp);
        }
    }
    value.into()
}

pub(super) fn read_deliveries(
    value: &[u8],
) -> Result<PartitionDeliveryState, UnreadableGroupRecord> {
    let mut reader = reader(value)?;
    let mut all =
        PartitionDeliveryState::new(name(&mut reader)?, reader.0.try_get_u64()?, Duration::ZERO);
    all.term = reader.0.try_get_u64()?;
    all.redelivered = reader.0.try_get_u64()?;
    all.dropped = reader.0.try_get_u64()?;
    all.last_dropped = list(&mut reader, offsets)?;
    all.is_changed = false;
    let members: Vec<String> = list(&mut reader, RecordValueReader::text)?;
    all.in_flight = list(&mut reader, |reader| {
        let offsets = offsets(reader)?;
        let count = reader.0.try_get_u16()?;
        let Some(index) = reader.0.try_get_u32()?.checked_sub(1) else {
            return Ok(InFlightOffsetRange::new(offsets, count, None));
        };
        let member = members.get(index as usize).ok_or(UnreadableGroupRecord)?.clone();
        let session = reader.0.try_get_u64()?;
        let stamp = reader.0.try_get_u64()?;
        let by = Arc::new(ShareFetchId { member, session, stamp });
        let lock = Some(AcquisitionLock { by, since: Duration::ZERO, until: Duration::ZERO });
        Ok(InFlightOffsetRange::new(offsets, count, lock))
    })?;
    let bounds = all.in_flight.iter().flat_map(|run| [run.offsets.start, run.offsets.end]);
    if bounds.chain([all.next]).is_sorted() { reader.end(all) } else { Err(UnreadableGroupRecord) }
}

/// Decodes and re-encodes the value of a share group's stored record, for fuzzing.
pub fn reencode_share(value: &[u8]) -> Option<Bytes> {
    let of_deliveries = read_deliveries(value).map(|read| encode_deliveries(&read));
    let of_settings = |_| {
        read_settings(value).inspect(|read| _ = read.to_config()).map(|it| encode_settings(&it))
    };
    of_deliveries
        .or_else(|_| read_member(value).map(|read| encode_member(&read)))
        .or_else(of_settings)
        .ok()
}
