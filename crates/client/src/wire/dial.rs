//! Opens outgoing connections for clients and nodes, either in plaintext or over TLS. With TLS, the server's identity
//! is verified.

pub use super::fallback::{FallbackAddresses, FallbackRoute};
pub use super::monitored::ConnectionStatus;
pub use super::timeout_backoff::TimeoutBackoff;

use super::fallback::first_success;
use super::http2_settings::ENTRIES_MARKER_WINDOW;
use super::monitored::MonitoredStream;
use super::read_ahead::ReadAheadStream;
use super::revocable::RevocableStream;
use super::tls_rejection::TlsRejection;
use crate::ClientError;
use duramen_guards::tls::{ClientTls, failed_handshake};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

type DialError = Box<dyn Error + Send + Sync>;

/// The HTTP/2 flow-control window of a stream between nodes, in bytes.
const STREAM_WINDOW: u32 = 4 << 20;
/// The HTTP/2 flow-control window of a connection between nodes, in bytes.
const CONNECTION_WINDOW: u32 = 16 << 20;
/// The maximum size of an HTTP/2 frame from another node, in bytes.
const HTTP_FRAME_BYTES_MAX: u32 = 256 << 10;
/// How long a ping may wait behind other data that keeps arriving. A silent node is detected much earlier.
const PING_TIMEOUT: Duration = Duration::from_secs(300);
/// The default of [`NodeDialOptions::upload_max`].
const UPLOAD_MAX: Duration = Duration::from_secs(25);

/// The timeouts and the purpose of a connection between nodes.
#[derive(Debug, Clone)]
pub struct NodeDialOptions {
    /// The timeout for connecting.
    pub connect_max: Duration,
    /// The connection closes if the other node has been silent for this long.
    pub silence_max: Duration,
    /// Multiplies both timeouts, for a node that has been slow. It does not apply to the TCP handshake.
    pub backoff_factor: u32,
    /// Learns when the connection times out.
    pub backoff: TimeoutBackoff,
    /// The most by which a large request extends `silence_max`.
    pub upload_max: Duration,
    /// Whether the connection asks for the flow-control window that Raft entries need.
    pub carries_entries: bool,
    /// Receives what is observed on the connection.
    pub status: Arc<ConnectionStatus>,
    /// Finds the node if its host name does not.
    pub fallback: FallbackAddresses,
}

impl NodeDialOptions {
    /// Returns the options of a connection for ordinary calls.
    pub fn new(connect_max: Duration, silence_max: Duration) -> Self {
        Self {
            connect_max,
            silence_max,
            backoff_factor: 1,
            backoff: TimeoutBackoff::default(),
            upload_max: UPLOAD_MAX,
            carries_entries: false,
            status: Arc::default(),
            fallback: FallbackAddresses::default(),
        }
    }

    /// Applies the backoff that earlier connections to the same node have left.
    #[must_use]
    pub fn with_backoff(self, backoff: &TimeoutBackoff) -> Self {
        Self { backoff_factor: backoff.factor(), backoff: backoff.clone(), ..self }
    }

    /// Gives the next connection more time, unless the node is unreachable rather than slow.
    pub fn record_timeout(&self) {
        if self.status.is_unreachable.load(Ordering::Relaxed) {
            self.backoff.reset();
        } else {
            self.backoff.raise(self.backoff_factor, self.silence_max.max(self.connect_max));
        }
    }

    /// Awaits a step of opening the connection. Returns `None` if it exceeds the timeout for connecting.
    pub async fn in_time<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        timeout(self.connect_timeout(), step).await.inspect_err(|_| self.record_timeout()).ok()
    }

    /// Returns the timeout for connecting, with the backoff applied.
    pub fn connect_timeout(&self) -> Duration {
        self.connect_max.saturating_mul(self.backoff_factor)
    }

    pub(super) fn ping_after(&self) -> Duration {
        self.silence_max * 2 / 5
    }
}

/// Opens a connection from one node to another, with `connect_max` as the timeout. The connection sends keep-alive
/// pings even while it is idle, and closes if the other node has been silent for `silence_max`.
///
/// # Errors
/// Fails like [`connect`], or if `address` is not `host:port`.
pub async fn to_node(
    address: &str,
    tls: Option<&ClientTls>,
    connect_max: Duration,
    silence_max: Duration,
) -> Result<Channel, ClientError> {
    to_node_with(address, tls, NodeDialOptions::new(connect_max, silence_max)).await
}

/// Like [`to_node`], with all options. The future is boxed for the same reason as that of [`connect`].
///
/// # Errors
/// Fails like [`to_node`].
pub fn to_node_with<'a>(
    address: &'a str,
    tls: Option<&'a ClientTls>,
    options: NodeDialOptions,
) -> Pin<Box<dyn Future<Output = Result<Channel, ClientError>> + Send + 'a>> {
    Box::pin(async move {
        let connect_max = options.connect_timeout();
        let window = if options.carries_entries { ENTRIES_MARKER_WINDOW } else { STREAM_WINDOW };
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| ClientError::Address { address: address.into() })?
            // This covers the channel's own reconnections, and must not expire before the timeout below.
            .connect_timeout(connect_max.saturating_mul(2))
            .initial_stream_window_size(window)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(HTTP_FRAME_BYTES_MAX)
            .http2_keep_alive_interval(options.ping_after())
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        let connecting =
            open_node_channel(endpoint, address.to_owned(), tls.cloned(), options.clone());
        let connected = options.in_time(connecting).await;
        connected
            .unwrap_or_else(|| Err(no_response(connect_max).into()))
            .map_err(|source| ClientError::Unavailable { address: address.into(), source })
    })
}

async fn open_node_channel(
    endpoint: Endpoint,
    address: String,
    tls: Option<ClientTls>,
    options: NodeDialOptions,
) -> Result<Channel, DialError> {
    let Some(tls) = tls else {
        let connector = service_fn(move |_: Uri| {
            let address = address.clone();
            let options = options.clone();
            async move {
                let stream = connect_tcp(&address, &options).await?;
                io::Result::Ok(TokioIo::new(MonitoredStream::new(stream, options)))
            }
        });
        return Ok(endpoint.connect_with_connector(connector).await?);
    };
    let origin: Uri = format!("https://{address}").parse()?;
    let connector = service_fn(move |_: Uri| {
        let address = address.clone();
        let options = options.clone();
        let tls = tls.clone();
        async move {
            let stream = connect_tcp(&address, &options).await?;
            let stream = start_tls(stream, &address, &tls).await?;
            io::Result::Ok(TokioIo::new(MonitoredStream::new(stream, options)))
        }
    });
    Ok(endpoint.origin(origin).connect_with_connector(connector).await?)
}

async fn connect_tcp(address: &str, options: &NodeDialOptions) -> io::Result<TcpStream> {
    let fallback = options.fallback.of(address);
    let by_name = connect_by_name(address, options, fallback.as_ref());
    let connected = match &fallback {
        Some(fallback) => {
            let by_ip = async {
                timeout(options.connect_max / 2, TcpStream::connect(fallback.address))
                    .await
                    .ok()?
                    .ok()
            };
            first_success(by_name, by_ip).await
        }
        None => by_name.await,
    };
    let stream = connected.inspect_err(|_| options.backoff.reset())?;
    options.status.is_unreachable.store(false, Ordering::Relaxed);
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Tries a host's addresses in order. Each gets a share of the time, so that a dead one does not hide the others.
async fn connect_by_name(
    address: &str,
    options: &NodeDialOptions,
    fallback: Option<&FallbackRoute>,
) -> io::Result<TcpStream> {
    let candidates: Vec<_> = lookup_host(address.to_owned()).await?.collect();
    let share = options.connect_max / candidates.len().max(1) as u32;
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    options.status.is_unreachable.store(true, Ordering::Relaxed);
    for candidate in candidates {
        if let Some(fallback) = fallback {
            fallback.delay_if_reassigned(candidate).await;
        }
        match timeout(share, TcpStream::connect(candidate)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error = no_response(share),
        }
    }
    Err(last_error)
}

fn no_response(time: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no response within {time:?}"))
}

/// Connects to `endpoint`. `address` must be the `host:port` from which the endpoint was built. With `tls`, the server
/// must prove its identity, and the connection is closed as soon as the server's certificate is no longer accepted. A
/// lost connection is reopened with the certificates that are current at that time.
///
/// The future is boxed so that the HTTP/2 client is compiled once, here. The code of an `async fn` is
/// compiled again in each crate that awaits it, and at that crate's level of optimisation.
///
/// # Errors
/// Fails if the server cannot be reached, or does not have the expected identity.
pub fn connect<'a>(
    endpoint: Endpoint,
    address: &'a str,
    tls: Option<&'a ClientTls>,
) -> Pin<Box<dyn Future<Output = Result<Channel, DialError>> + Send + 'a>> {
    Box::pin(open_channel(endpoint, address, tls))
}

async fn open_channel(
    endpoint: Endpoint,
    address: &str,
    tls: Option<&ClientTls>,
) -> Result<Channel, DialError> {
    let Some(tls) = tls else { return Ok(endpoint.connect().await?) };
    let origin: Uri = format!("https://{address}").parse()?;
    let tls = tls.clone();
    let address = address.to_owned();
    let connector = service_fn(move |_: Uri| {
        let tls = tls.clone();
        let address = address.clone();
        async move {
            let stream = TcpStream::connect(&address).await?;
            stream.set_nodelay(true)?;
            start_tls(stream, &address, &tls).await.map(TokioIo::new)
        }
    });
    Ok(endpoint.origin(origin).connect_with_connector(connector).await?)
}

async fn start_tls(
    stream: TcpStream,
    address: &str,
    tls: &ClientTls,
) -> io::Result<RevocableStream<TlsStream<ReadAheadStream>>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "invalid host name"))?;
    let connecting =
        TlsConnector::from(tls.config()).connect(name.clone(), ReadAheadStream::new(stream));
    let stream = connecting.await.map_err(|error| match TlsRejection::found_in(&error) {
        Some(turned_away) => io::Error::new(error.kind(), turned_away),
        None => {
            io::Error::new(error.kind(), format!("TLS handshake: {}", failed_handshake(&error)))
        }
    })?;
    let shown = stream.get_ref().1.peer_certificates();
    tls.check(shown).map_err(|reason| {
        io::Error::new(io::ErrorKind::PermissionDenied, TlsRejection::Shown(reason))
    })?;
    let no_more = tls.no_more(name, shown.unwrap_or_default());
    Ok(RevocableStream::new(stream, no_more))
}
