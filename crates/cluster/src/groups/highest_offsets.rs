//! The client and server sides of the form of `Peer.Ends` that queries a group coordinator. A recovery uses it to learn
//! how far a partition reached before it lost its replicas.

use crate::peers::connection_pool::{ON_OWN_BEHALF, PeerCallError};
use crate::peers::{CALL_MAX, RemoteNodeClient};
use duramen_api::groups::{GroupsApi, TopicPartition};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{TopicId, TopicName};
use pb::peer_client::PeerClient;
use tonic::Status;

impl RemoteNodeClient<'_> {
    /// Calls `GroupsApi::highest_offset` on the other node.
    pub async fn highest_group_offset(
        &self,
        coordinator: u32,
        topic: TopicId,
        at: TopicPartition,
    ) -> Result<i64, PeerCallError> {
        let partition = pb::PartitionName {
            topic: at.topic.to_string(),
            partition: at.partition,
            topic_id: topic.0,
            time_of: None,
        };
        let request = pb::EndsRequest {
            cluster_id: self.cluster_id.clone(),
            partitions: vec![partition],
            group_coordinator: Some(coordinator),
        };
        let response = self.links.call_idempotent(
            &self.address,
            CALL_MAX,
            ON_OWN_BEHALF,
            request,
            |channel, request| async { PeerClient::new(channel).ends(request).await },
        );
        Ok(response.await?.ends.into_iter().fold(0, i64::max))
    }
}

/// Handles the request of another node of this cluster.
pub async fn highest_offsets(
    groups: Option<&dyn GroupsApi>,
    coordinator: u32,
    partitions: Vec<pb::PartitionName>,
) -> Result<pb::EndsResponse, Status> {
    let groups =
        groups.ok_or_else(|| Status::unimplemented("this node has no group coordinator"))?;
    let mut response = pb::EndsResponse::default();
    for named in partitions {
        let topic = TopicName::new(&named.topic);
        let topic = topic.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let at = TopicPartition { topic, partition: named.partition };
        let offset = groups.highest_offset(coordinator, TopicId(named.topic_id), at).await;
        response.ends.push(offset.map_err(|error| Status::unavailable(error.to_string()))?);
    }
    Ok(response)
}
