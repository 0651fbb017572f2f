//! Caches a replica's newest entries in memory. The leader can thus send them to peers before they are on its own disk,
//! and does not have to read them back. Older entries are read from the log.

use bytes::Bytes;
use duramen_log::{EntryPayload, LogView};
use duramen_model::memory::{MemoryCharge, MemoryPool};
use duramen_model::{PeerEntry, PeerPayload, RaftIndex, Term};
use duramen_raft::RaftEntrySizeLookup;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

/// A cache of the newest contiguous Raft entries. No entry is evicted before it has been written to the log.
#[derive(Debug)]
pub struct RecentRaftEntryCache {
    entries: VecDeque<CachedRaftEntry>,
    bytes: u64,
    /// The cache size above which entries are evicted, provided that they have been written to the log.
    bytes_max: u64,
    /// The index of the newest Raft entry that has been written to the log.
    persisted: RaftIndex,
}

#[derive(Debug)]
struct CachedRaftEntry {
    index: RaftIndex,
    term: Term,
    payload: EntryPayload,
    bytes: u64,
    memory: MemoryCharge,
    _unwritten: Option<MemoryCharge>,
}

impl RecentRaftEntryCache {
    /// Creates an empty cache. `persisted` is the index of the newest Raft entry that has been written to the log.
    pub fn new(bytes_max: u64, persisted: RaftIndex) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, bytes_max, persisted }
    }

    /// Appends an entry, replacing any entries with the same or a higher index. The entry is charged to `pool`, and on a
    /// follower also to `unwritten`.
    pub fn push(
        &mut self,
        index: RaftIndex,
        term: Term,
        payload: EntryPayload,
        pool: &MemoryPool,
        unwritten: Option<&MemoryPool>,
    ) {
        self.truncate_from(index);
        if self.entries.back().is_some_and(|last| last.index.next() != index) {
            self.clear(); // after a log reset, the new entry does not follow the cached entries
        }
        let bytes = payload.len_bytes();
        self.bytes += bytes;
        let memory = pool.charge(bytes as usize);
        let _unwritten = unwritten.map(|part| part.charge(bytes as usize));
        self.entries.push_back(CachedRaftEntry { index, term, payload, bytes, memory, _unwritten });
    }

    /// Forgets entries from `index` on.
    pub fn truncate_from(&mut self, index: RaftIndex) {
        while self.entries.back().is_some_and(|last| last.index >= index) {
            self.bytes -= self.entries.pop_back().map_or(0, |entry| entry.bytes);
        }
        self.persisted = self.persisted.min(RaftIndex(index.0.saturating_sub(1)));
    }

    pub fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    /// Evicts the entries below index `needed`, and further ones while the cache is too large. `upto` is the newest
    /// persisted index. Entries that are not persisted are never evicted.
    pub fn evict_persisted(&mut self, upto: RaftIndex, needed: RaftIndex) {
        self.persisted = self.persisted.max(upto);
        while let Some(first) = self.entries.front() {
            // Take at most a quarter of the free bytes, so that any number of leaders fit into the pool.
            let share_bytes = first.memory.pool().free_bytes() as u64 / 4;
            let is_spare = first.index < needed || self.bytes > self.bytes_max.min(share_bytes);
            if first.index > self.persisted || !is_spare {
                break;
            }
            self.bytes -= first.bytes;
            self.entries.pop_front();
        }
    }

    /// Returns the size of the cached entries.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Frees unused memory.
    pub fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }

    fn position_of(&self, index: RaftIndex) -> Option<usize> {
        let first = self.entries.front()?.index;
        let place = index.0.checked_sub(first.0)?;
        usize::try_from(place).ok().filter(|place| *place < self.entries.len())
    }

    /// Fills in the payload of `entry` from the cache. Returns `false` if the payload must be read from the log.
    pub fn attach_payload(&self, entry: &mut PeerEntry) -> bool {
        let Some(newest) = self.position_of(entry.index).and_then(|place| self.entries.get(place))
        else {
            return false;
        };
        if newest.term != entry.term {
            return false; // the entry was replaced, so the receiver will reject the whole message
        }
        entry.payload = to_peer(&newest.payload);
        true
    }

    fn fit(&self, low: RaftIndex, high: RaftIndex, bytes_max: u64) -> Option<u64> {
        let place = self.position_of(low)?;
        let mut left = bytes_max;
        let entries = self.entries.range(place..).take_while(|entry| entry.index < high);
        let fitting = entries.take_while(|entry| {
            let fits = entry.bytes <= left;
            left = left.saturating_sub(entry.bytes);
            fits
        });
        Some((fitting.count() as u64).max(1))
    }

    /// Returns the index of the first entry in memory.
    fn first(&self) -> Option<RaftIndex> {
        self.entries.front().map(|entry| entry.index)
    }
}

/// Converts an entry's payload to its wire form.
fn to_peer(payload: &EntryPayload) -> PeerPayload {
    match payload {
        EntryPayload::Data(groups) => {
            PeerPayload::Data(groups.iter().map(|group| group.bytes().clone()).collect())
        }
        EntryPayload::Internal(bytes) => PeerPayload::Internal(Bytes::clone(bytes)),
    }
}

/// Provides the sizes of entries, from memory if possible, and otherwise from the log's index.
pub struct CacheOrLogEntrySizeLookup {
    tail: Rc<RefCell<RecentRaftEntryCache>>,
    log: Arc<LogView>,
}

impl CacheOrLogEntrySizeLookup {
    pub fn new(tail: Rc<RefCell<RecentRaftEntryCache>>, log: Arc<LogView>) -> Self {
        Self { tail, log }
    }
}

impl fmt::Debug for CacheOrLogEntrySizeLookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CacheOrLogEntrySizeLookup")
    }
}

impl RaftEntrySizeLookup for CacheOrLogEntrySizeLookup {
    fn count_fitting(&self, low: RaftIndex, high: RaftIndex, bytes_max: u64) -> u64 {
        let tail = self.tail.borrow();
        tail.fit(low, high, bytes_max).unwrap_or_else(|| {
            let upto = tail.first().map_or(high, |first| first.min(high));
            self.log.fit(low, upto, bytes_max)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn internal(bytes: usize) -> EntryPayload {
        EntryPayload::Internal(Bytes::from(vec![1; bytes]))
    }

    fn filled(tail: &RecentRaftEntryCache, index: u64, term: u64) -> Option<u64> {
        let payload = PeerPayload::Stored;
        let mut entry = PeerEntry { term: Term(term), index: RaftIndex(index), payload };
        tail.attach_payload(&mut entry).then(|| entry.payload.len_bytes())
    }

    #[test]
    fn written_entries_leave_when_the_pool_is_short() {
        let pool = MemoryPool::new(60);
        let mut tail = RecentRaftEntryCache::new(1000, RaftIndex(0));
        for index in 1..=5 {
            tail.push(RaftIndex(index), Term(1), internal(10), &pool, None);
        }
        tail.evict_persisted(RaftIndex(5), RaftIndex(0));
        assert_eq!((tail.first(), pool.used_bytes()), (Some(RaftIndex(5)), 10));
    }

    #[test]
    fn what_is_not_in_the_log_stays_however_large() {
        let mut tail = RecentRaftEntryCache::new(10, RaftIndex(4));
        for index in 5..9 {
            tail.push(RaftIndex(index), Term(1), internal(8), &MemoryPool::default(), None);
        }
        tail.evict_persisted(RaftIndex(6), RaftIndex(0));
        assert_eq!(filled(&tail, 6, 1), None, "in the log, and over the limit");
        assert_eq!((filled(&tail, 7, 1), filled(&tail, 8, 1)), (Some(8), Some(8)));
        tail.evict_persisted(RaftIndex(8), RaftIndex(9));
        assert_eq!(filled(&tail, 8, 1), None, "every peer has it");
    }

    #[test]
    fn an_entry_that_was_replaced_is_not_sent_in_its_place() {
        let mut tail = RecentRaftEntryCache::new(1000, RaftIndex(0));
        for index in 1..4 {
            tail.push(RaftIndex(index), Term(1), internal(2), &MemoryPool::default(), None);
        }
        tail.push(RaftIndex(2), Term(2), internal(5), &MemoryPool::default(), None);
        assert_eq!(filled(&tail, 2, 1), None);
        assert_eq!(filled(&tail, 2, 2), Some(5));
        assert_eq!(filled(&tail, 3, 1), None);
        assert_eq!(filled(&tail, 1, 1), Some(2));
    }

    #[test]
    fn messages_keep_to_their_bytes_and_carry_at_least_one_entry() {
        let mut tail = RecentRaftEntryCache::new(1000, RaftIndex(0));
        for index in 1..6 {
            tail.push(RaftIndex(index), Term(1), internal(10), &MemoryPool::default(), None);
        }
        let fit = |low, high, bytes| tail.fit(RaftIndex(low), RaftIndex(high), bytes);
        assert_eq!(fit(1, 6, 25), Some(2));
        assert_eq!(fit(1, 6, 1), Some(1));
        assert_eq!(fit(4, 6, 1000), Some(2));
        assert_eq!(fit(6, 7, 1000), None);
    }
}
