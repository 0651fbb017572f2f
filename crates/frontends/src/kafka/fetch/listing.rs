//! Tracks the partitions of a fetch: what the client requested from each, what was read, and which are due to be read.
//!
//! A partition is *due* if it must be read before the next response. Any other partition has nothing to send, its
//! [`FetchPartitionOffsets`] are current, and its next change will mark it as due.

use super::request::{PartitionFetchParams, TopicNameOrId};
use crate::kafka::errors::OK;
use crate::kafka::redirect::CurrentLeader;
use bytes::Bytes;
use duramen_api::changes::ChangeSet;
use duramen_api::partition::Isolation;
use duramen_api::readers::Reader;
use duramen_model::Offset;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval at which a fetch reads all its partitions, even unchanged ones. This repeats the checks that decide
/// whether a replica in the consumer's rack should serve the fetch, because their result depends on elapsed time.
const READ_ALL_INTERVAL: Duration = Duration::from_secs(1);

/// The partitions that a Kafka fetch request or fetch session reads. Each partition has a slot, its index in
/// `partitions`, which does not change while the partition is in the list.
#[derive(Debug, Default)]
pub struct FetchPartitionList {
    partitions: Vec<Option<FetchPartitionState>>,
    free_slots: Vec<u32>,
    /// The slot of each partition, by topic and partition index. Empty if the list serves only one request.
    slots: BTreeMap<TopicNameOrId, BTreeMap<i32, u32>>,
    /// The slots of the partitions that must be read before the next response. May contain duplicates and free slots.
    due_slots: Vec<u32>,
    /// The slots of the partitions that may have to be included in the response to the current request.
    response_slots: Vec<u32>,
    next_rank: u64,
    /// The rank at which the current request begins to read. It reads lower ranks last.
    start_rank: u64,
    /// The generation of the access policy under which the partitions were read.
    policy_generation: u64,
    read_all_at: Option<Instant>,
    pub params: RequestWideFetchParams,
    pub changes: Arc<ChangeSet>,
}

/// The parameters of a request that apply to all its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestWideFetchParams {
    pub isolation: Isolation,
    pub rack: Option<Box<str>>,
    /// Whether the client is in this node's rack, in which case a follower may serve it.
    pub is_same_rack: bool,
}

/// The state of one partition in a fetch.
#[derive(Debug)]
pub struct FetchPartitionState {
    pub topic: TopicNameOrId,
    pub params: PartitionFetchParams,
    /// The partition's priority. Lower ranks are read first, and so get room in the response first.
    rank: u64,
    is_in_response_slots: bool,
    /// The topic's name, and the reader that this fetch has registered with the partition's local replica. `None` until
    /// that replica has been found.
    pub attached: Option<(Arc<str>, Reader)>,
    pub offsets: FetchPartitionOffsets,
    /// The offsets last reported to the client.
    reported: FetchPartitionOffsets,
    pub read_result: FetchReadResult,
}

/// The offsets that a response reports for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchPartitionOffsets {
    pub high_watermark: i64,
    pub stable: i64,
    pub start: i64,
}

/// The result of reading a partition for the current request.
#[derive(Debug)]
pub struct FetchReadResult {
    pub next: Offset,
    pub batches: Vec<Bytes>,
    pub bytes: usize,
    pub code: i16,
    /// Whether there are more records that did not fit into the response or are still being loaded.
    pub has_more: bool,
    /// Whether the partition returned less than it could, because other partitions had taken room in the response.
    pub is_cut_short: bool,
    /// The preferred read replica: the node from which the consumer should fetch instead.
    pub preferred_read_replica: Option<i32>,
    /// The current leader, set if the client sent the request to the wrong node or with a stale epoch.
    pub leader: Option<CurrentLeader>,
}

impl Default for RequestWideFetchParams {
    fn default() -> Self {
        Self { isolation: Isolation::Everything, rack: None, is_same_rack: false }
    }
}

impl FetchPartitionOffsets {
    pub const UNKNOWN: Self = Self { high_watermark: -1, stable: -1, start: -1 };
}

impl FetchReadResult {
    pub fn empty(next: Offset) -> Self {
        let batches = Vec::new();
        let nearer = None;
        let leader = None;
        Self {
            next,
            batches,
            bytes: 0,
            code: OK,
            has_more: false,
            is_cut_short: false,
            preferred_read_replica: nearer,
            leader,
        }
    }

    fn must_be_sent(&self) -> bool {
        self.bytes > 0 || self.code != OK || self.preferred_read_replica.is_some()
    }
}

impl FetchPartitionState {
    fn new(topic: TopicNameOrId, wanted: PartitionFetchParams, rank: u64) -> Self {
        let ends = FetchPartitionOffsets::UNKNOWN;
        let found = FetchReadResult::empty(wanted.offset);
        Self {
            topic,
            params: wanted,
            rank,
            is_in_response_slots: false,
            attached: None,
            offsets: ends,
            reported: ends,
            read_result: found,
        }
    }
}

impl FetchPartitionList {
    /// Creates the partition list for a single request without a fetch session.
    pub fn for_one_request(topics: &[(TopicNameOrId, Vec<PartitionFetchParams>)]) -> Self {
        let mut listing = Self::default();
        for (topic, partitions) in topics {
            for wanted in partitions {
                let part = FetchPartitionState::new(
                    topic.clone(),
                    *wanted,
                    listing.partitions.len() as u64,
                );
                listing.due_slots.push(listing.partitions.len() as u32);
                listing.partitions.push(Some(part));
            }
        }
        listing
    }

    pub fn is_empty(&self) -> bool {
        self.partitions.len() == self.free_slots.len()
    }

    /// Returns the number of allocated partition slots.
    pub fn capacity(&self) -> usize {
        self.partitions.len()
    }

    /// Replaces the listed partitions with those in `topics`, in the given order. A partition whose parameters are
    /// unchanged is not marked to be read again.
    pub fn replace(&mut self, topics: &[(TopicNameOrId, Vec<PartitionFetchParams>)]) {
        let first_rank = self.next_rank;
        self.upsert(topics, true);
        let old = self.partitions.iter().flatten().filter(|part| part.rank < first_rank);
        let old: Vec<_> = old.map(|part| (part.topic.clone(), part.params.index)).collect();
        for (topic, index) in old {
            self.remove(&topic, index);
        }
    }

    /// Applies an incremental fetch: adds or updates the partitions in `topics`, and removes those in `forgotten`.
    pub fn update(
        &mut self,
        topics: &[(TopicNameOrId, Vec<PartitionFetchParams>)],
        forgotten: &[(TopicNameOrId, Vec<i32>)],
    ) {
        self.upsert(topics, false);
        for (topic, indexes) in forgotten {
            for index in indexes {
                self.remove(topic, *index);
            }
        }
    }

    fn upsert(&mut self, topics: &[(TopicNameOrId, Vec<PartitionFetchParams>)], sets_order: bool) {
        for (topic, partitions) in topics.iter().filter(|(_, partitions)| !partitions.is_empty()) {
            let slots = self.slots.entry(topic.clone()).or_default();
            for wanted in partitions {
                let slot = *slots.entry(wanted.index).or_insert_with(|| {
                    self.free_slots.pop().unwrap_or_else(|| {
                        self.partitions.push(None);
                        self.partitions.len() as u32 - 1
                    })
                });
                let rank = self.next_rank;
                self.next_rank += 1;
                let part = self.partitions[slot as usize].get_or_insert_with(|| {
                    self.due_slots.push(slot);
                    FetchPartitionState::new(topic.clone(), *wanted, rank)
                });
                if part.params != *wanted {
                    part.params = *wanted;
                    part.read_result.next = wanted.offset;
                    self.due_slots.push(slot);
                }
                if sets_order {
                    part.rank = rank;
                }
            }
        }
    }

    fn remove(&mut self, topic: &TopicNameOrId, index: i32) {
        let Some(slots) = self.slots.get_mut(topic) else { return };
        let Some(slot) = slots.remove(&index) else { return };
        if slots.is_empty() {
            self.slots.remove(topic);
        }
        self.partitions[slot as usize] = None;
        self.free_slots.push(slot);
    }

    /// Prepares the list for a new request. All partitions are marked to be read if the parameters differ from those of
    /// the previous request, or if `READ_ALL_INTERVAL` has elapsed.
    pub fn begin(&mut self, params: RequestWideFetchParams, now: Instant) {
        let read_all_at = *self.read_all_at.get_or_insert(now + READ_ALL_INTERVAL);
        if self.params != params || now >= read_all_at {
            self.params = params;
            self.read_all_at = Some(now + READ_ALL_INTERVAL);
            self.mark_all_due();
        }
    }

    /// Makes the current request begin to read at the partition for which `is_start` holds, if there is one. The order
    /// of the response does not change.
    pub fn start_at(&mut self, is_start: impl Fn(&FetchPartitionState) -> bool) {
        let rank = self.partitions().find(|part| is_start(part)).map_or(0, |part| part.rank);
        self.start_rank = rank;
    }

    /// Returns the first partition, in the order of reading, that the current response cuts short.
    pub fn first_cut_short(&self) -> Option<&FetchPartitionState> {
        let cut_short = self.partitions().filter(|part| part.read_result.is_cut_short);
        cut_short.min_by_key(|part| (part.rank < self.start_rank, part.rank))
    }

    /// Marks all partitions to be read again if the access policy has changed.
    pub fn check_policy(&mut self, generation: u64) {
        if std::mem::replace(&mut self.policy_generation, generation) != generation {
            self.mark_all_due();
        }
    }

    /// Marks all partitions to be read again.
    pub fn mark_all_due(&mut self) {
        self.due_slots.clear();
        self.due_slots.extend(0..self.partitions.len() as u32);
    }

    /// Takes the slots of the partitions that must be read, deduplicated and in the order in which to read them.
    pub fn take_due(&mut self) -> Vec<u32> {
        let mut due = std::mem::take(&mut self.due_slots);
        self.changes.take(&mut due);
        self.sort(&mut due);
        let before_start = due.partition_point(|slot| {
            self.partitions[*slot as usize].as_ref().is_some_and(|part| part.rank < self.start_rank)
        });
        due.rotate_left(before_start);
        for slot in &due {
            if let Some(part) = &mut self.partitions[*slot as usize]
                && !std::mem::replace(&mut part.is_in_response_slots, true)
            {
                self.response_slots.push(*slot);
            }
        }
        due
    }

    fn sort(&self, slots: &mut Vec<u32>) {
        let rank = |slot: &u32| self.partitions[*slot as usize].as_ref().map(|part| part.rank);
        slots.retain(|slot| rank(slot).is_some());
        slots.sort_unstable_by_key(rank);
        slots.dedup();
    }

    /// Returns the partitions in no particular order.
    pub fn partitions(&self) -> impl Iterator<Item = &FetchPartitionState> {
        self.partitions.iter().flatten()
    }

    /// Returns the topic of each partition, including duplicates.
    pub fn topics(&self) -> impl Iterator<Item = &TopicNameOrId> {
        self.partitions().map(|part| &part.topic)
    }

    /// Replaces a partition's records with an error code if `code_of` returns one for its topic.
    pub fn fail(&mut self, code_of: impl Fn(&TopicNameOrId) -> Option<i16>) {
        for (slot, part) in self.partitions.iter_mut().enumerate() {
            let Some(part) = part else { continue };
            let Some(code) = code_of(&part.topic) else { continue };
            part.read_result =
                FetchReadResult { code, ..FetchReadResult::empty(part.params.offset) };
            if !std::mem::replace(&mut part.is_in_response_slots, true) {
                self.response_slots.push(slot as u32);
            }
        }
    }

    /// Returns the partition in a slot, along with the shared state needed to read it.
    pub fn partition_mut(
        &mut self,
        slot: u32,
    ) -> Option<(&mut FetchPartitionState, &RequestWideFetchParams, &Arc<ChangeSet>)> {
        Some((self.partitions[slot as usize].as_mut()?, &self.params, &self.changes))
    }

    /// Returns the partitions to include in the response, sorted by rank. Unless `is_full`, only those with something
    /// new are included.
    pub fn to_report(&self, is_full: bool) -> Vec<&FetchPartitionState> {
        let mut slots = if is_full {
            (0..self.partitions.len() as u32).collect()
        } else {
            self.response_slots.clone()
        };
        self.sort(&mut slots);
        let parts = slots.iter().filter_map(|slot| self.partitions[*slot as usize].as_ref());
        let has_news = |part: &&FetchPartitionState| {
            part.read_result.must_be_sent() || part.offsets != part.reported
        };
        parts.filter(|part| is_full || has_news(part)).collect()
    }

    /// Iterates over the partitions that have records in the current response, as their topic's name and their bytes.
    pub fn bytes_read(&self) -> impl Iterator<Item = (&str, usize)> {
        let parts =
            self.response_slots.iter().filter_map(|slot| self.partitions[*slot as usize].as_ref());
        let parts = parts.filter(|part| part.read_result.bytes > 0);
        parts.filter_map(|part| Some((&*part.attached.as_ref()?.0, part.read_result.bytes)))
    }

    /// Finishes a request after its response has been written. Partitions that had their full turn move to the end of
    /// the order, so that none is starved when responses are full.
    pub fn end(&mut self) {
        self.start_rank = 0;
        let mut response_slots = std::mem::take(&mut self.response_slots);
        self.sort(&mut response_slots);
        for slot in response_slots.drain(..) {
            let Some(part) = &mut self.partitions[slot as usize] else { continue };
            // Go back to the offset that the client requested, because only the client may advance its fetch offset.
            // A client that does not advance the offset receives the same records again.
            let found = std::mem::replace(
                &mut part.read_result,
                FetchReadResult::empty(part.params.offset),
            );
            if found.must_be_sent() || found.has_more || part.attached.is_none() {
                self.due_slots.push(slot);
            }
            if found.bytes > 0 && !found.is_cut_short {
                part.rank = self.next_rank;
                self.next_rank += 1;
            }
            // After an error the partition is reported once more, which tells the client that the error is over.
            part.reported =
                if found.code == OK { part.offsets } else { FetchPartitionOffsets::UNKNOWN };
            part.is_in_response_slots = false;
        }
        self.response_slots = response_slots;
    }
}
