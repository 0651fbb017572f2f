//! The client's routing table of nodes, leaders and replicas. It is updated from metadata responses and leader hints,
//! and does no I/O.

use crate::wire::pb::duramen::v1 as pb;
use crate::{LeaderHint, Target};
use std::collections::{BTreeMap, HashMap};

#[derive(Debug, Clone, Default)]
pub struct RoutingTable {
    nodes: BTreeMap<u32, String>,
    /// The human-readable names of the nodes.
    pub names: BTreeMap<u32, String>,
    topics: HashMap<String, BTreeMap<u32, PartitionRoute>>,
    topic_ids: HashMap<String, u32>,
}

#[derive(Debug, Clone, Default)]
struct PartitionRoute {
    /// The leader's node id, or 0 if it is unknown.
    leader: u32,
    term: u64,
    replicas: Vec<u32>,
}

impl RoutingTable {
    /// Updates the routes from a node's response to a request for the topic `requested`. A leader is ignored if its term
    /// is older than the known one. An incomplete response never removes nodes or topics, because its sender may be cut
    /// off from the cluster.
    pub fn apply_metadata(&mut self, metadata: pb::MetadataResponse, requested: Option<&str>) {
        if !metadata.incomplete {
            self.nodes.clear();
            self.names.clear();
            if let Some(name) = requested.filter(|_| metadata.topics.is_empty()) {
                self.topics.remove(name);
                self.topic_ids.remove(name);
            }
        }
        self.names.extend(metadata.nodes.iter().map(|node| (node.id, node.name.clone())));
        let nodes = metadata.nodes.into_iter().filter(|node| !node.rpc_addr.is_empty());
        self.nodes.extend(nodes.map(|node| (node.id, node.rpc_addr)));
        for topic in metadata.topics {
            let mut known = self.topics.remove(&topic.name).unwrap_or_default();
            // The terms of a topic that was created again start anew.
            if self.topic_ids.insert(topic.name.clone(), topic.id).is_some_and(|id| id != topic.id)
            {
                known.clear();
            }
            let partitions = topic.partitions.into_iter().map(|partition| {
                let known = known.remove(&partition.partition).unwrap_or_default();
                let is_older = partition.term < known.term;
                let (leader, term) = if is_older {
                    (known.leader, known.term)
                } else {
                    (partition.leader, partition.term)
                };
                (partition.partition, PartitionRoute { leader, term, replicas: partition.replicas })
            });
            self.topics.insert(topic.name, partitions.collect());
        }
    }

    /// Applies a leader hint from another node. Returns whether the route changed.
    pub fn apply_leader_hint(&mut self, target: &Target, leader: &LeaderHint) -> bool {
        let node = self.nodes.entry(leader.node).or_default();
        let moved = *node != leader.address;
        node.clone_from(&leader.address);
        let topic = self.topics.entry(target.topic.clone()).or_default();
        let route = topic.entry(target.partition).or_default();
        // Ignore a hint from an older term. Term 0 is accepted, because it means that the sender does not know the
        // term.
        if leader.term != 0 && leader.term < route.term {
            return false;
        }
        let is_news = moved || route.leader != leader.node || route.term != leader.term;
        route.leader = leader.node;
        route.term = leader.term.max(route.term);
        is_news
    }

    /// Forgets the leader of a partition.
    pub fn forget_leader(&mut self, target: &Target) {
        let route = self.topics.get_mut(&target.topic).and_then(|t| t.get_mut(&target.partition));
        if let Some(route) = route {
            route.leader = 0;
        }
    }

    /// The leader's address.
    pub fn leader(&self, target: &Target) -> Option<String> {
        self.address(self.route(target)?.leader).cloned()
    }

    /// Returns the address of each partition's leader, indexed by partition. An unknown address is empty.
    pub fn leaders(&self, topic: &str) -> Vec<String> {
        let leader =
            |route: &PartitionRoute| self.address(route.leader).cloned().unwrap_or_default();
        self.topics.get(topic).map(|t| t.values().map(leader).collect()).unwrap_or_default()
    }

    /// Returns the addresses of a partition's replicas, with the followers first and the leader last.
    pub fn replicas(&self, target: &Target) -> Vec<String> {
        let Some(route) = self.route(target) else { return Vec::new() };
        let leader = [route.leader];
        let followers = route.replicas.iter().filter(|node| **node != route.leader);
        followers.chain(&leader).filter_map(|node| self.address(*node).cloned()).collect()
    }

    /// Returns the number of partitions of a topic, if it is known.
    pub fn partitions(&self, topic: &str) -> Option<u32> {
        let known = self.topics.get(topic)?;
        // A leader hint covers only one partition, so the count is known only once a metadata response has listed the
        // topic's replicas.
        let is_whole = known.values().any(|route| !route.replicas.is_empty());
        if !is_whole {
            return None;
        }
        let last = known.keys().next_back()?;
        Some(last + 1)
    }

    /// The addresses of all nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.values().cloned().collect()
    }

    fn route(&self, target: &Target) -> Option<&PartitionRoute> {
        self.topics.get(&target.topic)?.get(&target.partition)
    }

    fn address(&self, node: u32) -> Option<&String> {
        if node == 0 {
            return None;
        }
        self.nodes.get(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(leader: u32, term: u64) -> pb::MetadataResponse {
        let node = |id| pb::MetadataNode { id, rpc_addr: format!("h:{id}"), ..Default::default() };
        let replicas = vec![1, 2, 3];
        let partitions = vec![pb::MetadataPartition { partition: 0, leader, term, replicas }];
        pb::MetadataResponse {
            incomplete: false,
            nodes: (1..=3).map(node).collect(),
            topics: vec![pb::MetadataTopic { name: "log".into(), id: 1, partitions }],
            ..Default::default()
        }
    }

    #[test]
    fn a_hint_is_believed_unless_it_is_older_than_what_is_known() {
        let target = Target::topic("log");
        let hint = |node, term| LeaderHint { node, address: format!("h:{node}"), term };
        let mut routes = RoutingTable::default();
        assert_eq!((routes.leader(&target), routes.partitions("log")), (None, None));
        routes.apply_metadata(metadata(1, 5), Some("log"));
        assert_eq!(routes.leader(&target).as_deref(), Some("h:1"));
        assert_eq!(routes.replicas(&target), ["h:2", "h:3", "h:1"]);
        assert!(routes.apply_leader_hint(&target, &hint(2, 6)));
        assert!(!routes.apply_leader_hint(&target, &hint(2, 6)), "that is known");
        assert!(!routes.apply_leader_hint(&target, &hint(3, 4)));
        routes.apply_metadata(metadata(1, 5), Some("log"));
        assert_eq!(routes.leader(&target).as_deref(), Some("h:2"), "the answer of a lagging node");
        routes.forget_leader(&target);
        assert_eq!(routes.leader(&target), None);
        routes.apply_metadata(metadata(3, 7), Some("log"));
        assert_eq!(routes.leader(&target).as_deref(), Some("h:3"));
        assert_eq!(routes.partitions("log"), Some(1));
    }

    #[test]
    fn a_response_changes_only_the_requested_topic() {
        let target = Target::topic("log");
        let no_topics = pb::MetadataResponse { topics: Vec::new(), ..metadata(1, 5) };
        let mut routes = RoutingTable::default();
        routes.apply_metadata(metadata(1, 5), Some("log"));
        routes.apply_metadata(no_topics.clone(), None);
        routes.apply_metadata(no_topics.clone(), Some("other"));
        let incomplete = pb::MetadataResponse { incomplete: true, ..no_topics.clone() };
        routes.apply_metadata(incomplete, Some("log"));
        assert_eq!(routes.leader(&target).as_deref(), Some("h:1"));

        let mut created_again = metadata(2, 1);
        created_again.topics[0].id = 2;
        routes.apply_metadata(created_again, Some("log"));
        assert_eq!(routes.leader(&target).as_deref(), Some("h:2"));
        routes.apply_metadata(no_topics, Some("log"));
        assert_eq!(routes.partitions("log"), None);
    }
}
