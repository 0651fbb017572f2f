//! Checks that no zone holds half of a Raft group's voters, wherever the cluster's nodes allow that.

use crate::cluster::{Cluster, status};
use crate::layout::ZONE_LABEL;
use crate::scenario::within;
use duramen::wire::pb::duramen::v1 as pb;
use std::collections::BTreeMap;
use std::time::Duration;

const REPAIR_TIME_MAX: Duration = Duration::from_secs(60);
const ZONES_MIN: usize = 3;

/// Waits until the controller and the partitions are spread over the zones.
pub async fn expect_spread(cluster: &Cluster) {
    let attempt = async || check_spread(&status(cluster.next_node()).await?);
    let spread = cluster.retry("the voters are spread", attempt);
    within(REPAIR_TIME_MAX, "a cluster in three zones can lose each of them", spread).await;
}

fn check_spread(status: &pb::ClusterStatus) -> Result<(), String> {
    let nodes = count_by_zone(status, |node| node.state == "active");
    let voters = count_by_zone(status, |node| node.controller_voter);
    if nodes.len() >= ZONES_MIN && !survives_each_zone(&voters) {
        return Err(format!("the controller's voters are in {voters:?}"));
    }
    for topic in &status.topics {
        for pb::PartitionPlacement { partition, replicas, .. } in &topic.partitions {
            // Some replication factors cannot be spread, such as four over three zones.
            let wanted = (topic.replication_factor as usize).min(nodes.values().sum());
            let minority = (wanted - 1) / 2;
            let room: usize = nodes.values().map(|count| minority.min(*count)).sum();
            let zones = count_by_zone(status, |node| replicas.iter().any(|it| it.node == node.id));
            if room >= wanted && !survives_each_zone(&zones) {
                return Err(format!("the replicas of {}/{partition} are in {zones:?}", topic.name));
            }
        }
    }
    Ok(())
}

fn count_by_zone(
    status: &pb::ClusterStatus,
    is_counted: impl Fn(&pb::NodeStatus) -> bool,
) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for node in status.nodes.iter().filter(|node| is_counted(node)) {
        *counts.entry(node.labels[ZONE_LABEL].as_str()).or_default() += 1;
    }
    counts
}

fn survives_each_zone(voters: &BTreeMap<&str, usize>) -> bool {
    let total: usize = voters.values().sum();
    voters.values().all(|count| 2 * count < total)
}
