//! Passes a call of gRPC-Web on to the node that it names. A web page reaches only the node that it came from, but
//! each node knows only the groups that it coordinates and the replicas that it has.

use crate::links::{CONNECT_MAX, NodeLinks, ON_BEHALF_OF, gone, on_behalf_of};
use crate::net::authenticator::AuthContext;
use crate::refusal::Refusal;
use duramen_model::{NodeId, with_causes};
use duramen_state::api::control::ControlApi;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, Version};
use std::sync::Arc;
use std::time::Duration;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tower::ServiceExt;

/// The header with the number of the node that is to answer.
const NODE: &str = "duramen-node";

/// The methods that are relayed. None changes anything or returns records.
const RELAYED: [&str; 3] = [
    "/duramen.v1.Log/Describe",
    "/duramen.v1.Groups/ListGroups",
    "/duramen.v1.Groups/DescribeGroup",
];

/// The client on whose behalf a call claims to be made; `None` if it is not relayed.
pub fn client_of<B>(call: &Request<B>) -> Option<String> {
    let is_relayed =
        RELAYED.contains(&call.uri().path()) && call.headers().contains_key(ON_BEHALF_OF);
    is_relayed.then(|| on_behalf_of(&MetadataMap::from_headers(call.headers().clone())))
}

#[derive(Debug)]
pub struct Relay {
    pub control: Arc<dyn ControlApi>,
    pub links: NodeLinks,
}

impl Relay {
    /// How long the other node may take.
    pub const ANSWER_MAX: Duration = CONNECT_MAX.saturating_mul(2);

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
        let client = AuthContext::of(call.extensions()).name().to_owned();
        let (link, marked) = self.links.prepare(address, &client, ()).await?;
        *call.headers_mut() = marked.into_parts().0.into_headers();
        call.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        *call.version_mut() = Version::HTTP_2;
        let reason =
            match tokio::time::timeout(Self::ANSWER_MAX, link.channel().oneshot(call)).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) => with_causes(&error),
                Err(_) => "it does not answer".into(),
            };
        self.links.forget(address);
        Err(gone(address, &reason))
    }
}
