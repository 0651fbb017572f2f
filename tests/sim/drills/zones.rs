//! Checks that no zone holds half of a Raft group's voters, wherever the cluster's nodes allow that.

use super::REST_TIME;
use crate::cluster::{Cluster, status};
use crate::layout::ZONE_LABEL;
use crate::replica_state::membership_histories;
use crate::scenario::within;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::{GROUPS_SERVICE, INTERNAL, QUEUE_SERVICE, TRANSACTIONS_SERVICE};
use duramen_raft::Membership;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const REPAIR_TIME_MAX: Duration = Duration::from_secs(60);
const ZONES_MIN: usize = 3;

/// Waits until the controller and the partitions are spread over the zones, and stay so.
pub async fn expect_spread(cluster: &Cluster) {
    let attempt = async || {
        check_spread(&status(cluster.next_node()).await?)?;
        sleep(REST_TIME).await;
        check_spread(&status(cluster.next_node()).await?)
    };
    let spread = cluster.retry("the voters are spread", attempt);
    within(REPAIR_TIME_MAX, "a cluster in three zones can lose each of them", spread).await;
}

/// Asserts that each group that could once lose any zone could do so after each later change of its members. This does
/// not hold after a repair, a node's removal, or a request for a placement that depends on one zone.
pub fn assert_always_spread(status: &pb::ClusterStatus) {
    let zones: BTreeMap<_, _> =
        status.nodes.iter().map(|node| (node.id, &node.labels[ZONE_LABEL])).collect();
    let is_spread = |members: &Membership| {
        !members.voters.is_empty()
            && zones.values().all(|lost| members.has_majority(|id| zones[&id.node().0] != *lost))
    };
    let histories = membership_histories();
    assert!(!histories.is_empty(), "no membership was recorded");
    for (group, history) in histories {
        let first = history.iter().position(is_spread);
        let has_stayed = first.is_some_and(|first| history[first..].iter().all(is_spread));
        assert!(has_stayed, "{group} depended on one zone: {history:?}");
    }
}

fn check_spread(status: &pb::ClusterStatus) -> Result<(), String> {
    let nodes = count_by_zone(status, |node| node.state == "active");
    let voters = count_by_zone(status, |node| node.controller_voter);
    if nodes.len() >= ZONES_MIN && !survives_each_zone(&voters) {
        return Err(format!("the controller's voters are in {voters:?}"));
    }
    for topic in &status.topics {
        let is_possible = can_spread(&nodes, wanted_replicas(status, topic, nodes.values().sum()));
        for pb::PartitionPlacement { partition, replicas, .. } in &topic.partitions {
            let zones = count_by_zone(status, |node| replicas.iter().any(|it| it.node == node.id));
            if is_possible && !survives_each_zone(&zones) {
                return Err(format!("the replicas of {}/{partition} are in {zones:?}", topic.name));
            }
        }
    }
    Ok(())
}

/// Returns how many replicas the topic's partitions must have on this number of nodes. An internal topic whose
/// replication factor cannot be changed does without the replicas that would give one zone half of the votes.
pub fn wanted_replicas(
    status: &pb::ClusterStatus,
    topic: &pb::TopicDescription,
    nodes: usize,
) -> usize {
    let most = nodes.min(topic.replication_factor as usize);
    let service = topic.settings.as_ref().and_then(|settings| settings.values.get(INTERNAL));
    match service.map(String::as_str) {
        None | Some(GROUPS_SERVICE | TRANSACTIONS_SERVICE | QUEUE_SERVICE) => most,
        Some(_) => {
            let nodes = count_by_zone(status, |node| node.state == "active");
            (ZONES_MIN..=most).rfind(|voters| can_spread(&nodes, *voters)).unwrap_or(most)
        }
    }
}

/// Returns whether so many voters fit on these nodes with a minority in each zone. Four in three zones never do.
fn can_spread(nodes: &BTreeMap<&str, usize>, voters: usize) -> bool {
    let minority = voters.saturating_sub(1) / 2;
    nodes.values().map(|count| minority.min(*count)).sum::<usize>() >= voters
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
