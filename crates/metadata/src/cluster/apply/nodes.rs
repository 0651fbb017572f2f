//! Applies the commands that bootstrap a cluster, change its nodes, and raise its protocol version.

use super::{ApplyResult, foreign, not_found, not_now};
use crate::cluster::catalogue::{
    Catalogue, Node, NodeState, Placement, Replica, ReplicaState, Topic, TopicSettings,
};
use crate::cluster::check::{self, NODES_MAX};
use crate::cluster::command::{NodeReport, Outcome, Rejection};
use crate::cluster::record::PROTOCOL_MIN;
use duramen_model::{DetailedReason, FIRST_TOPIC, Feature, NodeId, ReplicaId, TopicId, TopicName};

/// The replication factor of a cluster's first topic. While the cluster has fewer nodes, the topic has fewer replicas.
const FIRST_REPLICATION: u32 = 3;

impl Catalogue {
    pub(super) fn found_cluster(&mut self, cluster_id: &str, node: &NodeReport) -> ApplyResult {
        let first = NodeId(1);
        if self.is_founded() {
            let is_again = self.cluster_id == cluster_id
                && self.nodes.get(&first).is_some_and(|known| known.uuid == node.uuid);
            return if is_again {
                Ok(Outcome::Node(first))
            } else {
                Err(foreign(format!(
                    "there is a cluster already ({}): start the node with --join to become a \
                     member",
                    self.cluster_id
                )))
            };
        }
        check::check_node_report(node)?;
        if cluster_id.is_empty() || cluster_id.len() > 64 {
            return Err(Rejection::invalid("a cluster id must have 1 to 64 bytes"));
        }
        check::check_node_protocol(node, PROTOCOL_MIN)?;
        self.cluster_id = cluster_id.to_owned();
        self.protocol = node.protocol_max;
        self.nodes.insert(first, node_of(node, NodeState::Active));
        self.last_topic = 1;
        self.last_incarnation = ReplicaId::FIRST.incarnation();
        let replica = Replica { id: ReplicaId::FIRST, state: ReplicaState::Member };
        let topic = Topic {
            id: TopicId(1),
            replication_factor: FIRST_REPLICATION,
            settings: TopicSettings::default(),
            partitions: vec![Placement { replicas: vec![replica], ..Placement::default() }],
            resized: None,
            deletion: None,
            undeleted_at: None,
        };
        let name = TopicName::new(FIRST_TOPIC).expect("the first topic's name is valid");
        self.topics.insert(name, topic);
        Ok(Outcome::Node(first))
    }

    pub(super) fn register(&mut self, node: &NodeReport) -> ApplyResult {
        check::check_node_report(node)?;
        check::check_node_protocol(node, self.protocol)?;
        if let Some((id, known)) = self.nodes.iter().find(|(_, known)| known.uuid == node.uuid)
            && known.state == NodeState::Removed
        {
            return Err(foreign(format!(
                "this directory (uuid {}) is that of {}, which was removed from the cluster and \
                 cannot rejoin: start it with an empty directory (--data-dir) to join as a new \
                 node",
                node.uuid,
                self.node_name(*id)
            )));
        }
        let others = self
            .nodes
            .iter()
            .filter(|(_, other)| other.state != NodeState::Removed && other.uuid != node.uuid);
        if let Some((id, other)) = others.into_iter().find(|(_, other)| other.name == node.name) {
            let message = format!(
                "the name {name} belongs to node {id}, which has a different data directory (uuid \
                 {uuid}): a wiped directory is a new node: start it under another --node-name, or \
                 `duramen node replace {name}`",
                name = node.name,
                uuid = other.uuid
            );
            let detailed_reason = Some(DetailedReason::NodeNameTaken);
            return Err(Rejection { detailed_reason, ..foreign(message) });
        }
        let known = self.nodes.iter().find(|(_, known)| known.uuid == node.uuid);
        let (id, state) = match known {
            Some((id, known)) => (*id, known.state),
            None if self.nodes.len() >= NODES_MAX => {
                return Err(not_now(format!(
                    "a cluster has at most {NODES_MAX} nodes over its lifetime, including removed \
                     nodes"
                )));
            }
            None => (self.next_node(), NodeState::Active),
        };
        self.nodes.insert(id, node_of(node, state));
        Ok(Outcome::Node(id))
    }

    fn next_node(&self) -> NodeId {
        NodeId(self.nodes.last_key_value().map_or(1, |(id, _)| id.0 + 1))
    }

    pub(in crate::cluster) fn expect_node(&self, node: NodeId) -> Result<&Node, Rejection> {
        self.nodes.get(&node).filter(|known| known.state != NodeState::Removed).ok_or_else(|| {
            let node = self.node_name(node);
            not_found(format!("{node} is not a member: `duramen node list` shows all"))
        })
    }

    pub(super) fn leave(&mut self, node: NodeId) -> ApplyResult {
        self.expect_node(node)?;
        if !self.active_nodes().any(|(other, _)| other != node) {
            return Err(not_now(format!(
                "{} is the last node that accepts replicas: start another one with --join first",
                self.node_name(node)
            )));
        }
        if let Some(known) = self.nodes.get_mut(&node) {
            known.state = NodeState::Leaving;
        }
        self.unfill_without(node);
        Ok(Outcome::Node(node))
    }

    pub(super) fn remove(&mut self, node: NodeId) -> ApplyResult {
        if self.nodes.get(&node).is_some_and(|known| known.state == NodeState::Removed) {
            return Ok(Outcome::Node(node));
        }
        self.expect_node(node)?;
        if !self.active_nodes().any(|(other, _)| other != node) {
            let node = self.node_name(node);
            return Err(not_now(format!("{node} is the last node that accepts replicas")));
        }
        let stranded = self.partitions().filter(|(_, _, it, _)| !it.is_hidden()).find(
            |(_, _, _, placement)| {
                let is_member = |replica: &&Replica| replica.state == ReplicaState::Member;
                let mut members = placement.replicas.iter().filter(is_member).peekable();
                members.peek().is_some() && members.all(|member| member.id.node() == node)
            },
        );
        if let Some(group) = stranded.map(|(group, ..)| group) {
            let name = self.name_of(group);
            let node = self.node_name(node);
            return Err(not_now(format!(
                "the only known copy of partition {name} is on {node}: bring the node back until \
                 `duramen cluster status` shows another member, or delete the topic"
            )));
        }
        self.mark_removed(node);
        Ok(Outcome::Node(node))
    }

    pub(in crate::cluster) fn mark_removed(&mut self, node: NodeId) {
        if let Some(known) = self.nodes.get_mut(&node) {
            known.state = NodeState::Removed;
        }
        self.unfill_without(node);
        self.purge_lost_with(node);
        self.topics.update_all(|_, topic| {
            let replicas =
                topic.partitions.iter_mut().flat_map(|placement| &mut placement.replicas);
            for replica in replicas.filter(|replica| replica.id.node() == node) {
                replica.state = ReplicaState::Leaving;
            }
        });
    }

    pub(super) fn raise_protocol(&mut self, protocol: u32) -> ApplyResult {
        let members = self.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        if let Some((id, node)) = members.into_iter().find(|(_, node)| node.protocol_max < protocol)
        {
            return Err(not_now(format!(
                "{} has version {}, which speaks no protocol beyond {}: upgrade it first",
                id.named(&node.name),
                node.version,
                node.protocol_max
            )));
        }
        if (self.protocol + 1..=protocol).contains(&Feature::ColdFiles.since()) {
            self.topics.update_all(|_, topic| topic.settings.keep_uncompacted());
        }
        if (self.protocol + 1..=protocol).contains(&Feature::UpgradedTopics.since()) {
            self.last_upgraded_topic = Some(TopicId(self.last_topic));
        }
        self.protocol = self.protocol.max(protocol);
        Ok(Outcome::Done)
    }
}

fn node_of(node: &NodeReport, state: NodeState) -> Node {
    Node {
        uuid: node.uuid.clone(),
        name: node.name.clone(),
        rpc_addr: node.rpc_addr.clone(),
        gossip_addr: node.gossip_addr.clone(),
        version: node.version.clone(),
        protocol_max: node.protocol_max,
        labels: node.labels.clone(),
        state,
    }
}
