//! Computes how many more nodes a cluster can lose before a partition or the controller loses its majority.

use duramen_client::wire::notes::{CONTROLLER_REPLICA, is_internal, shared_problem};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::AUDIT_TOPIC;
use std::collections::BTreeSet;
use std::fmt;

/// The replicas that currently do not count towards a majority.
#[derive(Debug, Clone, Default)]
pub struct UnavailableReplicas {
    /// The nodes whose replicas are all unavailable.
    pub nodes: BTreeSet<u32>,
    /// Individual unavailable replicas, as pairs of node id and partition name.
    pub replicas: BTreeSet<(u32, String)>,
}

impl UnavailableReplicas {
    /// Returns how many more voters a Raft group can lose and still have a majority. The result is negative if the
    /// majority is already lost.
    fn spare_voters(&self, group: &str, voters: &[u32]) -> i64 {
        let works = |node: &&u32| {
            !self.nodes.contains(*node) && !self.replicas.contains(&(**node, group.to_owned()))
        };
        voters.iter().filter(works).count() as i64 - duramen_model::majority(voters.len()) as i64
    }

    /// Returns the [`Self::spare_voters`] of the controller.
    pub fn spare_controller_voters(&self, status: &pb::ClusterStatus) -> i64 {
        let voters = status.nodes.iter().filter(|node| node.controller_voter);
        let voters: Vec<u32> = voters.map(|node| node.id).collect();
        self.spare_voters(CONTROLLER_REPLICA, &voters)
    }

    /// Returns the lowest [`Self::spare_voters`] among a topic's partitions.
    pub fn spare_topic_voters(&self, topic: &pb::TopicDescription) -> Option<i64> {
        let of_partitions = topic.partitions.iter().map(|partition| {
            let name = format!("{}/{}", topic.name, partition.partition);
            self.spare_voters(&name, &voter_nodes(partition))
        });
        of_partitions.min()
    }
}

fn voter_nodes(partition: &pb::PartitionPlacement) -> Vec<u32> {
    let voters = partition.replicas.iter().filter(|replica| replica.state != "joining");
    voters.map(|replica| replica.node).collect()
}

/// Describes the partitions that have a reachable majority, but cannot be written because of the full or stalled disks
/// on the nodes in `failed_disks`. The nodes themselves report the partitions that have no reachable majority.
pub fn unwritable_partitions(
    status: &pb::ClusterStatus,
    lost_nodes: &BTreeSet<u32>,
    failed_disks: &BTreeSet<u32>,
) -> Vec<String> {
    const PROBLEM: &str = "no majority that can store records, because disks are full or stalled";
    let mut names = Vec::new();
    for topic in &status.topics {
        for partition in &topic.partitions {
            let mut voters = voter_nodes(partition);
            let majority = duramen_model::majority(voters.len());
            voters.retain(|node| !lost_nodes.contains(node));
            let writable = voters.iter().filter(|node| !failed_disks.contains(*node)).count();
            if voters.len() >= majority && writable < majority {
                names.push(format!("{}/{}", topic.name, partition.partition));
            }
        }
    }
    if names.is_empty() { names } else { vec![shared_problem(names, PROBLEM)] }
}

/// The number of further node failures that a cluster can tolerate, and the topic that limits this number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailureTolerance {
    /// The number of additional nodes that can fail, in the worst case, without any Raft group losing its majority.
    pub nodes: u64,
    /// The topic that can lose the fewest nodes, or `None` if the controller's Raft group can lose even fewer.
    pub topic: Option<String>,
}

impl FailureTolerance {
    pub fn of(status: &pb::ClusterStatus, outages: &UnavailableReplicas) -> Self {
        let of_controller = outages.spare_controller_voters(status);
        let of_topics = status.topics.iter().filter_map(|topic| {
            // On a tie, name a user's topic rather than an internal topic or the audit log.
            let is_of_cluster = is_internal(topic) || topic.name == AUDIT_TOPIC;
            Some((outages.spare_topic_voters(topic)?, is_of_cluster, &topic.name))
        });
        let (spare, topic) = match of_topics.min() {
            Some((spare, _, name)) if spare <= of_controller => (spare, Some(name.clone())),
            _ => (of_controller, None),
        };
        Self { nodes: spare.try_into().unwrap_or(0), topic }
    }
}

impl fmt::Display for FailureTolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.nodes == 1 { "node" } else { "nodes" };
        write!(f, "failure tolerance: {} {noun}, limited by ", self.nodes)?;
        match &self.topic {
            Some(topic) => write!(f, "the topic {topic}"),
            None => f.write_str("the controller"),
        }
    }
}
