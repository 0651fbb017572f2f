//! The `ServiceStateMachine` trait: a service's state is a function of its partition's committed records. Each record holds the
//! whole state of one key, so only the newest record of each key has to be kept.

use crate::memory::{LiveRecords, RoomToGrow};
use crate::split_table::SplitTable;
use bytes::Bytes;
use duramen_hooks::knob;
use duramen_model::{Offset, Record, Timestamp};
use std::collections::VecDeque;
use std::hash::RandomState;
use std::hash::{BuildHasher, Hash};
use std::ops::Range;
use std::time::Duration;

/// The maximum ratio of records in the log to live keys. Beyond it, the oldest live records are appended again, so that
/// the beginning of the log can be deleted. A ratio of 2 would be too low. A queue that is consumed in order already
/// has one tombstone for each live message, so nearly every message would be rewritten.
const LOG_PER_LIVE: u64 = 4;
/// The number of records by which the log may exceed `LOG_PER_LIVE` times the live keys. Beyond that, the oldest live
/// records are appended again.
const LOG_SLACK: u64 = 1_000;
/// The number of entries that a compaction of [`LatestOffsetByKey`] visits for each new record.
const COMPACTION_STEP_ENTRIES: usize = 16;

/// A change to one key of a service's state, which is stored as one record. A value of `None` removes the key.
///
/// A change with an empty key is a special event that updates several other keys at once, for example to lease several
/// queue messages. Its record stays in the log for as long as the earlier records of those keys do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValueUpdate {
    pub key: Bytes,
    /// The key's encoded state.
    pub value: Option<Bytes>,
}

/// Identifies a request until its response is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PendingRequestId(pub u64);

/// The result of handling a request or a timer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateChangesAndResponses<A> {
    /// Changes to store. The service has already applied them to its in-memory state.
    pub changes: Vec<KeyValueUpdate>,
    /// Responses to this request and to earlier ones. They are sent once the changes of this step, and of all earlier
    /// steps, are committed. If the changes cannot be stored, the clients are told to retry instead.
    pub responses: Vec<(PendingRequestId, A)>,
}

impl<A> Default for StateChangesAndResponses<A> {
    fn default() -> Self {
        Self { changes: Vec::new(), responses: Vec::new() }
    }
}

/// A replicated state machine on one partition, which does no I/O. Every replica applies the log; the leader also
/// handles requests.
pub trait ServiceStateMachine: Send + Sync + 'static {
    type Request: Send + 'static;
    type Response: Send + 'static;
    /// The key of a record, as it is kept in memory.
    type Key: Eq + Hash + Send + Sync + for<'a> From<&'a [u8]> + 'static;

    /// Applies a committed record to the state. Records are applied in log order. This is not called while the replica
    /// is the leader, because a leader updates its state when it handles each request.
    fn apply(&mut self, key: &[u8], value: Option<&[u8]>);

    /// Returns the current state of a key, encoded as for a [`KeyValueUpdate`], or `None` if there is no such key. `stored`
    /// is the value of the key's newest record.
    fn encoded(&self, key: &[u8], stored: &Bytes) -> Option<Bytes>;

    /// Called when this replica becomes the leader and has applied all previously committed records. State that is not
    /// in the log (sessions, waiting requests) starts afresh.
    fn become_leader(&mut self, now: MonotonicAndWallTime);

    /// Panics unless `successor`, which has applied this leader's records and become the leader, has all the state that
    /// must survive a failover. Only tests call this; see [`crate::replay_check`].
    fn assert_restored_by(&self, _successor: Self)
    where
        Self: Sized,
    {
    }

    /// Estimates the memory that the state takes. This is called after every round, so it must not visit the state.
    fn memory_bytes(&self, live: LiveRecords) -> usize {
        live.decoded_bytes()
    }

    /// Tells the leader, before each round, whether its state may grow. A service whose own limits keep it small can
    /// ignore this.
    fn set_room(&mut self, _room: RoomToGrow) {}

    /// Handles a request. The service may defer the response until it handles a later request or timer.
    fn handle(
        &mut self,
        ticket: PendingRequestId,
        request: Self::Request,
        now: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<Self::Response>;

    /// Returns the monotonic time at which [`ServiceStateMachine::tick`] is next needed, or `None` if it is not needed before the
    /// next request.
    fn next_tick(&self) -> Option<Duration>;

    /// Performs the work that is due at `now`.
    fn tick(&mut self, now: MonotonicAndWallTime) -> StateChangesAndResponses<Self::Response>;

    /// Returns a request's name and subject for `duramen tap`, or `None` for a request that only polls.
    fn describe(_request: &Self::Request) -> Option<(&'static str, &str)> {
        Some(("Request", ""))
    }

    /// Returns whether a response is only a hint, such as one for a task on this node. A hint may be sent without first
    /// confirming leadership with a majority. Otherwise, a polling task would keep the partition's Raft group from ever
    /// becoming idle.
    fn is_hint(_response: &Self::Response) -> bool {
        false
    }

    /// Undoes the effects of a response that was not delivered because its client had stopped waiting.
    fn undo_undelivered(
        &mut self,
        _response: Self::Response,
        _now: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<Self::Response> {
        StateChangesAndResponses::default()
    }
}

/// The monotonic and wall-clock time at which a request or timer is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MonotonicAndWallTime {
    /// Monotonic time of this node, for sessions and timeouts.
    pub monotonic: Duration,
    /// The wall-clock time, for stored timestamps.
    pub wall: Timestamp,
}

/// Tracks the offset of each key's newest record, and therefore how much of the log is still needed.
#[derive(Debug)]
pub(crate) struct LatestOffsetByKey<K> {
    /// The tracked records in offset order. The first entry is always live. Entries for superseded records are removed
    /// lazily, when they reach the front or become too numerous.
    records: VecDeque<KeyOffsetEntry<K>>,
    /// The sequence number of the first entry in `records`. Sequence numbers wrap around.
    first: u32,
    /// A hash table that maps each key to the sequence number of its newest entry in `records`.
    by_key: SplitTable<u32>,
    hasher: RandomState,
    /// While `records` is being compacted, the indexes of the outdated entries that lie between the compacted entries
    /// and those that have yet to be visited.
    gap: Option<Range<usize>>,
    next: Offset,
    /// The stored size of the live records.
    bytes: usize,
}

#[derive(Debug)]
struct KeyOffsetEntry<K> {
    key: K,
    /// The offset, stored as bytes to avoid alignment padding.
    offset: [u8; 8],
    /// The size of the record's key and value.
    bytes: u32,
}

/// The sentinel offset of a record whose key has a newer record.
const OUTDATED: [u8; 8] = [0xff; 8];

impl<K> KeyOffsetEntry<K> {
    fn offset(&self) -> Offset {
        Offset(u64::from_ne_bytes(self.offset))
    }
}

impl<K: Eq + Hash + for<'a> From<&'a [u8]>> LatestOffsetByKey<K> {
    /// Creates the tracker for an empty log that begins at `start`.
    pub fn from(start: Offset) -> Self {
        let (records, first, by_key, hasher) = Default::default();
        Self { records, first, by_key, hasher, gap: None, next: start, bytes: 0 }
    }

    pub fn live_records(&self) -> LiveRecords {
        LiveRecords { count: self.by_key.len(), bytes: self.bytes }
    }

    /// Returns the offset of the next record.
    pub fn next(&self) -> Offset {
        self.next
    }

    /// Returns the offset of the oldest record that is still needed to rebuild the service's state.
    pub fn needed_from(&self) -> Offset {
        self.records.front().map_or(self.next, KeyOffsetEntry::offset)
    }

    /// Returns the offset of a key's newest record.
    pub fn offset_of(&self, key: &K) -> Option<Offset> {
        let place = |number: &u32| &self.records[number.wrapping_sub(self.first) as usize];
        let number = self.by_key.find(self.hasher.hash_one(key), |at| place(at).key == *key)?;
        Some(place(number).offset())
    }

    /// Advances to the offset `next`, skipping a range of offsets that hold no records.
    pub fn skip_to(&mut self, next: Offset) {
        self.next = self.next.max(next);
    }

    /// Tracks the record at `offset`, which must be the newest so far.
    pub fn track_record(&mut self, offset: Offset, key: &[u8], value: Option<&[u8]>) {
        self.next = offset.plus(1);
        if key.is_empty() {
            return;
        }
        let Self { records, first, by_key, hasher, bytes: live_bytes, .. } = self;
        let record_bytes = value.map(|value| (key.len() + value.len()) as u32);
        let key = K::from(key);
        let hash = hasher.hash_one(&key);
        let index = |number: &u32| number.wrapping_sub(*first) as usize;
        let hash_of = |at: &u32| hasher.hash_one(&records[index(at)].key);
        if let Some(number) = by_key.remove(hash, |at| records[index(at)].key == key, hash_of) {
            let outdated = &mut records[index(&number)];
            outdated.offset = OUTDATED;
            *live_bytes -= outdated.bytes as usize;
        }
        if let Some(bytes) = record_bytes {
            *live_bytes += bytes as usize;
            let number = first.wrapping_add(records.len() as u32);
            records.push_back(KeyOffsetEntry { key, offset: offset.0.to_ne_bytes(), bytes });
            by_key.insert_unique(hash, number, |at| hasher.hash_one(&records[index(at)].key));
        }
        self.drop_outdated();
        self.compact();
    }

    fn drop_outdated(&mut self) {
        let Self { records, first, gap, .. } = self;
        while records.front().is_some_and(|place| place.offset == OUTDATED) {
            records.pop_front();
            *first = first.wrapping_add(1);
            if let Some(gap) = gap.as_mut() {
                *gap = gap.start.saturating_sub(1)..gap.end.saturating_sub(1);
            }
        }
        // Release memory after many keys have been removed.
        if records.capacity() as u64 > 8 * (records.len() as u64 + LOG_SLACK) {
            records.shrink_to(2 * records.len());
        }
    }

    /// Performs one step of a compaction, which moves the live entries to the front and then drops the others. One
    /// begins when too many outdated entries have accumulated. This is rare, because the leader normally rewrites the
    /// oldest live records before that happens.
    fn compact(&mut self) {
        let Self { records, first, by_key, hasher, gap, .. } = self;
        let is_due = records.len() as u64 > by_key.len() as u64 * LOG_PER_LIVE + 2 * LOG_SLACK;
        if gap.is_none() && !is_due {
            return;
        }
        let Range { start: mut free, end: unvisited } = gap.take().unwrap_or_default();
        let end = records.len().min(unvisited + COMPACTION_STEP_ENTRIES);
        let number_of = |index: usize| first.wrapping_add(index as u32);
        for index in unvisited..end {
            if records[index].offset == OUTDATED {
                continue;
            }
            let hash = hasher.hash_one(&records[index].key);
            if let Some(number) = by_key.find_mut(hash, |at| *at == number_of(index)) {
                *number = number_of(free);
            }
            records.swap(free, index);
            free += 1;
        }
        if end == records.len() {
            records.truncate(free);
        } else {
            *gap = Some(free..end);
        }
    }

    /// Returns whether the log is so long that its oldest live records should be appended again, so that its start can
    /// be removed.
    pub fn needs_rewrite(&self) -> bool {
        let live = self.by_key.len() as u64;
        let slack = knob!("services.log-slack", LOG_SLACK, [0, 4, 20]);
        self.next.0 - self.needed_from().0 > live * LOG_PER_LIVE + slack
    }
}

impl KeyValueUpdate {
    /// Returns the record that stores this change.
    pub fn record(&self, at: Timestamp) -> Record {
        let key = Some(self.key.clone().into());
        let value = self.value.clone().map(Into::into);
        Record { key, value, timestamp: at, headers: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tracks one record for each key, in order. An upper-case key stands for a removal.
    fn note(live: &mut LatestOffsetByKey<Box<[u8]>>, keys: &[&str]) {
        for key in keys {
            let is_removed = !key.is_empty() && key.chars().all(char::is_uppercase);
            live.track_record(
                live.next(),
                key.to_lowercase().as_bytes(),
                (!is_removed).then_some(&b"v"[..]),
            );
        }
    }

    #[test]
    fn the_log_is_needed_from_the_oldest_record_that_still_counts() {
        let mut live = LatestOffsetByKey::from(Offset(5));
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
        let mut live = LatestOffsetByKey::from(Offset(0));
        note(&mut live, &["old"]);
        for _ in 0..LOG_SLACK {
            note(&mut live, &["busy"]);
            assert!(!live.needs_rewrite());
        }
        note(&mut live, &["busy"; 2 * LOG_PER_LIVE as usize + 1]);
        assert!(live.needs_rewrite());
        note(&mut live, &["old"]);
        assert!(!live.needs_rewrite());
    }

    #[test]
    fn outdated_entries_behind_an_old_record_are_dropped_in_small_steps() {
        const KEYS: u64 = 2_000;
        let key = |number: u64| Box::<[u8]>::from(number.to_be_bytes());
        let mut chance = duramen_model::Chance::new(5);
        let mut live = LatestOffsetByKey::<Box<[u8]>>::from(Offset(0));
        let mut offsets = std::collections::BTreeMap::new();
        let mut compaction_steps = 0;
        for offset in 0..40_000_u64 {
            // The two oldest keys hold the front. The first is written again in the middle of a compaction.
            let number = match offset {
                0 | 1 => offset,
                _ if compaction_steps == 100 => 0,
                _ => 2 + chance.below(KEYS),
            };
            let visited = live.gap.as_ref().map_or(0, |gap| gap.end);
            live.track_record(Offset(offset), &key(number), Some(&b"v"[..]));
            offsets.insert(number, Offset(offset));
            if let Some(gap) = &live.gap {
                assert!(gap.end <= visited + COMPACTION_STEP_ENTRIES);
                compaction_steps += 1;
            }
            assert!(live.records.len() as u64 <= 6 * KEYS);
            let queried = chance.below(KEYS);
            assert_eq!(live.offset_of(&key(queried)), offsets.get(&queried).copied());
        }
        assert!(compaction_steps > 1_000, "{compaction_steps}");
        assert_eq!(live.needed_from(), Offset(1));
    }

    #[test]
    fn it_agrees_with_a_plain_list_of_records() {
        let mut rng = duramen_model::Chance::new(3);
        let mut live = LatestOffsetByKey::<Box<[u8]>>::from(Offset(0));
        live.first = u32::MAX - 100;
        let mut plain = std::collections::BTreeMap::new();
        for offset in (0..20_000).map(Offset) {
            // Half of the keys stay unchanged for a long time, so that outdated entries pile up behind them.
            let key = [rng.below(if offset.0 % 10_000 < 2_000 { 40 } else { 20 }) as u8];
            let is_removed = rng.below(3) == 0;
            live.track_record(offset, &key, (!is_removed).then_some(&b"v"[..]));
            plain.remove(&key);
            if !is_removed {
                plain.insert(key, offset);
            }
            assert_eq!(live.needed_from(), plain.values().min().copied().unwrap_or(offset.next()));
            assert_eq!(live.live_records().bytes, 2 * plain.len());
            let queried = [rng.below(40) as u8];
            assert_eq!(live.offset_of(&queried[..].into()), plain.get(&queried).copied());
        }
    }
}
