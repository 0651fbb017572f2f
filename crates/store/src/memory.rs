//! An in-memory store for tests, with fault injection and counters.

use crate::Object;
use crate::backend::{BackendObjectWriter, ObjectStoreBackend};
use crate::error::{BackendError, StoreErrorKind};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, mem};
use tokio::sync::watch;

/// The in-memory stores that tests have created in this process. The URL `memory://N` refers to the store at index N.
static STORES: Mutex<Vec<Weak<dyn ObjectStoreBackend>>> = Mutex::new(Vec::new());

pub(crate) fn find(name: &str) -> Option<Arc<dyn ObjectStoreBackend>> {
    STORES.lock().get(name.parse::<usize>().ok()?)?.upgrade()
}

/// A handle that injects faults into a store of [`crate::Store::in_memory`] and counts its requests.
#[derive(Clone)]
pub struct Faults {
    memory: Arc<MemoryBackend>,
    name: usize,
}

impl Faults {
    pub(crate) fn new() -> Self {
        let memory = Arc::new(MemoryBackend::default());
        let weak: Weak<MemoryBackend> = Arc::downgrade(&memory);
        let mut stores = STORES.lock();
        stores.push(weak);
        Self { memory, name: stores.len() - 1 }
    }

    pub(crate) fn backend(&self) -> Arc<dyn ObjectStoreBackend> {
        self.memory.clone()
    }

    /// Returns the URL by which nodes in this process reach the store.
    pub fn url(&self) -> String {
        format!("memory://{}", self.name)
    }

    /// Simulates an outage. While `is_away` is set, every request fails as unavailable.
    pub fn set_away(&self, is_away: bool) {
        self.memory.state.lock().is_unavailable = is_away;
    }

    /// Blocks all requests while `is_holding` is set, and releases them when it is cleared.
    pub fn hold(&self, is_holding: bool) {
        self.memory.is_holding.send_replace(is_holding);
    }

    /// Delays each request that begins from now on, before it takes effect.
    pub fn set_delay(&self, delay: Duration) {
        self.memory.state.lock().delay = delay;
    }

    /// Returns the number of requests that are currently blocked by `hold`.
    pub fn held(&self) -> u64 {
        self.memory.is_holding.receiver_count() as u64
    }

    /// Makes the `n`-th write, copy or deletion from now fail, where 1 is the next one. Passing 0 disables the fault.
    pub fn fail_change(&self, n: u64) {
        self.memory.state.lock().changes_to_failure = n;
    }

    /// Returns the number of requests so far, including failed and blocked ones.
    pub fn requests(&self) -> u64 {
        self.memory.state.lock().requests
    }

    /// Returns the number of object bytes read so far.
    pub fn bytes_read(&self) -> u64 {
        self.memory.state.lock().bytes_read
    }

    /// Returns the total size of all finished uploads, in bytes.
    pub fn bytes_written(&self) -> u64 {
        self.memory.state.lock().bytes_written
    }
}

impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Faults({})", self.url())
    }
}

#[derive(Default)]
struct MemoryBackend {
    state: Mutex<MemoryBackendState>,
    is_holding: watch::Sender<bool>,
}

#[derive(Default)]
struct MemoryBackendState {
    /// The content and the modification time of each object, by key.
    objects: BTreeMap<String, (Bytes, i64)>,
    is_unavailable: bool,
    delay: Duration,
    changes_to_failure: u64,
    requests: u64,
    bytes_read: u64,
    bytes_written: u64,
}

impl MemoryBackend {
    async fn begin_request(&self) -> Result<(), BackendError> {
        self.state.lock().requests += 1;
        let delay = self.state.lock().delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if *self.is_holding.borrow() {
            let _ = self.is_holding.subscribe().wait_for(|is_holding| !is_holding).await;
        }
        if self.state.lock().is_unavailable {
            return Err(BackendError::new(StoreErrorKind::Unavailable, "the store is unavailable"));
        }
        Ok(())
    }

    fn object(&self, key: &str) -> Result<Bytes, BackendError> {
        Ok(self.state.lock().objects.get(key).ok_or_else(BackendError::not_found)?.0.clone())
    }

    fn change(&self, key: &str, content: Option<Bytes>) -> Result<(), BackendError> {
        let mut state = self.state.lock();
        let left = state.changes_to_failure;
        state.changes_to_failure = left.saturating_sub(1);
        if left == 1 {
            return Err(BackendError::new(StoreErrorKind::Unavailable, "an injected failure"));
        }
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        match content {
            Some(bytes) => state.objects.insert(key.to_owned(), (bytes, now_ms)),
            None => state.objects.remove(key),
        };
        Ok(())
    }
}

#[async_trait]
impl ObjectStoreBackend for MemoryBackend {
    fn writer(self: Arc<Self>, key: String) -> Box<dyn BackendObjectWriter> {
        Box::new(MemoryWriter { memory: self, key, pieces: Vec::new() })
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, BackendError> {
        self.begin_request().await?;
        let object = self.object(key)?;
        let range = range.unwrap_or(0..u64::MAX);
        let within = |position: u64| position.min(object.len() as u64) as usize;
        let bytes = object.slice(within(range.start)..within(range.end));
        self.state.lock().bytes_read += bytes.len() as u64;
        Ok(bytes)
    }

    async fn size(&self, key: &str) -> Result<u64, BackendError> {
        self.begin_request().await?;
        Ok(self.object(key)?.len() as u64)
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Object>, BackendError> {
        self.begin_request().await?;
        let state = self.state.lock();
        let below = state.objects.iter().filter(|(key, _)| key.starts_with(prefix));
        let objects = below.map(|(key, (bytes, modified_ms))| Object {
            key: key.clone(),
            bytes: bytes.len() as u64,
            modified_ms: *modified_ms,
        });
        Ok(objects.collect())
    }

    async fn list_prefixes(&self, prefix: &str) -> Result<Vec<String>, BackendError> {
        let folder = |object: Object| {
            let (name, _) = object.key[prefix.len()..].split_once('/')?;
            Some(format!("{prefix}{name}"))
        };
        Ok(self.list(prefix).await?.into_iter().filter_map(folder).collect())
    }

    async fn delete(&self, key: &str) -> Result<(), BackendError> {
        self.begin_request().await?;
        self.change(key, None)
    }

    async fn copy(&self, from: &str, to: &str) -> Result<(), BackendError> {
        self.begin_request().await?;
        self.change(to, Some(self.object(from)?))
    }
}

struct MemoryWriter {
    memory: Arc<MemoryBackend>,
    key: String,
    pieces: Vec<Bytes>,
}

#[async_trait]
impl BackendObjectWriter for MemoryWriter {
    fn part_bytes(&self) -> usize {
        1 << 20
    }

    async fn write(&mut self, part: Vec<Bytes>) -> Result<(), BackendError> {
        self.memory.begin_request().await?;
        self.pieces.extend(part);
        Ok(())
    }

    async fn finish(&mut self, part: Vec<Bytes>) -> Result<(), BackendError> {
        self.write(part).await?;
        let bytes = Bytes::from(mem::take(&mut self.pieces).concat());
        self.memory.change(&self.key, Some(bytes.clone()))?;
        self.memory.state.lock().bytes_written += bytes.len() as u64;
        Ok(())
    }
}
