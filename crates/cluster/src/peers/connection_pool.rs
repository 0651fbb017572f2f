//! The connection pool for calls to other nodes. A node has one [`PeerConnectionPool`], which authenticates each call
//! by TLS or the nodes' shared secret, applies keep-alive and a timeout, and replaces failed connections. The receiving
//! node limits the number of calls per connection, and forwarded dequeues are long polls, so the pool opens as many
//! connections as the open calls need.

use super::renewal::CertificateVersion;
use crate::refusal::Refusal;
use duramen_client::ClientError;
use duramen_client::wire::dial::{
    self, ConnectionStatus, FallbackAddresses, NodeDialOptions, TimeoutBackoff,
};
use duramen_client::wire::peer::PeerProof;
use duramen_guards::tls::ClientTls;
use duramen_model::with_causes;
use duramen_net::per_thread::PerThread;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// The gRPC metadata key that marks a call as forwarded by another node.
pub const FORWARDED: &str = "duramen-forwarded";
/// The metadata key for the name of the client on whose behalf a node calls.
pub const ON_BEHALF_OF: &str = "duramen-on-behalf-of-bin";
/// The metadata key for the topic id as known to the forwarding node.
const TOPIC_ID: &str = "duramen-topic-id";

/// The client name that means that the node calls on its own behalf.
pub const ON_OWN_BEHALF: &str = "";

/// How long connecting to a node may take; after that, its requests fail and clients can retry.
pub const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Calls fail once their node has not responded to pings for this long. The timeout is longer than for Raft messages,
/// which are safe to resend, because a false alarm here leaves clients with appends whose outcome is unknown.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);
/// The maximum number of concurrent calls per connection. The other node may allow fewer.
const CALLS_PER_CONNECTION_MAX: usize = 64;

/// A pooled connection, which its first call opens. The pool holds one reference, and each open call holds another.
type Connection = Arc<PooledConnection>;

#[derive(Debug, Default)]
struct PooledConnection {
    channel: OnceCell<Channel>,
    status: Arc<ConnectionStatus>,
}

impl PooledConnection {
    /// Returns the number of calls that may share the connection, once the other node has announced its limit. It is
    /// half of that limit, because the other node keeps counting a cancelled call a little longer than this node does.
    fn calls_max(&self) -> Option<usize> {
        let streams_max = self.status.streams_max()? as usize;
        Some((streams_max / 2).clamp(1, CALLS_PER_CONNECTION_MAX))
    }
}

/// The error of a call to another node.
#[derive(Debug, thiserror::Error)]
pub enum PeerCallError {
    /// The call was not sent.
    #[error("the node at {address} cannot be reached: {reason}")]
    Unreachable { address: String, reason: String },
    /// The connection broke or the call timed out. The node may have executed the call.
    #[error("the node at {address} does not respond: {reason}")]
    NoResponse { address: String, reason: String },
    /// The node responded with an error.
    #[error("the node at {address} responded: {}", status.message())]
    Refused { address: String, status: Status },
}

impl PeerCallError {
    /// Returns the status code of the node's response, if there was one.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Refused { status, .. } => Some(status.code()),
            Self::Unreachable { .. } | Self::NoResponse { .. } => None,
        }
    }
}

impl From<PeerCallError> for Refusal {
    fn from(error: PeerCallError) -> Self {
        match error {
            PeerCallError::Refused { status, .. } => Self::from_leader_status(status),
            // Both cases must use `UNAVAILABLE`, because queue workers do not retry after any other code.
            PeerCallError::Unreachable { .. } => Self::unavailable(error.to_string()),
            PeerCallError::NoResponse { .. } => Self::interrupted(error.to_string()),
        }
    }
}

/// A pool of connections to other nodes. Clones share it.
#[derive(Debug, Clone)]
pub struct PeerConnectionPool(Arc<PeerPoolState>);

#[derive(Debug)]
struct PeerPoolState {
    channels: PerThread<Mutex<BTreeMap<String, Vec<Connection>>>>,
    /// The certificates with which each thread's connections were opened.
    certificates: PerThread<Mutex<CertificateVersion>>,
    backoffs: Mutex<BTreeMap<String, TimeoutBackoff>>,
    tls: Option<ClientTls>,
    proof: PeerProof,
    fallback: FallbackAddresses,
}

impl PeerConnectionPool {
    /// Creates a pool that connects over TLS if `tls` is given. This node authenticates with its certificate or with
    /// `proof`, which makes other nodes trust the client names in its requests.
    pub fn new(tls: Option<ClientTls>, proof: PeerProof) -> Self {
        Self::with_fallback(tls, proof, FallbackAddresses::default())
    }

    /// Like [`PeerConnectionPool::new`], but also reaches nodes whose host names are outdated.
    pub fn with_fallback(
        tls: Option<ClientTls>,
        proof: PeerProof,
        fallback: FallbackAddresses,
    ) -> Self {
        Self(Arc::new(PeerPoolState {
            channels: PerThread::default(),
            certificates: PerThread::default(),
            backoffs: Mutex::default(),
            tls,
            proof,
            fallback,
        }))
    }

    /// Calls another node once, without retries. `client` names the client on whose behalf the call is made, or is
    /// [`ON_OWN_BEHALF`] for this node's own calls. `send` receives a connection and the request, marked as forwarded. If the
    /// other node does not respond within `time`, the connection is not used again.
    ///
    /// # Errors
    /// [`PeerCallError`].
    pub async fn call<Q, A, F: Future<Output = Result<Response<A>, Status>>>(
        &self,
        address: &str,
        time: Duration,
        client: &str,
        message: Q,
        send: impl FnOnce(Channel, Request<Q>) -> F,
    ) -> Result<A, PeerCallError> {
        let (connection, channel, time) = self
            .acquire(address, time)
            .await
            .map_err(|reason| PeerCallError::Unreachable { address: address.into(), reason })?;
        let mut request = self.forwarded_request(message);
        request.set_timeout(time);
        let name = MetadataValue::from_bytes(client.as_bytes());
        request.metadata_mut().insert_bin(ON_BEHALF_OF, name);
        let reason = match timeout(time, send(channel, request)).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            // Tell a transport failure from an error that the other node sent: only the former has a source error.
            Ok(Err(status)) => match status.source().map(with_causes) {
                Some(cause) => cause,
                None => return Err(PeerCallError::Refused { address: address.into(), status }),
            },
            Err(_) => {
                // The node may only be slow, and replacing all its connections would slow it further.
                if let Some(all) = self.0.channels.get().lock().get_mut(address) {
                    all.retain(|known| !Arc::ptr_eq(known, &connection));
                }
                let reason = timeout_message(time);
                return Err(PeerCallError::NoResponse { address: address.into(), reason });
            }
        };
        // Remove the node's connections from the pool. Other calls keep them open until those calls complete.
        self.0.channels.get().lock().remove(address);
        Err(PeerCallError::NoResponse { address: address.into(), reason })
    }

    /// Like [`PeerConnectionPool::call`], for a request that is safe to retry. If the connection breaks, for example because the
    /// other node has already dropped it, the request is sent once more on a new connection within the remaining time.
    ///
    /// # Errors
    /// [`PeerCallError`].
    pub async fn call_idempotent<Q: Clone, A, F: Future<Output = Result<Response<A>, Status>>>(
        &self,
        address: &str,
        time: Duration,
        client: &str,
        message: Q,
        send: impl FnOnce(Channel, Request<Q>) -> F + Clone,
    ) -> Result<A, PeerCallError> {
        let started_at = Instant::now();
        match self.call(address, time, client, message.clone(), send.clone()).await {
            Err(PeerCallError::NoResponse { .. }) if started_at.elapsed() < time => {}
            outcome => return outcome,
        }
        self.call(address, time.saturating_sub(started_at.elapsed()), client, message, send).await
    }

    /// Opens a connection outside the pool, for a stream whose volume would delay other calls. The error describes the
    /// failure.
    pub(crate) async fn connect(
        &self,
        address: &str,
        options: NodeDialOptions,
    ) -> Result<Channel, String> {
        let options = NodeDialOptions { fallback: self.0.fallback.clone(), ..options };
        let channel = dial::to_node_with(address, self.0.tls.as_ref(), options).await;
        channel.map_err(|error| match error {
            ClientError::Unavailable { source, .. } => with_causes(&*source),
            other => other.to_string(),
        })
    }

    /// Builds a request that authenticates the caller as a node, and is marked so that it is not forwarded again.
    pub(crate) fn forwarded_request<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
        self.0.proof.show(&mut request);
        request
    }

    pub(super) fn certificates(&self) -> CertificateVersion {
        CertificateVersion::current(self.0.tls.as_ref())
    }

    /// Returns an open connection with room for a call, and what is left of `time` after waiting for the node's limit.
    async fn acquire(
        &self,
        address: &str,
        mut time: Duration,
    ) -> Result<(Connection, Channel, Duration), String> {
        loop {
            let connection = self.connection_with_room(address);
            let channel = self.open(address, &connection).await?;
            let calls = || Arc::strong_count(&connection) - 1;
            // A single call fits any limit.
            if calls() > 1 && connection.calls_max().is_none() {
                let started_at = Instant::now();
                let arrived = timeout(time, connection.status.until_settings_arrive()).await;
                arrived.map_err(|_| timeout_message(time))?;
                time = time.saturating_sub(started_at.elapsed());
            }
            if connection.calls_max().is_none_or(|calls_max| calls() <= calls_max) {
                return Ok((connection, channel, time));
            }
        }
    }

    async fn open(&self, address: &str, connection: &PooledConnection) -> Result<Channel, String> {
        if let Some(channel) = connection.channel.get() {
            return Ok(channel.clone());
        }
        let status = Arc::clone(&connection.status);
        let options = NodeDialOptions { status, ..self.dial_options(address) };
        let connecting =
            connection.channel.get_or_try_init(|| self.connect(address, options.clone()));
        // Apply the timeout to the whole wait. Calls that share a connection try to open it one after another, so this
        // call may first have to wait for the attempts of others.
        let channel = options.in_time(connecting).await;
        channel.unwrap_or_else(|| Err(timeout_message(options.connect_timeout()))).cloned()
    }

    /// Returns the timeouts for a new connection, which are longer if the node has recently been slow.
    pub(crate) fn dial_options(&self, address: &str) -> NodeDialOptions {
        let mut backoffs = self.0.backoffs.lock();
        backoffs.retain(|_, backoff| backoff.is_in_use());
        let backoff = backoffs.entry(address.to_owned()).or_default();
        NodeDialOptions::new(CONNECT_MAX, KEEPALIVE_TIMEOUT).with_backoff(backoff)
    }

    fn connection_with_room(&self, address: &str) -> Connection {
        let channels = self.0.channels.get();
        let mut channels = channels.lock();
        let certificates = self.0.certificates.get();
        let mut certificates = certificates.lock();
        let current = self.certificates();
        if *certificates != current {
            // Open calls keep their connections until they complete.
            channels.clear();
            *certificates = current;
        }
        let all = channels.get(address).map(Vec::as_slice).unwrap_or_default();
        let expected =
            all.iter().find_map(|known| known.calls_max()).unwrap_or(CALLS_PER_CONNECTION_MAX);
        let has_room =
            |known: &&Connection| Arc::strong_count(known) <= known.calls_max().unwrap_or(expected);
        if let Some(known) = all.iter().find(has_room) {
            return Arc::clone(known);
        }
        let new = Connection::default();
        channels.entry(address.to_owned()).or_default().push(Arc::clone(&new));
        new
    }
}

pub(crate) fn timeout_message(time: Duration) -> String {
    format!("no response within {time:.1?}")
}

/// Returns whether a call's headers mark it as forwarded by another node.
pub fn is_forwarded(headers: &http::HeaderMap) -> bool {
    headers.contains_key(FORWARDED)
}

/// Returns the client on whose behalf another node calls, or an empty string for a client's own request.
pub fn on_behalf_of(headers: &tonic::metadata::MetadataMap) -> String {
    let name = headers.get_bin(ON_BEHALF_OF).and_then(|name| name.to_bytes().ok());
    name.and_then(|name| String::from_utf8(name.into()).ok()).unwrap_or_default()
}

/// Adds the topic's id to a call that names a partition. If the topic was deleted and recreated, the name alone could
/// mean a different topic at the receiver.
pub fn with_topic_id<Q>(mut request: Request<Q>, id: u32) -> Request<Q> {
    request.metadata_mut().insert(TOPIC_ID, MetadataValue::from(id));
    request
}

/// Returns the topic id of a forwarded call. Returns `None` for a call directly from a client, and for a call from a
/// node of version 0.3, which sends no id.
pub fn forwarded_topic_id(headers: &tonic::metadata::MetadataMap) -> Option<u32> {
    if !headers.contains_key(FORWARDED) {
        return None;
    }
    headers.get(TOPIC_ID)?.to_str().ok()?.parse().ok()
}
