//! Accepts connections for a front end, up to a limit. During graceful shutdown (the drain), open connections get a
//! grace period to finish.

use super::acceptor::RoundRobinTcpAcceptor;
use super::certificate_watch::ConnectionCertificateWatcher;
use super::connections::{ConnectionActivityTracker, ConnectionSlotKind, ConnectionTable};
use super::drain::GracefulShutdownSignal;
use super::handshake::{
    AcceptedTlsConnection, PendingTlsClients, PortTlsConfig, TlsConnectionForThreadHandoff,
    TlsListener,
};
use super::shards::{ShardConnectionCountGuard, ShardThreadPool};
use super::stream::{MaybeTlsStream, SocketShutdownHandle, Transport};
use super::takeover::TakeoverSlot;
use duramen_guards::{FileClaim, OpenFiles};
use duramen_model::{Caller, Clock};
use duramen_observe::metrics::Counter;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use slog::{Logger, debug, info, warn};
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};

/// The listen backlog. The operating system drops further connection attempts, and their clients retry after a second.
const BACKLOG: i32 = 4096;

/// Opens a socket that listens at this address.
///
/// # Errors
/// Fails if the address is in use, or does not belong to this machine.
pub fn listen(addr: SocketAddr) -> io::Result<std::net::TcpListener> {
    // Outside Linux, check first that no other program serves this address. On macOS and the BSDs, `SO_REUSEADDR`
    // allows binding `127.0.0.1:9092` while another program listens on `*:9092`, and the node would steal its
    // connections.
    if !cfg!(target_os = "linux") && is_served(addr) {
        return Err(rustix::io::Errno::ADDRINUSE.into());
    }
    let socket = std::net::TcpListener::bind(addr)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket)
}

/// The connect timeout of [`is_served`]. It can be short, because a connection to the local machine is accepted or
/// refused at once, unless a firewall drops it.
const PROBE_MAX: Duration = Duration::from_millis(200);

/// Whether a program on this machine accepts connections at the address. Blocks briefly.
fn is_served(mut addr: SocketAddr) -> bool {
    match addr.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => addr.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => addr.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    // Probe only addresses of this machine, which are those that can be bound, so that a mistyped address never causes
    // a connection to another machine.
    let is_local = || std::net::UdpSocket::bind((addr.ip(), 0)).is_ok();
    addr.port() != 0
        && is_local()
        // Ignore a TCP self-connection, which succeeds without a listener if the ephemeral source port happens to equal
        // the probed port.
        && std::net::TcpStream::connect_timeout(&addr, PROBE_MAX)
            .is_ok_and(|stream| stream.local_addr().is_ok_and(|own| own != addr))
}

/// How long accepting pauses after an error such as "too many open files".
const ACCEPT_ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of accepted connections that are waiting to be assigned to a shard thread. Further connections
/// stay in the listen backlog.
const UNASSIGNED_MAX: usize = 16;
/// How long the acceptor waits for other shard threads to release connections that it has closed. The wait is limited
/// because those threads may hang.
const RELEASE_MAX: Duration = Duration::from_millis(250);

/// Counts the connections of a port, for metrics and `duramen explain`.
#[derive(Debug, Default)]
pub struct ConnectionCounters {
    open: AtomicUsize,
    accepted: AtomicU64,
    refused: AtomicU64,
    handshakes_open: AtomicUsize,
    /// TLS handshakes that succeeded.
    pub handshakes_ok: Counter,
    /// Handshakes that failed.
    pub handshakes_failed: Counter,
    /// Handshakes that were aborted to make room for newer ones.
    pub handshakes_evicted: Counter,
    /// Connections that were closed to make room for newer ones.
    pub evicted: Counter,
    /// Counts the connections that arrived while the process was short of file descriptors.
    pub short_of_files: Counter,
    /// How often accepting a connection failed.
    pub accept_errors: Counter,
    files: Arc<OpenFiles>,
    is_for_probes: bool,
    extra: OnceLock<ExtraConnectionAllowanceFn>,
    shards: OnceLock<Arc<ShardThreadPool>>,
    table: TakeoverSlot<ConnectionTable>,
    pub(super) tls_clients: TakeoverSlot<PendingTlsClients>,
}

/// A callback that returns how many connections a port currently accepts beyond its `connections_max`.
struct ExtraConnectionAllowanceFn(Box<dyn Fn() -> usize + Send + Sync>);

impl std::fmt::Debug for ExtraConnectionAllowanceFn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ExtraConnectionAllowanceFn")
    }
}

impl ConnectionCounters {
    /// Creates the counters for a port that shares the process's file descriptors, tracked by `files`, with other
    /// ports. The port stops accepting before the descriptors run out. If it serves health probes, it may get closer to
    /// the limit than other ports.
    pub fn with_file_budget(files: &Arc<OpenFiles>, is_for_probes: bool) -> Self {
        Self { files: Arc::clone(files), is_for_probes, ..Self::default() }
    }

    /// Lets the port exceed `connections_max` by the number that `extra` returns. The callback is only called once the
    /// port has reached `connections_max`.
    pub fn allow_extra(&self, extra: impl Fn() -> usize + Send + Sync + 'static) {
        self.extra.get_or_init(|| ExtraConnectionAllowanceFn(Box::new(extra)));
    }

    /// Distributes the port's connections over these shard threads. Without this call, all connections run on the
    /// acceptor's runtime.
    pub fn set_shard_pool(&self, shards: &Arc<ShardThreadPool>) {
        self.shards.get_or_init(|| Arc::clone(shards));
    }

    /// Returns how many connections the port currently accepts beyond its `connections_max`.
    pub fn extra(&self) -> usize {
        self.extra.get().map_or(0, |ExtraConnectionAllowanceFn(extra)| extra())
    }

    /// Returns whether enough file descriptors are left for one more connection. `is_reserved` says whether it is one of
    /// the connections reserved for other nodes and health probes.
    pub(super) fn has_files(&self, is_reserved: bool, now: Duration) -> bool {
        let claim = match (self.is_for_probes, is_reserved) {
            (true, true) => FileClaim::Probe,
            (true, false) | (false, true) => FileClaim::Node,
            (false, false) => FileClaim::Client,
        };
        self.files.admit(claim, now)
    }

    /// Returns the number of open connections.
    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    pub(super) fn record_opened(&self) {
        self.open.fetch_add(1, Ordering::Relaxed);
        self.accepted.fetch_add(1, Ordering::Relaxed);
        self.files.connected();
    }

    pub(super) fn record_closed(&self) {
        self.open.fetch_sub(1, Ordering::Relaxed);
        self.files.disconnected();
    }

    /// Returns the total number of accepted connections.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Returns the number of handshakes in progress.
    pub fn handshakes_open(&self) -> usize {
        self.handshakes_open.load(Ordering::Relaxed)
    }

    pub(super) fn set_handshakes_open(&self, count: usize) {
        self.handshakes_open.store(count, Ordering::Relaxed);
    }

    /// Counts a connection that is refused because too many are open. Returns the new total.
    pub fn refuse(&self) -> u64 {
        self.refused.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns the number of connections refused because too many were open.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

/// A client connection that the listener has accepted and passes to the front end to serve.
#[derive(Debug)]
pub struct AcceptedConnection {
    /// The connection's byte stream.
    pub stream: MaybeTlsStream,
    /// The client's address.
    pub peer: SocketAddr,
    /// The client's identity, according to its TLS certificate.
    pub caller: Caller,
    /// The signal that the connection should close gracefully.
    pub drain: GracefulShutdownSignal,
    /// Tracks the calls on the connection, so that the listener can tell whether the connection is idle.
    pub slot: ConnectionActivityTracker,
    /// Whether the connection was accepted beyond the limit, so that only other nodes and health probes may use it.
    pub is_reserved: bool,
}

/// Accepts connections until graceful shutdown begins.
#[derive(Debug)]
pub struct Listener {
    /// The listening sockets. Their connections all count against the same limit.
    pub sockets: Vec<std::net::TcpListener>,
    /// How many connections may be open; see [`super::connections`].
    pub connections_max: usize,
    /// The number of connections beyond `connections_max` that are reserved for other nodes and health probes. A
    /// connection's first call shows whether its client is a node or a probe.
    pub reserved_connections: usize,
    /// How long open connections may take to finish after graceful shutdown has begun.
    pub grace: Duration,
    /// Counts the connections. A listener closes the connections of any earlier one with the same counters.
    pub counters: Arc<ConnectionCounters>,
    /// The clock that measures how long a connection has been idle.
    pub clock: Arc<dyn Clock>,
    /// Logs refused and closed connections.
    pub logger: Logger,
    /// The signal that the listener should stop.
    pub drain: GracefulShutdownSignal,
    /// The TLS configuration. If `None`, any client may connect, and nothing is encrypted.
    pub tls_config: Option<Arc<PortTlsConfig>>,
}

impl Listener {
    /// Serves every connection with `serve`, on the runtime of its shard thread, until graceful shutdown begins.
    /// Connections then have the grace period to finish, and the rest are closed. Dropping the future closes all of
    /// them immediately.
    ///
    /// # Errors
    /// Fails if a socket cannot be registered with the runtime, or the handshake thread exits.
    pub async fn run<S, F>(mut self, serve: S) -> io::Result<()>
    where
        S: Fn(AcceptedConnection) -> F,
        F: Future<Output = ()> + Send + 'static,
    {
        let sockets = std::mem::take(&mut self.sockets);
        sockets.iter().try_for_each(|socket| socket.set_nonblocking(true))?;
        let mut entry = match &self.tls_config {
            None => PlainOrTlsAcceptor::Open(RoundRobinTcpAcceptor::new(sockets)?),
            Some(tls_config) => {
                let counters = Arc::clone(&self.counters);
                let logger = self.logger.clone();
                PlainOrTlsAcceptor::Tls(TlsListener::open(
                    sockets,
                    Arc::clone(tls_config),
                    counters,
                    logger,
                )?)
            }
        };
        let table = ConnectionTable::new(
            self.connections_max,
            self.reserved_connections,
            Arc::clone(&self.counters),
            Arc::clone(&self.clock),
            self.logger.clone(),
        );
        // A hung predecessor's connections on healthy threads are closed too. They would otherwise close whenever its thread
        // resumes, by which time the node may lead partitions again.
        let table = self.counters.table.take_over(table, ConnectionTable::close_all);
        let mut open = ActiveConnections { connections: JoinSet::new(), table, has_evicted: false };
        let shards = self.counters.shards.get().cloned().unwrap_or_default();
        shards.register_table(&open.table);
        let mut assignments = FuturesUnordered::new();
        let mut ended = shards.watch_lease_ends();
        let serve = move |admitted| Box::pin(serve(admitted)) as ConnectionFuture;
        let mut drained = std::pin::pin!(self.drain.clone().begun());
        loop {
            tokio::select! {
                () = &mut drained => break,
                Some(_) = open.connections.join_next() => {}
                Ok(()) = ended.changed() => open.table.lock().close_stranded(),
                Some((client, placed)) = assignments.next() => self.admit(&mut open, &serve, client, placed),
                came = entry.next(), if assignments.len() < UNASSIGNED_MAX => {
                    let client = match came? {
                        IncomingConnection::Accepted(found) => {
                            let found = handle_accept_result(found, &self.counters, &self.logger).await;
                            let Some((stream, peer)) = found else { continue };
                            ConnectionAwaitingThread::Plain(stream, peer)
                        }
                        IncomingConnection::TlsClient(client) => ConnectionAwaitingThread::Tls(client),
                    };
                    match shards.assign_if_single_shard() {
                        Some(placed) => self.admit(&mut open, &serve, client, placed),
                        None => assignments.push(assign_shard(client, &shards)),
                    }
                }
            }
            open.release_evicted().await;
        }
        drop(assignments);
        entry.close().await;
        self.drain_connections(open.connections).await;
        Ok(())
    }

    /// Finds a slot for a new connection, evicting another connection if necessary, and turns off Nagle's algorithm.
    /// Returns `None` if no slot is available or the new connection has already been lost.
    fn make_room(
        &self,
        open: &mut ActiveConnections,
        stream: &TcpStream,
        peer: SocketAddr,
    ) -> Option<ConnectionSlotKind> {
        if let Err(error) = stream.set_nodelay(true) {
            debug!(self.logger, "connection lost"; "peer" => %peer, "error" => %error);
            return None;
        }
        let found = open.table.lock().make_room();
        if found.is_none() {
            super::stream::reset_on_close(stream, true);
            let refused = self.counters.refuse();
            // Log only at powers of two, so that a flood of connections does not flood the log.
            if refused.is_power_of_two() {
                warn!(self.logger, "connection refused: too many are open and in use";
                    "peer" => %peer, "connections_max" => self.connections_max, "refused" => refused);
            }
        }
        let (class, has_closed) = found?;
        open.has_evicted |= has_closed;
        Some(class)
    }

    fn admit(
        &self,
        open: &mut ActiveConnections,
        serve: ServeConnectionFn<'_>,
        client: ConnectionAwaitingThread,
        assignment: ShardConnectionCountGuard,
    ) {
        // Enter the shard thread's runtime, because sockets, timers and tasks belong to the runtime that is current
        // when they are created.
        let runtime = assignment.runtime();
        let _entered = runtime.as_ref().map(Handle::enter);
        let (peer, admitted) = match client {
            ConnectionAwaitingThread::Plain(stream, peer) => {
                let stream = match runtime {
                    Some(_) => stream.into_std().and_then(TcpStream::from_std),
                    None => Ok(stream),
                };
                (peer, stream.map(|stream| self.admit_plain(open, serve, stream, peer, assignment)))
            }
            ConnectionAwaitingThread::Tls(client) => {
                let peer = client.peer;
                (
                    peer,
                    client
                        .attach_to_runtime()
                        .map(|client| self.admit_tls(open, serve, client, assignment)),
                )
            }
        };
        if let Err(error) = admitted {
            debug!(self.logger, "connection lost"; "peer" => %peer, "error" => %error);
        }
    }

    fn admit_plain(
        &self,
        open: &mut ActiveConnections,
        serve: ServeConnectionFn<'_>,
        stream: TcpStream,
        peer: SocketAddr,
        assignment: ShardConnectionCountGuard,
    ) {
        let Some(class) = self.make_room(open, &stream, peer) else { return };
        let stream = MaybeTlsStream::new(Transport::Plain(stream));
        let socket = stream.shutdown_handle();
        let drain = self.drain.clone();
        let slot = self.slot();
        let is_reserved = class == ConnectionSlotKind::Reserved;
        let caller = Caller::nobody();
        let admitted =
            AcceptedConnection { stream, peer, caller, drain, slot: slot.clone(), is_reserved };
        open.begin(slot, class, assignment, socket, None, serve(admitted));
    }

    #[allow(clippy::disallowed_methods, reason = "ends with its connection")]
    fn admit_tls(
        &self,
        open: &mut ActiveConnections,
        serve: ServeConnectionFn<'_>,
        client: AcceptedTlsConnection,
        assignment: ShardConnectionCountGuard,
    ) {
        let AcceptedTlsConnection { stream, peer, caller, client_chain: shown } = client;
        let Some(tls_config) = self.tls_config.clone() else { return };
        let Some(class) = stream.with_tcp(|tcp| self.make_room(open, tcp, peer)) else { return };
        let socket = stream.shutdown_handle();
        let (farewell, drain) = GracefulShutdownSignal::channel();
        let is_reserved = class == ConnectionSlotKind::Reserved;
        let slot = self.slot();
        let (alive_guard, ended) = oneshot::channel::<()>();
        let connection = {
            let caller = caller.clone();
            let slot = slot.clone();
            serve(AcceptedConnection { stream, peer, caller, drain, slot, is_reserved })
        };
        let handle = open.begin(slot, class, assignment, socket, Some(alive_guard), connection);
        let logger = self.logger.clone();
        let watch = ConnectionCertificateWatcher {
            tls_config,
            client_chain: shown,
            peer,
            caller,
            reconnect_switch: farewell,
            logger,
        };
        // The task that watches the certificate's validity runs on the connection's thread, and exits when the
        // connection closes.
        tokio::spawn(watch.run(handle, ended, self.drain.clone()));
    }

    fn slot(&self) -> ConnectionActivityTracker {
        ConnectionActivityTracker::new(Arc::clone(&self.clock))
    }

    async fn drain_connections(&self, mut connections: JoinSet<()>) {
        let all_gone = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(self.grace, all_gone).await.is_err() {
            info!(self.logger, "connections closed at the end of the grace period";
                "connections" => connections.len(), "grace" => ?self.grace);
            let _ = tokio::time::timeout(RELEASE_MAX, connections.shutdown()).await;
        }
    }
}

/// The open connections of a listener, and the tasks that serve them.
struct ActiveConnections {
    connections: JoinSet<()>,
    table: Arc<Mutex<ConnectionTable>>,
    /// Whether a connection was closed to make room for a new one.
    has_evicted: bool,
}

/// The future that serves a connection. It is boxed because the table's abort handle would otherwise keep a closed
/// connection's memory alive.
type ConnectionFuture = Pin<Box<dyn Future<Output = ()> + Send>>;
type ServeConnectionFn<'a> = &'a dyn Fn(AcceptedConnection) -> ConnectionFuture;

impl ActiveConnections {
    /// Spawns the task that serves a connection on the current runtime. `alive_guard` is dropped when the connection closes.
    fn begin(
        &mut self,
        slot: ConnectionActivityTracker,
        class: ConnectionSlotKind,
        assignment: ShardConnectionCountGuard,
        socket: SocketShutdownHandle,
        alive_guard: Option<oneshot::Sender<()>>,
        connection: ConnectionFuture,
    ) -> AbortHandle {
        let open = self.table.lock().track_open(&slot);
        let lease = assignment.lease();
        let handle = self.connections.spawn(async move {
            let _guards = (assignment, open, alive_guard);
            connection.await;
        });
        self.table.lock().insert(slot, class, handle.clone(), socket, lease);
        handle
    }

    /// Waits for an evicted connection to release its socket before the next connection is accepted.
    async fn release_evicted(&mut self) {
        if !std::mem::take(&mut self.has_evicted) {
            return;
        }
        let evicted = self.table.lock().take_evicted();
        let Some(evicted) = evicted else {
            return tokio::task::yield_now().await;
        };
        let released = async {
            while !evicted.is_finished() && self.connections.join_next().await.is_some() {}
        };
        let _ = tokio::time::timeout(RELEASE_MAX, released).await;
    }
}

/// A connection that has not been assigned to a shard thread yet.
enum ConnectionAwaitingThread {
    Plain(TcpStream, SocketAddr),
    Tls(Box<TlsConnectionForThreadHandoff>),
}

async fn assign_shard(
    client: ConnectionAwaitingThread,
    shards: &ShardThreadPool,
) -> (ConnectionAwaitingThread, ShardConnectionCountGuard) {
    (client, shards.assign().await)
}

/// The source of new connections: the sockets themselves, or the handshake thread of a TLS port.
enum PlainOrTlsAcceptor {
    Open(RoundRobinTcpAcceptor),
    Tls(TlsListener),
}

enum IncomingConnection {
    Accepted(io::Result<(TcpStream, SocketAddr)>),
    TlsClient(Box<TlsConnectionForThreadHandoff>),
}

impl PlainOrTlsAcceptor {
    async fn next(&mut self) -> io::Result<IncomingConnection> {
        match self {
            Self::Open(listener) => Ok(IncomingConnection::Accepted(listener.accept().await)),
            Self::Tls(listener) => listener.next().await.map(IncomingConnection::TlsClient),
        }
    }

    async fn close(self) {
        if let Self::Tls(listener) = self {
            listener.close().await;
        }
    }
}

/// Returns the connection from a successful `accept`. After an error such as "too many open files", pauses so that the
/// accept loop does not spin, and returns `None`.
pub(super) async fn handle_accept_result(
    found: io::Result<(TcpStream, SocketAddr)>,
    counters: &ConnectionCounters,
    logger: &Logger,
) -> Option<(TcpStream, SocketAddr)> {
    if let Err(error) = &found {
        counters.accept_errors.one();
        let failed = counters.accept_errors.get();
        // Log only at powers of two, because the error may persist for hours.
        if failed.is_power_of_two() {
            warn!(logger, "cannot accept a connection"; "error" => %error, "failed" => failed);
        }
        tokio::time::sleep(ACCEPT_ERROR_PAUSE).await;
    }
    found.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_is_taken_only_while_a_program_listens_on_it() {
        let other = tokio::net::TcpSocket::new_v4().unwrap();
        other.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let addr = other.local_addr().unwrap();
        let wildcard = SocketAddr::from((Ipv4Addr::UNSPECIFIED, addr.port()));
        assert!(!is_served(addr) && !is_served(wildcard));
        let _listener = other.listen(8).unwrap();
        assert!(is_served(addr) && is_served(wildcard));
        assert_eq!(listen(wildcard).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
