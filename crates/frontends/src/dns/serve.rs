//! Serves the DNS port over UDP and TCP.

use super::PROTOCOL;
use super::faults::DnsFaults;
use super::members::ClusterDnsZone;
use super::records::DnsRecordFile;
use super::remote_directory::RemoteDirectory;
use super::resolver::{DnsTransportProtocol, Resolver};
use super::system_resolver::SystemResolver;
use super::upstream::{UpstreamResolver, read_packet, write_packet};
use crate::backend::FrontendDependencies;
use crate::calls::RequestMetricsRecorder;
use arc_swap::ArcSwap;
use duramen_api::control::ControlApi;
use duramen_api::directory::DirectoryApi;
use duramen_net::counted::with_byte_counts;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::listener::AcceptedConnection;
use duramen_net::quota::{QuotaLimits, QuotaUsageByClient};
use duramen_observe::metrics::ProtocolMetrics;
use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;
use slog::{Logger, debug};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::Poll;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

/// The maximum number of open TCP connections.
const CONNECTIONS_MAX: usize = 256;
/// How long a TCP connection may stay idle.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The maximum number of UDP queries that wait for another server or an injected delay. Further ones are dropped.
const WAITING_MAX: usize = 1024;
/// The maximum size of a UDP packet from a client, in bytes. Real queries have at most 300 bytes.
const QUERY_BYTES_MAX: usize = 4096;
/// The pause before receiving again after a socket error.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// Limits of the DNS port.
#[derive(Debug, Clone)]
pub struct DnsLimits {
    /// The maximum number of queries per second from each remote machine. Further ones are dropped.
    pub queries_per_second: u32,
    /// How long open connections may take to finish after graceful shutdown has begun.
    pub grace: Duration,
}

/// The DNS front end of a node.
#[derive(Clone)]
pub struct DnsFrontend {
    /// The node's components.
    pub backend: FrontendDependencies,
    /// The API for reading the catalogue.
    pub control: Arc<dyn ControlApi>,
    /// The directory of registered services, or `None` if the node has none.
    pub directory: Option<Arc<dyn DirectoryApi>>,
    /// The DNS records that were loaded from the node's record file.
    pub records: Arc<ArcSwap<DnsRecordFile>>,
    /// The upstream server for names that this node does not serve. If `None`, queries for such names are refused.
    pub upstream: Option<SocketAddr>,
    /// Whether queries from other machines, and not only from loopback clients, are forwarded to the upstream server.
    pub open_recursion: bool,
    /// The fault injection rules.
    pub faults: DnsFaults,
    /// The limits for clients.
    pub limits: DnsLimits,
}

impl DnsFrontend {
    /// Serves queries on both sockets until graceful shutdown begins. TCP connections then have the grace period to
    /// finish.
    ///
    /// # Errors
    /// Fails if a socket cannot be registered with the runtime.
    #[inline(never)]
    pub fn serve(
        self,
        tcp: std::net::TcpListener,
        udp: std::net::UdpSocket,
        drain: GracefulShutdownSignal,
    ) -> LocalBoxFuture<'static, io::Result<()>> {
        // Box the future so that it is compiled in this crate. An unboxed future would be compiled in the crate that
        // polls it, together with everything that it calls.
        Box::pin(self.run(tcp, udp, drain))
    }

    async fn run(
        self,
        tcp: std::net::TcpListener,
        udp: std::net::UdpSocket,
        drain: GracefulShutdownSignal,
    ) -> io::Result<()> {
        udp.set_nonblocking(true)?;
        let udp = Arc::new(UdpSocket::from_std(udp)?);
        let metrics = self.backend.instruments.metrics.protocol(&PROTOCOL);
        let limits = self.limits.clone();
        let logger = self.backend.logger.clone();
        let listener = self.backend.listener(tcp, None, CONNECTIONS_MAX, &drain, limits.grace);
        let resolver = Arc::new(self.resolver());
        let connections = listener.run(|admitted| {
            let resolver = Arc::clone(&resolver);
            let metrics = Arc::clone(&metrics);
            let logger = logger.clone();
            async move {
                let peer = admitted.peer;
                if let Err(error) =
                    serve_tcp_connection(&resolver, admitted, metrics, IDLE_MAX).await
                {
                    debug!(logger, "connection ended"; "peer" => %peer, "error" => %error);
                }
            }
        });
        let packets = UdpQueryServer {
            resolver: Arc::clone(&resolver),
            socket: udp,
            metrics: Arc::clone(&metrics),
        };
        let packets = async {
            tokio::select! {
                () = packets.serve_queries(WAITING_MAX, &logger) => {}
                () = drain.begun() => {}
            }
        };
        tokio::join!(connections, packets).0
    }

    fn resolver(self) -> Resolver {
        let FrontendDependencies {
            topics, authenticator, instruments, clock, logger, links, ..
        } = self.backend;
        let requests = Some(self.limits.queries_per_second);
        Resolver {
            records: self.records,
            remote_directory: RemoteDirectory::new(topics.clone(), links),
            cluster_zone: ClusterDnsZone {
                topics,
                control: self.control,
                directory: self.directory,
            },
            upstream: self.upstream.map(|addr| UpstreamResolver::new(addr, Arc::clone(&clock))),
            system_resolver: SystemResolver::default(),
            open_recursion: self.open_recursion,
            response_count: AtomicU64::new(0),
            faults: self.faults,
            usage: Mutex::new(QuotaUsageByClient::new(QuotaLimits { requests, bytes: None })),
            authenticator,
            calls: Arc::new(RequestMetricsRecorder::new(instruments, &PROTOCOL)),
            clock,
            warning_throttle: Mutex::default(),
            logger,
        }
    }
}

/// Serves the queries on a TCP connection, one at a time.
async fn serve_tcp_connection(
    resolver: &Resolver,
    AcceptedConnection { stream, peer, drain, slot, .. }: AcceptedConnection,
    metrics: Arc<ProtocolMetrics>,
    idle_max: Duration,
) -> io::Result<()> {
    let mut stream = with_byte_counts(stream, metrics, slot.clone());
    let mut drained = std::pin::pin!(drain.begun());
    loop {
        let packet = tokio::select! {
            packet = tokio::time::timeout(idle_max, read_packet(&mut stream)) => packet??,
            () = &mut drained => return Ok(()),
        };
        let _call = slot.call().authorized();
        if let Some(response) =
            resolver.handle_packet(&packet, peer, DnsTransportProtocol::Tcp).await
        {
            tokio::time::timeout(idle_max, write_packet(&mut stream, &response)).await??;
        }
    }
}

/// Serves the DNS queries that arrive over UDP.
struct UdpQueryServer {
    resolver: Arc<Resolver>,
    socket: Arc<UdpSocket>,
    metrics: Arc<ProtocolMetrics>,
}

impl UdpQueryServer {
    /// Serves UDP queries. A query that can be resolved immediately is handled inline, and only one that has to wait
    /// gets a task.
    async fn serve_queries(&self, waiting_max: usize, logger: &Logger) {
        let mut waiting = JoinSet::new();
        let mut buffer = vec![0; QUERY_BYTES_MAX];
        loop {
            let received = tokio::select! {
                Some(_) = waiting.join_next() => continue,
                received = self.socket.recv_from(&mut buffer) => received,
            };
            let (len, client) = match received {
                Ok(received) => received,
                Err(error) => {
                    debug!(logger, "no packet received"; "error" => %error);
                    tokio::time::sleep(ERROR_PAUSE).await;
                    continue;
                }
            };
            self.metrics.received.add(len as u64);
            let resolver = Arc::clone(&self.resolver);
            let packet = buffer[..len].to_vec();
            let response = async move {
                resolver.handle_packet(&packet, client, DnsTransportProtocol::Udp).await
            };
            let mut response = Box::pin(response);
            let socket = Arc::clone(&self.socket);
            let metrics = Arc::clone(&self.metrics);
            let send = async move |response: Option<Vec<u8>>| {
                let Some(response) = response else { return };
                // If the send fails, the client will retry.
                if let Ok(len) = socket.send_to(&response, client).await {
                    metrics.sent.add(len as u64);
                }
            };
            match futures_util::poll!(response.as_mut()) {
                Poll::Ready(response) => send(response).await,
                Poll::Pending if waiting.len() < waiting_max => {
                    waiting.spawn(async move { send(response.await).await });
                }
                Poll::Pending => {}
            }
        }
    }
}
