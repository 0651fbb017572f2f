//! Passes a call of gRPC-Web on to the node that it names. A web page reaches only the node that it came from, but
//! each node knows only the groups that it coordinates and the replicas that it has.

use crate::api::control::ControlApi;
use crate::frontends::forward::CONNECT_MAX;
use crate::frontends::refusal::Refusal;
use crate::guards::tls::ClientTls;
use crate::model::{NodeId, with_causes};
use crate::net::authenticator::AuthContext;
use crate::wire::dial;
use crate::wire::peer::PeerProof;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response, Version};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt;

/// The header with the number of the node that is to answer.
const NODE: &str = "duramen-node";
/// The header with the name of the client that a node asks for.
const CLIENT: &str = "duramen-relayed-for-bin";

/// The methods that are relayed. None changes anything or returns records.
const RELAYED: [&str; 3] = [
    "/duramen.v1.Log/Describe",
    "/duramen.v1.Groups/ListGroups",
    "/duramen.v1.Groups/DescribeGroup",
];

/// The client on whose behalf a call claims to be made; `None` if it is not relayed.
pub fn client_of<B>(call: &Request<B>) -> Option<String> {
    if !RELAYED.contains(&call.uri().path()) {
        return None;
    }
    let name = MetadataMap::from_headers(call.headers().clone()).get_bin(CLIENT)?.to_bytes();
    String::from_utf8(name.ok()?.into()).ok()
}

/// See the module.
#[derive(Debug)]
pub struct Relay {
    pub control: Arc<dyn ControlApi>,
    pub tls: Option<ClientTls>,
    pub proof: PeerProof,
    /// The connection to each address.
    pub channels: Mutex<BTreeMap<String, Channel>>,
}

impl Relay {
    /// The address of the node that a call names; `None` if it names none, or this one.
    pub fn target<B>(&self, call: &Request<B>) -> Option<Result<String, Refusal>> {
        let number = call.headers().get(NODE)?.to_str().ok();
        let node = number.and_then(|number| number.parse().ok()).map(NodeId);
        if node.is_some() && node == self.control.node() {
            return None;
        }
        if !RELAYED.contains(&call.uri().path()) {
            return Some(Err(Refusal::invalid("this method is not relayed: ask that node itself")));
        }
        let catalogue = self.control.catalogue();
        let address = node.and_then(|node| Some(catalogue.nodes.get(&node)?.rpc_addr.clone()));
        let unknown = "duramen-node is not the number of a node; see `duramen cluster status`";
        Some(address.ok_or_else(|| Refusal::not_found(unknown)))
    }

    /// Makes an authorized call at another node, which checks the client's permissions itself.
    pub async fn pass_on(
        &self,
        address: &str,
        mut call: Request<Body>,
    ) -> Result<Response<Body>, Refusal> {
        *call.headers_mut() = self.headers(AuthContext::of(call.extensions()).name());
        *call.version_mut() = Version::HTTP_2;
        let reason = match tokio::time::timeout(2 * CONNECT_MAX, self.send(address, call)).await {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(error)) => with_causes(&*error),
            Err(_) => "it does not answer".into(),
        };
        self.channels.lock().unwrap_or_else(PoisonError::into_inner).remove(address);
        Err(Refusal::unavailable(format!("the node at {address} cannot be reached: {reason}")))
    }

    fn headers(&self, client: &str) -> HeaderMap {
        let mut request = tonic::Request::new(());
        self.proof.show(&mut request);
        request.metadata_mut().insert_bin(CLIENT, MetadataValue::from_bytes(client.as_bytes()));
        let mut headers = request.into_parts().0.into_headers();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers
    }

    async fn send(
        &self,
        address: &str,
        call: Request<Body>,
    ) -> Result<Response<Body>, Box<dyn Error + Send + Sync>> {
        let channels = || self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let known = channels().get(address).cloned();
        let channel = match known {
            Some(channel) => channel,
            None => {
                let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
                let channel = dial::connect(endpoint, address, self.tls.as_ref()).await?;
                channels().entry(address.to_owned()).or_insert(channel).clone()
            }
        };
        Ok(channel.oneshot(call).await?)
    }
}
