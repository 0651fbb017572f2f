//! Calls to other nodes. A node has one [`NodeLinks`], which gives each call TLS or the node's proof, keep-alive and a
//! time limit, and replaces connections that fail. A node serves only so many calls on one connection, and workers wait
//! in theirs, so there are as many connections as the open calls need.

use crate::net::per_thread::PerThread;
use crate::refusal::Refusal;
use duramen_client::ClientError;
use duramen_client::wire::dial;
use duramen_client::wire::peer::PeerProof;
use duramen_guards::tls::ClientTls;
use duramen_model::with_causes;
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

/// The metadata key that marks a call whose requests were forwarded.
pub const FORWARDED: &str = "duramen-forwarded";
/// The key of the name of the client that a node asks for.
pub(crate) const ON_BEHALF_OF: &str = "duramen-on-behalf-of-bin";
/// The key of the id that the forwarding node knows the request's topic by.
const TOPIC_ID: &str = "duramen-topic-id";

/// In place of a client's name: the node asks for itself.
pub const OWN: &str = "";

/// How long connecting to a node may take; after that, its requests fail and clients can retry.
pub(crate) const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Calls fail when their node has answered no ping for this long. It is longer than for Raft's messages, which are sent
/// again without harm: here a false alarm leaves clients with appends whose outcome is unknown.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// The most calls on one connection: half of the default of `rpc.streams_max`, which the other node may have.
const CALLS_PER_CONNECTION_MAX: u32 = 64;

/// A connection, opened by its first call. Each open call holds a reference, and so does the list.
type Connection = Arc<OnceCell<Channel>>;

/// Why a call to another node has no result.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The call was not sent.
    #[error("the node at {address} cannot be reached: {reason}")]
    Unreachable { address: String, reason: String },
    /// The connection broke, or the time was over. The node may have carried the call out.
    #[error("the node at {address} does not answer: {reason}")]
    Unanswered { address: String, reason: String },
    /// The node answered with an error.
    #[error("the node at {address} says: {}", status.message())]
    Refused { address: String, status: Status },
}

impl CallError {
    /// The code of the node's answer; `None` if there is none.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Refused { status, .. } => Some(status.code()),
            Self::Unreachable { .. } | Self::Unanswered { .. } => None,
        }
    }
}

impl From<CallError> for Refusal {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused { status, .. } => Self::of_leader(status),
            // Workers give up at any other code.
            CallError::Unreachable { .. } => Self::unavailable(error.to_string()),
            CallError::Unanswered { .. } => Self::interrupted(error.to_string()),
        }
    }
}

/// A pool of connections to other nodes. Clones share it.
#[derive(Debug, Clone)]
pub struct NodeLinks(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    channels: PerThread<Mutex<BTreeMap<String, Vec<Connection>>>>,
    tls: Option<ClientTls>,
    proof: PeerProof,
    calls_per_connection: usize,
}

impl NodeLinks {
    /// Connects over TLS if `tls` is given. The other nodes trust the names in requests because of this node's
    /// certificate or `proof`. They are taken to serve `streams_max` calls on a connection, as this node does.
    pub fn new(tls: Option<ClientTls>, proof: PeerProof, streams_max: u32) -> Self {
        // Half, because the other node counts a cancelled call a little longer.
        let calls_per_connection = (streams_max / 2).clamp(1, CALLS_PER_CONNECTION_MAX) as usize;
        Self(Arc::new(Inner { channels: PerThread::default(), tls, proof, calls_per_connection }))
    }

    /// Makes a call once, on behalf of `client` or as the node's [`OWN`]. `send` gets a connection and the marked
    /// request. The node has `time` to answer; otherwise the next call opens a new connection.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn call<Q, A, F: Future<Output = Result<Response<A>, Status>>>(
        &self,
        address: &str,
        time: Duration,
        client: &str,
        message: Q,
        send: impl FnOnce(Channel, Request<Q>) -> F,
    ) -> Result<A, CallError> {
        let connection = self.connection_with_room(address);
        let connecting = connection.get_or_try_init(|| self.connect(address));
        // Calls that share a connection try in turn to open it, so each needs a limit of its own.
        let channel = timeout(CONNECT_MAX, connecting).await;
        let channel = channel.unwrap_or_else(|_| Err(no_answer(CONNECT_MAX))).cloned();
        let channel =
            channel.map_err(|reason| CallError::Unreachable { address: address.into(), reason })?;
        let mut request = self.forwarded(message);
        request.set_timeout(time);
        let name = MetadataValue::from_bytes(client.as_bytes());
        request.metadata_mut().insert_bin(ON_BEHALF_OF, name);
        let reason = match timeout(time, send(channel, request)).await {
            Ok(Ok(answer)) => return Ok(answer.into_inner()),
            // Only a status that the transport has made has a cause.
            Ok(Err(status)) => match status.source().map(with_causes) {
                Some(cause) => cause,
                None => return Err(CallError::Refused { address: address.into(), status }),
            },
            Err(_) => no_answer(time),
        };
        // Other calls keep these connections open until they are over.
        self.0.channels.get().lock().remove(address);
        Err(CallError::Unanswered { address: address.into(), reason })
    }

    /// As [`NodeLinks::call`], for a request that can be repeated without harm. If its connection breaks, as one does
    /// that the other node no longer knows, it is sent once more on a new one, in the time that is left.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn ask<Q: Clone, A, F: Future<Output = Result<Response<A>, Status>>>(
        &self,
        address: &str,
        time: Duration,
        client: &str,
        message: Q,
        send: impl FnOnce(Channel, Request<Q>) -> F + Clone,
    ) -> Result<A, CallError> {
        let began = Instant::now();
        match self.call(address, time, client, message.clone(), send.clone()).await {
            Err(CallError::Unanswered { .. }) if began.elapsed() < time => {}
            outcome => return outcome,
        }
        self.call(address, time.saturating_sub(began.elapsed()), client, message, send).await
    }

    /// Opens a connection outside the pool, for a stream whose bulk would delay calls. The error is the reason.
    pub(crate) async fn connect(&self, address: &str) -> Result<Channel, String> {
        let channel = dial::to_node(address, self.0.tls.as_ref(), CONNECT_MAX, SILENCE_MAX).await;
        channel.map_err(|error| match error {
            ClientError::Unavailable { source, .. } => with_causes(&*source),
            other => other.to_string(),
        })
    }

    /// A request with this node's proof, marked so that it is not forwarded again.
    pub(crate) fn forwarded<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
        self.0.proof.show(&mut request);
        request
    }

    fn connection_with_room(&self, address: &str) -> Connection {
        let channels = self.0.channels.get();
        let mut channels = channels.lock();
        let has_room =
            |known: &&Connection| Arc::strong_count(known) <= self.0.calls_per_connection;
        if let Some(known) = channels.get(address).and_then(|all| all.iter().find(has_room)) {
            return Arc::clone(known);
        }
        let new = Connection::default();
        channels.entry(address.to_owned()).or_default().push(Arc::clone(&new));
        new
    }
}

fn no_answer(time: Duration) -> String {
    format!("no answer within {time:.1?}")
}

/// Whether another node forwarded the requests of the call with these headers to this one.
pub(crate) fn is_forwarded(headers: &http::HeaderMap) -> bool {
    headers.contains_key(FORWARDED)
}

/// The client on whose behalf another node asks; empty for requests of clients.
pub fn on_behalf_of(headers: &tonic::metadata::MetadataMap) -> String {
    let name = headers.get_bin(ON_BEHALF_OF).and_then(|name| name.to_bytes().ok());
    name.and_then(|name| String::from_utf8(name.into()).ok()).unwrap_or_default()
}

/// Adds the topic's id to a call that names a partition. The name alone can mean another topic at the receiver.
pub(crate) fn with_topic_id<Q>(mut request: Request<Q>, id: u32) -> Request<Q> {
    request.metadata_mut().insert(TOPIC_ID, MetadataValue::from(id));
    request
}

/// The topic id of a forwarded call. Clients and nodes of version 0.3 send none.
pub(crate) fn forwarded_topic_id(headers: &tonic::metadata::MetadataMap) -> Option<u32> {
    if !headers.contains_key(FORWARDED) {
        return None;
    }
    headers.get(TOPIC_ID)?.to_str().ok()?.parse().ok()
}
