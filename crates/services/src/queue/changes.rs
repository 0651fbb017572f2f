//! Builds the records that store a queue shard's state changes.

use super::stored::{
    MessageEventKind, MessageSchedulingFields, StoredDeliveryEvent, StoredDeliveryState as State,
    StoredMessage,
};
use super::{QueueShardResponse, after};
use crate::state_machine::{KeyValueUpdate, StateChangesAndResponses};
use bytes::Bytes;
use duramen_api::queue::{ATTEMPTS_DEFAULT, NewMessage, TimeOrderedUniqueId};
use prost::Message;
use std::time::Duration;

/// The key of the record that seals a retired queue shard, so that it accepts no new messages. Message ids begin with
/// their creation time, so none can collide with this key before the year 2106.
pub(super) const SEAL: &[u8; 12] = &[0xff; 12];
/// The space reserved for a message's id and numeric fields, in bytes.
const HEAD_BYTES: usize = 96;

/// Converts a new message to its stored form. `ready` is the time at which it can be delivered, unless it has a delay.
pub(super) fn to_stored_message(message: NewMessage, now: i64, ready: i64) -> StoredMessage {
    let (at, state) = match message.delay {
        Duration::ZERO => (ready, State::Ready),
        delay => (after(now, delay), State::Delayed),
    };
    let attempts_max = match message.attempts_max {
        0 => ATTEMPTS_DEFAULT,
        max => max,
    };
    let head = MessageSchedulingFields {
        queue: message.queue,
        priority: message.priority,
        enqueued: now,
        at,
        state: state.into(),
        expires: message.lifetime.map_or(0, |lifetime| after(now, lifetime)),
        attempts: 0,
        attempts_max: attempts_max.into(),
        unique_key: message.unique_key,
        fairness_key: message.fairness_key,
        failure: None,
    };
    let payload = message.payload.0;
    let metadata = message.metadata.0;
    StoredMessage { head: Some(head), payload, metadata, trace: message.trace, result: None }
}

/// Returns the approximate size of a message's record, in bytes.
pub(super) fn estimated_record_bytes(message: &NewMessage) -> usize {
    let NewMessage { queue, payload, metadata, unique_key, fairness_key, trace, .. } = message;
    let texts = [queue, unique_key, fairness_key, trace];
    let texts: usize = texts.iter().map(|text| text.len()).sum();
    texts + payload.0.len() + metadata.0.len() + HEAD_BYTES
}

pub(super) fn removal(id: TimeOrderedUniqueId) -> KeyValueUpdate {
    KeyValueUpdate { key: Bytes::copy_from_slice(&id.0), value: None }
}

/// Stores a record which says that `event` happened to the messages in `ids`. Does nothing if `ids` is empty.
pub(super) fn store_event(
    event: MessageEventKind,
    at: i64,
    ids: impl IntoIterator<Item = TimeOrderedUniqueId>,
    queue: &str,
    step: &mut StateChangesAndResponses<QueueShardResponse>,
) {
    store_note(
        StoredDeliveryEvent {
            event: event.into(),
            at,
            queue: queue.to_owned(),
            ..StoredDeliveryEvent::default()
        },
        ids,
        step,
    );
}

/// Stores an event record for the messages in `ids`, unless `ids` is empty.
pub(super) fn store_note(
    note: StoredDeliveryEvent,
    ids: impl IntoIterator<Item = TimeOrderedUniqueId>,
    step: &mut StateChangesAndResponses<QueueShardResponse>,
) {
    let ids: Vec<u8> = ids.into_iter().flat_map(|id| id.0).collect();
    if !ids.is_empty() {
        let value = Some(StoredDeliveryEvent { ids: ids.into(), ..note }.encode_to_vec().into());
        step.changes.push(KeyValueUpdate { key: Bytes::new(), value });
    }
}

pub(super) fn seal(generation: u64) -> KeyValueUpdate {
    KeyValueUpdate { key: Bytes::from_static(SEAL), value: Some(generation.encode_to_vec().into()) }
}
