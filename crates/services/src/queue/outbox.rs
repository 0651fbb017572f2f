//! Results of finished messages that are yet to be appended to their topics.
//!
//! A result is stored in place of its message, so a message is finished and has a result, or neither. The leader appends
//! results as an idempotent producer: the numbers are stored with them, so one that is sent again after a crash is
//! recognised. Each result is a batch of its own, and few are under way, because partitions remember only the last
//! batches of a producer.
//!
//! When a partition expects another number, because a result was dropped or the partition has lost its end or forgotten
//! the producer, a new epoch begins with the first result that waits.

use super::changes::removal;
use super::stored::{StoredMessage, StoredNumbers, StoredResult};
use crate::fold::Change;
use bytes::{BufMut, Bytes, BytesMut};
use duramen_api::queue::{MessageId, RESULT_BYTES_MAX, ToProduce, Xid};
use duramen_model::Timestamp;
use prost::Message;
use std::collections::{BTreeMap, HashMap};
use std::iter::successors;
use std::ops::Bound;

/// Results for a partition that are under way at a time: so many batches of a producer are remembered.
const UNDER_WAY_MAX: usize = 5;
/// Results for a deleted topic that are removed in one step.
const DROPPED_MAX: usize = 1_000;
/// What the key of a partition's numbers begins with. No message has such an id before the year 2106.
const NUMBERS: [u8; 4] = [0xff; 4];
/// After the largest sequence number comes 0.
const SEQUENCES: u64 = 1 << 31;
/// Epochs of one producer. After them another producer takes over.
const EPOCHS: u32 = 1 << 15;
/// About what a result takes in memory beside its key, value and client (unit: bytes).
const OVERHEAD_BYTES: usize = 256;
/// The most that [`Outbox::rewrite`] stores in its one step, well below the largest batch (unit: bytes).
const REWRITTEN_BYTES_MAX: usize = 10 << 20;

/// The numbers of a topic and a partition.
pub type Target = (u32, u32);

/// A result to append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    /// The message that it is the result of.
    pub id: MessageId,
    /// What to append, and where.
    pub produce: ToProduce,
    /// When the message was finished.
    pub at: Timestamp,
    /// Counts the epochs of all producers that the shard has used for the partition.
    pub epoch: u32,
    /// Its sequence number in that epoch.
    pub sequence: i32,
}

impl Outgoing {
    /// Which of the shard's producers sends it, and in which of its epochs.
    pub fn producer(&self) -> (u32, i16) {
        (self.epoch / EPOCHS, (self.epoch % EPOCHS) as i16)
    }
}

/// What became of the results that were sent to a partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    /// The partition.
    pub target: Target,
    /// The results of these messages are stored there.
    pub appended: Vec<Xid>,
    /// The first result that waits is not accepted as it is.
    pub refused: Option<Refused>,
    /// Whether all nodes can read an epoch that begins at another number than 0.
    pub is_upgraded: bool,
}

/// A result that its partition does not accept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refused {
    /// Its message.
    pub id: Xid,
    /// The epoch in which it was sent.
    pub epoch: u32,
    /// Why.
    pub cause: Cause,
}

/// See [`Refused`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// It will never be accepted, and is dropped.
    Rejected,
    /// Its topic was deleted: it is dropped, and so are those behind it.
    Deleted,
    /// The partition expects another sequence number.
    OutOfSequence,
    /// The partition knows a later epoch of the producer.
    Fenced,
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    numbers: HashMap<Target, StoredNumbers>,
    results: BTreeMap<(Target, u64), (Xid, StoredResult)>,
    places: HashMap<Xid, (Target, u64)>,
    bytes: usize,
}

impl Outbox {
    /// Whether it accepts no more results.
    pub fn is_full(&self) -> bool {
        self.bytes >= RESULT_BYTES_MAX
    }

    /// Adds a result, and the changes that store it.
    pub fn add(&mut self, id: Xid, produce: &ToProduce, at: Timestamp, changes: &mut Vec<Change>) {
        let target = (produce.topic, produce.partition);
        let numbers = self.numbers(target);
        let result = StoredResult {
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
        self.set_numbers(target, StoredNumbers { next: numbers.next + 1, ..numbers }, changes);
    }

    fn numbers(&self, target: Target) -> StoredNumbers {
        self.numbers.get(&target).copied().unwrap_or_default()
    }

    fn set_numbers(&mut self, target: Target, numbers: StoredNumbers, changes: &mut Vec<Change>) {
        self.numbers.insert(target, numbers);
        let mut key = BytesMut::from(&NUMBERS[..]);
        key.put_u32(target.0);
        key.put_u32(target.1);
        changes.push(Change { key: key.freeze(), value: Some(numbers.encode_to_vec().into()) });
    }

    /// Adds a result that is stored.
    pub fn insert(&mut self, id: Xid, result: StoredResult) {
        self.remove(id);
        let place = ((result.topic, result.partition), result.number);
        self.places.insert(id, place);
        self.bytes += bytes(&result);
        self.results.insert(place, (id, result));
    }

    /// Removes a result; false if there is none of this message.
    pub fn remove(&mut self, id: Xid) -> bool {
        let place = self.places.remove(&id);
        let removed = place.and_then(|place| self.results.remove(&place));
        removed.inspect(|(_, result)| self.bytes -= bytes(result)).is_some()
    }

    /// Applies a record with the numbers of a partition; false if it is another one.
    pub fn apply(&mut self, key: &[u8], value: &[u8]) -> bool {
        let Some(target) = key.strip_prefix(&NUMBERS) else { return false };
        let numbers = StoredNumbers::decode(value);
        if let (Ok(numbers), Some((topic, rest))) = (numbers, target.split_first_chunk())
            && let Ok(partition) = rest.try_into()
        {
            let target = (u32::from_be_bytes(*topic), u32::from_be_bytes(partition));
            self.numbers.insert(target, numbers);
        }
        true
    }

    /// The partitions that results wait for.
    pub fn targets(&self) -> Vec<Target> {
        let first = self.results.keys().next().map(|(target, _)| *target);
        let after = |target: &Target| {
            let later = (Bound::Excluded((*target, u64::MAX)), Bound::Unbounded);
            self.results.range(later).next().map(|((target, _), _)| *target)
        };
        successors(first, after).collect()
    }

    fn waiting(&self, target: Target) -> impl Iterator<Item = &(Xid, StoredResult)> {
        self.results.range((target, 0)..=(target, u64::MAX)).map(|(_, known)| known)
    }

    /// The results to append to a partition now, in order. `shard`: that of their messages.
    pub fn next(&self, target: Target, shard: u32) -> Vec<Outgoing> {
        let StoredNumbers { epoch, first, .. } = self.numbers(target);
        let next = self.waiting(target).take(UNDER_WAY_MAX).map(|(id, result)| {
            let produce = ToProduce {
                topic: result.topic,
                partition: result.partition,
                key: result.key.clone().map(Into::into),
                value: result.value.clone().map(Into::into),
                on_behalf_of: result.on_behalf_of.clone(),
            };
            let sequence = (result.number.wrapping_sub(first) % SEQUENCES) as i32;
            let (id, at) = (MessageId { shard, xid: *id }, Timestamp(result.at));
            Outgoing { id, produce, at, epoch, sequence }
        });
        next.collect()
    }

    /// Removes the results that are appended or rejected, and begins a new epoch if the partition needs one.
    pub fn advance(&mut self, progress: &Progress, changes: &mut Vec<Change>) {
        let appended = progress.appended.iter().filter(|id| self.remove(**id));
        changes.extend(appended.map(|id| removal(*id)));
        let (target, numbers) = (progress.target, self.numbers(progress.target));
        let Some(Refused { id, epoch, cause }) = progress.refused else { return };
        // Another leader may have gone on since. Results that it has sent must keep their numbers.
        let first = self.waiting(target).next().filter(|(first, _)| *first == id);
        let Some((_, first)) = first.filter(|_| epoch == numbers.epoch) else { return };
        let first = first.number;
        if cause == Cause::Rejected {
            self.remove(id);
            changes.push(removal(id));
        }
        let last = match cause {
            Cause::Deleted => return self.drop_some(target, changes),
            _ if !progress.is_upgraded => return self.rewrite(target, changes),
            // Those behind it may be stored already. If they are not, the next one is out of sequence.
            Cause::Rejected => return,
            Cause::OutOfSequence => epoch,
            Cause::Fenced => epoch | (EPOCHS - 1),
        };
        let numbers = StoredNumbers { epoch: last.wrapping_add(1), first, ..numbers };
        self.set_numbers(target, numbers, changes);
    }

    /// Removes the first results of a partition that is gone. The others need no new numbers: they are never sent.
    fn drop_some(&mut self, target: Target, changes: &mut Vec<Change>) {
        let ids: Vec<Xid> = self.waiting(target).take(DROPPED_MAX).map(|(id, _)| *id).collect();
        for id in ids {
            self.remove(id);
            changes.push(removal(id));
        }
    }

    /// Begins a new epoch as cluster protocol 6 needs it: all results of the partition are stored again, numbered from 0.
    /// Does nothing if they are too many for one step.
    fn rewrite(&mut self, target: Target, changes: &mut Vec<Change>) {
        let mut sum = 0;
        let is_too_much = self.waiting(target).any(|(_, result)| {
            sum += bytes(result);
            sum > REWRITTEN_BYTES_MAX
        });
        if is_too_much {
            return;
        }
        let epoch = (self.numbers(target).epoch + 1) % EPOCHS;
        let results: Vec<_> = self.waiting(target).cloned().collect();
        let next = results.len() as u64;
        for (number, (id, result)) in (0..).zip(results) {
            let result = StoredResult { epoch, number, ..result };
            changes.push(change(id, &result));
            self.insert(id, result);
        }
        self.set_numbers(target, StoredNumbers { epoch, next, first: 0 }, changes);
    }
}

fn bytes(StoredResult { key, value, on_behalf_of, .. }: &StoredResult) -> usize {
    let parts: usize = [key, value].into_iter().flatten().map(Bytes::len).sum();
    parts + on_behalf_of.len() + OVERHEAD_BYTES
}

fn change(id: Xid, result: &StoredResult) -> Change {
    let stored = StoredMessage { result: Some(result.clone()), ..StoredMessage::default() };
    Change { key: Bytes::copy_from_slice(&id.0), value: Some(stored.encode_to_vec().into()) }
}
