//! The node-wide cache of byte ranges (parts) of tiered objects, and the queue of the parts that readers are waiting
//! for.

use crate::partition::published::Published;
use duramen_api::partition::ReadError;
use duramen_history::objects::TieredObject;
use duramen_log::cold::{ColdFileBlockIndex, ColdFileBlockRange, ColdFileReader};
use duramen_model::memory::{MemoryCharge, MemoryPool};
use duramen_model::{GroupId, Offset, Timestamp};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The number of bytes of an object that are fetched at a time. A fetch may exceed this to include a whole last block.
pub(crate) const PART_BYTES: u64 = 4 << 20;
/// The maximum total size of all cached object ranges, including those being fetched. On a small node, the cache
/// takes half of its pool instead.
const CACHE_BYTES_MAX: u64 = 64 << 20;
/// A cached range counts as at least this size against the cache's limit, which bounds the number of cached ranges.
const PART_BYTES_MIN: u64 = 256 << 10;
/// The maximum number of queued loads from the object store. A reader that finds the queue full retries later.
const WAITING_MAX: usize = 256;
/// How long a cached range is protected from eviction while it has not been read to its end. Without this protection,
/// concurrent readers would evict each other's ranges before reading them.
const EVICTION_GRACE: Duration = Duration::from_secs(1);
/// The time for which readers get the error of a failed load, before the load is retried.
const FAILURE_TTL: Duration = Duration::from_secs(1);
/// The time after which an unused object range is dropped from the cache.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// A range of a tiered object, held in memory.
#[derive(Debug)]
pub struct CachedObjectRange {
    pub index: Arc<ColdFileBlockIndex>,
    pub part: ColdFileBlockRange,
    pub reader: ColdFileReader,
}

/// A reader's request to load a range of a tiered object.
#[derive(Debug, Clone)]
pub struct ObjectRangeRequest {
    pub group: GroupId,
    pub object: TieredObject,
    pub from: Offset,
    /// The timestamp that a search by time is looking for. Blocks that hold only older records are skipped.
    pub at: Option<Timestamp>,
    /// The replica whose readers are woken when the load completes.
    pub published: Weak<Published>,
}

impl ObjectRangeRequest {
    /// Returns the offset at which to start reading. This is `from`, unless a search by time can skip older blocks.
    pub fn offset(&self, index: &ColdFileBlockIndex) -> Offset {
        self.at.map_or(self.from, |at| index.skip_older(at, self.from))
    }

    fn key(&self) -> ObjectCacheKey {
        (self.group, self.object)
    }

    fn bytes(&self) -> u64 {
        self.object.bytes.clamp(PART_BYTES_MIN, PART_BYTES)
    }
}

type ObjectCacheKey = (GroupId, TieredObject);

#[derive(Debug)]
struct ObjectCacheEntry {
    key: ObjectCacheKey,
    range: Arc<CachedObjectRange>,
    used_at: Instant,
    /// Whether the most recent reader has reached the end of this range, so that the range may be evicted.
    is_consumed: bool,
    _memory: MemoryCharge,
}

impl ObjectCacheEntry {
    fn bytes(&self) -> u64 {
        (self.range.part.bytes.end - self.range.part.bytes.start).max(PART_BYTES_MIN)
    }
}

#[derive(Debug, Default)]
struct ObjectCacheState {
    entries: Vec<ObjectCacheEntry>,
    /// The queued loads. Each object has at most one queued or running load.
    waiting: VecDeque<ObjectRangeRequest>,
    running: Vec<ObjectRangeRequest>,
    failures: VecDeque<(ObjectCacheKey, Instant, ReadError)>,
}

#[derive(Debug, Default)]
pub struct TieredObjectCache {
    memory: MemoryPool,
    content: Mutex<ObjectCacheState>,
    /// Wakes the tiering actor when a reader has queued a load.
    pub load_requested: Notify,
    /// Wakes all waiting readers when a load has completed.
    pub load_completed: Notify,
}

impl TieredObjectCache {
    pub fn new(memory: &MemoryPool) -> Self {
        Self { memory: memory.clone(), ..Self::default() }
    }

    /// Returns the cached object range for `wanted`, and the offset to start reading at. On a cache miss, requests
    /// a load from the object store and returns `None`.
    pub fn get(
        &self,
        wanted: ObjectRangeRequest,
    ) -> Result<Option<(Arc<CachedObjectRange>, Offset)>, ReadError> {
        let mut content = self.content.lock();
        let key = wanted.key();
        let now = Instant::now();
        for entry in content.entries.iter_mut().filter(|entry| entry.key == key) {
            let offset = wanted.offset(&entry.range.index);
            let cached_offsets = &entry.range.part.offsets;
            if cached_offsets.contains(&offset) || offset >= wanted.object.end {
                entry.used_at = now;
                entry.is_consumed = false;
                return Ok(Some((Arc::clone(&entry.range), offset)));
            }
        }
        content.failures.retain(|(_, at, _)| now - *at < FAILURE_TTL);
        if let Some((_, _, error)) = content.failures.iter().find(|(of, ..)| *of == key) {
            return Err(error.clone());
        }
        let is_requested = content.waiting.iter().chain(&content.running).any(|it| it.key() == key);
        if !is_requested && content.waiting.len() < WAITING_MAX {
            content.waiting.push_back(wanted);
            self.load_requested.notify_one();
        }
        Ok(None)
    }

    /// Records that a reader has reached the end of a cached range, which may now be evicted.
    pub fn mark_consumed(&self, range: &Arc<CachedObjectRange>) {
        let mut content = self.content.lock();
        let entry = content.entries.iter_mut().find(|entry| Arc::ptr_eq(&entry.range, range));
        entry.into_iter().for_each(|entry| entry.is_consumed = true);
    }

    /// Drops the cached ranges of a damaged object, so that a repaired object is fetched again.
    pub fn reject(&self, group: GroupId, object: TieredObject, error: &ReadError) {
        let mut content = self.content.lock();
        content.entries.retain(|entry| entry.key != (group, object));
        content.fail((group, object), error.clone());
    }

    /// Starts the next queued load if the cache has room for it. Returns the load, and its object's block index if that
    /// is already cached.
    pub fn begin(&self) -> Option<(ObjectRangeRequest, Option<Arc<ColdFileBlockIndex>>)> {
        let mut content = self.content.lock();
        let now = Instant::now();
        content.entries.retain(|entry| now - entry.used_at < UNUSED_MAX);
        let load = content.waiting.front()?.clone();
        let same = content.entries.iter().find(|entry| entry.key == load.key());
        let index = same.map(|entry| Arc::clone(&entry.range.index));
        let reserved =
            load.bytes() + content.running.iter().map(ObjectRangeRequest::bytes).sum::<u64>();
        let bytes_max = (self.memory.bytes_max() as u64 / 2).clamp(2 * PART_BYTES, CACHE_BYTES_MAX);
        while reserved + content.entries.iter().map(ObjectCacheEntry::bytes).sum::<u64>()
            > bytes_max
        {
            let all = content.entries.iter().enumerate();
            let free =
                all.filter(|(_, entry)| entry.is_consumed || now - entry.used_at >= EVICTION_GRACE);
            let (oldest, _) = free.min_by_key(|(_, entry)| entry.used_at)?;
            content.entries.swap_remove(oldest);
        }
        content.waiting.pop_front();
        content.running.push(load.clone());
        Some((load, index))
    }

    /// Caches the outcome of a load from the object store, and wakes the waiting readers.
    pub fn end(&self, load: &ObjectRangeRequest, outcome: Result<CachedObjectRange, ReadError>) {
        let mut content = self.content.lock();
        let key = load.key();
        content.running.retain(|running| running.key() != key);
        match outcome.map(Arc::new) {
            Ok(range) => {
                let bytes = range.part.bytes.end - range.part.bytes.start;
                content.entries.push(ObjectCacheEntry {
                    key,
                    range,
                    used_at: Instant::now(),
                    is_consumed: false,
                    _memory: self.memory.charge(bytes as usize),
                });
            }
            Err(error) => content.fail(key, error),
        }
        drop(content);
        self.load_completed.notify_waiters();
        if let Some(published) = load.published.upgrade() {
            published.readers().changed();
        }
    }

    /// Returns whether any load is queued and has not started yet.
    pub fn has_waiting(&self) -> bool {
        !self.content.lock().waiting.is_empty()
    }

    /// Forgets the running loads of an earlier incarnation of the tiering actor.
    pub fn restart(&self) {
        self.content.lock().running.clear();
    }
}

impl ObjectCacheState {
    fn fail(&mut self, key: ObjectCacheKey, error: ReadError) {
        if self.failures.len() >= WAITING_MAX {
            self.failures.pop_front();
        }
        self.failures.push_back((key, Instant::now(), error));
    }
}
