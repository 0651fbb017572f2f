//! The partitions of a fetch: what the client wants of each, what was found, and which must be read.
//!
//! A partition that is not due has nothing to send, its [`Ends`] are current, and its next change marks it.

use super::request::{TopicKey, Wanted};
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

/// How often a request reads all its partitions: the checks of racks are due by time, not by a change.
const READ_ALL_INTERVAL: Duration = Duration::from_secs(1);

/// A partition keeps its slot, an index into `parts`, for as long as it is listed.
#[derive(Debug, Default)]
pub struct FetchedPartitions {
    parts: Vec<Option<Part>>,
    free: Vec<u32>,
    /// Empty in a listing that serves only one request.
    slots: BTreeMap<TopicKey, BTreeMap<i32, u32>>,
    /// To be read. May have a slot twice, and free ones.
    due: Vec<u32>,
    /// What the answer to the request in hand may have to report.
    answered: Vec<u32>,
    next_rank: u64,
    /// The generation of the access policy under which the partitions were read.
    policy: u64,
    read_all_at: Option<Instant>,
    pub terms: Terms,
    pub changes: Arc<ChangeSet>,
}

/// What a request says for all its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Terms {
    pub isolation: Isolation,
    pub rack: Option<Box<str>>,
    /// The rack is this node's, so a follower may serve.
    pub is_near: bool,
}

/// One listed partition.
#[derive(Debug)]
pub struct Part {
    pub topic: TopicKey,
    pub wanted: Wanted,
    /// Partitions are read, and so get room in the answer, from the lowest rank up.
    rank: u64,
    is_answered: bool,
    /// The topic's name, and the entry among the readers of the replica, once that was found.
    pub attached: Option<(Arc<str>, Reader)>,
    pub ends: Ends,
    /// The ends that the client knows.
    reported: Ends,
    pub found: Found,
}

/// The offsets that an answer reports of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ends {
    pub high_watermark: i64,
    pub stable: i64,
    pub start: i64,
}

/// What the request in hand has found in a partition.
#[derive(Debug)]
pub struct Found {
    pub next: Offset,
    pub batches: Vec<Bytes>,
    pub bytes: usize,
    pub code: i16,
    /// Whether records are left that the answer has no room for, or that are still being loaded.
    pub has_more: bool,
    /// The node in its rack at which the consumer should read instead.
    pub nearer: Option<i32>,
    /// Set if the client has asked the wrong node, or with an old epoch.
    pub leader: Option<CurrentLeader>,
}

impl Default for Terms {
    fn default() -> Self {
        Self { isolation: Isolation::Everything, rack: None, is_near: false }
    }
}

impl Ends {
    pub const UNKNOWN: Self = Self { high_watermark: -1, stable: -1, start: -1 };
}

impl Found {
    pub fn nothing(next: Offset) -> Self {
        let (batches, nearer, leader) = (Vec::new(), None, None);
        Self { next, batches, bytes: 0, code: OK, has_more: false, nearer, leader }
    }

    fn must_be_sent(&self) -> bool {
        self.bytes > 0 || self.code != OK || self.nearer.is_some()
    }
}

impl Part {
    fn new(topic: TopicKey, wanted: Wanted, rank: u64) -> Self {
        let (ends, found) = (Ends::UNKNOWN, Found::nothing(wanted.offset));
        Self {
            topic,
            wanted,
            rank,
            is_answered: false,
            attached: None,
            ends,
            reported: ends,
            found,
        }
    }
}

impl FetchedPartitions {
    /// For a request after which nothing is kept.
    pub fn for_one_request(topics: &[(TopicKey, Vec<Wanted>)]) -> Self {
        let mut listing = Self::default();
        for (topic, partitions) in topics {
            for wanted in partitions {
                let part = Part::new(topic.clone(), *wanted, listing.parts.len() as u64);
                listing.due.push(listing.parts.len() as u32);
                listing.parts.push(Some(part));
            }
        }
        listing
    }

    pub fn is_empty(&self) -> bool {
        self.parts.len() == self.free.len()
    }

    /// For how many partitions it has memory.
    pub fn capacity(&self) -> usize {
        self.parts.len()
    }

    /// Lists exactly these partitions, in this order. Those that are wanted as before do not become due.
    pub fn replace(&mut self, topics: &[(TopicKey, Vec<Wanted>)]) {
        let first_rank = self.next_rank;
        self.list(topics, true);
        let old = self.parts.iter().flatten().filter(|part| part.rank < first_rank);
        let old: Vec<_> = old.map(|part| (part.topic.clone(), part.wanted.index)).collect();
        for (topic, index) in old {
            self.remove(&topic, index);
        }
    }

    /// Adds partitions, changes what is wanted of others, and removes the forgotten ones.
    pub fn update(
        &mut self,
        topics: &[(TopicKey, Vec<Wanted>)],
        forgotten: &[(TopicKey, Vec<i32>)],
    ) {
        self.list(topics, false);
        for (topic, indexes) in forgotten {
            for index in indexes {
                self.remove(topic, *index);
            }
        }
    }

    fn list(&mut self, topics: &[(TopicKey, Vec<Wanted>)], sets_order: bool) {
        for (topic, partitions) in topics.iter().filter(|(_, partitions)| !partitions.is_empty()) {
            let slots = self.slots.entry(topic.clone()).or_default();
            for wanted in partitions {
                let slot = *slots.entry(wanted.index).or_insert_with(|| {
                    self.free.pop().unwrap_or_else(|| {
                        self.parts.push(None);
                        self.parts.len() as u32 - 1
                    })
                });
                let rank = self.next_rank;
                self.next_rank += 1;
                let part = self.parts[slot as usize].get_or_insert_with(|| {
                    self.due.push(slot);
                    Part::new(topic.clone(), *wanted, rank)
                });
                if part.wanted != *wanted {
                    (part.wanted, part.found.next) = (*wanted, wanted.offset);
                    self.due.push(slot);
                }
                if sets_order {
                    part.rank = rank;
                }
            }
        }
    }

    fn remove(&mut self, topic: &TopicKey, index: i32) {
        let Some(slots) = self.slots.get_mut(topic) else { return };
        let Some(slot) = slots.remove(&index) else { return };
        if slots.is_empty() {
            self.slots.remove(topic);
        }
        self.parts[slot as usize] = None;
        self.free.push(slot);
    }

    /// Begins a request.
    pub fn begin(&mut self, terms: Terms, now: Instant) {
        let read_all_at = *self.read_all_at.get_or_insert(now + READ_ALL_INTERVAL);
        if self.terms != terms || now >= read_all_at {
            (self.terms, self.read_all_at) = (terms, Some(now + READ_ALL_INTERVAL));
            self.read_all();
        }
    }

    /// Makes all partitions due if the access policy has changed.
    pub fn check_policy(&mut self, generation: u64) {
        if std::mem::replace(&mut self.policy, generation) != generation {
            self.read_all();
        }
    }

    /// Makes all partitions due.
    pub fn read_all(&mut self) {
        self.due.clear();
        self.due.extend(0..self.parts.len() as u32);
    }

    /// The slots to read now, each once and by rank.
    pub fn take_due(&mut self) -> Vec<u32> {
        let mut due = std::mem::take(&mut self.due);
        self.changes.take(&mut due);
        self.sort(&mut due);
        for slot in &due {
            if let Some(part) = &mut self.parts[*slot as usize]
                && !std::mem::replace(&mut part.is_answered, true)
            {
                self.answered.push(*slot);
            }
        }
        due
    }

    fn sort(&self, slots: &mut Vec<u32>) {
        let rank = |slot: &u32| self.parts[*slot as usize].as_ref().map(|part| part.rank);
        slots.retain(|slot| rank(slot).is_some());
        slots.sort_unstable_by_key(rank);
        slots.dedup();
    }

    /// The topics of all partitions, with repetitions.
    pub fn topics(&self) -> impl Iterator<Item = &TopicKey> {
        self.parts.iter().flatten().map(|part| &part.topic)
    }

    /// Answers a partition with an error code instead of its records, if `code_of` has one for its topic.
    pub fn fail(&mut self, code_of: impl Fn(&TopicKey) -> Option<i16>) {
        for (slot, part) in self.parts.iter_mut().enumerate() {
            let Some(part) = part else { continue };
            let Some(code) = code_of(&part.topic) else { continue };
            part.found = Found { code, ..Found::nothing(part.wanted.offset) };
            if !std::mem::replace(&mut part.is_answered, true) {
                self.answered.push(slot as u32);
            }
        }
    }

    /// The partition in a slot, with what its read needs of the listing.
    pub fn part(&mut self, slot: u32) -> Option<(&mut Part, &Terms, &Arc<ChangeSet>)> {
        Some((self.parts[slot as usize].as_mut()?, &self.terms, &self.changes))
    }

    /// The partitions of the answer, by rank: all, or those of which the client has something to learn.
    pub fn to_report(&self, is_full: bool) -> Vec<&Part> {
        let mut slots = match is_full {
            true => (0..self.parts.len() as u32).collect(),
            false => self.answered.clone(),
        };
        self.sort(&mut slots);
        let parts = slots.iter().filter_map(|slot| self.parts[*slot as usize].as_ref());
        let has_news = |part: &&Part| part.found.must_be_sent() || part.ends != part.reported;
        parts.filter(|part| is_full || has_news(part)).collect()
    }

    /// Ends a request whose answer is written. Partitions that had records go to the end of the order, so that each
    /// gets its turn when answers are full.
    pub fn end(&mut self) {
        let mut answered = std::mem::take(&mut self.answered);
        self.sort(&mut answered);
        for slot in answered.drain(..) {
            let Some(part) = &mut self.parts[slot as usize] else { continue };
            // The client moves its offset, not the node: if it does not, it gets the same records again.
            let found = std::mem::replace(&mut part.found, Found::nothing(part.wanted.offset));
            if found.must_be_sent() || found.has_more || part.attached.is_none() {
                self.due.push(slot);
            }
            if found.bytes > 0 {
                part.rank = self.next_rank;
                self.next_rank += 1;
            }
            // After an error the partition is reported once more, which tells the client that the error is over.
            part.reported = if found.code == OK { part.ends } else { Ends::UNKNOWN };
            part.is_answered = false;
        }
        self.answered = answered;
    }
}
