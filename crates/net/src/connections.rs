//! The connection table of a port. It limits the number of open connections, and chooses which one to evict for a new
//! one.
//!
//! At the limit each new connection closes an old one: first the oldest that never made an authorized call,
//! then the one that has been idle for longest. If all are in use, the new one is refused.

use super::listener::ConnectionCounters;
use super::quota::ClientAccount;
use super::shards::RegisteredShardRuntime;
use super::stream::SocketShutdownHandle;
use duramen_model::{Clock, SystemClock};
use parking_lot::{Mutex, MutexGuard};
use slog::{Logger, warn};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::AbortHandle;

/// A connection that made authorized calls must be idle for this long before it is closed for a new one.
const IDLE_MIN: Duration = Duration::from_secs(30);

/// Tracks the activity of one connection, which determines whether it can be evicted. Clones share their state.
#[derive(Debug, Clone)]
pub struct ConnectionActivityTracker(Arc<ConnectionActivity>);

#[derive(Debug)]
struct ConnectionActivity {
    clock: Arc<dyn Clock>,
    /// The number of calls in progress on the connection.
    open: AtomicUsize,
    /// The total number of calls begun.
    calls_started: AtomicU64,
    /// The number of calls in progress that have passed authorization.
    authorized: AtomicUsize,
    /// The monotonic time in milliseconds at which an authorized call last began, ended or sent data. 0 before the
    /// first one.
    last_used_ms: AtomicU64,
    is_closed: AtomicBool,
    /// The client of the latest request.
    account: Mutex<Option<ClientAccount>>,
}

impl ConnectionActivityTracker {
    /// Creates the activity tracker for a new connection.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let (open, authorized) = Default::default();
        let (begun, used_ms, is_closed) = Default::default();
        Self(Arc::new(ConnectionActivity {
            clock,
            open,
            calls_started: begun,
            authorized,
            last_used_ms: used_ms,
            is_closed,
            account: Mutex::default(),
        }))
    }

    pub(crate) fn account(&self) -> MutexGuard<'_, Option<ClientAccount>> {
        self.0.account.lock()
    }

    /// Records the start of a call, which stays open until the returned guard is dropped.
    pub fn call(&self) -> OpenCallCountGuard {
        self.0.open.fetch_add(1, Ordering::Relaxed);
        self.0.calls_started.fetch_add(1, Ordering::Relaxed);
        OpenCallCountGuard { slot: self.clone(), is_authorized: false }
    }

    /// Returns the total number of calls begun on the connection.
    pub fn calls_started(&self) -> u64 {
        self.0.calls_started.load(Ordering::Relaxed)
    }

    /// Whether calls are open.
    pub fn is_in_use(&self) -> bool {
        self.0.open.load(Ordering::Relaxed) > 0
    }

    /// Records that response bytes were written. This resets the connection's idle time, but only if the connection has
    /// made an authorized call before.
    pub fn record_write(&self) {
        if self.0.last_used_ms.load(Ordering::Relaxed) > 0 {
            self.0.last_used_ms.store(self.now_ms(), Ordering::Relaxed);
        }
    }

    fn now_ms(&self) -> u64 {
        self.0.clock.monotonic().as_millis().max(1) as u64
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed.load(Ordering::Relaxed)
    }
}

impl Default for ConnectionActivityTracker {
    /// Returns a standalone tracker, for a request that does not belong to a connection.
    fn default() -> Self {
        Self::new(Arc::new(SystemClock::new()))
    }
}

/// A guard that keeps a call counted as open on its connection.
#[derive(Debug)]
pub struct OpenCallCountGuard {
    slot: ConnectionActivityTracker,
    is_authorized: bool,
}

impl OpenCallCountGuard {
    /// Marks the call as authorized, which protects its connection from eviction while the call is open.
    #[must_use]
    pub fn authorized(mut self) -> Self {
        self.is_authorized = true;
        self.slot.0.authorized.fetch_add(1, Ordering::Relaxed);
        self.slot.0.last_used_ms.store(self.slot.now_ms(), Ordering::Relaxed);
        self
    }
}

impl Drop for OpenCallCountGuard {
    fn drop(&mut self) {
        let ConnectionActivity { open, authorized, last_used_ms: used_ms, .. } = &*self.slot.0;
        open.fetch_sub(1, Ordering::Relaxed);
        if self.is_authorized {
            authorized.fetch_sub(1, Ordering::Relaxed);
            used_ms.store(self.slot.now_ms(), Ordering::Relaxed);
        }
    }
}

/// A guard that counts a connection as open until the guard is dropped.
#[derive(Debug)]
pub(super) struct OpenConnectionGuard {
    slot: ConnectionActivityTracker,
    counters: Arc<ConnectionCounters>,
}

impl Drop for OpenConnectionGuard {
    fn drop(&mut self) {
        // The table keeps the tracker until the next connection arrives.
        self.slot.account().take();
        if !self.slot.0.is_closed.swap(true, Ordering::Relaxed) {
            self.counters.record_closed();
        }
    }
}

/// The kind of capacity that a connection uses: the port's ordinary limit, or the reserve beyond it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionSlotKind {
    /// A connection that any client may use.
    Ordinary,
    /// A connection beyond the limit, which only other nodes and health probes may use. The connection's first call
    /// shows whether its client is a node or a probe.
    Reserved,
}

/// The open connections of one listening port, tracked to enforce its connection limit.
pub(super) struct ConnectionTable {
    limit: usize,
    reserved: usize,
    open: Vec<ConnectionTableEntry>,
    /// The most recently evicted connection, if another thread has to release its socket.
    evicted: Option<AbortHandle>,
    counters: Arc<ConnectionCounters>,
    clock: Arc<dyn Clock>,
    logger: Logger,
}

struct ConnectionTableEntry {
    slot: ConnectionActivityTracker,
    connection: AbortHandle,
    socket: SocketShutdownHandle,
    class: ConnectionSlotKind,
    /// The runtime of the shard thread that serves the connection, or `None` if the connection runs on the acceptor's
    /// own thread.
    lease: Option<Arc<RegisteredShardRuntime>>,
}

impl ConnectionTable {
    /// Creates a table that allows `limit` connections, plus `reserved` connections for other nodes and health probes.
    pub fn new(
        limit: usize,
        reserved: usize,
        counters: Arc<ConnectionCounters>,
        clock: Arc<dyn Clock>,
        logger: Logger,
    ) -> Self {
        Self { limit, reserved, open: Vec::new(), evicted: None, counters, clock, logger }
    }

    /// Finds room for one more connection. Returns the kind of slot that it gets and whether another connection was
    /// evicted for it, or `None` if it must be refused.
    pub fn make_room(&mut self) -> Option<(ConnectionSlotKind, bool)> {
        self.open.retain(|entry| !entry.slot.is_closed());
        for (class, limit) in [
            (ConnectionSlotKind::Ordinary, self.limit),
            (ConnectionSlotKind::Reserved, self.reserved),
        ] {
            let count = self.open.iter().filter(|entry| entry.class == class).count();
            let has_room = count < limit
                || class == ConnectionSlotKind::Ordinary && count < limit + self.counters.extra();
            if has_room && self.has_files(class) {
                return Some((class, false));
            }
            if count > 0 && self.close_idlest(class) {
                return Some((class, true));
            }
        }
        None
    }

    /// Returns whether the process has enough file descriptors left for one more connection of this class.
    fn has_files(&self, class: ConnectionSlotKind) -> bool {
        let counters = &self.counters;
        let has_files =
            counters.has_files(class == ConnectionSlotKind::Reserved, self.clock.monotonic());
        if !has_files && class == ConnectionSlotKind::Ordinary {
            counters.short_of_files.one();
            let short = counters.short_of_files.get();
            // Log only when the count reaches a power of two, so that a flood of connections does not flood the log.
            if short.is_power_of_two() {
                warn!(self.logger, "the process is close to its open file limit: new connections \
                     close idle ones, or are refused";
                    "connections" => counters.open(), "short" => short,
                    "advice" => "raise the limit (ulimit -n; with systemd LimitNOFILE=)");
            }
        }
        has_files
    }

    /// Closes the connection that has been idle longest. Returns `false` if all are in use.
    fn close_idlest(&mut self, class: ConnectionSlotKind) -> bool {
        let idle_since = self.clock.monotonic().saturating_sub(IDLE_MIN).as_millis() as u64;
        let candidates = self.open.iter().enumerate().filter_map(|(at, entry)| {
            let used_ms = entry.slot.0.last_used_ms.load(Ordering::Relaxed);
            let is_idle = entry.slot.0.authorized.load(Ordering::Relaxed) == 0
                && (used_ms == 0 || class == ConnectionSlotKind::Ordinary && used_ms <= idle_since);
            (entry.class == class && is_idle).then_some((used_ms, at))
        });
        let Some((_, at)) = candidates.min() else { return false };
        let ConnectionTableEntry { slot, connection, lease, .. } = self.open.remove(at);
        connection.abort();
        self.evicted = lease.filter(|lease| !lease.is_unresponsive()).map(|_| connection);
        drop(OpenConnectionGuard { slot, counters: Arc::clone(&self.counters) });
        let crowded = &self.counters.evicted;
        crowded.one();
        if crowded.get().is_power_of_two() {
            warn!(self.logger, "too many connections are open: an idle one was closed for a new one";
                "connections_max" => self.limit, "closed" => crowded.get());
        }
        true
    }

    /// Takes the most recently evicted connection, if it runs on another thread.
    pub fn take_evicted(&mut self) -> Option<AbortHandle> {
        self.evicted.take()
    }

    /// Closes the connections whose shard thread has stopped or been replaced.
    pub fn close_stranded(&mut self) {
        self.close_if(|entry| entry.lease.as_ref().is_some_and(|it| it.has_ended()));
    }

    /// Closes the connections on a shard thread that is blocked.
    pub fn close_on(&mut self, thread: &Arc<RegisteredShardRuntime>) {
        let before = self.open.len();
        self.close_if(|entry| match &entry.lease {
            _ if entry.slot.is_closed() => false,
            Some(lease) => Arc::ptr_eq(lease, thread),
            None => thread.is_acceptor(),
        });
        let closed = before - self.open.len();
        if closed > 0 {
            warn!(self.logger, "a shard thread is blocked: its connections were closed, so that their clients reconnect";
                "connections" => closed);
        }
    }

    /// Closes the connections on all threads.
    pub fn close_all(&mut self) {
        self.close_if(|_| true);
    }

    /// Closes the matching connections. Even if their thread hangs, their clients are disconnected, and they stop counting
    /// as open.
    fn close_if(&mut self, matches: impl FnMut(&mut ConnectionTableEntry) -> bool) {
        for entry in self.open.extract_if(.., matches) {
            let ConnectionTableEntry { slot, connection, socket, .. } = entry;
            connection.abort();
            socket.shut_down();
            drop(OpenConnectionGuard { slot, counters: Arc::clone(&self.counters) });
        }
    }

    /// Counts a new connection as open until the returned value is dropped.
    pub fn track_open(&self, slot: &ConnectionActivityTracker) -> OpenConnectionGuard {
        self.counters.record_opened();
        OpenConnectionGuard { slot: slot.clone(), counters: Arc::clone(&self.counters) }
    }

    /// Adds a new connection, with the handles that close it.
    pub fn insert(
        &mut self,
        slot: ConnectionActivityTracker,
        class: ConnectionSlotKind,
        connection: AbortHandle,
        socket: SocketShutdownHandle,
        lease: Option<Arc<RegisteredShardRuntime>>,
    ) {
        let has_ended = lease.as_ref().is_some_and(|lease| lease.has_ended());
        self.open.push(ConnectionTableEntry { slot, connection, socket, class, lease });
        if has_ended {
            self.close_stranded();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_guards::{OpenFiles, Usage as FileUsage};
    use duramen_model::ManualClock;

    /// A connection table for tests, with two reserved slots beyond its limit.
    struct ConnectionTableFixture {
        table: ConnectionTable,
        counters: Arc<ConnectionCounters>,
        clock: Arc<ManualClock>,
    }

    type Connection = tokio::task::JoinHandle<()>;

    impl ConnectionTableFixture {
        fn new(limit: usize, counters: ConnectionCounters) -> Self {
            let clock = Arc::new(ManualClock::default());
            let counters = Arc::new(counters);
            let logger = Logger::root(slog::Discard, slog::o!());
            let table = ConnectionTable::new(limit, 2, counters.clone(), clock.clone(), logger);
            Self { table, counters, clock }
        }

        #[allow(clippy::disallowed_methods, reason = "a task of a test")]
        fn connect(
            &mut self,
        ) -> Option<(ConnectionSlotKind, ConnectionActivityTracker, Connection)> {
            let (class, _) = self.table.make_room()?;
            let slot = ConnectionActivityTracker::new(self.clock.clone());
            let open = self.table.track_open(&slot);
            let connection = tokio::spawn(async move {
                let _open = open;
                std::future::pending().await
            });
            let socket = SocketShutdownHandle::default();
            self.table.insert(slot.clone(), class, connection.abort_handle(), socket, None);
            Some((class, slot, connection))
        }

        fn ordinary(&mut self) -> (ConnectionActivityTracker, Connection) {
            let (class, slot, connection) = self.connect().unwrap();
            assert_eq!(class, ConnectionSlotKind::Ordinary);
            (slot, connection)
        }
    }

    async fn is_closed(connection: Connection) -> bool {
        let ended = tokio::time::timeout(Duration::from_secs(30), connection).await;
        ended.is_ok_and(|ended| ended.unwrap_err().is_cancelled())
    }

    #[tokio::test]
    async fn at_the_limit_the_oldest_connection_without_an_authorized_call_is_closed() {
        let mut port = ConnectionTableFixture::new(3, ConnectionCounters::default());
        let (user, used) = port.ordinary();
        drop(user.call().authorized());
        let (refused, first) = port.ordinary();
        let (_silent, second) = port.ordinary();
        // An unauthorized call does not protect its connection from eviction.
        let _open = refused.call();
        let (_newer, third) = port.ordinary();
        assert!(is_closed(first).await);
        port.ordinary();
        assert!(is_closed(second).await);
        port.ordinary();
        assert!(is_closed(third).await);
        assert!(!used.is_finished());
        assert_eq!((port.counters.open(), port.counters.evicted.get()), (3, 3));
    }

    #[tokio::test]
    async fn at_the_limit_the_connection_idle_for_longest_is_closed_and_none_in_use() {
        let mut port = ConnectionTableFixture::new(3, ConnectionCounters::default());
        let open: Vec<_> = (0..3).map(|_| port.ordinary()).collect();
        port.clock.advance(Duration::from_secs(1));
        let busy = open[0].0.call().authorized();
        drop(open[2].0.call().authorized());
        port.clock.advance(Duration::from_secs(1));
        drop(open[1].0.call().authorized());
        port.clock.advance(IDLE_MIN - Duration::from_millis(1_001));
        assert_eq!(
            port.connect().unwrap().0,
            ConnectionSlotKind::Reserved,
            "the call before ended just now"
        );
        port.clock.advance(Duration::from_secs(1));
        let (_, newest) = port.ordinary();
        let mut open = open.into_iter().map(|(_, connection)| connection);
        let [first, second, third] = std::array::from_fn(|_| open.next().unwrap());
        assert!(is_closed(third).await && !first.is_finished() && !second.is_finished());
        drop((busy, newest));
    }

    #[tokio::test]
    async fn with_all_connections_in_use_only_the_reserved_ones_are_accepted() {
        let mut port = ConnectionTableFixture::new(2, ConnectionCounters::default());
        let mut all = Vec::new();
        for expected in [
            ConnectionSlotKind::Ordinary,
            ConnectionSlotKind::Ordinary,
            ConnectionSlotKind::Reserved,
            ConnectionSlotKind::Reserved,
        ] {
            let (class, slot, connection) = port.connect().unwrap();
            assert_eq!(class, expected);
            all.push((slot.call().authorized(), connection));
        }
        port.clock.advance(2 * IDLE_MIN);
        assert!(port.connect().is_none(), "their calls are open");
        let (_call, connection) = all.pop().unwrap();
        connection.abort();
        assert!(is_closed(connection).await);
        assert_eq!(port.connect().unwrap().0, ConnectionSlotKind::Reserved);
        assert_eq!(port.counters.evicted.get(), 0);
    }

    #[tokio::test]
    async fn where_files_run_short_a_new_connection_closes_an_unused_one_and_takes_no_file_of_a_log()
     {
        let few = Arc::new(OpenFiles::new(|| Some(FileUsage { open: 79, limit: 100 })));
        let mut port =
            ConnectionTableFixture::new(100, ConnectionCounters::with_file_budget(&few, false));
        let _open: Vec<_> = (0..5).map(|_| port.ordinary()).collect();
        assert_eq!(port.counters.short_of_files.get(), 0);
        for _ in 0..5 {
            port.ordinary();
        }
        assert_eq!((port.counters.open(), port.counters.short_of_files.get()), (5, 5));
    }
}
