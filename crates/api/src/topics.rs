//! The interface through which front ends look up partitions. A lookup returns this node's replica of the requested
//! partition or, if there is none, the nodes that have a replica.

use super::compaction::CompactionStatus;
use super::conditions::NodeSelfReportedHealth;
use super::keys::KeyValueTopicMetadata;
use super::partition::{LeaderHint, Partition, PartitionStatus};
use super::wait::WaitCondition;
use duramen_metadata::cluster::view::{ClusterSnapshot, NodeView, Reachability};
use duramen_model::released_texts::NO_TOPIC;
use duramen_model::{NodeId, Offset, Term, is_majority};
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of items, such as known topics, that an error message lists.
const NAMED_MAX: usize = 5;

/// The handle through which front ends access a node's topics. It is cheap to clone.
///
/// The type is not generic, so that the front ends are compiled once, in their own crates.
#[derive(Clone)]
pub struct Topics(Arc<dyn TopicsApi>);

impl Topics {
    /// Wraps an implementation.
    pub fn new(topics: impl TopicsApi) -> Self {
        Self(Arc::new(topics))
    }
}

impl std::ops::Deref for Topics {
    type Target = dyn TopicsApi;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl std::fmt::Debug for Topics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Topics").finish_non_exhaustive()
    }
}

/// The interface through which front ends look up topics. Callable from any thread.
///
/// A method has a default implementation only if its result can be derived from the other methods.
pub trait TopicsApi: Send + Sync + 'static {
    /// Finds a partition. Called for every request.
    ///
    /// # Errors
    /// Fails if the topic name is invalid, the topic is unknown, or the partition is unknown, checked in this order.
    fn partition(&self, topic: &str, partition: u32) -> Result<LocalOrRemotePartition, TopicError>;

    /// The partitions of a topic on this node, with their status. Includes those that could not be started.
    ///
    /// # Errors
    /// Returns the same errors as [`TopicsApi::partition`].
    fn local_partitions(&self, topic: &str) -> Result<Vec<(u32, PartitionStatus)>, TopicError>;

    /// Returns the compaction status of a partition's local replica. Returns `None` if the replica has no cold files
    /// (the output of compaction), and is not configured to create any.
    fn compaction(&self, topic: &str, partition: u32) -> Option<CompactionStatus>;

    /// The leader of a partition, as far as this node knows.
    fn leader(&self, topic: &str, partition: u32) -> Option<LeaderHint>;

    /// Returns whether [`TopicsApi::leader`] is another node.
    fn is_led_elsewhere(&self, _topic: &str, _partition: u32) -> bool {
        false
    }

    /// Resolves once `condition` holds. It is checked whenever the catalogue, a leader, a node's reachability or the
    /// set of local replicas changes. The default checks it only once. The caller must apply a timeout.
    fn wait_until<'a>(&'a self, condition: WaitCondition<'a>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if !condition() {
                std::future::pending::<()>().await;
            }
        })
    }

    /// Like `wait_until`, but also checks `condition` when the partition's local replica changes its state or role, or
    /// applies a deletion of records.
    fn wait_for_partition<'a>(
        &'a self,
        _topic: &'a str,
        _partition: u32,
        condition: WaitCondition<'a>,
    ) -> BoxFuture<'a, ()> {
        self.wait_until(condition)
    }

    /// If the partition is electing a leader, waits briefly for the result.
    fn wait_for_election(
        &self,
        topic: &str,
        partition: u32,
    ) -> std::pin::Pin<Box<dyn Future<Output = ()> + Send + '_>>;

    /// Returns the id of the topic that a local partition belongs to, or 0 if it is unknown. A topic that is deleted
    /// and recreated under the same name gets a new id.
    fn topic_id(&self, topic: &str, partition: u32) -> u32;

    /// If this node leads the partition, hands leadership over to a replica that has caught up. Does not wait.
    fn hand_over(&self, topic: &str, partition: u32, to: duramen_model::ReplicaId);

    /// Returns the address at which clients reach `node`, or an empty string if it is unknown.
    fn address_of(&self, node: NodeId) -> String;

    /// Returns a node's human-readable name, including its address.
    fn name_of(&self, node: NodeId) -> String {
        let known = self.nodes().into_iter().find(|known| known.id == node);
        node.named_at(known.as_ref().map_or("", |known| &known.name), &self.address_of(node))
    }

    /// The nodes, topics and leaders, from which a client learns where to send its requests.
    fn cluster(&self) -> ClusterTopology;

    /// Like [`TopicsApi::cluster`], but with only the named topics.
    fn cluster_with(&self, names: &BTreeSet<String>) -> ClusterTopology {
        let mut cluster = self.cluster();
        cluster.topics.retain(|topic| names.contains(&topic.name));
        cluster
    }

    /// Returns the cluster's nodes, as far as this node knows them.
    fn nodes(&self) -> Vec<NodeEndpoint> {
        self.cluster().nodes
    }

    /// Whether the partition exists and, as far as this node knows, has never had a leader.
    fn awaits_first_leader(&self, topic: &str, partition: u32) -> bool;

    /// Returns this node's replicas of a deleted topic, by partition. `name` is [`TopicName::of_deleted`].
    ///
    /// [`TopicName::of_deleted`]: duramen_model::TopicName::of_deleted
    fn deleted_replicas(&self, _name: &str) -> Vec<(u32, Partition)> {
        Vec::new()
    }

    /// Returns whether this node is creating a new cluster, whose catalogue does not list it yet.
    fn is_bootstrapping(&self) -> bool {
        false
    }

    /// Returns whether this node cannot reach a majority of the nodes. The other nodes may then be serving without it.
    fn is_isolated(&self) -> bool {
        !self.is_bootstrapping() && is_minority(&self.nodes())
    }

    /// Returns the nodes to advertise to clients. These are normally the reachable nodes. If this node is cut off from
    /// the majority, it cannot tell which nodes are up. It then returns all of them, because clients forget any node
    /// that is not advertised.
    fn nodes_for_clients(&self) -> Vec<NodeEndpoint> {
        let mut nodes = self.nodes();
        if !is_minority(&nodes) {
            nodes.retain(|node| node.is_there);
        }
        nodes
    }

    /// Returns the time since an unreachable node's gossip state last changed, or `None` if that is unknown.
    fn unreachable_for(&self, node: NodeId) -> Option<Duration>;

    /// Returns the health of a node's disk, ports and replicas, as that node last reported it.
    fn condition_of(&self, node: NodeId) -> Arc<NodeSelfReportedHealth>;

    /// Returns what each node and replica can do.
    fn cluster_snapshot(&self) -> ClusterSnapshot {
        let views = self.nodes().into_iter().filter(|node| node.is_there).map(|node| {
            let condition = self.condition_of(node.id);
            (
                node.id,
                NodeView {
                    reachability: Reachability::Reachable,
                    condition,
                    ..NodeView::default()
                },
            )
        });
        views.collect()
    }

    /// Returns the latest term in which this node knows a partition to have had a leader, or 0.
    fn last_led_term(&self, _topic: &str, _partition: u32) -> Term {
        Term(0)
    }

    /// Returns how long a partition without a reachable leader has had none, as far as this node knows.
    fn leaderless_for(&self, _topic: &str, _partition: u32) -> Duration {
        Duration::ZERO
    }

    /// Returns the named topic with its partitions and leaders, or `None` if this node knows no such topic.
    fn topic(&self, name: &str) -> Option<TopicView> {
        self.cluster().topics.into_iter().find(|topic| topic.name == name)
    }

    /// Returns the topic properties that are needed to read or write by key.
    fn keyed_topic(&self, name: &str) -> Option<KeyValueTopicMetadata>;

    /// Returns whether this node's cluster metadata includes every change that was committed before the node started.
    fn is_current(&self) -> bool;

    /// Returns whether the partition might exist although this node's catalogue, which may be stale, does not list it.
    /// This method is called for every request.
    fn may_be_stale_for(&self, topic: &str, partition: u32) -> bool;

    /// Waits until this node's catalogue is up to date, like
    /// [`ControlApi::confirm`](super::control::ControlApi::confirm).
    fn confirm_catalogue(&self) -> super::control::Answering<()>;

    /// Returns the offset below which clients have deleted a partition's records, according to this node's catalogue.
    fn deleted_before(&self, _topic: &str, _partition: u32) -> Offset {
        Offset(0)
    }
}

/// Returns whether at most half of the nodes are reachable.
fn is_minority(nodes: &[NodeEndpoint]) -> bool {
    !is_majority(nodes.iter().filter(|node| node.is_there).count(), nodes.len())
}

/// The result of a partition lookup.
#[derive(Debug, Clone)]
pub enum LocalOrRemotePartition {
    /// This node has a replica.
    Here(Partition),
    /// Only other nodes have replicas.
    Elsewhere(RemotePartitionLocation),
}

/// The location of a partition that this node has no replica of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemotePartitionLocation {
    /// The topic name and the partition index.
    pub place: (String, u32),
    /// The leader, if it is known.
    pub leader: Option<LeaderHint>,
    /// The nodes that have a replica.
    pub nodes: Vec<NodeEndpoint>,
}

impl RemotePartitionLocation {
    /// Returns the error message that tells a reading client which nodes have a replica of the partition.
    pub fn sentence(&self) -> String {
        let (topic, partition) = &self.place;
        let named = self.nodes.iter().take(NAMED_MAX).map(NodeEndpoint::to_string);
        match named.collect::<Vec<_>>() {
            none if none.is_empty() => {
                format!("this node has no replica of {topic}/{partition}, and knows of none")
            }
            nodes => format!(
                "this node has no replica of {topic}/{partition}: send the request to {}",
                nodes.join(" or ")
            ),
        }
    }
}

/// A node and its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeEndpoint {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// The node's address for clients, or an empty string if it is unknown.
    pub rpc_addr: String,
    /// Whether the node is reachable, as far as this node knows.
    pub is_there: bool,
}

/// Formats the node like `n3 (node 2, 127.0.0.1:8400)`.
impl std::fmt::Display for NodeEndpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.id.named_at(&self.name, &self.rpc_addr))
    }
}

/// All topics and nodes, as this node knows them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterTopology {
    /// The cluster id, or an empty string before the cluster exists.
    pub cluster_id: String,
    /// The nodes, ordered by id.
    pub nodes: Vec<NodeEndpoint>,
    /// The topics, ordered by name.
    pub topics: Vec<TopicView>,
    /// The node that leads the controller's Raft group, or `None` if no leader is known.
    pub controller_leader: Option<NodeId>,
}

/// A topic and its partitions, as this node knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicView {
    pub name: String,
    /// The topic's id.
    pub id: u32,
    /// The partitions, ordered by index from 0.
    pub partitions: Vec<PartitionLeaderAndReplicas>,
}

/// The leader and the replicas of a partition, as this node knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionLeaderAndReplicas {
    /// The partition index.
    pub partition: u32,
    /// The node that leads the partition, or `None` if no leader is known.
    pub leader: Option<NodeId>,
    /// The leader's term; 0 if no leader is known.
    pub term: Term,
    /// The nodes that have a replica.
    pub replicas: Vec<NodeId>,
}

/// The retry delay for a request that names a topic that the node does not know yet.
pub const CATALOGUE_RETRY_AFTER: std::time::Duration = std::time::Duration::from_millis(100);

/// The reason why a request's topic or partition cannot be served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// The name is not valid for a topic.
    #[error(transparent)]
    Name(#[from] duramen_model::TopicNameError),
    /// There is no such topic.
    #[error("{NO_TOPIC} {topic:?}{}", known_topics(known))]
    UnknownTopic {
        /// The requested name, which is a valid topic name.
        topic: String,
        /// A few of the existing topics, to list in the error message. Empty while access control is on.
        known: Vec<String>,
    },
    /// This node does not know the topic, but the topic may exist, because the node's catalogue has not caught up yet.
    #[error(
        "this node does not know a topic {topic:?}, and has not caught up with its cluster's \
         topics yet: try again"
    )]
    NotKnownYet {
        /// The requested name, which is a valid topic name.
        topic: String,
    },
    /// The topic has no such partition.
    #[error("topic {topic:?} has no partition {partition}{}", known_partitions(*partitions))]
    UnknownPartition {
        /// The topic.
        topic: String,
        /// The requested partition.
        partition: u32,
        /// The number of partitions in the topic.
        partitions: u32,
    },
}

fn known_topics(known: &[String]) -> String {
    match known {
        [] => ": `duramen topic list` shows all, `duramen topic create` makes one".into(),
        known => {
            let named = known.iter().take(NAMED_MAX).map(|name| format!("{name:?}"));
            let more = if known.len() > NAMED_MAX { ", …" } else { "" };
            format!("; there are {}{more}", named.collect::<Vec<_>>().join(", "))
        }
    }
}

fn known_partitions(partitions: u32) -> String {
    match partitions {
        0 => String::new(),
        1 => "; its one partition is 0".into(),
        many => format!("; its partitions are 0 to {}", many - 1),
    }
}

impl TopicError {
    /// Returns who must handle the error, which is always the caller.
    pub fn disposition(&self) -> duramen_model::Disposition {
        duramen_model::Disposition::TellCaller
    }

    /// Creates the error for an unknown topic. `known` yields the existing topics.
    pub fn unknown_topic<'n>(topic: &str, known: impl Iterator<Item = &'n str>) -> Self {
        let known = known.take(NAMED_MAX + 1).map(str::to_owned).collect();
        Self::UnknownTopic { topic: topic.to_owned(), known }
    }
}

/// Reports on the partition replicas that this node hosts. Its methods can be called from any thread.
pub trait LocalReplicas: Send + Sync + std::fmt::Debug {
    /// Returns the replicas that are out of service until an operator intervenes, as `TOPIC/NUMBER`.
    fn quarantined(&self) -> Vec<String>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_unknown_topic_or_partition_lists_the_existing_ones() {
        let names = ["a", "b", "c", "d", "e", "f"];
        let error = TopicError::unknown_topic("orders", names.into_iter());
        let expected = r#"there is no topic "orders"; there are "a", "b", "c", "d", "e", …"#;
        assert_eq!(error.to_string(), expected);
        let error =
            TopicError::UnknownPartition { topic: "log".into(), partition: 7, partitions: 3 };
        let expected = r#"topic "log" has no partition 7; its partitions are 0 to 2"#;
        assert_eq!(error.to_string(), expected);
    }

    #[test]
    fn the_error_for_a_read_at_the_wrong_node_names_the_right_ones() {
        let node = |id| NodeEndpoint {
            id: NodeId(id),
            name: "x".into(),
            rpc_addr: format!("h:{id}"),
            is_there: true,
        };
        let place = ("orders".to_owned(), 4);
        let there = RemotePartitionLocation { place, leader: None, nodes: vec![node(2), node(3)] };
        let expected = "this node has no replica of orders/4: send the request to \
                        x (node 2, h:2) or x (node 3, h:3)";
        assert_eq!(there.sentence(), expected);
        let nowhere = RemotePartitionLocation { nodes: Vec::new(), ..there };
        assert!(nowhere.sentence().ends_with("knows of none"));
    }
}
