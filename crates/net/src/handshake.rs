//! Runs the TLS handshakes of a port, with limits on their number and duration, and logs failures. A handshake takes as
//! much CPU time as hundreds of records, so each port has a dedicated thread for them, which also accepts its
//! connections. After a successful handshake, the client is handed over to the serving thread.
//!
//! At the limit, a new handshake aborts the oldest one. A live client finishes in milliseconds, so it gets in no matter
//! how many others keep their handshakes open.

use super::acceptor::RoundRobinTcpAcceptor;
use super::certificate_watch::ClientCertificateChain;
use super::listener::{ConnectionCounters, handle_accept_result};
use super::stream::{MaybeTlsStream, Transport};
use duramen_client::wire::read_ahead::ReadAheadStream;
use duramen_guards::tls::{Generation, Identity, Tls, describe, failed_handshake};
use duramen_guards::{TokenBucket, TokenBucketOptions};
use duramen_model::{Caller, Clock, Timestamp};
use futures_util::FutureExt;
use parking_lot::Mutex;
use rustls::ServerConnection;
use slog::{Logger, debug, warn};
use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// How long a new connection may take for its handshake.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// How many handshakes may be in progress on one port.
pub const HANDSHAKES_MAX: usize = 512;
/// The maximum number of concurrent handshakes while the process is short of file descriptors.
const HANDSHAKES_SHORT_MAX: usize = 16;
/// The maximum number of clients that have completed the handshake and wait to be served. Beyond it, accepting pauses.
const PENDING_CLIENTS_MAX: usize = 64;
/// The rate limit for log entries about failed handshakes.
const LOG_RATE_LIMIT: TokenBucketOptions =
    TokenBucketOptions { capacity: 30, refill_per_second: 1 };
/// The first byte of a TLS connection: the type of a handshake record.
const TLS_HANDSHAKE: u8 = 22;
/// The number of unsent bytes that TLS buffers for a client before a write waits.
const WRITE_BUFFER: usize = 64 << 10;

/// The maximum number of bytes to read and discard from a rejected client. Closing a socket with unread bytes resets
/// the connection, and the client would then lose the reason for the rejection.
const LINGER_BYTES_MAX: usize = 64 << 10;
/// The maximum time spent reading from a rejected client.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The response to a client that speaks HTTP/1 without TLS.
const NEEDS_TLS_HTTP1: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\n\
    content-length: 40\r\nconnection: close\r\n\r\n\
    this port speaks TLS only: write https\r\n";
/// The response to a client that speaks HTTP/2 without TLS: SETTINGS, then GOAWAY with INADEQUATE_SECURITY (RFC 9113,
/// 6.8 and 7).
const NEEDS_TLS_HTTP2: &[u8] = b"\0\0\0\x04\0\0\0\0\0\
    \0\0\x2d\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0cthis port speaks TLS only (--tls-dir)";

/// The TLS settings of a port.
pub struct PortTlsConfig {
    /// The node's certificates, and the CAs that it trusts.
    pub tls: Arc<Tls>,
    /// The protocol's name in the handshake (ALPN); empty if its clients send none.
    pub alpn: &'static str,
    /// How long a handshake may take.
    pub handshake_max: Duration,
    /// How long a connection may stay open after its certificates have been replaced.
    pub rotation_grace: Duration,
    /// The clock used to rate-limit logging and to detect expired certificates.
    pub clock: Arc<dyn Clock>,
}

impl fmt::Debug for PortTlsConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PortTlsConfig({:?})", self.alpn)
    }
}

/// A client connection that has completed its TLS handshake.
pub(super) struct AcceptedTlsConnection {
    pub stream: MaybeTlsStream,
    pub peer: SocketAddr,
    pub caller: Caller,
    pub client_chain: ClientCertificateChain,
}

/// A connection that has completed its TLS handshake and is being moved to the thread that will serve it. Its socket is
/// not registered with any runtime.
pub(super) struct TlsConnectionForThreadHandoff {
    tcp: std::net::TcpStream,
    tls: ServerConnection,
    pub peer: SocketAddr,
    caller: Caller,
    client_chain: ClientCertificateChain,
}

impl TlsConnectionForThreadHandoff {
    fn new(finished: FinishedHandshake) -> io::Result<Self> {
        let FinishedHandshake { stream, peer, caller, client_chain: shown } = finished;
        let (tcp, tls) = stream.into_inner();
        Ok(Self { tcp: tcp.into_std()?, tls, peer, caller, client_chain: shown })
    }

    /// Registers the connection's socket with the current thread's runtime.
    pub fn attach_to_runtime(self) -> io::Result<AcceptedTlsConnection> {
        let Self { tcp, tls, peer, caller, client_chain: shown } = self;
        let tcp = ReadAheadStream::new(TcpStream::from_std(tcp)?);
        // Start a new accept, and swap in the established TLS state. tokio-rustls has no other way to wrap a connection
        // whose handshake is already complete.
        let acceptor = TlsAcceptor::from(shown.generation.server(""));
        let done = acceptor.accept_with(tcp, |fresh| *fresh = tls).now_or_never();
        let stream = done.unwrap_or_else(|| Err(io::ErrorKind::WouldBlock.into()))?;
        Ok(AcceptedTlsConnection {
            stream: MaybeTlsStream::new(Transport::Tls(Box::new(stream))),
            peer,
            caller,
            client_chain: shown,
        })
    }
}

/// A handshake that succeeded.
struct FinishedHandshake {
    stream: TlsStream<TcpStream>,
    peer: SocketAddr,
    caller: Caller,
    client_chain: ClientCertificateChain,
}

/// The clients that have completed the handshake and wait to be served. Setting it to `None` disconnects them, and stops
/// the handshake thread.
pub(super) type PendingTlsClients = Option<mpsc::Receiver<Box<TlsConnectionForThreadHandoff>>>;

/// Yields a port's connections once they have completed their TLS handshakes. Dropping the listener aborts the
/// handshakes in progress and stops the handshake thread.
pub(super) struct TlsListener {
    clients: Arc<Mutex<PendingTlsClients>>,
    /// Resolves when the handshake thread has closed its listening socket.
    socket_closed: oneshot::Receiver<()>,
}

impl TlsListener {
    /// Starts the handshake thread, which accepts connections on `sockets`. The sockets must be non-blocking.
    ///
    /// # Errors
    /// Fails if the thread or its runtime cannot be started.
    pub fn open(
        sockets: Vec<std::net::TcpListener>,
        tls_config: Arc<PortTlsConfig>,
        counters: Arc<ConnectionCounters>,
        logger: Logger,
    ) -> io::Result<Self> {
        let (sender, clients) = mpsc::channel(PENDING_CLIENTS_MAX);
        // The handshake thread of a hung predecessor would keep accepting clients that nothing serves.
        let clients = counters.tls_clients.take_over(Some(clients), |previous| *previous = None);
        let (closed_guard, gone) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handshakes = TlsConnectionAcceptor::new(tls_config, counters, logger);
        let thread = std::thread::Builder::new().name("duramen-shake".into());
        thread.spawn(move || {
            runtime.block_on(handshakes.run(sockets, sender));
            drop((runtime, closed_guard));
        })?;
        Ok(Self { clients, socket_closed: gone })
    }

    /// Stops accepting connections, and waits until the handshake thread has closed its listening socket.
    pub async fn close(self) {
        drop(self.clients);
        // The handshake thread never sends on this channel but drops the sender when it is done, so an error is the
        // expected result.
        let _ = self.socket_closed.await;
    }

    /// Returns the next client that completes the handshake.
    ///
    /// # Errors
    /// Fails if the handshake thread has exited.
    pub async fn next(&mut self) -> io::Result<Box<TlsConnectionForThreadHandoff>> {
        let passed = poll_fn(|cx| {
            self.clients.lock().as_mut().map_or(Poll::Ready(None), |clients| clients.poll_recv(cx))
        })
        .await;
        passed.ok_or_else(|| io::Error::other("the TLS handshake thread has exited"))
    }
}

/// Accepts the connections of a TLS port, and runs their handshakes on the handshake thread.
struct TlsConnectionAcceptor {
    tls_config: Arc<PortTlsConfig>,
    log: Arc<HandshakeFailureLogger>,
    counters: Arc<ConnectionCounters>,
    in_progress: JoinSet<Option<Box<TlsConnectionForThreadHandoff>>>,
    by_age: VecDeque<AbortHandle>,
}

struct HandshakeFailureLogger {
    logger: Logger,
    clock: Arc<dyn Clock>,
    rate_limit: Mutex<(TokenBucket, u64)>,
}

impl TlsConnectionAcceptor {
    fn new(
        tls_config: Arc<PortTlsConfig>,
        counters: Arc<ConnectionCounters>,
        logger: Logger,
    ) -> Self {
        let clock = Arc::clone(&tls_config.clock);
        let lines = Mutex::new((TokenBucket::new(LOG_RATE_LIMIT, clock.monotonic()), 0));
        let log = Arc::new(HandshakeFailureLogger { logger, clock, rate_limit: lines });
        let under_way = JoinSet::new();
        let by_age = VecDeque::new();
        Self { tls_config, log, counters, in_progress: under_way, by_age }
    }

    /// Accepts connections until the receiver of `clients` is dropped.
    async fn run(
        mut self,
        sockets: Vec<std::net::TcpListener>,
        clients: mpsc::Sender<Box<TlsConnectionForThreadHandoff>>,
    ) {
        let mut listener = match RoundRobinTcpAcceptor::new(sockets) {
            Ok(listener) => listener,
            Err(error) => {
                warn!(self.log.logger, "cannot accept connections"; "error" => %error);
                return;
            }
        };
        loop {
            tokio::select! {
                biased;
                () = clients.closed() => return,
                passed = self.next() => if clients.send(passed).await.is_err() {
                    return;
                },
                found = listener.accept() => {
                    if let Some((stream, peer)) = handle_accept_result(found, &self.counters, &self.log.logger).await {
                        self.begin(stream, peer);
                    }
                }
            }
        }
    }

    /// Starts the TLS handshake of a new connection. If too many handshakes are in progress, aborts the oldest one.
    fn begin(&mut self, stream: TcpStream, peer: SocketAddr) {
        let is_short = self.in_progress.len() >= HANDSHAKES_SHORT_MAX
            && !self.counters.has_files(false, self.log.clock.monotonic());
        if is_short || self.in_progress.len() >= HANDSHAKES_MAX {
            let oldest = std::iter::from_fn(|| self.by_age.pop_front());
            if let Some(oldest) = oldest.into_iter().find(|oldest| !oldest.is_finished()) {
                oldest.abort();
            }
        }
        if self.by_age.len() >= 2 * HANDSHAKES_MAX {
            self.by_age.retain(|entry| !entry.is_finished());
        }
        let tls_config = Arc::clone(&self.tls_config);
        let log = Arc::clone(&self.log);
        let counters = Arc::clone(&self.counters);
        let handle = self.in_progress.spawn(async move {
            let handshake = perform_handshake(&tls_config, stream, peer);
            let mut left = None;
            let failed = match tokio::time::timeout(tls_config.handshake_max, handshake).await {
                Ok(Ok(clients)) => match TlsConnectionForThreadHandoff::new(clients) {
                    Ok(passed) => {
                        counters.handshakes_ok.one();
                        return Some(Box::new(passed));
                    }
                    Err(error) => format!("its connection cannot be handed over: {error}"),
                },
                Ok(Err(HandshakeFailure::Silent)) => {
                    debug!(log.logger, "a connection closed without data"; "peer" => %peer);
                    return None;
                }
                Ok(Err(HandshakeFailure::Reported(reason, stream))) => {
                    left = stream;
                    reason
                }
                Err(_) => format!("it did not finish within {:?}", tls_config.handshake_max),
            };
            counters.handshakes_failed.one();
            log.log_failure(peer, &failed);
            if let Some(stream) = left {
                // Ignore an error or a timeout. By then the client has either received the reason for its
                // rejection, or is not reading.
                let _ = tokio::time::timeout(LINGER_TIMEOUT, close_gracefully(stream)).await;
            }
            None
        });
        self.by_age.push_back(handle);
        self.counters.set_handshakes_open(self.in_progress.len());
    }

    /// Returns the next client that completes the handshake. Never resolves while no handshake is in progress.
    async fn next(&mut self) -> Box<TlsConnectionForThreadHandoff> {
        loop {
            let Some(ended) = self.in_progress.join_next().await else {
                return std::future::pending().await;
            };
            self.counters.set_handshakes_open(self.in_progress.len());
            match ended {
                Ok(Some(passed)) => return passed,
                Ok(None) => {}
                Err(error) => self.record_aborted(&error),
            }
        }
    }

    fn record_aborted(&self, error: &JoinError) {
        if error.is_panic() {
            return self.log.log_line("a handshake task panicked; this is a bug in duramen", None);
        }
        self.counters.handshakes_evicted.one();
        self.log.log_line("a handshake was dropped for newer ones: too many are in progress", None);
    }
}

impl HandshakeFailureLogger {
    fn log_failure(&self, peer: SocketAddr, reason: &str) {
        self.log_line(reason, Some(peer));
    }

    fn log_line(&self, reason: &str, peer: Option<SocketAddr>) {
        let unlogged = {
            let mut lines = self.rate_limit.lock();
            let (bucket, unlogged) = &mut *lines;
            if !bucket.allow(self.clock.monotonic()) {
                *unlogged += 1;
                return;
            }
            std::mem::take(unlogged)
        };
        let peer = peer.map_or_else(String::new, |peer| peer.to_string());
        warn!(self.logger, "a client was rejected"; "peer" => peer, "reason" => reason,
            "untold_before" => unlogged);
    }
}

enum HandshakeFailure {
    /// The client closed the connection without sending anything, as probes do.
    Silent,
    /// The handshake failed for this reason. The connection is included if the client can still receive the reason.
    Reported(String, Option<TcpStream>),
}

async fn perform_handshake(
    tls_config: &PortTlsConfig,
    mut stream: TcpStream,
    peer: SocketAddr,
) -> Result<FinishedHandshake, HandshakeFailure> {
    let lost = |error: std::io::Error| HandshakeFailure::Reported(failed_handshake(&error), None);
    let mut first = [0; 3];
    let seen = stream.peek(&mut first).await.map_err(lost)?;
    match first[..seen] {
        [] => return Err(HandshakeFailure::Silent),
        [TLS_HANDSHAKE, ..] => {}
        _ => {
            refuse_plaintext(&mut stream, &first).await.map_err(lost)?;
            let reason = "it speaks without TLS on a TLS port; give it --tls-dir, https or security.protocol=ssl";
            return Err(HandshakeFailure::Reported(reason.into(), Some(stream)));
        }
    }
    let generation = tls_config.tls.now();
    let accepting = TlsAcceptor::from(generation.server(tls_config.alpn))
        .accept_with(stream, |connection| connection.set_buffer_limit(Some(WRITE_BUFFER)));
    // Box the handshake future, because it is much larger than an established connection and would enlarge every
    // future that contains it.
    let accepted = Box::pin(accepting.into_fallible()).await;
    let stream = accepted.map_err(|(error, stream)| {
        HandshakeFailure::Reported(failed_handshake(&error), Some(stream))
    })?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let (caller, client_chain) =
        identify(chain, generation).map_err(|message| HandshakeFailure::Reported(message, None))?;
    Ok(FinishedHandshake { stream, peer, caller, client_chain })
}

fn identify(
    chain: &[rustls::pki_types::CertificateDer<'_>],
    generation: Arc<Generation>,
) -> Result<(Caller, ClientCertificateChain), String> {
    let Some(own) = chain.first() else {
        let not_after = Timestamp(i64::MAX);
        generation.lets_in(&[], not_after)?;
        return Ok((
            Caller::nobody(),
            ClientCertificateChain { chain: Vec::new(), not_after, generation },
        ));
    };
    let caller = Identity::of(own).map_err(|error| error.to_string())?.caller();
    let not_after = describe(own)?.not_after;
    let chain = chain.iter().map(|entry| entry.clone().into_owned()).collect();
    Ok((caller, ClientCertificateChain { chain, not_after, generation }))
}

/// Tells a plaintext client that it needs TLS, in its own protocol if that is recognized.
async fn refuse_plaintext(stream: &mut TcpStream, first: &[u8]) -> std::io::Result<()> {
    if first == b"PRI" {
        stream.write_all(NEEDS_TLS_HTTP2).await?;
    } else if first.iter().all(u8::is_ascii_alphabetic) {
        stream.write_all(NEEDS_TLS_HTTP1).await?;
    }
    Ok(())
}

/// Closes a connection so that the last bytes sent still arrive.
async fn close_gracefully(mut stream: TcpStream) -> std::io::Result<()> {
    stream.shutdown().await?;
    // Closing with unread bytes would reset the connection, and the client would lose the response.
    let mut rest = [0; 1 << 10];
    let mut left = LINGER_BYTES_MAX;
    while left > 0 {
        match stream.read(&mut rest).await? {
            0 => break,
            read => left = left.saturating_sub(read),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answers_to_plaintext_say_how_long_they_are() {
        let text = std::str::from_utf8(NEEDS_TLS_HTTP1).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{}", body.len());
        let goodbye = &NEEDS_TLS_HTTP2[9..];
        assert_eq!(usize::from(goodbye[2]) + 9, goodbye.len(), "the frame's length");
    }
}
