//! Asks the nodes that host a topic where their replicas start, and how large they are.

use super::AdminService;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::peers::connection_pool::ON_OWN_BEHALF;
use duramen_frontends::refusal::Refusal;
use duramen_metadata::cluster::Topic;
use duramen_model::{NodeId, Offset, TopicName};
use futures_util::future::join_all;
use pb::log_client::LogClient;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time that a node has to respond.
const CALL_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaExtent {
    pub partition: u32,
    pub start: Offset,
    /// The size of the replica's own files.
    pub bytes: u64,
}

impl AdminService {
    /// Returns each node's replicas of a topic, or the reason why the node has not responded.
    pub(super) async fn replica_extents(
        &self,
        name: &TopicName,
        topic: &Topic,
    ) -> Vec<(NodeId, Result<Vec<ReplicaExtent>, Refusal>)> {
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
    ) -> Result<Vec<ReplicaExtent>, Refusal> {
        if let Some(topics) =
            self.topics.as_ref().filter(|_| self.view.control.node() == Some(node))
        {
            let replicas = topics.local_partitions(name.as_str())?.into_iter();
            let replicas = replicas.map(|(partition, it)| ReplicaExtent {
                partition,
                start: it.start,
                bytes: it.size_bytes,
            });
            return Ok(replicas.collect());
        }
        let request = pb::DescribeRequest { topic: name.to_string() };
        let call = |channel, request| async { LogClient::new(channel).describe(request).await };
        let described =
            self.links.call_idempotent(address, CALL_MAX, ON_OWN_BEHALF, request, call).await?;
        let replicas = described.partitions.into_iter().map(|it| ReplicaExtent {
            partition: it.id,
            start: Offset(it.start_offset),
            bytes: it.size_bytes,
        });
        Ok(replicas.collect())
    }
}
