//! Serves the gRPC port on the current thread's runtime, until its last connection is closed.

use super::ConnectedClient;
use super::admin::AdminServices;
use super::dispatch::{
    GrpcAdmissionLimits, GrpcDispatcher, MESSAGE_BYTES_MAX, ReservedForPeers, is_response_charged,
};
use super::fetch::FetchLimits;
use super::groups::{GroupsService, GroupsServiceDeps};
use super::health::HealthStatusHandle;
use super::idle::{IdleConnectionAction, IdleConnectionTimer};
use super::keys::KeysService;
use super::log::{DuramenLogService, GrpcProduceHandler};
use super::log_v1::LogV1Service;
use super::methods::PROTOCOL;
use super::peer::PeerService;
use super::queue::QueueService;
use super::relay::GrpcCallForwarder;
use super::web::GrpcWebEndpoint;
use crate::backend::FrontendDependencies;
use crate::calls::RequestMetricsRecorder;
use duramen_api::queue::QueueApi;
use duramen_client::wire::http2_settings::{SETTINGS_BYTES_MAX, announces_entries};
use duramen_client::wire::pb;
use duramen_client::wire::pb::duramen::v1::groups_server::GroupsServer;
use duramen_client::wire::pb::duramen::v1::keys_server::KeysServer;
use duramen_client::wire::pb::duramen::v1::queue_server::QueueServer;
use duramen_client::wire::peer::FRAME_BYTES_MAX;
use duramen_cluster::peers::renewal::ReconnectSignal;
use duramen_cluster::view::ClusterView;
use duramen_cluster::view::health::HealthApi;
use duramen_net::call_limit::ConcurrentCallLimiter;
use duramen_net::counted::with_byte_counts;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::listener::{AcceptedConnection, Listener};
use duramen_net::request_body::{BodyMemoryBudget, MessageSizeLimit};
use duramen_net::response_memory::{ChargedBody, ResponseMemory};
use duramen_net::stream::MaybeTlsStream;
use duramen_observe::metrics::ProtocolMetrics;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustix::net::sockopt;
use slog::debug;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

/// The HTTP/2 connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The response to a client that speaks HTTP/1 to this port.
const WRONG_PORT: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\n\
    content-length: 76\r\nconnection: close\r\n\r\n\
    this port speaks gRPC over HTTP/2; the HTTP port is another, see ports.json\n";

/// The size limits of a fetch response.
const FETCH_LIMITS: FetchLimits = FetchLimits { bytes_default: 256 << 10, bytes_max: 2 << 20 };

/// The idle time after which TCP keepalive probes begin.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// How long sent data may remain unacknowledged before the connection is closed.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between keepalive probes.
const KEEPALIVE_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The number of connections beyond the client limit that are reserved for other nodes, if the node has peers. Each
/// peer uses two connections.
const PEER_CONNECTIONS: usize = 64;

/// The maximum number of open calls from other nodes. Each node has a few per thread.
const PEER_CALLS_MAX: usize = 1024;

/// The total flow control window of all client connections, in bytes. Each connection gets an equal share, but at least
/// 256 KiB and at most 1 MiB.
const TOTAL_WINDOW_BYTES: usize = 4 << 30;
const CONNECTION_WINDOW: std::ops::RangeInclusive<usize> = 256 << 10..=1 << 20;
/// The number of stream windows in the connection window of an authenticated node, so that one unread call does not block
/// the others.
const PEER_STREAM_WINDOWS: u32 = 4;
/// The maximum number of plaintext connections that get a node's stream window because they claim to carry Raft entries.
const ENTRY_CONNECTIONS_MAX: usize = 64;
/// The maximum HTTP/2 frame size, in bytes. Large frames save a sixth of the CPU time for pipelined 64 KiB batches,
/// measured against 16 KiB frames.
const HTTP2_FRAME_BYTES_MAX: u32 = 256 << 10;
/// The maximum size of a call's headers. It has room for the largest token.
const HEADER_LIST_BYTES_MAX: u32 = 20 << 10;
/// The size of a call's HTTP/2 send buffer, in bytes. A call may hold up to two whole responses in memory besides this
/// buffer.
const SEND_BUFFER_BYTES: usize = 64 << 10;

/// Limits of the gRPC port.
#[derive(Debug, Clone)]
pub struct RpcLimits {
    /// The maximum number of open connections. At the limit, an idle connection is closed to make room, or else the new
    /// one is refused.
    pub connections_max: usize,
    /// The maximum number of concurrent calls on one connection.
    pub streams_max: u32,
    /// The maximum number of calls on a connection that the client cancelled before the node handled them. Beyond this
    /// limit, the connection is closed. The limit must allow for a legitimate client that cancels all its calls at once
    /// and starts new ones while the node is busy.
    pub cancelled_max: usize,
    /// The limit on open client calls across all connections.
    pub calls: ConcurrentCallLimiter,
    /// The maximum number of open calls from queue workers, in addition to `calls`.
    pub workers_max: usize,
    /// Whether to forward appends to leaders on other nodes.
    pub forward: bool,
    /// The memory budget shared by clients' incomplete requests.
    pub request_budget: BodyMemoryBudget,
    /// The memory for responses that clients have not received yet.
    pub responses: ResponseMemory,
    /// The HTTP/2 flow control window of another node's stream. It bounds the Raft entries per round trip.
    pub peer_window_bytes: u32,
    /// The maximum size of a `duramen.v1` message from a client.
    pub message_bytes_max: usize,
    /// The maximum number of unacknowledged requests in one produce stream.
    pub outstanding_batches_max: usize,
    /// The maximum time that a unary call waits for its result.
    pub request_deadline: Duration,
    /// The timeout for a new connection's TLS handshake or HTTP/2 preface.
    pub handshake_max: Duration,
    /// How long a connection may stay open without a call.
    pub idle_max: Duration,
    /// How long a connection may stay open after its certificates have been replaced.
    pub rotation_grace: Duration,
    /// How long open calls may take to finish after graceful shutdown has begun.
    pub grace: Duration,
}

impl RpcLimits {
    fn port_limits(&self) -> GrpcAdmissionLimits {
        GrpcAdmissionLimits {
            client_budget: self.request_budget.clone(),
            peer_budget: BodyMemoryBudget::new(2 * FRAME_BYTES_MAX),
            receive_timeout: self.request_deadline,
            bytes_max: MessageSizeLimit::Configured(self.message_bytes_max),
            calls: self.calls.clone(),
            peer_calls: ConcurrentCallLimiter::new(PEER_CALLS_MAX),
            worker_calls: ConcurrentCallLimiter::strict(self.workers_max),
        }
    }
}

/// The cluster components that the port needs for metadata, probes and relayed calls.
#[derive(Debug, Clone)]
pub struct GrpcClusterDeps {
    /// The catalogue, the leaders and the nodes that are alive.
    pub view: ClusterView,
    /// Detects unhealthy nodes and replicas.
    pub health: Arc<dyn HealthApi>,
}

/// The gRPC front end of a node.
#[derive(Clone)]
pub struct GrpcFrontend {
    /// The node's components.
    pub backend: FrontendDependencies,
    /// The limits for clients.
    pub limits: RpcLimits,
    /// The service for other nodes, or `None` if the node has no peers.
    pub peer: Option<PeerService>,
    /// Access to the cluster's state, or `None` if the node belongs to no cluster.
    pub cluster: Option<GrpcClusterDeps>,
    /// The administrative services, if the port has any.
    pub admin: Option<Arc<dyn AdminServices>>,
    /// The dependencies of the consumer group service, or `None` if the port does not offer that service.
    pub groups: Option<GroupsServiceDeps>,
    /// The work queue, if the node has one.
    pub queue: Option<Arc<dyn QueueApi>>,
}

impl GrpcFrontend {
    /// Serves connections until `drain` signals graceful shutdown. The health service then reports `NOT_SERVING`,
    /// clients are asked to disconnect, long-lived streams end, and open calls have the grace period to finish.
    /// Dropping the future closes everything immediately.
    ///
    /// # Errors
    /// Fails if the socket cannot be registered with the runtime.
    #[inline(never)]
    pub fn serve(
        self,
        socket: std::net::TcpListener,
        drain: GracefulShutdownSignal,
    ) -> BoxFuture<'static, io::Result<()>> {
        // Box the future so that it is compiled in this crate. An unboxed future would be compiled in the crate that
        // polls it, together with everything that it calls.
        Box::pin(self.run(socket, drain))
    }

    async fn run(
        self,
        socket: std::net::TcpListener,
        drain: GracefulShutdownSignal,
    ) -> io::Result<()> {
        let health = HealthStatusHandle::default();
        let dispatch = self.dispatch(&health, &drain);
        let services = dispatch.services();
        let Self { backend, limits, peer, .. } = self;
        let tls_config = backend.tls_config("h2", limits.handshake_max, limits.rotation_grace);
        let listener = Listener {
            reserved_connections: if peer.is_some() { PEER_CONNECTIONS } else { 0 },
            ..backend.listener(socket, tls_config, limits.connections_max, &drain, limits.grace)
        };
        let limits = Arc::new(limits);
        let metrics = backend.instruments.metrics.protocol(&PROTOCOL);
        let health = health.follow(&services, &*backend.readiness, drain);
        let entry_windows = Arc::new(Semaphore::new(ENTRY_CONNECTIONS_MAX));
        let accepting = listener.run(
            |AcceptedConnection { stream, peer, caller, drain, slot, is_reserved: is_kept }| {
                let invalid_requests = Arc::clone(&backend.invalid_requests);
                let idle = IdleConnectionTimer::new(slot.clone(), limits.idle_max, limits.grace);
                let responses = limits.responses.account();
                let client = ConnectedClient { peer, caller, invalid_requests, slot, responses };
                let reserved = is_kept.then(ReservedForPeers::default);
                let reconnect = client.is_node().then(|| ReconnectSignal(drain.clone()));
                let dispatch = dispatch
                    .for_connection(client.clone(), reserved.clone())
                    .with_reconnect_signal(reconnect);
                let limits = Arc::clone(&limits);
                let logger = backend.logger.clone();
                let metrics = Arc::clone(&metrics);
                let entry_windows = Arc::clone(&entry_windows);
                let stream =
                    AcceptedGrpcConnection { stream, entry_windows, metrics, reserved, idle };
                async move {
                    if let Err(error) =
                        serve_connection(stream, dispatch, &limits, drain, &client).await
                    {
                        debug!(logger, "connection ended"; "peer" => %peer, "error" => %error);
                    }
                }
            },
        );
        let ((), served) = tokio::join!(health, accepting);
        served
    }

    /// Returns an endpoint through which the HTTP port serves the client-facing gRPC services as gRPC-Web.
    pub(crate) fn web(self, drain: GracefulShutdownSignal) -> GrpcWebEndpoint {
        GrpcWebEndpoint::new(move || self.for_clients(&drain))
    }

    fn dispatch(
        &self,
        health: &HealthStatusHandle,
        drain: &GracefulShutdownSignal,
    ) -> GrpcDispatcher {
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(pb::DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let proven = "the descriptors are built into the binary, and a test decodes them";
        self.for_clients(drain)
            .with(Some(health.service(Arc::clone(&self.backend.readiness), drain.clone())))
            .with(Some(reflection().build_v1().expect(proven)))
            .with(Some(reflection().build_v1alpha().expect(proven)))
            .with(self.peer.clone().map(|peer| peer.serve(drain.clone())))
    }

    fn for_clients(&self, drain: &GracefulShutdownSignal) -> GrpcDispatcher {
        let backend = &self.backend;
        let limits = &self.limits;
        let calls = Arc::new(RequestMetricsRecorder::new(backend.instruments.clone(), &PROTOCOL));
        let route = backend.partition_router(limits.forward, limits.message_bytes_max);
        let keys = KeysService {
            keys: backend.key_handler(route.clone(), &limits.responses),
            wait_max: limits.request_deadline,
        };
        let clock = &backend.clock;
        let log_v1 = LogV1Service {
            route: route.clone(),
            clock: Arc::clone(clock),
            outstanding_max: limits.outstanding_batches_max,
            wait_max: limits.request_deadline,
            drain: drain.clone(),
            calls: Arc::clone(&calls),
        };
        let clock = Arc::clone(clock);
        let duramen = DuramenLogService {
            proposer: GrpcProduceHandler {
                route,
                clock,
                client: None,
                is_forwarded: false,
                is_audited: false,
                permissions: None,
            },
            node: Arc::clone(&backend.node),
            cluster: self.cluster.clone(),
            outstanding_max: limits.outstanding_batches_max,
            fetch_limits: FETCH_LIMITS,
            wait_max: limits.request_deadline,
            drain: drain.clone(),
            calls: Arc::clone(&calls),
        };
        let log_v1 = pb::log::v1::log_server::LogServer::new(log_v1)
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let duramen = pb::duramen::v1::log_server::LogServer::new(duramen)
            .max_decoding_message_size(limits.message_bytes_max);
        let authenticator = Arc::clone(&backend.authenticator);
        let groups = self.groups.as_ref().map(|parts| GroupsService {
            deps: parts.clone(),
            topics: backend.topics.clone(),
            wait_max: limits.request_deadline,
            drain: drain.clone(),
        });
        let queue = self.queue.clone().map(|queue| {
            let queue = backend.queue_router(queue, limits.forward, limits.request_deadline, drain);
            QueueServer::new(QueueService(queue))
                .max_decoding_message_size(limits.message_bytes_max)
        });
        let relay = self.cluster.as_ref().map(|cluster| GrpcCallForwarder {
            control: Arc::clone(&cluster.view.control),
            links: backend.links.clone(),
        });
        let admin = self.admin.as_ref().map(|admin| admin.services(backend, limits, drain));
        GrpcDispatcher::new(
            log_v1,
            duramen,
            calls,
            authenticator,
            backend.quotas.clone(),
            limits.port_limits(),
        )
        .with_relay(relay)
        .with(Some(KeysServer::new(keys).max_decoding_message_size(limits.message_bytes_max)))
        .with(groups.map(GroupsServer::new))
        .with(queue)
        .with_boxed(admin.unwrap_or_default())
    }
}

/// An incoming connection to the gRPC port, with the metrics that count its bytes.
struct AcceptedGrpcConnection {
    stream: MaybeTlsStream,
    entry_windows: Arc<Semaphore>,
    metrics: Arc<ProtocolMetrics>,
    reserved: Option<ReservedForPeers>,
    idle: IdleConnectionTimer,
}

async fn serve_connection(
    AcceptedGrpcConnection { mut stream, entry_windows, metrics, reserved, mut idle }: AcceptedGrpcConnection,
    dispatch: GrpcDispatcher,
    limits: &RpcLimits,
    drain: GracefulShutdownSignal,
    client: &ConnectedClient,
) -> io::Result<()> {
    stream.with_tcp(keep_alive)?;
    stream.with_tcp(|tcp| limits.responses.limit_socket(tcp));
    // Only a plaintext connection needs its preface checked, because a TLS handshake has already negotiated HTTP/2.
    if stream.is_plain() && !wait_for_preface(&mut stream, limits, &drain, client).await? {
        return Ok(());
    }
    let entry_window = if claims_entries(&mut stream).await? {
        entry_windows.try_acquire_owned().ok()
    } else {
        None
    };
    let [of_stream, of_connection] = if client.is_node() {
        [limits.peer_window_bytes, PEER_STREAM_WINDOWS * limits.peer_window_bytes]
    } else if entry_window.is_some() {
        [limits.peer_window_bytes; 2]
    } else {
        client_windows(limits.connections_max)
    };
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(of_stream)
        .initial_connection_window_size(of_connection)
        .max_concurrent_streams(limits.streams_max)
        .max_frame_size(HTTP2_FRAME_BYTES_MAX)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_pending_accept_reset_streams(limits.cancelled_max)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .auto_date_header(false);
    let stream = with_byte_counts(stream, metrics, client.slot.clone());
    let responses = client.responses.clone();
    let service = service_fn(move |call: http::Request<Incoming>| {
        let account = is_response_charged(&call).then(|| responses.clone());
        dispatch.call(call).map_ok(move |reply| reply.map(|body| ChargedBody::new(body, account)))
    });
    let mut evicted = pin!(client.responses.until_evicted());
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut drain = drain.poller();
    let mut is_notified = false;
    poll_fn(|cx| {
        if let Poll::Ready(error) = evicted.as_mut().poll(cx) {
            return Poll::Ready(Err(error));
        }
        if !is_notified && drain.poll_begun(cx) {
            is_notified = true;
            connection.as_mut().graceful_shutdown();
        }
        while let Poll::Ready(over) = idle.poll_action(cx) {
            if over == IdleConnectionAction::Close {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            is_notified = true;
            connection.as_mut().graceful_shutdown();
        }
        let mut polled = connection.as_mut().poll(cx);
        if !is_notified
            && reserved.as_ref().is_some_and(|reserved| reserved.load(Ordering::Acquire))
        {
            // Send the response and then close, because the connection is reserved for other nodes.
            is_notified = true;
            connection.as_mut().graceful_shutdown();
            if polled.is_pending() {
                polled = connection.as_mut().poll(cx);
            }
        }
        polled.map(|ended| ended.map_err(io::Error::other))
    })
    .await
}

/// Enables TCP keepalive to detect dead connections. HTTP/2 pings are not used, because they would cost a timer and a
/// clock read for each frame.
fn keep_alive(tcp: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(tcp, true)?;
    sockopt::set_tcp_keepidle(tcp, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(tcp, KEEPALIVE_PROBE_INTERVAL)?;
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(tcp, KEEPALIVE_TIMEOUT.as_millis() as u32)?;
    #[cfg(not(target_os = "linux"))]
    sockopt::set_tcp_keepcnt(tcp, {
        let probing = KEEPALIVE_TIMEOUT.saturating_sub(KEEPALIVE_IDLE);
        (probing.div_duration_f32(KEEPALIVE_PROBE_INTERVAL) as u32).max(1)
    })?;
    Ok(())
}

/// Waits for the client's HTTP/2 preface. Returns `false` if the connection should close, because the client speaks
/// another protocol or the node is shutting down.
async fn wait_for_preface(
    stream: &mut MaybeTlsStream,
    limits: &RpcLimits,
    drain: &GracefulShutdownSignal,
    client: &ConnectedClient,
) -> io::Result<bool> {
    let speaks_http2 = tokio::select! {
        greeted = tokio::time::timeout(limits.handshake_max, speaks_http2(stream)) => greeted,
        () = drain.clone().begun() => return Ok(false),
    };
    if !speaks_http2.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?? {
        client.invalid_requests.note(client.peer, "it does not speak HTTP/2 on the gRPC port");
        reject_non_http2(stream).await?;
        return Ok(false);
    }
    Ok(true)
}

/// Returns whether a plaintext connection, whose preface has arrived, claims to carry another node's Raft entries.
async fn claims_entries(stream: &mut MaybeTlsStream) -> io::Result<bool> {
    if !stream.is_plain() {
        return Ok(false);
    }
    let mut first = [0; PREFACE.len() + SETTINGS_BYTES_MAX];
    let seen = stream.peek(&mut first).await?;
    Ok(first[..seen].strip_prefix(PREFACE).is_some_and(announces_entries))
}

/// Returns the HTTP/2 stream and connection flow control windows for clients, in bytes.
///
/// The stream window is half the connection window, but at least 256 KiB. A smaller one would need more window updates,
/// while one as large as the connection window lets a single unread call block all others.
fn client_windows(connections_max: usize) -> [u32; 2] {
    let share = TOTAL_WINDOW_BYTES / connections_max.max(1);
    let window = share.clamp(*CONNECTION_WINDOW.start(), *CONNECTION_WINDOW.end()) as u32;
    [(window / 2).max(*CONNECTION_WINDOW.start() as u32), window]
}

/// Tells a client that does not speak HTTP/2 that this is the gRPC port.
async fn reject_non_http2(stream: &mut MaybeTlsStream) -> io::Result<()> {
    // Read the request first. Closing with unread bytes would reset the connection and discard the response.
    let _ = stream.with_tcp(|tcp| tcp.try_read(&mut [0; 16 << 10]))?;
    stream.write_all(WRONG_PORT).await?;
    stream.shutdown().await
}

/// Peeks at a connection's first bytes, and returns whether they are the HTTP/2 preface.
async fn speaks_http2(stream: &MaybeTlsStream) -> io::Result<bool> {
    let mut first = [0; PREFACE.len()];
    loop {
        let seen = stream.peek(&mut first).await?;
        if seen == 0 || first[..seen] != PREFACE[..seen] {
            return if seen == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(false) };
        }
        if seen == PREFACE.len() {
            return Ok(true);
        }
        // Only part of the preface has arrived. Sleep instead of waiting for readiness, because the peeked bytes keep
        // the socket readable.
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
