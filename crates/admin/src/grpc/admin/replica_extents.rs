//! Asks the nodes that host a topic where their replicas start, and how large they are.

use super::AdminService;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::ON_OWN_BEHALF;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::cluster::Topic;
use duramen_model::{NodeId, TopicName};
use futures_util::future::join_all;
use pb::admin_client::AdminClient;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time that a node has to respond.
const CALL_MAX: Duration = Duration::from_secs(3);

impl AdminService {
    /// Returns each node's replicas of a topic, or the reason why the node has not responded.
    pub(super) async fn replica_extents(
        &self,
        name: &TopicName,
        topic: &Topic,
    ) -> Vec<(NodeId, Result<Vec<pb::ReplicaExtent>, Refusal>)> {
        let replicas = topic.partitions.iter().flat_map(|placement| &placement.replicas);
        let hosts: BTreeSet<NodeId> = replicas.map(|replica| replica.id.node()).collect();
        let catalogue = self.view.control.catalogue();
        let hosts = catalogue.nodes.iter().filter(|(id, _)| hosts.contains(id));
        join_all(hosts.map(|(id, node)| async move {
            (*id, self.extents_at(*id, &node.rpc_addr, name).await)
        }))
        .await
    }

    async fn extents_at(
        &self,
        node: NodeId,
        address: &str,
        name: &TopicName,
    ) -> Result<Vec<pb::ReplicaExtent>, Refusal> {
        if self.view.control.node() == Some(node) {
            return Ok(self.local_extents(name.as_str())?.replicas);
        }
        let request = pb::DescribeTopicRequest { name: name.to_string() };
        let call = |channel, request| async {
            AdminClient::new(channel).list_replica_extents(request).await
        };
        Ok(self
            .links
            .call_idempotent(address, CALL_MAX, ON_OWN_BEHALF, request, call)
            .await?
            .replicas)
    }

    pub(super) fn local_extents(&self, topic: &str) -> Result<pb::ReplicaExtents, Refusal> {
        let topics = self
            .topics
            .as_ref()
            .ok_or_else(|| Refusal::unavailable("this node has no replicas"))?;
        let replicas = topics.local_partitions(topic)?.into_iter().map(|(partition, status)| {
            pb::ReplicaExtent { partition, start: status.start.0, bytes: status.size_bytes }
        });
        Ok(pb::ReplicaExtents { replicas: replicas.collect() })
    }
}
