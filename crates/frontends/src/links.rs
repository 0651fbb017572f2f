//! Connections to other nodes, for calls that this node makes on behalf of a client. [`NodeLinks`] pools them: a node
//! serves only so many calls on one connection, and workers wait in theirs, so there are as many connections as the
//! open calls need. Forwarded appends are dialled the same way, but stay outside the pool, so that their bulk does not
//! delay small calls.

use crate::net::per_thread::PerThread;
use crate::refusal::Refusal;
use duramen_client::wire::dial;
use duramen_client::wire::peer::PeerProof;
use duramen_guards::tls::ClientTls;
use duramen_model::with_causes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};

/// The metadata key that marks a call whose requests were forwarded.
pub(super) const FORWARDED: &str = "duramen-forwarded";
/// The key of the name of the client that a node asks for.
pub(super) const ON_BEHALF_OF: &str = "duramen-on-behalf-of-bin";

/// How long connecting to a node may take; after that, its requests fail and clients can retry.
pub(super) const CONNECT_MAX: Duration = Duration::from_secs(2);
/// The most calls on one connection: half of the default of `rpc.streams_max`, which the other node may have.
const CALLS_PER_CONNECTION_MAX: u32 = 64;

/// A connection, opened by its first call. Each open call holds a reference, and so does the list.
type Connection = Arc<OnceCell<Channel>>;

/// Counts as one call on a connection, until it is dropped.
#[derive(Debug)]
pub struct LinkCall {
    channel: Channel,
    _counted: Connection,
}

impl LinkCall {
    /// The connection to make the call on.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }
}

/// A pool of connections to other nodes. Clones share it.
#[derive(Debug, Clone)]
pub struct NodeLinks(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    channels: PerThread<Mutex<BTreeMap<String, Vec<Connection>>>>,
    dialer: Dialer,
    /// How long a node may take to answer.
    answer_max: Duration,
    calls_per_connection: usize,
}

/// Connects to other nodes as a node. They trust the client names in its requests because of the certificate in `tls`,
/// or because of `proof`.
#[derive(Debug)]
pub(super) struct Dialer {
    pub tls: Option<ClientTls>,
    pub proof: PeerProof,
}

impl Dialer {
    /// Opens a new connection; the error is the reason. The caller limits the time.
    pub async fn connect(&self, address: &str) -> Result<Channel, String> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| error.to_string())?.tcp_nodelay(true);
        let channel = dial::connect(endpoint, address, self.tls.as_ref()).await;
        channel.map_err(|error| with_causes(&*error))
    }

    /// A request with this node's proof, marked so that it is not forwarded again.
    pub fn forwarded<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
        self.proof.show(&mut request);
        request
    }
}

/// Whether another node forwarded the requests of the call with these headers to this one.
pub(super) fn is_forwarded(headers: &http::HeaderMap) -> bool {
    headers.contains_key(FORWARDED)
}

/// The client on whose behalf another node asks; empty for requests of clients.
pub(super) fn on_behalf_of(headers: &tonic::metadata::MetadataMap) -> String {
    let name = headers.get_bin(ON_BEHALF_OF).and_then(|name| name.to_bytes().ok());
    name.and_then(|name| String::from_utf8(name.into()).ok()).unwrap_or_default()
}

impl NodeLinks {
    /// Connects over TLS if `tls` is given. The other nodes trust the names in requests because of this node's
    /// certificate or `proof`. They are taken to serve `streams_max` calls on a connection, as this node does.
    pub fn new(
        tls: Option<ClientTls>,
        proof: PeerProof,
        answer_max: Duration,
        streams_max: u32,
    ) -> Self {
        // Half, because the other node counts a cancelled call a little longer.
        let calls_per_connection = (streams_max / 2).clamp(1, CALLS_PER_CONNECTION_MAX) as usize;
        Self(Arc::new(Inner {
            channels: PerThread::default(),
            dialer: Dialer { tls, proof },
            answer_max,
            calls_per_connection,
        }))
    }

    /// A connection to a node that can take one more call, and the request marked as forwarded for a client.
    pub async fn prepare<Q>(
        &self,
        address: &str,
        on_behalf_of: &str,
        request: Q,
    ) -> Result<(LinkCall, Request<Q>), Refusal> {
        let mut request = self.0.dialer.forwarded(request);
        request.set_timeout(self.0.answer_max);
        let metadata = request.metadata_mut();
        metadata.insert_bin(ON_BEHALF_OF, MetadataValue::from_bytes(on_behalf_of.as_bytes()));
        Ok((self.call(address).await?, request))
    }

    /// Closes the connections to a node once their calls are over; the next call opens another.
    pub fn forget(&self, address: &str) {
        self.0.channels.get().lock().remove(address);
    }

    async fn call(&self, address: &str) -> Result<LinkCall, Refusal> {
        let connection = self.connection_with_room(address);
        let connecting = connection.get_or_try_init(|| self.0.dialer.connect(address));
        let channel = tokio::time::timeout(CONNECT_MAX, connecting).await;
        let channel = channel.unwrap_or_else(|_| Err("it does not answer".into()));
        let channel = channel.map_err(|reason| gone(address, &reason))?.clone();
        Ok(LinkCall { channel, _counted: connection })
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

/// The error for a node that cannot be reached.
pub(super) fn gone(address: &str, reason: &str) -> Refusal {
    Refusal::unavailable(format!("the node at {address} cannot be reached: {reason}"))
}
