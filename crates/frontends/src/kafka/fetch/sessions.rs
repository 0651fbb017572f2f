//! Fetch sessions (KIP-227), and the limits on the state that connections cache between fetches.
//!
//! Each connection has at most one session, which no other connection can use. If a client fetches many partitions
//! without a session, the node caches its partition list anyway, in order to read only the partitions that have changed
//! since the client's last request.

use super::listing::FetchPartitionList;
use super::request::{FetchRequest, NO_SESSION, OPENING_EPOCH, TopicNameOrId};
use crate::kafka::errors::Code;
use duramen_hooks::{coverage_point, knob};
use duramen_model::memory::{MemoryCharge, MemoryPool};
use duramen_observe::metrics::{FetchMetrics, Metrics};
use parking_lot::Mutex;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of partitions in the cached fetch state of all connections.
const CACHED_PARTITIONS_MAX: usize = 250_000;
/// The approximate memory that a cached partition takes.
const PARTITION_BYTES: usize = 400;
/// The cached fetch state may use the node's pool for caches divided by this number.
const POOL_DIVISOR: usize = 4;
/// The maximum number of partitions in a session, which is as many as a request can list.
const SESSION_PARTITIONS_MAX: usize = 32_768;
/// The maximum length of a topic name. A request with a longer name is not cached.
const NAME_BYTES_MAX: usize = 255;
/// A request without a fetch session is cached only if it has at least this many partitions. With fewer, reading all of
/// them for each request is as cheap as caching.
const CACHED_PARTITIONS_MIN: usize = 16;
/// The idle time after which a cached fetch is evicted if another connection needs the room.
pub const IDLE_MAX: Duration = Duration::from_secs(120);
/// The minimum interval between eviction scans of a full cache.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// A connection's cached fetch and the time of its last use. Only eviction contends for the lock.
type IdleFetchSlot = Mutex<Option<(KafkaFetchState, Instant)>>;

/// Limits the fetch state cached by all connections of a node.
#[derive(Debug)]
pub struct FetchSessionCache {
    budget: Arc<FetchSessionCacheBudget>,
    connections: Mutex<IdleFetchSessions>,
}

#[derive(Debug)]
struct FetchSessionCacheBudget {
    free: AtomicUsize,
    pool: MemoryPool,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct IdleFetchSessions {
    idle: Vec<Weak<IdleFetchSlot>>,
    next_eviction: Option<Instant>,
}

/// One connection's share of the fetch cache budget, counted in partitions. The share is released on drop.
#[derive(Debug)]
struct FetchSessionCacheReservation {
    budget: Arc<FetchSessionCacheBudget>,
    partitions: usize,
    memory: MemoryCharge,
}

/// The fetch state cached for one connection.
#[derive(Debug, Default)]
pub struct ConnectionFetchSessionCache(Option<Arc<IdleFetchSlot>>);

/// The state of a Kafka fetch: its partitions, and its fetch session if it has one.
#[derive(Debug)]
pub struct KafkaFetchState {
    pub partition_list: FetchPartitionList,
    /// Whether this is a full fetch, whose response lists all partitions, rather than an incremental one.
    pub is_full: bool,
    session: Option<FetchSession>,
    /// This fetch's share of the cache's capacity, or `None` if its state will not be cached for the next request.
    charge: Option<FetchSessionCacheReservation>,
}

#[derive(Debug)]
struct FetchSession {
    id: i32,
    /// The epoch expected in the next request.
    epoch: i32,
    has_ids: bool,
    principal: Option<Arc<str>>,
    budget: Arc<FetchSessionCacheBudget>,
}

impl FetchSessionCache {
    pub fn new(pool: &MemoryPool, metrics: Arc<Metrics>) -> Self {
        let partitions = knob!("fetch.cached-partitions", CACHED_PARTITIONS_MAX, [2, 8]);
        let partitions = partitions.min(pool.bytes_max() / POOL_DIVISOR / PARTITION_BYTES);
        let budget = Arc::new(FetchSessionCacheBudget {
            free: AtomicUsize::new(partitions),
            pool: pool.clone(),
            metrics,
        });
        Self { budget, connections: Mutex::default() }
    }

    pub(super) fn metrics(&self) -> &FetchMetrics {
        &self.budget.metrics.fetches
    }

    /// Grows a connection's share of the cache budget to `partitions`, evicting idle fetches if necessary. Returns
    /// whether there was room.
    fn raise(
        &self,
        charge: &mut FetchSessionCacheReservation,
        partitions: usize,
        now: Instant,
    ) -> bool {
        partitions <= SESSION_PARTITIONS_MAX
            && (charge.raise(partitions) || self.evict(now) && charge.raise(partitions))
    }

    /// Evicts the cached fetch state that has been unused for too long. Returns whether anything was evicted.
    fn evict(&self, now: Instant) -> bool {
        let idle: Vec<Arc<IdleFetchSlot>> = {
            let mut connections = self.connections.lock();
            if connections.next_eviction.is_some_and(|next| now < next) {
                return false;
            }
            connections.next_eviction = Some(now + EVICTION_INTERVAL);
            connections.idle.iter().filter_map(Weak::upgrade).collect()
        };
        let idle_max = knob!("fetch.session-idle", IDLE_MAX, [Duration::from_millis(200)]);
        let evict =
            |idle: &Arc<IdleFetchSlot>| idle.lock().take_if(|(_, used)| *used + idle_max <= now);
        let evicted = idle.iter().filter_map(evict).count();
        coverage_point!("fetch.session-evicted", evicted > 0);
        self.metrics().evictions.add(evicted as u64);
        evicted > 0
    }

    fn register(&self) -> Arc<IdleFetchSlot> {
        let new = Arc::default();
        let idle = &mut self.connections.lock().idle;
        if idle.len() == idle.capacity() {
            idle.retain(|known| known.strong_count() > 0);
            idle.reserve(idle.len());
        }
        idle.push(Arc::downgrade(&new));
        new
    }
}

impl FetchSessionCacheReservation {
    fn raise(&mut self, partitions: usize) -> bool {
        let more = partitions.saturating_sub(self.partitions);
        if more == 0 {
            return true;
        }
        let take = |free: usize| free.checked_sub(more);
        if self.budget.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            return false;
        }
        self.budget.metrics.fetches.partitions_kept.add(more as u64);
        self.partitions = partitions;
        self.memory.resize(partitions * PARTITION_BYTES);
        true
    }
}

impl Drop for FetchSessionCacheReservation {
    fn drop(&mut self) {
        self.budget.free.fetch_add(self.partitions, Ordering::Relaxed);
        self.budget.metrics.fetches.partitions_released.add(self.partitions as u64);
    }
}

impl FetchSession {
    fn open(cache: &FetchSessionCache, has_ids: bool, principal: Option<Arc<str>>) -> Self {
        cache.metrics().sessions_opened.one();
        // The id is random, so that a session of an earlier connection is not mistaken for this one.
        let id = (RandomState::new().hash_one(0) % i32::MAX as u64) as i32 + 1;
        Self { id, epoch: 1, has_ids, principal, budget: Arc::clone(&cache.budget) }
    }
}

impl Drop for FetchSession {
    fn drop(&mut self) {
        self.budget.metrics.fetches.sessions_closed.one();
    }
}

impl KafkaFetchState {
    /// Returns the session id for the response.
    pub fn session_id(&self) -> i32 {
        self.session.as_ref().map_or(NO_SESSION, |session| session.id)
    }

    fn for_one_request(request: &FetchRequest) -> Self {
        let listing = FetchPartitionList::for_one_request(&request.topics);
        Self { partition_list: listing, is_full: true, session: None, charge: None }
    }

    /// Checks that an incremental request is the next one of this session.
    fn check(&self, request: &FetchRequest, principal: &Option<Arc<str>>) -> Result<(), Code> {
        let is_meant =
            |it: &&FetchSession| it.id == request.session_id && it.principal == *principal;
        match self.session.as_ref().filter(is_meant) {
            None => Err(Code::FetchSessionIdNotFound),
            Some(it) if it.epoch != request.session_epoch => Err(Code::InvalidFetchSessionEpoch),
            Some(it) if it.has_ids != request.has_ids => Err(Code::FetchSessionTopicIdError),
            Some(_) => Ok(()),
        }
    }
}

impl ConnectionFetchSessionCache {
    /// Begins a request from `principal`, and returns the partitions to fetch.
    ///
    /// # Errors
    /// Fails if an incremental request does not match the connection's fetch session. The client then falls back to a
    /// full fetch.
    pub(super) fn begin(
        &self,
        cache: &FetchSessionCache,
        request: &FetchRequest,
        principal: &Option<Arc<str>>,
        now: Instant,
    ) -> Result<KafkaFetchState, Code> {
        if request.is_full() {
            return Ok(self.begin_full(cache, request, principal, now));
        }
        let begun = self.begin_incremental(cache, request, principal, now);
        coverage_point!("fetch.incremental-fetch-rejected", begun.is_err());
        begun.inspect_err(|_| cache.metrics().session_errors.one())
    }

    fn begin_full(
        &self,
        cache: &FetchSessionCache,
        request: &FetchRequest,
        principal: &Option<Arc<str>>,
        now: Instant,
    ) -> KafkaFetchState {
        let opens = request.session_epoch == OPENING_EPOCH;
        let count = request.partitions();
        let old = match &self.0 {
            None => None,
            Some(idle) => {
                let mut idle = idle.lock();
                let id = idle.as_ref().map_or(NO_SESSION, |(old, _)| old.session_id());
                if !opens && id != NO_SESSION && id != request.session_id {
                    // The request does not belong to the session, which is left unchanged.
                    return KafkaFetchState::for_one_request(request);
                }
                idle.take()
            }
        };
        let partitions_min = knob!("fetch.cached-partitions-min", CACHED_PARTITIONS_MIN, [1, 2]);
        if count < (if opens { 1 } else { partitions_min }) || has_long_name(request) {
            return KafkaFetchState::for_one_request(request);
        }
        // Do not reuse the cached partition list if most of its slots would be empty, so that its memory is released.
        let old = old.filter(|(old, _)| old.partition_list.capacity() <= 2 * count);
        let (mut listing, charge) =
            old.map(|(old, _)| (old.partition_list, old.charge)).unwrap_or_default();
        let mut charge = charge.unwrap_or_else(|| FetchSessionCacheReservation {
            budget: Arc::clone(&cache.budget),
            partitions: 0,
            memory: cache.budget.pool.charge(0),
        });
        if cache.raise(&mut charge, count, now) {
            listing.replace(&request.topics);
            if cache.raise(&mut charge, listing.capacity(), now) {
                let session =
                    opens.then(|| FetchSession::open(cache, request.has_ids, principal.clone()));
                return KafkaFetchState {
                    partition_list: listing,
                    is_full: true,
                    session,
                    charge: Some(charge),
                };
            }
        }
        cache.metrics().not_kept.one();
        KafkaFetchState::for_one_request(request)
    }

    fn begin_incremental(
        &self,
        cache: &FetchSessionCache,
        request: &FetchRequest,
        principal: &Option<Arc<str>>,
        now: Instant,
    ) -> Result<KafkaFetchState, Code> {
        let unknown = Code::FetchSessionIdNotFound;
        let (mut fetch, _) = {
            let mut idle = self.0.as_ref().ok_or(unknown)?.lock();
            idle.as_ref().ok_or(unknown)?.0.check(request, principal)?;
            idle.take().ok_or(unknown)?
        };
        fetch.partition_list.update(&request.topics, &request.forgotten);
        if fetch.partition_list.is_empty() {
            return Ok(KafkaFetchState { session: None, charge: None, ..fetch });
        }
        let capacity = fetch.partition_list.capacity();
        let charge = fetch.charge.as_mut().ok_or(unknown)?;
        if has_long_name(request) || !cache.raise(charge, capacity, now) {
            return Err(unknown);
        }
        if let Some(session) = &mut fetch.session {
            session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        }
        Ok(KafkaFetchState { is_full: false, ..fetch })
    }

    /// Caches the partitions of a completed request for the next one, if there is room for them.
    pub(super) fn end(&mut self, cache: &FetchSessionCache, mut fetch: KafkaFetchState) {
        if fetch.charge.is_some() {
            fetch.partition_list.end();
            *self.0.get_or_insert_with(|| cache.register()).lock() = Some((fetch, Instant::now()));
        }
    }
}

fn has_long_name(request: &FetchRequest) -> bool {
    let is_long =
        |topic: &_| matches!(topic, TopicNameOrId::Name(name) if name.len() > NAME_BYTES_MAX);
    request.topics.iter().any(|(topic, _)| is_long(topic))
}
