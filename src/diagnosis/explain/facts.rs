//! The facts that explanations are derived from. They are gathered without sending a message to any actor.

use super::{
    DamagedReplicaInfo, JobResultWriteFailure, PartitionFacts, StuckTransactionMarker,
    TransactionNames,
};
use duramen_api::cluster_time::WrongClock;
use duramen_api::control::Joining;
use duramen_api::observe::ShardsReport;
use duramen_api::presence::Duplicate;
use duramen_log::journal::JournalStatus;
use duramen_model::{NodeId, Timestamp};
use duramen_observe::{ClientInvalidRequestStats, Reading};
use duramen_supervision::TreeStatus;
use std::collections::BTreeMap;
use std::time::Duration;

/// A snapshot of everything that is known about the node.
#[derive(Debug, Clone)]
pub struct NodeDiagnosticSnapshot {
    /// The time at which these observations were made, on the monotonic clock.
    pub now: Duration,
    /// The time at which these observations were made, on the wall clock.
    pub wall: Timestamp,
    pub tree: TreeStatus,
    /// The current activity of each actor and worker, by path.
    pub actor_activity: BTreeMap<String, Reading>,
    /// The state of each local replica, including that of the controller's Raft group.
    pub partitions: Vec<PartitionFacts>,
    /// The node's ongoing attempt to join a cluster, if any.
    pub joining: Option<Joining>,
    /// The node's view of its cluster.
    pub cluster: ClusterStateSeenByNode,
    /// The ports, and how many connections each has.
    pub ports: Vec<PortConnectionUsage>,
    pub shards: ShardsReport,
    pub journal: JournalStatus,
    /// The slowest flush of the last minute, if any was slow.
    pub slowest_flush: Option<duramen_actors::log::SlowFlush>,
    pub early_warning_inputs: super::EarlyWarningInputs,
    /// Clients that sent invalid requests.
    pub invalid_requests: Vec<ClientInvalidRequestStats>,
    /// The time without progress after which an actor is replaced.
    pub hang_after: Duration,
}

/// A node's view of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterStateSeenByNode {
    /// The human-readable name of each node, such as `b (node 2, 10.0.0.2:8400)`.
    pub nodes: BTreeMap<NodeId, String>,
    /// Whether this node's catalogue may be stale, because it has not been confirmed as current since the node started.
    pub is_behind: bool,
    pub is_removed: bool,
    /// The pools of this node's memory budget.
    pub memory: Vec<super::MemoryPoolUsage>,
    /// Whether any disk call on this node has been pending for at least `cluster.disk_stall_after`.
    pub is_disk_stalled: bool,
    /// Whether the disk has lost entries that the node had acknowledged.
    pub is_rolled_back: bool,
    /// Whether this node has recovered, but has not been healthy for long enough to regain leaderships.
    pub is_on_probation: bool,
    /// A description of what delays this node's departure, if it is leaving the cluster.
    pub leaving: Option<String>,
    /// The reason that this node cannot check permissions, or `None` if it can.
    pub policy_problem: Option<String>,
    /// Whether permission checks are unavailable only because the node has yet to learn or confirm the access policy.
    /// It is `false` if the policy is invalid.
    pub waits_for_policy: bool,
    /// This node's Kafka address, set only if other machines can reach the gRPC port but the Kafka address is loopback.
    pub loopback_kafka_addr: Option<String>,
    /// The Kafka listeners that only some members have, each with the names of the members that lack it.
    pub missing_listeners: BTreeMap<String, Vec<String>>,
    /// The clients that quotas are throttling.
    pub throttled_clients: Vec<super::ThrottledClientInfo>,
    /// A sentence for each kind of traffic that is heavy, which names its heaviest client.
    pub heavy_clients: Vec<String>,
    /// The nodes that are running more than once under the same identity.
    pub duplicates: Vec<Duplicate>,
    /// The clocks that are far off, each with its description.
    pub wrong_clocks: Vec<(WrongClock, String)>,
    /// Partitions that this node has no replica of.
    pub remote_partitions: Vec<RemotePartitionInfo>,
    /// The partitions to which the work queue on this node keeps failing to append job results.
    pub result_failures: Vec<JobResultWriteFailure>,
    /// The transactions that this node coordinates and whose commit or abort markers repeatedly fail to be written.
    pub stuck_markers: Vec<StuckTransactionMarker>,
    pub transactions: TransactionNames,
    /// The replicas on this node that are damaged.
    pub damage: Vec<DamagedReplicaInfo>,
    /// The replicas that exceed their size limit, by partition name.
    pub oversized_replicas: BTreeMap<String, duramen_actors::log::OversizedReplicaReport>,
    /// The out-of-service partitions that prevent a journal file from being erased.
    pub journal_holders: Vec<String>,
}

/// A partition that this node has no replica of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemotePartitionInfo {
    /// The partition's name, for example `orders/3`.
    pub name: String,
    /// The partition's leader, if it is known and reachable.
    pub leader: Option<NodeId>,
    /// Whether too few voters are reachable to form a majority. `leader` is then stale, because a node without a
    /// replica is not told when a leader steps down.
    pub lacks_majority: bool,
    /// The nodes that host a replica of the partition.
    pub nodes: Vec<NodeId>,
}

/// The connection count and connection limit of a client port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortConnectionUsage {
    /// The port's settings section, such as `rpc` or `http`.
    pub name: &'static str,
    /// The number of open connections.
    pub connections: usize,
    pub connections_max: usize,
}

impl ClusterStateSeenByNode {
    /// Returns the human-readable name of a node.
    pub fn name_of(&self, node: NodeId) -> String {
        self.nodes.get(&node).cloned().unwrap_or_else(|| node.named(""))
    }
}

impl NodeDiagnosticSnapshot {
    /// Returns the current activity of the actor or worker at `path`.
    pub fn reading(&self, path: &str) -> Option<&Reading> {
        self.actor_activity.get(path)
    }
}
