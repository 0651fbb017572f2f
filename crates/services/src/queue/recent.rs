//! A cache of recently enqueued or read messages in their stored form, so that most deliveries need not read the log.

use crate::split_table::SplitMap;
use bytes::Bytes;
use duramen_api::queue::TimeOrderedUniqueId;
use duramen_model::memory::{MemoryCharge, MemoryPool};
use std::collections::VecDeque;

/// The capacity of the cache, in bytes.
const BYTES_MAX: usize = 8 << 20;
/// The approximate memory of a message's entries in the map and in the eviction queue.
const ENTRY_BYTES: usize = 80;
/// The charge changes in steps of this size, so that most messages do not write to the pool's shared counter.
const CHARGE_STEP_BYTES: usize = 16 << 10;
/// Limits the stale ids that removed messages leave behind in the eviction queue. The queue may hold this many stale
/// ids, plus one for each cached message.
const STALE_IDS_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub struct RecentMessageCache {
    messages: SplitMap<TimeOrderedUniqueId, Bytes>,
    order: VecDeque<TimeOrderedUniqueId>,
    bytes: usize,
    bytes_min: usize,
    memory: MemoryCharge,
}

impl RecentMessageCache {
    /// Creates a cache that takes at most a quarter of the free bytes of `pool`, but may always take `bytes_min`.
    pub fn new(pool: &MemoryPool, bytes_min: usize) -> Self {
        Self { bytes_min, memory: pool.charge(0), ..Self::default() }
    }

    /// Adds a copy of a message, evicting the oldest ones if there is no room. A shared slice would keep its whole
    /// request or read in memory, without being counted.
    pub fn add(&mut self, id: TimeOrderedUniqueId, message: &[u8]) {
        self.take(id);
        self.bytes += message.len();
        self.messages.insert(id, Bytes::copy_from_slice(message));
        self.order.push_back(id);
        self.update_charge();
        while self.is_too_large() || self.order.len() > 2 * self.messages.len() + STALE_IDS_MAX {
            let Some(oldest) = self.order.pop_front() else { break };
            self.take(oldest);
        }
    }

    /// Removes a message from the cache, and returns it.
    pub fn take(&mut self, id: TimeOrderedUniqueId) -> Option<Bytes> {
        let message = self.messages.remove(&id)?;
        self.bytes -= message.len();
        self.update_charge();
        Some(message)
    }

    fn is_too_large(&self) -> bool {
        let share_bytes = self.memory.pool().free_bytes() / 4;
        self.bytes > BYTES_MAX || self.memory.bytes() > share_bytes.max(self.bytes_min)
    }

    fn update_charge(&mut self) {
        let bytes = self.bytes + self.messages.len() * ENTRY_BYTES;
        self.memory.resize(bytes - bytes % CHARGE_STEP_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u32) -> TimeOrderedUniqueId {
        let mut id = [0; 12];
        id[..4].copy_from_slice(&number.to_be_bytes());
        TimeOrderedUniqueId(id)
    }

    #[test]
    fn a_message_does_not_keep_its_buffer_alive() {
        let buffer = Bytes::from(vec![0; 1_000]);
        let mut recent = RecentMessageCache::default();
        recent.add(id(1), &buffer.slice(..10));
        assert!(buffer.is_unique());
    }

    #[test]
    fn the_caches_of_many_shards_stay_within_their_pool() {
        let pool = MemoryPool::new(1 << 20);
        let message = Bytes::from(vec![0; 50_000]);
        let mut caches: Vec<_> = (0..20).map(|_| RecentMessageCache::new(&pool, 0)).collect();
        for cache in &mut caches {
            (0..20).for_each(|number| cache.add(id(number), &message));
        }
        let bytes: usize = caches.iter().map(|cache| cache.bytes).sum();
        assert!((500_000..1 << 20).contains(&bytes), "{bytes}");
    }

    #[test]
    fn the_oldest_messages_go_when_there_is_no_room() {
        let mut recent = RecentMessageCache::default();
        let message = Bytes::from(vec![0; BYTES_MAX / 4]);
        (0..5).for_each(|number| recent.add(id(number), &message));
        assert!(recent.take(id(0)).is_none() && recent.take(id(1)).is_some());
        recent.add(id(5), &message);
        assert!(recent.take(id(2)).is_some());
    }

    #[test]
    fn messages_that_were_delivered_leave_nothing_behind() {
        let mut recent = RecentMessageCache::default();
        for number in 0..100_000 {
            recent.add(id(number), b"x");
            assert!(recent.take(id(number)).is_some());
        }
        assert!(recent.order.len() <= STALE_IDS_MAX + 2 && recent.bytes == 0);
    }
}
