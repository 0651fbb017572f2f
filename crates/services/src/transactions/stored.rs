//! The stored record of a transactional id. `docs/dev/formats/transactions.md` specifies the byte layout. A key begins
//! with its kind, and a value with its version. A change to any field needs a new version.

use super::entry::TransactionalIdState;
use bytes::{Buf, BufMut, Bytes};
use duramen_api::transactions::{ProducerIdAndEpoch, TransactionParticipant, TransactionPhase};
use duramen_model::{Timestamp, TopicId};
use std::time::Duration;

/// The first byte of every key. It marks the record of a transactional id, which is the only kind of record.
const ID: u8 = 1;
const VERSION: u8 = 1;
const PARTITION: u8 = 1;
const GROUP: u8 = 2;
const NO_PRODUCER: ProducerIdAndEpoch = ProducerIdAndEpoch { id: -1, epoch: -1 };

pub(super) fn key(id: &str) -> Bytes {
    [&[ID], id.as_bytes()].concat().into()
}

pub(super) fn read_key(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.strip_prefix(&[ID])?).ok()
}

pub(super) fn encode_entry(entry: &TransactionalIdState) -> Bytes {
    let mut value = Vec::with_capacity(128);
    value.put_slice(&[VERSION, entry.phase as u8, entry.is_replaced.into()]);
    for producer in [entry.producer, entry.previous.unwrap_or(NO_PRODUCER), entry.marker_producer] {
        value.put_i64(producer.id);
        value.put_i16(producer.epoch);
    }
    value.put_u32(entry.number);
    value.put_u32(u32::try_from(entry.timeout.as_millis()).unwrap_or(u32::MAX));
    value.put_i64(entry.began.0);
    value.put_i64(entry.updated_at.0);
    for text in [&entry.owner, &entry.client, &entry.host] {
        put_text(&mut value, text);
    }
    for participant in &entry.participants {
        match participant {
            TransactionParticipant::Partition(topic, partition) => {
                value.put_u8(PARTITION);
                value.put_u32(topic.0);
                value.put_u32(*partition);
            }
            TransactionParticipant::Group(group) => {
                value.put_u8(GROUP);
                put_text(&mut value, group);
            }
        }
    }
    value.into()
}

/// Decodes the state of a transactional id. Returns `None` if a newer release wrote it, or if it is damaged.
pub(super) fn read(value: &[u8]) -> Option<TransactionalIdState> {
    let ([VERSION, phase, is_replaced @ (0 | 1)], mut rest) = value.split_first_chunk()? else {
        return None;
    };
    let rest = &mut rest;
    let mut entry = TransactionalIdState {
        phase: *TransactionPhase::ALL.get(usize::from(*phase))?,
        is_replaced: *is_replaced == 1,
        producer: producer(rest)?,
        previous: Some(producer(rest)?).filter(|previous| *previous != NO_PRODUCER),
        marker_producer: producer(rest)?,
        number: rest.try_get_u32().ok()?,
        timeout: Duration::from_millis(rest.try_get_u32().ok()?.into()),
        began: Timestamp(rest.try_get_i64().ok()?),
        updated_at: Timestamp(rest.try_get_i64().ok()?),
        owner: text(rest)?,
        client: text(rest)?,
        host: text(rest)?,
        ..TransactionalIdState::new(0)
    };
    while let Ok(kind) = rest.try_get_u8() {
        entry.participants.insert(match kind {
            PARTITION => TransactionParticipant::Partition(
                TopicId(rest.try_get_u32().ok()?),
                rest.try_get_u32().ok()?,
            ),
            GROUP => TransactionParticipant::Group(text(rest)?),
            _ => return None,
        });
    }
    Some(entry)
}

/// Returns the value that replaces a surviving one when its partition is recovered, or `None` to remove the id.
///
/// The producer may have run further transactions in the lost end of the log. Its id must never be used again, because
/// participants would discard the markers with repeated numbers. Only a decided commit stays, so that its remaining
/// markers are delivered.
pub(crate) fn after_recovery(value: &[u8]) -> Option<Bytes> {
    let mut entry = read(value).filter(|entry| entry.phase == TransactionPhase::Committing)?;
    // No client has the highest epoch. It fences them all, and the next epoch bump assigns a new producer id.
    entry.producer.epoch = i16::MAX;
    entry.previous = None;
    Some(encode_entry(&entry))
}

/// Decodes and re-encodes a value, for fuzzing. Returns `None` if the value is unreadable.
pub fn reencode(stored: &[u8]) -> Option<Bytes> {
    read(stored).as_ref().map(encode_entry)
}

fn put_text(value: &mut Vec<u8>, text: &str) {
    value.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
    value.put_slice(text.as_bytes());
}

fn producer(rest: &mut &[u8]) -> Option<ProducerIdAndEpoch> {
    Some(ProducerIdAndEpoch { id: rest.try_get_i64().ok()?, epoch: rest.try_get_i16().ok()? })
}

fn text(rest: &mut &[u8]) -> Option<String> {
    let length = rest.try_get_u32().ok()? as usize;
    String::from_utf8(rest.split_off(..length)?.to_vec()).ok()
}
