//! Connections to the nodes that lead shards, for requests that came to another node.

use super::super::forward::{CONNECT_MAX, FORWARDED};
use crate::api::partition::LeaderHint;
use crate::frontends::refusal::Refusal;
use crate::guards::tls::ClientTls;
use crate::model::with_causes;
use crate::wire::dial;
use crate::wire::pb::duramen::v1::queue_client::QueueClient;
use crate::wire::peer::PeerProof;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

/// The key of the name of the client that a node asks for.
const ON_BEHALF_OF: &str = "duramen-on-behalf-of-bin";
/// The key of the number of the shard that a node asks.
const SHARD: &str = "duramen-shard";
/// Room for messages with their names and keys beside their payload (unit: bytes).
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// See the module. Clones share the connections.
#[derive(Debug, Clone)]
pub struct QueueLinks(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    channels: Mutex<BTreeMap<String, Channel>>,
    tls: Option<ClientTls>,
    proof: PeerProof,
    /// How long a leader may take to answer.
    answer_max: Duration,
}

/// The client on whose behalf another node asks; empty for requests of clients.
pub fn on_behalf_of(headers: &tonic::metadata::MetadataMap) -> String {
    let name = headers.get_bin(ON_BEHALF_OF).and_then(|name| name.to_bytes().ok());
    name.and_then(|name| String::from_utf8(name.into()).ok()).unwrap_or_default()
}

/// The shard that another node asks. Nodes of version 0.2 name none, and know only the first.
pub fn shard_asked(headers: &tonic::metadata::MetadataMap) -> u32 {
    let shard = headers.get(SHARD).and_then(|shard| shard.to_str().ok()?.parse::<u8>().ok());
    shard.map_or(0, u32::from)
}

impl QueueLinks {
    /// Connects over TLS if `tls` is given. The other nodes trust the names in requests because of this node's
    /// certificate or `proof`.
    pub fn new(tls: Option<ClientTls>, proof: PeerProof, answer_max: Duration) -> Self {
        Self(Arc::new(Inner { channels: Mutex::default(), tls, proof, answer_max }))
    }

    /// The connection to the leader, and the request marked as forwarded for a client.
    pub async fn prepare<Q>(
        &self,
        leader: &LeaderHint,
        on_behalf_of: &str,
        request: Q,
    ) -> Result<(Channel, Request<Q>), Refusal> {
        let mut request = Request::new(request);
        request.set_timeout(self.0.answer_max);
        let metadata = request.metadata_mut();
        metadata.insert(FORWARDED, MetadataValue::from_static("1"));
        metadata.insert_bin(ON_BEHALF_OF, MetadataValue::from_bytes(on_behalf_of.as_bytes()));
        self.0.proof.show(&mut request);
        Ok((self.channel(&leader.rpc_addr).await?, request))
    }

    async fn channel(&self, address: &str) -> Result<Channel, Refusal> {
        let channels = || self.0.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels().get(address) {
            return Ok(channel.clone());
        }
        let gone = |reason: String| gone(address, &reason);
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| gone(error.to_string()))?.tcp_nodelay(true);
        let connecting = dial::connect(endpoint, address, self.0.tls.as_ref());
        let channel = tokio::time::timeout(CONNECT_MAX, connecting).await;
        let channel = channel.map_err(|_| gone("it does not answer".into()))?;
        let channel = channel.map_err(|error| gone(with_causes(&*error)))?;
        channels().insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

/// The way to a shard that another node leads.
pub(super) struct Link<'r> {
    pub links: &'r QueueLinks,
    pub leader: LeaderHint,
    pub shard: u32,
    pub on_behalf_of: &'r str,
}

impl Link<'_> {
    /// Asks the leader for a client.
    pub async fn ask<Q, A>(
        &self,
        request: Q,
        call: impl AsyncFnOnce(&mut QueueClient<Channel>, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A, Refusal> {
        let Self { links, leader, shard, on_behalf_of } = self;
        // Boxed, so that requests which stay on this node need no room for a handshake.
        let (channel, mut request) = Box::pin(links.prepare(leader, on_behalf_of, request)).await?;
        request.metadata_mut().insert(SHARD, MetadataValue::from(*shard));
        let mut client = QueueClient::new(channel)
            .max_decoding_message_size(ANSWER_BYTES_MAX)
            .max_encoding_message_size(ANSWER_BYTES_MAX);
        let answered = Box::pin(call(&mut client, request)).await;
        answered.map(Response::into_inner).map_err(|status| match status.source() {
            // The connection broke. Workers give up at any other code.
            Some(cause) => gone(&leader.rpc_addr, &with_causes(cause)),
            None => Refusal::of_leader(status),
        })
    }
}

fn gone(address: &str, reason: &str) -> Refusal {
    Refusal::unavailable(format!(
        "the node at {address}, which is the leader, cannot be reached: {reason}"
    ))
}
