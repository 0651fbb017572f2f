//! Asks the node that leads a shard, for requests that came to another node.

use crate::links::{NodeLinks, gone};
use crate::refusal::Refusal;
use duramen_client::wire::pb::duramen::v1::queue_client::QueueClient;
use duramen_model::with_causes;
use duramen_state::api::partition::LeaderHint;
use std::error::Error;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// The key of the number of the shard that a node asks.
const SHARD: &str = "duramen-shard";
/// Room for messages with their names and keys beside their payload (unit: bytes).
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The shard that another node asks. Nodes of version 0.2 name none, and know only the first.
pub fn shard_asked(headers: &tonic::metadata::MetadataMap) -> u32 {
    let shard = headers.get(SHARD).and_then(|shard| shard.to_str().ok()?.parse::<u8>().ok());
    shard.map_or(0, u32::from)
}

/// The way to a shard that another node leads.
pub(super) struct ShardLink<'r> {
    pub links: &'r NodeLinks,
    pub leader: LeaderHint,
    pub shard: u32,
    pub on_behalf_of: &'r str,
}

impl ShardLink<'_> {
    /// Asks the leader for a client.
    pub async fn ask<Q, A>(
        &self,
        request: Q,
        call: impl AsyncFnOnce(&mut QueueClient<Channel>, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A, Refusal> {
        let Self { links, leader, shard, on_behalf_of } = self;
        // Boxed, so that requests which stay on this node need no room for a handshake.
        let (link, mut request) =
            Box::pin(links.prepare(&leader.rpc_addr, on_behalf_of, request)).await?;
        request.metadata_mut().insert(SHARD, MetadataValue::from(*shard));
        let mut client = QueueClient::new(link.channel())
            .max_decoding_message_size(ANSWER_BYTES_MAX)
            .max_encoding_message_size(ANSWER_BYTES_MAX);
        let answered = Box::pin(call(&mut client, request)).await;
        answered.map(Response::into_inner).map_err(|status| match status.source() {
            // The connection broke. Workers give up at any other code.
            Some(cause) => gone(&leader.rpc_addr, &with_causes(cause)),
            None if status.code() == Code::Unimplemented => Refusal::not_now(format!(
                "node {} leads the shard, and runs an earlier release that cannot do this. Nothing was changed: \
                 upgrade that node, and ask again",
                leader.node
            )),
            None => Refusal::of_leader(status),
        })
    }
}
