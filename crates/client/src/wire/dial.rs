//! Opens outgoing connections for clients and nodes, either in plaintext or over TLS. With TLS, the server's identity
//! is verified.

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
use std::time::Duration;
use tokio::net::TcpStream;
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
    let ping_after = silence_max * 2 / 5;
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| ClientError::Address { address: address.into() })?
        .connect_timeout(connect_max)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(HTTP_FRAME_BYTES_MAX)
        .http2_keep_alive_interval(ping_after)
        .keep_alive_timeout(silence_max - ping_after)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true);
    // Apply a separate timeout, because the endpoint's own connect timeout does not cover name resolution.
    let connected = tokio::time::timeout(connect_max, connect(endpoint, address, tls)).await;
    connected
        .unwrap_or_else(|_| Err(format!("no response within {connect_max:?}").into()))
        .map_err(|source| ClientError::Unavailable { address: address.into(), source })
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
        async move { connect_tls(&address, &tls).await.map(TokioIo::new) }
    });
    Ok(endpoint.origin(origin).connect_with_connector(connector).await?)
}

async fn connect_tls(
    address: &str,
    tls: &ClientTls,
) -> io::Result<RevocableStream<TlsStream<ReadAheadStream>>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "invalid host name"))?;
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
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
