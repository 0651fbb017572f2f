//! Forwards work queue requests to the node that leads their queue shard.

use duramen_api::partition::LeaderHint;
use duramen_client::wire::pb::duramen::v1::queue_client::QueueClient;
use duramen_cluster::peers::connection_pool::{PeerConnectionPool, with_topic_id};
use duramen_cluster::refusal::Refusal;
use std::time::Duration;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// The gRPC metadata key that names the queue shard to which a forwarded request is addressed.
const SHARD: &str = "duramen-shard";
/// The maximum size of a gRPC message in a forwarded call, in bytes. It leaves room for the queue names and keys that
/// accompany the payloads.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Returns the queue shard that a forwarded request is for.
pub fn requested_shard(headers: &tonic::metadata::MetadataMap) -> u32 {
    let shard = headers.get(SHARD).and_then(|shard| shard.to_str().ok()?.parse::<u8>().ok());
    shard.map_or(0, u32::from)
}

/// A client that forwards requests to a queue shard whose leader is another node.
pub(super) struct RemoteQueueShard<'r> {
    pub links: &'r PeerConnectionPool,
    pub leader: LeaderHint,
    /// The id of the namespace's topic.
    pub namespace_id: u32,
    pub shard: u32,
    pub on_behalf_of: &'r str,
    /// The timeout for the leader's response.
    pub timeout: Duration,
}

impl RemoteQueueShard<'_> {
    /// Sends a request to the leader on the client's behalf.
    pub async fn send_request<Q, A>(
        &self,
        request: Q,
        call: impl AsyncFnOnce(&mut QueueClient<Channel>, Request<Q>) -> Result<Response<A>, Status>,
    ) -> Result<A, Refusal> {
        let Self { links, ref leader, namespace_id, shard, on_behalf_of, timeout: time } = *self;
        let send = move |channel: Channel, mut request: Request<Q>| async move {
            request.metadata_mut().insert(SHARD, MetadataValue::from(shard));
            let mut client = QueueClient::new(channel)
                .max_decoding_message_size(RESPONSE_BYTES_MAX)
                .max_encoding_message_size(RESPONSE_BYTES_MAX);
            call(&mut client, with_topic_id(request, namespace_id)).await
        };
        // Boxed, so that the futures of requests that stay on this node need no space for the call.
        let response = Box::pin(links.call(&leader.rpc_addr, time, on_behalf_of, request, send));
        Ok(response.await?)
    }
}
