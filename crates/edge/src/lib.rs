//! An HTTP cache in front of one origin. GET and HEAD are answered from memory as far as RFC 9111 permits; everything
//! else passes through.
//!
//! ```text
//! serve.rs      connections
//! answer.rs     one request: from memory, from the origin, or passed through
//! forwarded.rs  what the origin learns of the client and the public name: pure
//! ask.rs        one request to the origin, for all clients that wait for the same URL
//! variants.rs   the answers of one URL: pure
//! stored.rs     what may be stored, and when it may be given: pure
//! ```

mod answer;
mod ask;
mod forwarded;
#[cfg(any(debug_assertions, fuzzing))]
pub mod fuzz;
mod headers;
mod serve;
mod stored;
mod variants;

use duramen_frontends::cache::Cache;
use duramen_http_client::Origin;
use duramen_model::{Clock, LogThrottle};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slog::Logger;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use stored::KEPT_MAX;
use tokio::sync::Semaphore;
use variants::{CAPACITY_DIVISOR, Variants};

pub use answer::LIST_PATH;

/// Bodies that are collected at the same time, before they are stored (unit: bytes). Others are only passed on.
const COLLECTED_BYTES_MAX: usize = 128 << 20;
/// How long it is remembered that a URL's answers cannot be stored.
const UNSTORABLE_FOR: Duration = Duration::from_secs(10);
/// The memory for the names of these URLs (unit: bytes).
const UNSTORABLE_BYTES_MAX: u64 = 4 << 20;
/// Counters of purges. Many URLs share one.
const PURGE_COUNTERS: usize = 1024;
/// The most answers in a [`CacheListing`].
const LISTED_MAX: usize = 10_000;

/// The cache of one origin, shared by all connections.
pub struct Edge {
    origin: Origin,
    stored: Cache<Arc<Variants>>,
    /// The memory for the answers of one URL (unit: bytes).
    url_bytes_max: u64,
    /// Lets one request for each URL and public name ask the origin, unless it is known that the answer will not be for
    /// others. Its values are empty: the answers are in `stored`.
    asking: Cache<()>,
    purges: [AtomicU64; PURGE_COUNTERS],
    hasher: RandomState,
    /// Room for bodies that are collected.
    room: Semaphore,
    clock: Arc<dyn Clock>,
    logger: Logger,
    /// When a failure of the origin was logged.
    logged: Mutex<LogThrottle>,
}

impl fmt::Debug for Edge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Edge").field("origin", &self.origin).finish_non_exhaustive()
    }
}

/// A stored answer, for people.
#[derive(Debug, Serialize, Deserialize)]
pub struct Listed {
    /// Path and query.
    pub url: String,
    /// The public name under which it was requested. Older edges do not list it.
    #[serde(default)]
    pub host: String,
    /// The length of the body.
    pub bytes: usize,
    /// Seconds since the origin made or confirmed it.
    pub age_s: u64,
    /// Seconds until it is stale.
    pub fresh_for_s: u64,
    /// How often it was given from memory.
    pub hits: u64,
}

/// What an edge holds.
#[derive(Debug, Serialize, Deserialize)]
pub struct CacheListing {
    /// The answers, by URL.
    pub entries: Vec<Listed>,
    /// Further answers, for which the list has no room.
    pub left_out: usize,
}

impl Edge {
    /// An edge without content, in front of `origin`.
    pub fn new(origin: Origin, capacity_bytes: u64, clock: Arc<dyn Clock>, logger: Logger) -> Self {
        Self {
            origin,
            stored: Cache::new(capacity_bytes, KEPT_MAX, |variants| variants.len_bytes()),
            url_bytes_max: capacity_bytes / CAPACITY_DIVISOR,
            asking: Cache::new(UNSTORABLE_BYTES_MAX, UNSTORABLE_FOR, |()| 0),
            purges: std::array::from_fn(|_| AtomicU64::new(0)),
            hasher: RandomState::new(),
            room: Semaphore::new(COLLECTED_BYTES_MAX),
            clock,
            logger,
            logged: Mutex::default(),
        }
    }

    /// Forgets the answers of a URL (path and query) under all names, also one that is on its way from the origin.
    pub async fn forget(&self, url: &str) {
        self.purges_of(url).fetch_add(1, Ordering::SeqCst);
        self.stored.delete(url).await;
    }

    /// Forgets everything.
    pub fn forget_all(&self) {
        for count in &self.purges {
            count.fetch_add(1, Ordering::SeqCst);
        }
        self.stored.clear();
    }

    fn purges_of(&self, url: &str) -> &AtomicU64 {
        &self.purges[self.hasher.hash_one(url) as usize % PURGE_COUNTERS]
    }

    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(u64::try_from(self.clock.wall().0).unwrap_or(0))
    }

    fn listing(&self) -> CacheListing {
        let (mut entries, mut left_out, now) = (Vec::new(), 0, self.now());
        for (url, variants) in self.stored.entries() {
            for stored in variants.all() {
                if entries.len() == LISTED_MAX {
                    left_out += 1;
                    continue;
                }
                entries.push(Listed {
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
