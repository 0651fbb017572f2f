//! Connections to other nodes, for calls that this node makes on behalf of a client.

use super::forward::{CONNECT_MAX, FORWARDED};
use crate::frontends::refusal::Refusal;
use crate::guards::tls::ClientTls;
use crate::model::with_causes;
use crate::wire::dial;
use crate::wire::peer::PeerProof;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};

/// The key of the name of the client that a node asks for.
pub(super) const ON_BEHALF_OF: &str = "duramen-on-behalf-of-bin";

/// See the module. Clones share the connections.
#[derive(Debug, Clone)]
pub struct NodeLinks(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    channels: Mutex<BTreeMap<String, Channel>>,
    tls: Option<ClientTls>,
    proof: PeerProof,
    /// How long a node may take to answer.
    answer_max: Duration,
}

/// The client on whose behalf another node asks; empty for requests of clients.
pub fn on_behalf_of(headers: &tonic::metadata::MetadataMap) -> String {
    let name = headers.get_bin(ON_BEHALF_OF).and_then(|name| name.to_bytes().ok());
    name.and_then(|name| String::from_utf8(name.into()).ok()).unwrap_or_default()
}

impl NodeLinks {
    /// Connects over TLS if `tls` is given. The other nodes trust the names in requests because of this node's
    /// certificate or `proof`.
    pub fn new(tls: Option<ClientTls>, proof: PeerProof, answer_max: Duration) -> Self {
        Self(Arc::new(Inner { channels: Mutex::default(), tls, proof, answer_max }))
    }

    /// The connection to a node, and the request marked as forwarded for a client.
    pub async fn prepare<Q>(
        &self,
        address: &str,
        on_behalf_of: &str,
        request: Q,
    ) -> Result<(Channel, Request<Q>), Refusal> {
        let mut request = Request::new(request);
        request.set_timeout(self.0.answer_max);
        let metadata = request.metadata_mut();
        metadata.insert(FORWARDED, MetadataValue::from_static("1"));
        metadata.insert_bin(ON_BEHALF_OF, MetadataValue::from_bytes(on_behalf_of.as_bytes()));
        self.0.proof.show(&mut request);
        Ok((self.channel(address).await?, request))
    }

    /// Closes the connection to a node once its calls are over; the next call opens another.
    pub fn forget(&self, address: &str) {
        self.0.channels.lock().unwrap_or_else(PoisonError::into_inner).remove(address);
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

/// The error for a node that cannot be reached.
pub(super) fn gone(address: &str, reason: &str) -> Refusal {
    Refusal::unavailable(format!("the node at {address} cannot be reached: {reason}"))
}
