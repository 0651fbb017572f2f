//! An HTTP cache in front of one origin. GET and HEAD requests are served from memory as far as RFC 9111 permits;
//! everything else passes through. Start with `EdgeCache`, and then follow a request through these files:
//!
//! ```text
//! serve.rs      connections
//! handler.rs     one request: from memory, from the origin, or passed through
//! forwarded.rs  the forwarding headers, which tell the origin about the client (no I/O)
//! origin_fetch.rs        one request to the origin, for all clients that wait for the same URL
//! variants.rs   the cached responses for one URL (no I/O)
//! stored.rs     which responses may be cached, and when they may be served (no I/O)
//! ```

mod forwarded;
#[cfg(any(debug_assertions, fuzzing))]
pub mod fuzz;
mod handler;
mod headers;
mod origin_fetch;
mod serve;
mod stored;
mod variants;

use duramen_frontends::cache::Cache;
use duramen_http_client::SingleHostHttpClient;
use duramen_model::{Clock, LogThrottle};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slog::Logger;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use stored::RETENTION_MAX;
use tokio::sync::Semaphore;
use variants::{CAPACITY_DIVISOR, CachedResponseVariants};

pub use handler::LIST_PATH;

/// The maximum total size of the bodies being buffered for the cache, in bytes. Further bodies are streamed without
/// being cached.
const BUFFERED_BYTES_MAX: usize = 128 << 20;
/// The time for which the edge remembers that a URL's responses are uncacheable.
const UNSTORABLE_FOR: Duration = Duration::from_secs(10);
/// The maximum memory for remembering uncacheable URLs, in bytes.
const UNSTORABLE_BYTES_MAX: u64 = 4 << 20;
/// The number of purge counters, which let a fetch detect that its URL was purged while it was in flight. URLs are
/// hashed to counters, so many URLs share one.
const PURGE_COUNTERS: usize = 1024;
/// The maximum number of entries in a [`CacheListing`].
const LISTED_MAX: usize = 10_000;

/// An HTTP cache for the responses of one origin server. All client connections share it.
pub struct EdgeCache {
    origin: SingleHostHttpClient,
    responses: Cache<Arc<CachedResponseVariants>>,
    /// The maximum memory for the responses of one URL, in bytes.
    url_bytes_max: u64,
    /// Coalesces concurrent origin requests with the same URL and `PublicSiteAddress`, unless the response is known to be
    /// uncacheable. This cache holds no data, because cached data is kept in `responses`.
    in_flight_fetches: Cache<()>,
    purges: [AtomicU64; PURGE_COUNTERS],
    hasher: RandomState,
    /// One permit for each byte that may be buffered for the cache.
    buffer_budget: Semaphore,
    clock: Arc<dyn Clock>,
    logger: Logger,
    /// Throttles log messages about origin failures.
    log_throttle: Mutex<LogThrottle>,
}

impl fmt::Debug for EdgeCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EdgeCache").field("origin", &self.origin).finish_non_exhaustive()
    }
}

/// A human-readable summary of a cached response.
#[derive(Debug, Serialize, Deserialize)]
pub struct CacheEntrySummary {
    /// The path and query of the request.
    pub url: String,
    /// The host under which the client requested the response. Older versions of the edge omit this field.
    #[serde(default)]
    pub host: String,
    /// The length of the body.
    pub bytes: usize,
    /// The seconds since the origin generated or revalidated the response.
    pub age_s: u64,
    /// The seconds until the response becomes stale.
    pub fresh_for_s: u64,
    /// The number of times that the response was served from the cache.
    pub hits: u64,
}

/// The contents of an edge's cache.
#[derive(Debug, Serialize, Deserialize)]
pub struct CacheListing {
    /// The cached responses, sorted by URL.
    pub entries: Vec<CacheEntrySummary>,
    /// The number of responses omitted because the list is full.
    pub left_out: usize,
}

impl EdgeCache {
    /// Creates an empty cache in front of `origin`.
    pub fn new(
        origin: SingleHostHttpClient,
        capacity_bytes: u64,
        clock: Arc<dyn Clock>,
        logger: Logger,
    ) -> Self {
        Self {
            origin,
            responses: Cache::new(capacity_bytes, RETENTION_MAX, |variants| variants.len_bytes()),
            url_bytes_max: capacity_bytes / CAPACITY_DIVISOR,
            in_flight_fetches: Cache::new(UNSTORABLE_BYTES_MAX, UNSTORABLE_FOR, |()| 0),
            purges: std::array::from_fn(|_| AtomicU64::new(0)),
            hasher: RandomState::new(),
            buffer_budget: Semaphore::new(BUFFERED_BYTES_MAX),
            clock,
            logger,
            log_throttle: Mutex::default(),
        }
    }

    /// Purges all cached responses for a URL (path and query), whichever host name the clients used. Responses that are
    /// still in flight from the origin will not be cached either.
    pub async fn purge(&self, url: &str) {
        self.purge_counter(url).fetch_add(1, Ordering::SeqCst);
        self.responses.delete(url).await;
    }

    /// Purges all cached responses.
    pub fn purge_all(&self) {
        for count in &self.purges {
            count.fetch_add(1, Ordering::SeqCst);
        }
        self.responses.clear();
    }

    fn purge_counter(&self, url: &str) -> &AtomicU64 {
        &self.purges[self.hasher.hash_one(url) as usize % PURGE_COUNTERS]
    }

    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(u64::try_from(self.clock.wall().0).unwrap_or(0))
    }

    fn listing(&self) -> CacheListing {
        let mut entries = Vec::new();
        let mut left_out = 0;
        let now = self.now();
        for (url, variants) in self.responses.entries() {
            for stored in variants.all() {
                if entries.len() == LISTED_MAX {
                    left_out += 1;
                    continue;
                }
                entries.push(CacheEntrySummary {
                    url: String::clone(&url),
                    host: stored.name().host(),
                    bytes: stored.body_bytes(),
                    age_s: stored.age(now).as_secs(),
                    fresh_for_s: stored.fresh_for(now).as_secs(),
                    hits: stored.hits(),
                });
            }
        }
        entries.sort_by(|a, b| (&a.url, &a.host).cmp(&(&b.url, &b.host)));
        CacheListing { entries, left_out }
    }
}
