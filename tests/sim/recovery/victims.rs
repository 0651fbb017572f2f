//! Chooses nodes that hold the majority of some partition, but not that of the controller.

use crate::cluster::{Cluster, machine_of};
use crate::layout::ZONE_LABEL;
use crate::operator::maintenance;
use crate::plan::pick;
use crate::workloads::schemas;
use duramen::testing::Chance;
use duramen_api::schemas::SERVICE;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::INTERNAL;
use serde_json::json;

/// A partition, and the nodes without which it has one replica left. Its leader is among them.
#[derive(Clone)]
pub struct Victims {
    pub nodes: Vec<usize>,
    pub topic: String,
    pub partition: u32,
    pub is_registry: bool,
}

/// Chooses the schema registry if it can, because that rarely loses its majority without the controller.
pub async fn choose(
    cluster: &Cluster,
    count: usize,
    topic: Option<&str>,
    chance: &mut Chance,
) -> Victims {
    let attempt = async || {
        let status = cluster.until_whole().await;
        let mut all = candidates(&status, count);
        all.retain(|victims| topic.is_none_or(|name| name == victims.topic));
        if all.is_empty() { Err(format!("the nodes are {:?}", status.nodes)) } else { Ok(all) }
    };
    let all = cluster.retry("the controller can lose a partition's majority", attempt).await;
    let registry = all.iter().find(|victims| victims.is_registry);
    registry.unwrap_or_else(|| pick(chance, &Vec::from_iter(&all))).clone()
}

fn candidates(status: &pb::ClusterStatus, count: usize) -> Vec<Victims> {
    let voters: Vec<_> =
        status.nodes.iter().filter(|node| node.controller_voter).map(|node| node.id).collect();
    let mut all = Vec::new();
    for topic in &status.topics {
        let service = topic.settings.as_ref().and_then(|settings| settings.values.get(INTERNAL));
        for placement in topic.partitions.iter().filter(|it| it.replicas.len() == count + 1) {
            let replicas = || placement.replicas.iter().map(|replica| replica.node);
            for survivor in replicas().filter(|id| *id != placement.leader) {
                let lost: Vec<_> = replicas().filter(|id| *id != survivor).collect();
                if 2 * lost.iter().filter(|id| voters.contains(id)).count() < voters.len() {
                    all.push(Victims {
                        nodes: lost.iter().map(|id| machine_of(status, *id)).collect(),
                        topic: topic.name.clone(),
                        partition: placement.partition,
                        is_registry: service.is_some_and(|name| name == SERVICE),
                    });
                }
            }
        }
    }
    all
}

/// On four nodes in three zones, both the controller and the registry have three voters. This creates the registry while
/// a voter is in maintenance, so that the controller's learner gets the replica of their zone.
pub async fn create_registry_on_learner(cluster: &Cluster) {
    let attempt = async || {
        let status = cluster.until_whole().await;
        let learner =
            status.nodes.iter().find(|node| !node.controller_voter).ok_or("all nodes vote")?;
        let mut voters = status.nodes.iter().filter(|node| node.controller_voter);
        let neighbour = voters.find(|node| node.labels[ZONE_LABEL] == learner.labels[ZONE_LABEL]);
        Ok(machine_of(&status, neighbour.ok_or("a zone has no voter")?.id))
    };
    let voter = cluster.retry("each zone has one voter", attempt).await;
    maintenance::begin_forced(cluster, voter).await;
    let body = json!({"schema": r#"{"type":"fixed","name":"First","size":1}"#}).to_string();
    let register =
        async || schemas::send(cluster.next_node(), "POST /subjects/first/versions", &body).await;
    cluster.retry("the registry is created", register).await;
    maintenance::end(cluster, voter).await;
}
