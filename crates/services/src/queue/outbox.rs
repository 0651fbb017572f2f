//! The outbox of a queue shard. A worker can finish a message with a *result*, a record to append to a topic. The
//! outbox holds each result until it has been appended.
//!
//! A result replaces its message's record, so finishing a message and storing its result are atomic. The leader appends
//! results as an idempotent producer. The sequence numbers are stored with the results, so a result that is resent
//! after a crash is recognised as a duplicate. Each result is a separate batch, and only a few are in flight, because
//! partitions remember only a producer's last batches.
//!
//! The target partition rejects a sequence number if an earlier result was rejected, or if the partition has lost the
//! end of its log or forgotten the producer. The outbox then begins a new producer epoch with the first pending result.

use super::changes::removal;
use super::stored::{JobResultProducerState, StoredJobResult, StoredMessage};
use crate::memory::RoomToGrow;
use crate::split_table::SplitMap;
use crate::state_machine::KeyValueUpdate;
use bytes::{BufMut, Bytes, BytesMut};
use duramen_api::queue::{JobResultRecord, MessageId, RESULT_BYTES_MAX, TimeOrderedUniqueId};
use duramen_hooks::coverage_point;
use duramen_model::{Chance, TERM_STEP, Term, Timestamp};
use prost::Message;
use std::collections::{BTreeMap, HashMap};
use std::iter::successors;
use std::ops::Bound;

/// The maximum number of job results in flight to one partition. It equals the number of batches that a partition
/// remembers for each producer, so that every resent result is recognised as a duplicate.
const IN_FLIGHT_MAX: usize = 5;
/// The maximum number of pending results that one step gives up after their target topic has been deleted.
const REJECTED_MAX: usize = 1_000;
/// The total size at which one step gives up no further results, because their dead letters must fit into one append.
const REJECTED_BYTES_MAX: usize = 1 << 20;
/// The size up to which the outbox accepts results even without room, so that workers can drain a full queue.
const ALWAYS_ACCEPTED_BYTES: usize = 1 << 20;
/// The key prefix of the record with a partition's sequence numbers. Message ids begin with their creation time, so
/// none can have this prefix before the year 2106.
const SEQUENCE_KEY_PREFIX: [u8; 4] = [0xff; 4];
/// The key of the record with the generation of the shard's producer ids.
const GENERATION_KEY: &[u8; 12] = b"\xff\xff\xff\xfeproducer";
/// A salt for deriving the producer ids of queue results. It avoids collisions with other values that are derived from
/// the same small seeds.
const PRODUCER_ID_SALT: u64 = 0x7175_6575_6500_0000;
/// The number of distinct producer sequence numbers. After the highest one, the sequence wraps to 0.
const SEQUENCES: u64 = 1 << 31;
/// The number of epochs that one producer id can have. When they are used up, the shard switches to another producer
/// id.
const EPOCHS: u32 = 1 << 15;
/// The approximate memory use of a pending result in bytes, excluding its key, value and client name.
const OVERHEAD_BYTES: usize = 256;

/// The partition to which a job result is appended, as a topic id and a partition index.
pub type ResultPartition = (u32, u32);

/// A job result that is ready to be appended to its target partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingJobResult {
    /// The id of the message that produced the result.
    pub id: MessageId,
    /// The record to append, and its destination.
    pub produce: JobResultRecord,
    /// The time at which a worker finished processing the message.
    pub at: Timestamp,
    /// The producer epoch, counted across all producer ids that the queue shard has used. The method `producer` splits
    /// it into a producer index and a Kafka producer epoch.
    pub epoch: u32,
    /// The result's producer sequence number within `epoch`.
    pub sequence: i32,
    /// The generation of the shard's producer ids, which rises when its partition is recovered.
    generation: u64,
}

impl OutgoingJobResult {
    /// Returns which of the queue shard's producer ids sends the result, as an index, and the producer epoch to use.
    pub fn producer(&self) -> (u32, i16) {
        (self.epoch / EPOCHS, (self.epoch % EPOCHS) as i16)
    }

    /// Returns the producer id with which the result is sent.
    pub fn producer_id(&self) -> i64 {
        // The shard number has 32 bits, and the index of its producer id has 17.
        let index = u64::from(self.producer().0);
        let seed = u64::from(self.id.shard) | (index << 32) | (self.generation << 49);
        (Chance::new(PRODUCER_ID_SALT ^ seed).next_u64() >> 1).cast_signed()
    }
}

/// Returns the record that gives a shard new producer ids when its partition is recovered at `term`. The shard may have
/// lost its latest sequence numbers, so under the old ids, partitions would discard new results as duplicates.
pub(crate) fn new_producer_generation(term: Term) -> KeyValueUpdate {
    let generation = term.0 / TERM_STEP;
    KeyValueUpdate {
        key: Bytes::from_static(GENERATION_KEY),
        value: Some(generation.encode_to_vec().into()),
    }
}

/// Reports which of the job results sent to a partition were appended or rejected.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobResultDeliveryReport {
    /// The partition that the results were sent to.
    pub target: ResultPartition,
    /// The messages whose results the partition has stored.
    pub appended: Vec<TimeOrderedUniqueId>,
    /// The first pending result, if the partition rejected it.
    pub rejected: Option<RejectedJobResult>,
    /// A human-readable reason for the rejection, which names the partition.
    pub error: String,
}

/// A job result that its target partition rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RejectedJobResult {
    /// The id of the queue message whose job produced the result.
    pub id: TimeOrderedUniqueId,
    /// The producer epoch with which the result was sent.
    pub epoch: u32,
    /// The reason for the rejection.
    pub cause: JobResultRejectionCause,
}

/// The reason why a partition rejected a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobResultRejectionCause {
    /// The result will never be accepted, and becomes a dead letter.
    Rejected,
    /// The topic was deleted, so this result and all later ones become dead letters.
    Deleted,
    /// The partition expects another sequence number.
    OutOfSequence,
    /// The partition knows a later epoch of the producer.
    Fenced,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct JobResultOutbox {
    generation: u64,
    sequences: HashMap<ResultPartition, JobResultProducerState>,
    results: BTreeMap<(ResultPartition, u64), (TimeOrderedUniqueId, StoredJobResult)>,
    result_keys: SplitMap<TimeOrderedUniqueId, (ResultPartition, u64)>,
    bytes: usize,
}

impl JobResultOutbox {
    /// Returns whether the outbox is too large to accept more results.
    pub fn is_full(&self, room: &RoomToGrow) -> bool {
        self.bytes >= RESULT_BYTES_MAX || (self.bytes >= ALWAYS_ACCEPTED_BYTES && room.rejects())
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the result of the message `id` to the outbox, and pushes the records that store it onto `changes`.
    pub fn add(
        &mut self,
        id: TimeOrderedUniqueId,
        produce: &JobResultRecord,
        at: Timestamp,
        changes: &mut Vec<KeyValueUpdate>,
    ) {
        let target = (produce.topic, produce.partition);
        let numbers = self.numbers(target);
        let result = StoredJobResult {
            topic: produce.topic,
            partition: produce.partition,
            epoch: numbers.epoch,
            number: numbers.next,
            key: produce.key.clone().map(|key| key.0),
            value: produce.value.clone().map(|value| value.0),
            at: at.0,
            on_behalf_of: produce.on_behalf_of.clone(),
        };
        changes.push(change(id, &result));
        self.insert(id, result);
        self.set_numbers(
            target,
            JobResultProducerState { next: numbers.next + 1, ..numbers },
            changes,
        );
    }

    fn numbers(&self, target: ResultPartition) -> JobResultProducerState {
        self.sequences.get(&target).copied().unwrap_or_default()
    }

    fn set_numbers(
        &mut self,
        target: ResultPartition,
        numbers: JobResultProducerState,
        changes: &mut Vec<KeyValueUpdate>,
    ) {
        self.sequences.insert(target, numbers);
        let mut key = BytesMut::from(&SEQUENCE_KEY_PREFIX[..]);
        key.put_u32(target.0);
        key.put_u32(target.1);
        changes.push(KeyValueUpdate {
            key: key.freeze(),
            value: Some(numbers.encode_to_vec().into()),
        });
    }

    /// Adds a result to the outbox in memory, without storing it in the log.
    pub fn insert(&mut self, id: TimeOrderedUniqueId, result: StoredJobResult) {
        self.remove(id);
        let place = ((result.topic, result.partition), result.number);
        self.result_keys.insert(id, place);
        self.bytes += bytes(&result);
        self.results.insert(place, (id, result));
    }

    /// Removes a message's pending job result from the outbox. Returns false if the message has none.
    pub fn remove(&mut self, id: TimeOrderedUniqueId) -> bool {
        let place = self.result_keys.remove(&id);
        let removed = place.and_then(|place| self.results.remove(&place));
        removed.inspect(|(_, result)| self.bytes -= bytes(result)).is_some()
    }

    /// Applies a record with sequence numbers or a producer generation. Returns false if it is of another kind.
    pub fn apply(&mut self, key: &[u8], value: &[u8]) -> bool {
        if key == GENERATION_KEY {
            self.generation = u64::decode(value).unwrap_or(self.generation);
            return true;
        }
        let Some(target) = key.strip_prefix(&SEQUENCE_KEY_PREFIX) else { return false };
        let numbers = JobResultProducerState::decode(value);
        if let (Ok(numbers), Some((topic, rest))) = (numbers, target.split_first_chunk())
            && let Ok(partition) = rest.try_into()
        {
            let target = (u32::from_be_bytes(*topic), u32::from_be_bytes(partition));
            self.sequences.insert(target, numbers);
        }
        true
    }

    /// Returns the target partitions for which job results are waiting to be appended.
    pub fn targets(&self) -> Vec<ResultPartition> {
        let first = self.results.keys().next().map(|(target, _)| *target);
        let after = |target: &ResultPartition| {
            let later = (Bound::Excluded((*target, u64::MAX)), Bound::Unbounded);
            self.results.range(later).next().map(|((target, _), _)| *target)
        };
        successors(first, after).collect()
    }

    fn waiting(
        &self,
        target: ResultPartition,
    ) -> impl Iterator<Item = &(TimeOrderedUniqueId, StoredJobResult)> {
        self.results.range((target, 0)..=(target, u64::MAX)).map(|(_, known)| known)
    }

    /// Returns the next results to append to `target`, in order. `shard` is the queue shard's number, which is needed
    /// to build the message ids.
    pub fn next(&self, target: ResultPartition, shard: u32) -> Vec<OutgoingJobResult> {
        let JobResultProducerState { epoch, first, .. } = self.numbers(target);
        let next = self.waiting(target).take(IN_FLIGHT_MAX).map(|(id, result)| {
            let produce = JobResultRecord {
                topic: result.topic,
                partition: result.partition,
                key: result.key.clone().map(Into::into),
                value: result.value.clone().map(Into::into),
                on_behalf_of: result.on_behalf_of.clone(),
            };
            let sequence = (result.number.wrapping_sub(first) % SEQUENCES) as i32;
            let id = MessageId { shard, xid: *id };
            let at = Timestamp(result.at);
            OutgoingJobResult { id, produce, at, epoch, sequence, generation: self.generation }
        });
        next.collect()
    }

    /// Removes the results that `progress` reports as appended or permanently rejected. Begins a new producer epoch if
    /// the target partition no longer accepts the current epoch or its sequence numbers. Returns the permanently
    /// rejected results.
    pub fn advance(
        &mut self,
        progress: &JobResultDeliveryReport,
        changes: &mut Vec<KeyValueUpdate>,
    ) -> Vec<(TimeOrderedUniqueId, StoredJobResult)> {
        coverage_point!("queue.results-appended", !progress.appended.is_empty());
        let appended = progress.appended.iter().filter(|id| self.remove(**id));
        changes.extend(appended.map(|id| removal(*id)));
        let target = progress.target;
        let numbers = self.numbers(progress.target);
        let Some(RejectedJobResult { id, epoch, cause }) = progress.rejected else {
            return Vec::new();
        };
        // Ignore a stale rejection. Another leader may have sent further results in the meantime, and those must keep
        // their sequence numbers.
        let first = self.waiting(target).next().filter(|(first, _)| *first == id);
        let Some((_, first)) = first else { return Vec::new() };
        if epoch != numbers.epoch {
            return Vec::new();
        }
        let first = first.number;
        let rejected = match cause {
            // The remaining results need no new sequence numbers, because they are never sent.
            JobResultRejectionCause::Deleted => {
                return self.take_oldest(target, REJECTED_MAX, changes);
            }
            JobResultRejectionCause::Rejected => self.take_oldest(target, 1, changes),
            JobResultRejectionCause::OutOfSequence | JobResultRejectionCause::Fenced => Vec::new(),
        };
        let last = match cause {
            // Keep the epoch, because the partition may already have stored later results. If it has not, it will
            // reject the next result as out of sequence, and a new epoch begins then.
            JobResultRejectionCause::Rejected | JobResultRejectionCause::Deleted => {
                return rejected;
            }
            JobResultRejectionCause::OutOfSequence => epoch,
            JobResultRejectionCause::Fenced => epoch | (EPOCHS - 1),
        };
        let numbers = JobResultProducerState { epoch: last.wrapping_add(1), first, ..numbers };
        self.set_numbers(target, numbers, changes);
        rejected
    }

    /// Removes and returns up to `count` of the oldest results for `target`.
    fn take_oldest(
        &mut self,
        target: ResultPartition,
        count: usize,
        changes: &mut Vec<KeyValueUpdate>,
    ) -> Vec<(TimeOrderedUniqueId, StoredJobResult)> {
        let mut taken = Vec::new();
        let mut taken_bytes = 0;
        while taken.len() < count && taken_bytes < REJECTED_BYTES_MAX {
            let Some((id, result)) = self.waiting(target).next().cloned() else { break };
            self.remove(id);
            changes.push(removal(id));
            taken_bytes += bytes(&result);
            taken.push((id, result));
        }
        taken
    }
}

fn bytes(StoredJobResult { key, value, on_behalf_of, .. }: &StoredJobResult) -> usize {
    let parts: usize = [key, value].into_iter().flatten().map(Bytes::len).sum();
    parts + on_behalf_of.len() + OVERHEAD_BYTES
}

fn change(id: TimeOrderedUniqueId, result: &StoredJobResult) -> KeyValueUpdate {
    let stored = StoredMessage { result: Some(result.clone()), ..StoredMessage::default() };
    KeyValueUpdate {
        key: Bytes::copy_from_slice(&id.0),
        value: Some(stored.encode_to_vec().into()),
    }
}
