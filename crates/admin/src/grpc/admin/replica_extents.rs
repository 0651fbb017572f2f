//! Asks the nodes that host a topic where their replicas start, and how large they are.

use super::AdminService;
use duramen_api::partition::{Partition, PartitionApi};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::peers::connection_pool::ON_OWN_BEHALF;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::cluster::Topic;
use duramen_model::{NodeId, TopicName};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use pb::admin_client::AdminClient;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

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
            return Ok(self.local_extents(name.as_str()).await?.replicas);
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

    pub(super) async fn local_extents(&self, topic: &str) -> Result<pb::ReplicaExtents, Refusal> {
        let topics = self
            .topics
            .as_ref()
            .ok_or_else(|| Refusal::unavailable("this node has no replicas"))?;
        if TopicName::try_from(topic.to_owned()).is_ok_and(|name| name.is_of_deleted()) {
            let led = stream::iter(topics.deleted_replicas(topic)).filter_map(dated_extent);
            let replicas = led.take_until(sleep(CALL_MAX / 2)).collect().await;
            return Ok(pb::ReplicaExtents { replicas });
        }
        let replicas = topics.local_partitions(topic)?.into_iter().map(|(partition, status)| {
            pb::ReplicaExtent {
                partition,
                start: status.start.0,
                bytes: status.size_bytes,
                oldest_ms: None,
            }
        });
        Ok(pb::ReplicaExtents { replicas: replicas.collect() })
    }
}

/// Returns a partition's extent with the time of its first record, if this replica leads it and can tell.
async fn dated_extent((partition, replica): (u32, Partition)) -> Option<pb::ReplicaExtent> {
    replica.leads().and(replica.readable().ok())?;
    let start = replica.known_start().ok()?;
    let first = replica.read_records(start, 1, 1).await.ok()?;
    let oldest_ms = first.first().map(|(_, record)| record.timestamp.0);
    Some(pb::ReplicaExtent { partition, start: start.0, bytes: 0, oldest_ms })
}
