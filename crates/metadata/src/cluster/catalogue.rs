//! The catalogue: the cluster metadata that the controller's Raft group replicates. Every node has a full copy.

use super::access::Access;
use super::deletion::{Deletion, Deletions};
use super::limits::LimitsByPrefix;
use super::overrides::PlacementOverrides;
use super::quotas::Quotas;
use super::recovery::Recoveries;
use super::revocations::Revocations;
use super::shards::Shards;
use super::tables::KEY_INDEX;
use super::topic_settings::{CLEANUP, CLEANUP_NONE};
use super::topic_table::TopicTable;
use super::users::Users;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::DirectoryToken;
use duramen_model::{
    Feature, GroupId, NodeId, NodeNames, NodeNotFound, Offset, PREVIOUS_PROTOCOL, ReplicaId,
    TERM_STEP, Term, Timestamp, TopicId, TopicName, find_node,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

/// Everything that the controller's log decides. A copy shares its large parts with the original. `stored.rs` has the
/// form in which it is written.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Catalogue {
    /// The cluster id, generated when the cluster was bootstrapped. Empty before that.
    pub cluster_id: String,
    /// The version of the protocol that the nodes use with each other.
    pub protocol: u32,
    /// The nodes, including removed nodes, whose ids are never reused.
    pub nodes: BTreeMap<NodeId, Node>,
    /// The topics, by name.
    pub topics: TopicTable,
    /// The most recently assigned topic id.
    pub last_topic: u32,
    /// The highest replica incarnation assigned on any node.
    pub last_incarnation: u32,
    /// The members of the controller's own Raft group, as its leader last reported them.
    pub controller: GroupMembers,
    /// The cluster's access policy, and whether it is enforced.
    pub access: Arc<Access>,
    /// The users who authenticate with a password.
    pub users: Arc<Users>,
    pub quotas: Arc<Quotas>,
    pub limits: Arc<LimitsByPrefix>,
    pub deletions: Arc<Deletions>,
    pub revocations: Arc<Revocations>,
    /// The rate at which each node may copy records for new and lagging replicas.
    pub copy_bytes_per_second: Option<NonZeroU64>,
    /// An operator's moves and maintenance.
    pub overrides: Arc<PlacementOverrides>,
    pub recoveries: Arc<Recoveries>,
    /// The newest token of each node's data directory.
    pub directory_tokens: BTreeMap<NodeId, DirectoryToken>,
    /// The id of the marker object that identifies the cluster's object store, once a node has stored one.
    pub store_marker: Option<String>,
    /// The highest id of a topic that existed before protocol 17, if the cluster is that old.
    pub last_upgraded_topic: Option<TopicId>,
}

/// The members of a Raft group, as its leader reported them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GroupMembers {
    /// The leader's term.
    pub term: Term,
    /// The voters.
    pub voters: Vec<ReplicaId>,
    /// The replicas that follow without a vote.
    pub learners: Vec<ReplicaId>,
}

/// A node of the cluster, as the catalogue records it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The UUID of the node's data directory.
    pub uuid: String,
    /// The node's human-readable name.
    pub name: String,
    /// The address at which clients and other nodes reach the node.
    pub rpc_addr: String,
    /// The node's gossip address.
    pub gossip_addr: String,
    /// The version of duramen that the node runs.
    pub version: String,
    /// The highest protocol version that the node supports.
    pub protocol_max: u32,
    /// The node's labels, such as `rack`.
    pub labels: BTreeMap<String, String>,
    /// The node's membership state, which determines whether it is assigned new replicas.
    pub state: NodeState,
}

/// The label that a node gives itself while its disk is slow. Other nodes then lead its partitions, if they can.
pub const SLOW_DISK_LABEL: &str = "duramen.slow-disk";

/// The membership state of a node. Only active nodes are assigned new replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// The node accepts replicas.
    Active,
    /// The node is handing over its replicas, and will then be removed.
    Leaving,
    /// The node is no longer a member.
    Removed,
}

/// A topic's settings and partitions, as the catalogue records them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// The topic's id.
    pub id: TopicId,
    /// The desired number of replicas of each partition. The number of nodes limits the actual number.
    pub replication_factor: u32,
    /// The topic's settings, which override the nodes' own settings.
    pub settings: TopicSettings,
    /// The partitions, by index.
    pub partitions: Vec<Placement>,
    /// The shard counts, if this topic stores a work queue namespace that has been resized; see [`Topic::shards`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resized: Option<Shards>,
    /// Set while the topic is deleted, but can still be undeleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion: Option<Deletion>,
    /// The time of the topic's last undelete. Its consumers get the whole retention of tombstones from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undeleted_at: Option<Timestamp>,
}

/// The setting that marks a topic as internal. Its value names the service that keeps its state there. No topic names
/// are reserved, so a name alone does not show that a topic is internal.
pub const INTERNAL: &str = "internal";

impl Topic {
    /// Returns the service that keeps its state in this topic, or `None` for a user topic.
    pub fn internal(&self) -> Option<&str> {
        self.settings.0.get(INTERNAL).map(String::as_str)
    }

    /// Returns whether clients and backups must not see the topic, because it is deleted or being restored.
    pub fn is_hidden(&self) -> bool {
        self.deletion.is_some() || self.settings.restoring().is_some()
    }
}

/// A topic's settings, by name. Some override a setting in the `log` section of the node configuration, and the others
/// exist only for topics.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TopicSettings(pub BTreeMap<String, String>);

/// The desired replicas of a partition. The first replica is the preferred leader.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Placement {
    /// The replicas, in order of leader preference.
    pub replicas: Vec<Replica>,
    /// The initial voters of the Raft group. The list never changes, even after some of them are removed, because every
    /// replica must start from the same configuration. It is empty for the cluster's first partition, whose first
    /// replica started as the only voter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub founders: Vec<ReplicaId>,
    /// The term of the leader that last reported the group's members; older reports are ignored.
    #[serde(default)]
    pub term: Term,
    /// Records before this offset are deleted.
    #[serde(default, skip_serializing_if = "is_start")]
    pub start: Offset,
}

fn is_start(offset: &Offset) -> bool {
    *offset == Offset(0)
}

/// A replica in a partition's desired placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The replica's id.
    pub id: ReplicaId,
    /// The replica's state.
    pub state: ReplicaState,
}

/// The membership state of a replica in its partition's Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// The replica is catching up, and does not vote yet.
    Joining,
    /// The replica is a voter.
    Member,
    /// The replica is being removed. It stays in the catalogue until it has left its Raft group.
    Leaving,
}

/// A replica that the catalogue assigns to a node, with its topic and partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hosted<'c> {
    /// The topic's name.
    pub topic: &'c TopicName,
    /// The id of the partition's Raft group.
    pub group: GroupId,
    /// The partition index.
    pub partition: u32,
    /// The replica.
    pub replica: Replica,
    /// The topic's settings, which override the node's own settings.
    pub settings: &'c TopicSettings,
    /// The topic's replication factor.
    pub replication_factor: u32,
}

impl Hosted<'_> {
    /// Returns the settings with which the replica runs. A deleted topic loses no record, and needs no key index.
    pub fn replica_settings(&self, protocol: u32) -> TopicSettings {
        if !self.topic.is_of_deleted() {
            return self.settings.for_replica(self.replication_factor, protocol);
        }
        let mut settings = self.settings.clone();
        settings.0.insert(CLEANUP.into(), CLEANUP_NONE.into());
        settings.0.remove(KEY_INDEX);
        settings.update_hidden(&TopicSettings::default(), protocol);
        settings
    }
}

impl Catalogue {
    /// Returns a copy without the [hidden](Topic::is_hidden) topics, or `None` if there are none. `earlier` is any other
    /// catalogue with its own such copy, and makes the time proportional to what has changed since.
    pub fn without_hidden(&self, earlier: (&Self, &Self)) -> Option<Self> {
        let shows_restoring = is_injected(InjectedBug::ShowRestoringTopics);
        let is_hidden = |it: &Topic| it.deletion.is_some() || it.is_hidden() && !shows_restoring;
        let mut candidates = self.topics.deleted().chain(self.topics.restoring().map(|it| it.1));
        candidates.any(is_hidden).then(|| {
            let topics = self.topics.filtered(is_hidden, (&earlier.0.topics, &earlier.1.topics));
            Self { topics, ..self.clone() }
        })
    }

    /// Returns whether the cluster's protocol version has `feature`.
    pub fn supports(&self, feature: Feature) -> bool {
        feature.is_in(self.protocol)
    }

    /// Returns the name of the topic with this id, unless the topic was deleted.
    pub fn topic_name(&self, number: TopicId) -> Option<&TopicName> {
        self.topics.by_id(number).map(|(name, _)| name)
    }

    /// Returns the replicas that are assigned to `node`.
    pub fn hosted_by(&self, node: NodeId) -> impl Iterator<Item = Hosted<'_>> {
        self.partitions().filter_map(move |(group, ..)| self.hosted(group, node))
    }

    /// Returns the replica of a partition that is assigned to `node`.
    pub fn hosted(&self, group: GroupId, node: NodeId) -> Option<Hosted<'_>> {
        let (id, partition) = group.partition()?;
        let (name, topic) = self.topics.by_id(id)?;
        let replica = *topic.partitions.get(partition as usize)?.on(node)?;
        let Topic { settings, replication_factor, .. } = topic;
        let replication_factor = *replication_factor;
        Some(Hosted { topic: name, group, partition, replica, settings, replication_factor })
    }

    /// Returns the placement of the partition with this Raft group id, or `None` if the id is unknown or belongs to the
    /// controller.
    pub fn placement(&self, group: GroupId) -> Option<&Placement> {
        let (id, partition) = group.partition()?;
        let (_, topic) = self.topics.by_id(id)?;
        topic.partitions.get(partition as usize)
    }

    /// Returns whether the cluster has been bootstrapped, which the first command in the controller's log does.
    pub fn is_founded(&self) -> bool {
        !self.cluster_id.is_empty()
    }

    /// Returns the number of partitions of all topics.
    pub fn partition_count(&self) -> usize {
        self.topics.partition_count()
    }

    /// Returns all partitions, each with its Raft group id, its topic and its placement.
    pub fn partitions(&self) -> impl Iterator<Item = (GroupId, &TopicName, &Topic, &Placement)> {
        self.topics.iter().flat_map(|(name, topic)| {
            (0u32..).zip(&topic.partitions).map(move |(number, placement)| {
                (GroupId::partition_of(topic.id, number), name, topic, placement)
            })
        })
    }

    /// Returns a partition's human-readable name, such as `orders/3`, or `controller` for the controller's group.
    pub fn name_of(&self, group: GroupId) -> String {
        let Some((id, partition)) = group.partition() else { return "controller".into() };
        let topic = self.topics.by_id(id);
        topic.map_or_else(|| group.to_string(), |(name, _)| format!("{name}/{partition}"))
    }

    /// Returns a node's human-readable name, such as `n3 (node 2)`.
    pub fn node_name(&self, node: NodeId) -> String {
        node.named(self.nodes.get(&node).map_or("", |known| &known.name))
    }

    /// Returns the command-line argument that identifies a node. This is its name, or its id if the name is unknown or
    /// now belongs to another node.
    pub fn node_argument(&self, node: NodeId) -> String {
        let is_its = |name: &&String| self.find_node(name).is_ok_and(|(found, _)| found == node);
        let name = self.nodes.get(&node).map(|known| &known.name).filter(is_its);
        name.cloned().unwrap_or_else(|| node.to_string())
    }

    /// Returns a node's state. An unknown node counts as removed.
    pub fn node_state(&self, node: NodeId) -> NodeState {
        self.nodes.get(&node).map_or(NodeState::Removed, |entry| entry.state)
    }

    /// Finds a node by a name that a user has typed; see [`find_node`].
    ///
    /// # Errors
    /// Returns [`NodeNotFound`] if the text does not identify a node.
    pub fn find_node(&self, query: &str) -> Result<(NodeId, &Node), NodeNotFound> {
        let nodes = self.nodes.iter().map(|(id, node)| NodeNames {
            id: *id,
            name: &node.name,
            uuid: &node.uuid,
            is_member: node.state != NodeState::Removed,
        });
        let id = find_node(nodes, query)?;
        self.nodes.get(&id).map(|node| (id, node)).ok_or(NodeNotFound::Unknown)
    }

    /// Returns the protocol version that the cluster can switch to after an upgrade, which is the highest version that
    /// all members support. Returns `None` if that version is not newer than the current one.
    pub fn protocol_to_raise(&self) -> Option<u32> {
        let members = self.nodes.values().filter(|node| node.state != NodeState::Removed);
        let spoken = members.map(|node| node.protocol_max).min()?;
        (spoken > self.protocol).then_some(spoken)
    }

    /// Returns the members that keep a cluster of an earlier release from raising its protocol by itself, because they
    /// have not run a newer binary yet. Returns `None` if the cluster needs no such migration.
    pub fn migration_waits_for(&self) -> Option<Vec<NodeId>> {
        let is_old =
            |node: &Node| node.state != NodeState::Removed && node.protocol_max < PREVIOUS_PROTOCOL;
        let old = self.nodes.iter().filter(|(_, node)| is_old(node)).map(|(id, _)| *id);
        (self.is_founded() && self.protocol < PREVIOUS_PROTOCOL).then(|| old.collect())
    }

    /// Returns whether a topic may hold records from before protocol 17, because it existed at the upgrade or comes from a
    /// backup. Returns `None` before that upgrade, and for an unknown topic.
    pub fn is_upgraded_topic(&self, topic: TopicId) -> Option<bool> {
        if !self.supports(Feature::UpgradedTopics) {
            return None;
        }
        let first = GroupId::partition_of(topic, 0);
        let term = self.placement(first)?.term;
        // A recovery raises the term just as a restore does.
        let recovered = self.recoveries.partitions.get(&first.raw());
        let is_restored = recovered.map_or(term, |it| it.original_term).0 >= TERM_STEP;
        Some(is_restored || Some(topic) <= self.last_upgraded_topic)
    }

    /// Returns the nodes that have not been removed.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        let members = self.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        members.map(|(id, node)| (*id, node))
    }

    /// Returns the nodes that accept new replicas.
    pub fn active_nodes(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        let active = self.nodes.iter().filter(|(_, node)| node.state == NodeState::Active);
        active.map(|(id, node)| (*id, node))
    }
}

impl Placement {
    /// Returns the replicas that are not being removed, in order of leader preference.
    pub fn staying(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(|replica| replica.state != ReplicaState::Leaving)
    }

    /// Returns the replicas that currently count towards a majority. Leaving replicas vote until they are removed.
    pub fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        let voters = self.replicas.iter().filter(|replica| replica.state != ReplicaState::Joining);
        voters.map(|replica| replica.id)
    }

    /// Returns the ids of the group's desired replicas, excluding replicas that are being removed.
    pub fn wanted(&self) -> Vec<ReplicaId> {
        self.staying().map(|replica| replica.id).collect()
    }

    /// Returns the nodes whose replicas are in `state`.
    pub fn nodes_in(&self, state: ReplicaState) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().filter(move |it| it.state == state).map(|it| it.id.node())
    }

    /// Returns the partition's replica on `node`, if there is one.
    pub fn on(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.id.node() == node)
    }
}
