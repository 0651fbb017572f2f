//! Distributes a node's connections over its shard threads, each of which has its own runtime. The acceptors run on
//! shard 0. Every other shard registers its runtime with the pool for as long as its actor is running, and that
//! registration is called a lease. A connection never moves to another shard.

use super::connections::ConnectionTable;
use duramen_model::Chance;
use parking_lot::Mutex;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long the acceptor waits for a shard thread to respond or to start, before it tries another thread for a new
/// connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(100);

/// The shard threads of a node, over which all its ports distribute their connections.
pub struct ShardThreadPool {
    acceptor_shard: Arc<RegisteredShardRuntime>,
    /// The shard threads other than shard 0, which runs the acceptors.
    others: Vec<ShardThreadRuntimeWatch>,
    /// The number of connections to other nodes that each shard thread keeps busy, indexed by shard number.
    outgoing: Vec<AtomicUsize>,
    start: Box<dyn Fn(usize) + Send + Sync>,
    /// Notifies the listeners when a shard thread's runtime is removed from the pool.
    lease_ended: watch::Sender<()>,
    /// The connection tables of the listeners. They are used directly, because the listeners' own thread may hang.
    tables: Mutex<Vec<Weak<Mutex<ConnectionTable>>>>,
    seed_counter: AtomicU64,
}

struct ShardThreadRuntimeWatch {
    lease: watch::Sender<Option<Arc<RegisteredShardRuntime>>>,
    /// Whether the shard thread has never been started. A new connection waits for a thread's first start, but not for
    /// a restart.
    is_unused: AtomicBool,
}

/// The registration of a shard thread's runtime with the pool. It also counts the connections on that runtime.
#[derive(Debug, Default)]
pub(super) struct RegisteredShardRuntime {
    /// The shard thread's runtime, or `None` for shard 0, whose connections stay on the runtime that accepted them.
    runtime: Option<Handle>,
    connections: AtomicUsize,
    /// The time at which the shard thread stopped responding. It is set only once the thread has been unresponsive for
    /// longer than [`RESPONSE_TIMEOUT`].
    unresponsive_since: Mutex<Option<Instant>>,
    has_ended: AtomicBool,
}

/// Keeps a shard thread's runtime registered with the pool. Dropping the guard closes the connections on that runtime.
#[derive(Debug)]
pub struct ShardThreadRegistration {
    pool: Arc<ShardThreadPool>,
    number: usize,
    lease: Arc<RegisteredShardRuntime>,
}

/// A guard that counts one connection towards a shard thread's load until the guard is dropped.
#[derive(Debug)]
pub(super) struct ShardConnectionCountGuard(Arc<RegisteredShardRuntime>);

/// A snapshot of one shard's connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShardThreadConnectionStats {
    /// The number of open connections.
    pub open: usize,
    /// How long the shard has been unresponsive to a new connection, or `None` if it is responsive.
    pub silent_for: Option<Duration>,
}

impl ShardThreadPool {
    /// Creates a pool of `count` shard threads. When a thread is first needed, the pool calls `start` with its number.
    /// The started thread must then register its runtime with [`ShardThreadPool::register_runtime`].
    pub fn new(count: usize, start: Box<dyn Fn(usize) + Send + Sync>) -> Self {
        let shard = |_| ShardThreadRuntimeWatch {
            lease: watch::Sender::new(None),
            is_unused: AtomicBool::new(true),
        };
        let others = (1..count).map(shard).collect();
        let ended = watch::Sender::new(());
        Self {
            acceptor_shard: Arc::default(),
            others,
            outgoing: (0..count.max(1)).map(|_| AtomicUsize::new(0)).collect(),
            start,
            lease_ended: ended,
            tables: Mutex::default(),
            seed_counter: AtomicU64::new(0),
        }
    }

    /// Registers the current runtime as that of shard `number`, replacing any earlier one.
    ///
    /// # Panics
    /// Panics if `number` is 0 or out of range.
    pub fn register_runtime(self: &Arc<Self>, number: usize) -> ShardThreadRegistration {
        let lease = Arc::new(RegisteredShardRuntime {
            runtime: Some(Handle::current()),
            ..RegisteredShardRuntime::default()
        });
        let shard = &self.others[number - 1];
        // Unregister the shard's previous runtime here, because a thread that hangs cannot do that itself.
        if let Some(earlier) = shard.lease.send_replace(Some(Arc::clone(&lease))) {
            self.end(&earlier);
        }
        shard.is_unused.store(false, Ordering::Release);
        ShardThreadRegistration { pool: Arc::clone(self), number, lease }
    }

    /// Counts connections that a shard thread has opened itself towards its load, so that it gets fewer new ones.
    ///
    /// # Panics
    /// Panics if `number` is out of range.
    pub fn set_outgoing_connections(&self, number: usize, connections: usize) {
        self.outgoing[number].store(connections, Ordering::Relaxed);
    }

    /// Returns the connection statistics of each shard thread, indexed by shard number.
    pub fn connections(&self) -> Vec<ShardThreadConnectionStats> {
        let read = |lease: Arc<RegisteredShardRuntime>| ShardThreadConnectionStats {
            open: lease.open(),
            silent_for: lease.unresponsive_since.lock().map(|since| since.elapsed()),
        };
        let of = |number| self.lease(number).map(read).unwrap_or_default();
        (0..=self.others.len()).map(of).collect()
    }

    /// Closes the connections on a shard thread that is blocked, so that their clients need not wait for its replacement.
    ///
    /// # Panics
    /// Panics if `number` is out of range.
    pub fn close_connections(&self, number: usize) {
        let Some(thread) = self.lease(number) else { return };
        let tables: Vec<_> = self.tables.lock().iter().filter_map(Weak::upgrade).collect();
        // Never wait for a table's lock, because the blocked thread may hold it.
        for mut table in tables.iter().filter_map(|table| table.try_lock()) {
            table.close_on(&thread);
        }
    }

    /// Lets [`ShardThreadPool::close_connections`] reach a listener's connections, for as long as the listener exists.
    pub(super) fn register_table(&self, table: &Arc<Mutex<ConnectionTable>>) {
        let mut tables = self.tables.lock();
        tables.retain(|table| table.strong_count() > 0);
        tables.push(Arc::downgrade(table));
    }

    /// Assigns a new connection to the only shard thread, without waiting. Returns `None` if there are several threads.
    pub(super) fn assign_if_single_shard(&self) -> Option<ShardConnectionCountGuard> {
        self.others
            .is_empty()
            .then(|| ShardConnectionCountGuard::on(Arc::clone(&self.acceptor_shard)))
    }

    /// Assigns a new connection to the responsive shard thread that has the fewest connections.
    pub(super) async fn assign(&self) -> ShardConnectionCountGuard {
        let mut passed_over = Vec::new();
        loop {
            let number = self.least_loaded(&passed_over);
            let Some(lease) = self.lease(number) else {
                // Other connections may be placed on the shard while it starts, so choose again afterwards.
                if !self.has_started(number).await {
                    passed_over.push(number);
                }
                continue;
            };
            let placed = ShardConnectionCountGuard::on(lease);
            if placed.0.probe().await {
                return placed;
            }
            passed_over.push(number);
        }
    }

    /// Returns a receiver that is notified whenever a shard thread's runtime is removed from the pool.
    pub(super) fn watch_lease_ends(&self) -> watch::Receiver<()> {
        self.lease_ended.subscribe()
    }

    fn lease(&self, number: usize) -> Option<Arc<RegisteredShardRuntime>> {
        match number.checked_sub(1) {
            None => Some(Arc::clone(&self.acceptor_shard)),
            Some(at) => self.others[at].lease.borrow().clone(),
        }
    }

    /// Returns the shard thread with the fewest connections. On a tie, a running thread is preferred to one that has
    /// not started, and the choice among running threads is random. Unresponsive and `passed_over` threads are skipped.
    ///
    /// Round-robin would balance badly: if each client opens one idle and one busy connection, all the busy connections
    /// would end up on the same threads.
    fn least_loaded(&self, passed_over: &[usize]) -> usize {
        let mut rng = Chance::new(self.seed_counter.fetch_add(1, Ordering::Relaxed));
        let numbers = (0..=self.others.len()).filter(|number| !passed_over.contains(number));
        let ranked = numbers.filter_map(|number| {
            let rank = match self.lease(number) {
                Some(lease) => (!lease.is_unresponsive()).then(|| (lease.open(), false)),
                None => {
                    self.others[number - 1].is_unused.load(Ordering::Acquire).then_some((0, true))
                }
            };
            // Choose among unstarted threads by number instead of at random, so that connections that arrive together
            // pick the same thread rather than each starting another.
            rank.map(|(open, is_new)| {
                let load = open + self.outgoing[number].load(Ordering::Relaxed);
                (load, is_new, if is_new { 0 } else { rng.next_u64() }, number)
            })
        });
        ranked.min().map_or(0, |(.., number)| number)
    }

    async fn has_started(&self, number: usize) -> bool {
        let shard = &self.others[number - 1];
        (self.start)(number);
        let mut lease = shard.lease.subscribe();
        let has_started = timeout(RESPONSE_TIMEOUT, lease.wait_for(Option::is_some)).await.is_ok();
        shard.is_unused.store(false, Ordering::Release);
        has_started
    }

    fn end(&self, lease: &RegisteredShardRuntime) {
        lease.has_ended.store(true, Ordering::Release);
        self.lease_ended.send_replace(());
    }
}

impl Default for ShardThreadPool {
    /// Returns a pool of one shard, in which all connections stay on the acceptor's runtime.
    fn default() -> Self {
        Self::new(1, Box::new(|_| ()))
    }
}

impl fmt::Debug for ShardThreadPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ShardThreadPool({})", self.others.len() + 1)
    }
}

impl RegisteredShardRuntime {
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    pub fn is_acceptor(&self) -> bool {
        self.runtime.is_none()
    }

    pub fn is_unresponsive(&self) -> bool {
        self.unresponsive_since.lock().is_some()
    }

    fn open(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// Checks that the shard thread is responsive by running an empty task on it. If the task does not run within
    /// `RESPONSE_TIMEOUT`, returns `false`, and the thread counts as unresponsive until it runs tasks again.
    async fn probe(self: &Arc<Self>) -> bool {
        let Some(runtime) = &self.runtime else { return true };
        let started_at = Instant::now();
        if let Ok(ran) = timeout(RESPONSE_TIMEOUT, runtime.spawn(async {})).await {
            return ran.is_ok() && !self.has_ended();
        }
        self.unresponsive_since.lock().get_or_insert(started_at);
        let lease = Arc::clone(self);
        runtime.spawn(async move { *lease.unresponsive_since.lock() = None });
        false
    }
}

impl Drop for ShardThreadRegistration {
    fn drop(&mut self) {
        let is_this = |lease: &mut Arc<RegisteredShardRuntime>| Arc::ptr_eq(lease, &self.lease);
        let current = &self.pool.others[self.number - 1].lease;
        current.send_if_modified(|lease| lease.take_if(is_this).is_some());
        self.pool.end(&self.lease);
    }
}

impl ShardConnectionCountGuard {
    fn on(lease: Arc<RegisteredShardRuntime>) -> Self {
        lease.connections.fetch_add(1, Ordering::Relaxed);
        Self(lease)
    }

    /// Returns the runtime of the assigned shard thread, or `None` if the connection stays on the acceptor's thread.
    pub fn runtime(&self) -> Option<Handle> {
        self.0.runtime.clone()
    }

    /// Returns the assigned shard thread's registration with the pool, or `None` if the connection stays on the
    /// acceptor's thread.
    pub fn lease(&self) -> Option<Arc<RegisteredShardRuntime>> {
        self.0.runtime.is_some().then(|| Arc::clone(&self.0))
    }
}

impl Drop for ShardConnectionCountGuard {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn outgoing_connections_count_towards_the_load_of_a_thread() {
        let pool = Arc::new(ShardThreadPool::new(3, Box::new(|_| ())));
        let _registrations = [1, 2].map(|number| pool.register_runtime(number));
        pool.set_outgoing_connections(2, 2);
        let assign = |_| ShardConnectionCountGuard::on(pool.lease(pool.least_loaded(&[])).unwrap());
        let _assigned: Vec<_> = (0..7).map(assign).collect();
        let open: Vec<_> = pool.connections().iter().map(|stats| stats.open).collect();
        assert_eq!(open, [3, 3, 1]);
    }
}
