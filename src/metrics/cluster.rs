//! Cluster-wide metrics as this node sees them: which members are reachable, and which partitions are leaderless or
//! under-replicated. Every node reports them, so they remain available while a failed node is down.

use duramen_cluster::view::ClusterView;
use duramen_metadata::cluster::view::ClusterSnapshot;
use duramen_metadata::cluster::{Catalogue, NodeState};
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue::{self as of, Family};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum number of topics that have their own series in each metric.
const TOPICS_MAX: usize = 100;
/// The label under which the topics beyond `TOPICS_MAX` are summed. It is not a valid topic name.
const OTHERS: &str = "(other)";

/// Adds the cluster-wide metrics to a snapshot. A node that is not a cluster member reports none of them.
pub(super) fn add_to_snapshot(snapshot: &mut Snapshot, view: &ClusterView) {
    let catalogue = view.control.catalogue();
    let own = view.control.node().and_then(|own| catalogue.nodes.get(&own));
    if own.is_none_or(|own| own.state == NodeState::Removed) {
        return;
    }
    let cluster = view.snapshot(&catalogue);
    for (id, node) in catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed) {
        let is_reachable = u8::from(cluster.node(*id).is_reachable());
        snapshot.number(&of::NODE_REACHABLE, &[&id.label(), &node.name], is_reachable.into());
        let is_in_maintenance = u8::from(cluster.node(*id).is_in_maintenance());
        snapshot.number(
            &of::NODE_MAINTENANCE,
            &[&id.label(), &node.name],
            is_in_maintenance.into(),
        );
    }
    read_partitions(snapshot, view, &catalogue, &cluster);
}

fn read_partitions(
    snapshot: &mut Snapshot,
    view: &ClusterView,
    catalogue: &Catalogue,
    cluster: &ClusterSnapshot,
) {
    let goals = catalogue.replica_goals();
    let mut leaderless = PartitionCountsByTopic::default();
    let mut under_replicated = PartitionCountsByTopic::default();
    let mut moving = 0_u32;
    for (group, name, topic, placement) in catalogue.partitions() {
        moving +=
            u32::from(cluster.overrides().pending_move(catalogue, group, placement).is_some());
        let leader = view.leader(group).node;
        if leader.is_none() {
            leaderless.add(name.as_str());
        }
        if cluster.in_sync_nodes(group, placement, leader).len()
            < goals.of_partition(group, topic, cluster.overrides())
        {
            under_replicated.add(name.as_str());
        }
    }
    snapshot.number(&of::MOVING_PARTITIONS, &[], moving.into());
    leaderless.read(snapshot, &of::LEADERLESS, &of::TOPIC_LEADERLESS);
    under_replicated.read(snapshot, &of::UNDER_REPLICATED, &of::TOPIC_UNDER_REPLICATED);
}

/// Partition counts by topic.
#[derive(Default)]
struct PartitionCountsByTopic<'a>(BTreeMap<&'a str, u32>);

impl<'a> PartitionCountsByTopic<'a> {
    fn add(&mut self, topic: &'a str) {
        *self.0.entry(topic).or_default() += 1;
    }

    fn read(self, snapshot: &mut Snapshot, total: &'static Family, by_topic: &'static Family) {
        snapshot.number(total, &[], self.0.values().sum::<u32>().into());
        let mut topics: Vec<_> = self.0.into_iter().collect();
        topics.sort_by_key(|(_, count)| Reverse(*count));
        if topics.len() > TOPICS_MAX {
            let rest = topics.drain(TOPICS_MAX..).map(|(_, count)| count).sum();
            topics.push((OTHERS, rest));
        }
        for (topic, count) in topics {
            snapshot.number(by_topic, &[topic], count.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_topics_with_the_most_partitions_are_named_and_the_rest_is_summed() {
        let names: Vec<String> = (0..TOPICS_MAX + 5).map(|number| format!("t{number}")).collect();
        let mut counts = PartitionCountsByTopic::default();
        for name in names.iter().map(String::as_str).chain(["worst", "worst"]) {
            counts.add(name);
        }
        let mut snapshot = Snapshot::default();
        counts.read(&mut snapshot, &of::LEADERLESS, &of::TOPIC_LEADERLESS);
        let text = snapshot.text();
        for line in [
            "duramen_cluster_leaderless_partitions 107\n",
            "duramen_topic_leaderless_partitions{topic=\"worst\"} 2\n",
            "duramen_topic_leaderless_partitions{topic=\"(other)\"} 6\n",
        ] {
            assert!(text.contains(line), "{text} lacks {line}");
        }
        assert_eq!(text.matches("{topic=").count(), TOPICS_MAX + 1);
    }
}
