//! Relays a call to the node that it is addressed to. Relaying is needed because some clients, such as a web page or a
//! command behind a forwarded port, can reach only one node. That node only knows the consumer groups that it
//! coordinates and the replicas that it hosts.

use super::methods::{Forwarding, Method};
use bytes::Bytes;
use duramen_api::control::ControlApi;
use duramen_client::wire::convert::{MESSAGE_BYTES_MAX_KEY, RELAY_TO_KEY};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::{
    CONNECT_MAX, ON_BEHALF_OF, PeerConnectionPool, on_behalf_of,
};
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::{Action, Named};
use duramen_model::NodeId;
use duramen_net::authenticator::CallerAuthorizer;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, Version};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tower::ServiceExt;

/// The maximum size of a relayed request. The request is held in memory until the other node responds.
const REQUEST_BYTES_MAX: usize = 1 << 20;

const FETCH: &str = "/duramen.v1.Log/FetchOnce";
const COMMIT: &str = "/duramen.v1.Groups/CommitPositions";

/// Returns the client on whose behalf a call claims to be made, or `None` if the call is not relayed.
pub fn client_of<B>(method: &Method, call: &Request<B>) -> Option<String> {
    let is_relayed = matches!(method.forwarding, Forwarding::AsClient | Forwarding::OnRequest)
        && call.headers().contains_key(ON_BEHALF_OF);
    is_relayed.then(|| on_behalf_of(&MetadataMap::from_headers(call.headers().clone())))
}

#[derive(Debug)]
pub struct GrpcCallForwarder {
    pub control: Arc<dyn ControlApi>,
    pub links: PeerConnectionPool,
}

impl GrpcCallForwarder {
    /// The timeout for the other node's response.
    const RESPONSE_TIMEOUT: Duration = CONNECT_MAX.saturating_mul(2);

    /// Returns the address of the node that a call is addressed to, or `None` if it names no node or this one.
    pub fn target<B>(&self, method: &Method, call: &Request<B>) -> Option<Result<String, Refusal>> {
        let number = call.headers().get(RELAY_TO_KEY)?.to_str().ok();
        let node = number.and_then(|number| number.parse().ok()).map(NodeId);
        if node.is_some() && node == self.control.node() {
            return None;
        }
        if method.forwarding != Forwarding::OnRequest {
            return Some(Err(Refusal::invalid(
                "this method is not relayed: send the request to that node directly",
            )));
        }
        let catalogue = self.control.catalogue();
        let address = node.and_then(|node| Some(catalogue.nodes.get(&node)?.rpc_addr.clone()));
        let unknown = "duramen-node is not the id of a node; see `duramen cluster status`";
        Some(address.ok_or_else(|| Refusal::not_found(unknown)))
    }

    /// Relays an authorized call to another node, which checks the client's permissions itself. Access to records and
    /// committed offsets is also checked here, because this node may have its own access settings.
    pub async fn forward_call(
        &self,
        address: &str,
        call: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let auth = CallerAuthorizer::of(call.extensions());
        let (head, body) = call.into_parts();
        let body = Limited::new(body, REQUEST_BYTES_MAX).collect().await.map_err(|error| {
            if !error.is::<LengthLimitError>() {
                return Status::from_error(error);
            }
            let message = format!(
                "only {REQUEST_BYTES_MAX} bytes are relayed: send the request to that node \
                     directly"
            );
            Refusal::invalid(message).into()
        })?;
        let body = body.to_bytes();
        let (group, topics) = accessed_resources(head.uri.path(), &body)?;
        if let Some(group) = group {
            auth.check_named(Action::Consume, Named::Group, &group).map_err(Refusal::from)?;
        }
        for topic in topics {
            auth.check(Action::Consume, &topic).map_err(Refusal::from)?;
        }
        let call = Request::from_parts(head, body);
        let client = auth.name();
        let response =
            self.links.call_idempotent(address, Self::RESPONSE_TIMEOUT, client, call, send);
        Ok(response.await.map_err(Refusal::from)?)
    }
}

/// Relays a client's call to another node over `channel`. The client's headers, except for its message size limit,
/// are replaced with the metadata of `marked`.
async fn send(
    channel: Channel,
    marked: tonic::Request<Request<Bytes>>,
) -> Result<tonic::Response<Response<Body>>, Status> {
    let (headers, _, mut call) = marked.into_parts();
    let message_limit = call.headers_mut().remove(MESSAGE_BYTES_MAX_KEY);
    *call.headers_mut() = headers.into_headers();
    call.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    if let Some(limit) = message_limit {
        call.headers_mut().insert(MESSAGE_BYTES_MAX_KEY, limit);
    }
    *call.version_mut() = Version::HTTP_2;
    let reply = channel.oneshot(call.map(|body| Body::new(Full::new(body)))).await;
    reply.map(tonic::Response::new).map_err(|error| Status::from_error(error.into()))
}

/// Returns the resources whose permissions must be checked before a request is relayed: the consumer group, if the
/// request commits offsets, and the topics that it reads or commits offsets for.
fn accessed_resources(
    path: &str,
    body: &[u8],
) -> Result<(Option<String>, BTreeSet<String>), Refusal> {
    match path {
        FETCH => match only_message(body)? {
            pb::FetchRequest { follow: true, .. } => Err(Refusal::invalid(
                "a relayed read cannot wait for records: leave out `follow`, or send the request \
                 to that node directly",
            )),
            pb::FetchRequest { topic, .. } => Ok((None, [topic].into())),
        },
        COMMIT => match only_message(body)? {
            // A relayed request may be sent twice, and a second undo reverts the first.
            pb::CommitPositionsRequest { undo: true, .. } => Err(Refusal::invalid(
                "an undo is not relayed: send the request to the group's coordinator",
            )),
            pb::CommitPositionsRequest { group, positions, .. } => {
                Ok((Some(group), positions.into_iter().map(|commit| commit.topic).collect()))
            }
        },
        _ => Ok((None, BTreeSet::new())),
    }
}

/// Decodes a gRPC body that must contain exactly one message. A second message would reach the target node without
/// passing this node's permission check.
fn only_message<M: Message + Default>(body: &[u8]) -> Result<M, Refusal> {
    match body.split_first_chunk::<5>() {
        Some(([0, length @ ..], message))
            if u32::from_be_bytes(*length) as usize == message.len() =>
        {
            M::decode(message).map_err(|error| Refusal::invalid(error.to_string()))
        }
        _ => Err(Refusal::invalid("a relayed request must be exactly one uncompressed message")),
    }
}
