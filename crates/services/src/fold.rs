//! A service's state as a function of its partition's committed records. Each record holds the whole state
//! of one key, so the newest record of each key is all that has to be kept of the log.

use bytes::Bytes;
use duramen_model::{Offset, Record, Timestamp};
use hashbrown::HashTable;
use std::collections::VecDeque;
use std::hash::RandomState;
use std::hash::{BuildHasher, Hash};
use std::time::Duration;

/// The log is kept at most this many times as long as the number of live keys. A queue that is worked off in order
/// has a removal in its log for each live message, so with 2 nearly every message would be moved.
const LOG_PER_LIVE: u64 = 4;
/// The log may be longer by this many records. Beyond that, the oldest live records are appended again.
const LOG_SLACK: u64 = 1_000;

/// The new state of one key; `None` removes the key. It becomes one record.
///
/// A change with an empty key adds to the state of other keys. It is kept as long as their records before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub key: Bytes,
    /// Its state, encoded.
    pub value: Option<Bytes>,
}

/// Identifies a request until it is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// What handling a request or a timer led to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step<A> {
    /// Changes to store. The service has already made them in its own memory.
    pub changes: Vec<Change>,
    /// Answers to this request and to earlier ones. They are sent once the changes of this step, and of all
    /// steps before, are committed. If they cannot be stored, the clients are asked to try again instead.
    pub answers: Vec<(Ticket, A)>,
}

impl<A> Default for Step<A> {
    fn default() -> Self {
        Self { changes: Vec::new(), answers: Vec::new() }
    }
}

/// A replicated service on one partition: plain code without I/O. Every replica folds the log;
/// the leader's also handles requests.
pub trait Service: Send + Sync + 'static {
    type Request: Send + 'static;
    type Answer: Send + 'static;
    /// The key of a record, as it is kept in memory.
    type Key: Eq + Hash + Send + Sync + for<'a> From<&'a [u8]> + 'static;

    /// Applies a committed record. Called with the log's records in order, never while this replica leads.
    fn apply(&mut self, key: &[u8], value: Option<&[u8]>);

    /// The current state of a key, encoded as for a [`Change`]; `None` if there is no such key. `stored`: the value
    /// of its newest record.
    fn encoded(&self, key: &[u8], stored: &Bytes) -> Option<Bytes>;

    /// This replica begins to lead, and has applied everything that was committed before. What is not
    /// in the log (sessions, waiting requests) starts anew now.
    fn lead(&mut self, now: Moment);

    /// Handles a request. It may be answered by a later step.
    fn handle(&mut self, ticket: Ticket, request: Self::Request, now: Moment)
    -> Step<Self::Answer>;

    /// When [`Service::tick`] is next needed (monotonic time); `None`: not before the next request.
    fn next_tick(&self) -> Option<Duration>;

    /// Does what is due at `now`.
    fn tick(&mut self, now: Moment) -> Step<Self::Answer>;

    /// The name of a request in taps, and whom it concerns. `None` for one that only polls.
    fn describe(_request: &Self::Request) -> Option<(&'static str, &str)> {
        Some(("Request", ""))
    }

    /// Whether an answer is only a hint for a task of this node, so that it needs no confirmation of the leader.
    /// Else a task that polls would keep the partition's Raft group from becoming quiet.
    fn is_hint(_answer: &Self::Answer) -> bool {
        false
    }

    /// Takes back an answer whose client no longer waits for it.
    fn take_back(&mut self, _answer: Self::Answer, _now: Moment) -> Step<Self::Answer> {
        Step::default()
    }
}

/// The time of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// Monotonic time of this node, for sessions and timeouts.
    pub monotonic: Duration,
    /// The wall clock, for what is stored.
    pub wall: Timestamp,
}

/// Where the newest record of each key is in the log, and so how much of the log is needed.
#[derive(Debug)]
pub(crate) struct LiveRecords<K> {
    /// In the order of their offsets. The first one is live; outdated ones stay until there are too many.
    places: VecDeque<LiveRecord<K>>,
    /// The number of the first place. Numbers wrap around.
    first: u32,
    /// The numbers of the live places.
    by_key: HashTable<u32>,
    hasher: RandomState,
    next: Offset,
}

#[derive(Debug)]
struct LiveRecord<K> {
    key: K,
    /// As bytes, which need no padding.
    offset: [u8; 8],
}

/// In place of an offset: the key has a newer record.
const OUTDATED: [u8; 8] = [0xff; 8];

impl<K> LiveRecord<K> {
    fn offset(&self) -> Offset {
        Offset(u64::from_ne_bytes(self.offset))
    }
}

impl<K: Eq + Hash + for<'a> From<&'a [u8]>> LiveRecords<K> {
    /// Of an empty log that begins at this offset.
    pub fn from(start: Offset) -> Self {
        let (places, first, by_key, hasher) = Default::default();
        Self { places, first, by_key, hasher, next: start }
    }

    /// The offset of the next record.
    pub fn next(&self) -> Offset {
        self.next
    }

    /// The log is needed from here on.
    pub fn needed_from(&self) -> Offset {
        self.places.front().map_or(self.next, LiveRecord::offset)
    }

    /// Where the newest record of a key is.
    pub fn offset_of(&self, key: &K) -> Option<Offset> {
        let place = |number: &u32| &self.places[number.wrapping_sub(self.first) as usize];
        let number = self.by_key.find(self.hasher.hash_one(key), |at| place(at).key == *key)?;
        Some(place(number).offset())
    }

    /// Notes that no further record lies before this offset.
    pub fn skip_to(&mut self, next: Offset) {
        self.next = self.next.max(next);
    }

    /// Notes the record at this offset, which is the newest one so far.
    pub fn note(&mut self, offset: Offset, key: &[u8], is_removed: bool) {
        self.next = offset.plus(1);
        if key.is_empty() {
            return;
        }
        let Self { places, first, by_key, hasher, .. } = self;
        let key = K::from(key);
        let hash = hasher.hash_one(&key);
        let index = |number: &u32| number.wrapping_sub(*first) as usize;
        if let Ok(known) = by_key.find_entry(hash, |at| places[index(at)].key == key) {
            places[index(&known.remove().0)].offset = OUTDATED;
        }
        if !is_removed {
            let number = first.wrapping_add(places.len() as u32);
            places.push_back(LiveRecord { key, offset: offset.0.to_ne_bytes() });
            by_key.insert_unique(hash, number, |at| hasher.hash_one(&places[index(at)].key));
        }
        self.drop_outdated();
    }

    fn drop_outdated(&mut self) {
        let Self { places, first, by_key, hasher, .. } = self;
        while places.front().is_some_and(|place| place.offset == OUTDATED) {
            places.pop_front();
            *first = first.wrapping_add(1);
        }
        // Many keys were removed, and their memory is given back.
        if places.capacity() as u64 > 8 * (places.len() as u64 + LOG_SLACK) {
            places.shrink_to(2 * places.len());
            let hash_of = |at: &u32| hasher.hash_one(&places[at.wrapping_sub(*first) as usize].key);
            by_key.shrink_to(2 * by_key.len(), hash_of);
        }
        // Rare: as a rule the leader has moved the oldest records before there are so many.
        if places.len() as u64 > by_key.len() as u64 * LOG_PER_LIVE + 2 * LOG_SLACK {
            places.retain(|place| place.offset != OUTDATED);
            (*first, *by_key) = (0, HashTable::with_capacity(places.len()));
            let hash_of = |number: &u32| hasher.hash_one(&places[*number as usize].key);
            for number in 0..places.len() as u32 {
                by_key.insert_unique(hash_of(&number), number, hash_of);
            }
        }
    }

    /// Whether the log is so long that its oldest live records are to be appended again, so that the log before
    /// the others can be removed.
    pub fn is_long(&self) -> bool {
        let live = self.by_key.len() as u64;
        self.next.0 - self.needed_from().0 > live * LOG_PER_LIVE + LOG_SLACK
    }
}

impl Change {
    /// The record that stores it.
    pub fn record(&self, at: Timestamp) -> Record {
        let (key, value) = (Some(self.key.clone().into()), self.value.clone().map(Into::into));
        Record { key, value, timestamp: at, headers: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Notes records of these keys, one after another; a key in capitals is removed.
    fn note(live: &mut LiveRecords<Box<[u8]>>, keys: &[&str]) {
        for key in keys {
            let is_removed = !key.is_empty() && key.chars().all(char::is_uppercase);
            live.note(live.next(), key.to_lowercase().as_bytes(), is_removed);
        }
    }

    #[test]
    fn the_log_is_needed_from_the_oldest_record_that_still_counts() {
        let mut live = LiveRecords::from(Offset(5));
        note(&mut live, &["a", "b", "a", ""]);
        assert_eq!((live.needed_from(), live.next()), (Offset(6), Offset(9)));
        note(&mut live, &["B"]);
        assert_eq!(live.needed_from(), Offset(7), "b is gone, and a counts from its last record");
        assert_eq!(live.offset_of(&b"a"[..].into()), Some(Offset(7)));
        note(&mut live, &["A"]);
        assert_eq!(live.needed_from(), Offset(11), "nothing is left");
        assert_eq!(live.offset_of(&b"a"[..].into()), None);
    }

    #[test]
    fn an_old_record_that_holds_a_long_log_is_to_be_moved_to_its_end() {
        let mut live = LiveRecords::from(Offset(0));
        note(&mut live, &["old"]);
        for _ in 0..LOG_SLACK {
            note(&mut live, &["busy"]);
            assert!(!live.is_long());
        }
        note(&mut live, &["busy"; 2 * LOG_PER_LIVE as usize + 1]);
        assert!(live.is_long());
        note(&mut live, &["old"]);
        assert!(!live.is_long());
    }

    #[test]
    fn it_agrees_with_a_plain_list_of_records() {
        let mut chance = duramen_model::Chance::new(3);
        let mut live = LiveRecords::<Box<[u8]>>::from(Offset(0));
        live.first = u32::MAX - 100;
        let mut plain = std::collections::BTreeMap::new();
        for offset in (0..20_000).map(Offset) {
            // Half of the keys rest for a long time, so that outdated places pile up behind them.
            let key = [chance.below(if offset.0 % 10_000 < 2_000 { 40 } else { 20 }) as u8];
            let is_removed = chance.below(3) == 0;
            live.note(offset, &key, is_removed);
            plain.remove(&key);
            if !is_removed {
                plain.insert(key, offset);
            }
            assert_eq!(live.needed_from(), plain.values().min().copied().unwrap_or(offset.next()));
            let asked = [chance.below(40) as u8];
            assert_eq!(live.offset_of(&asked[..].into()), plain.get(&asked).copied());
        }
    }
}
