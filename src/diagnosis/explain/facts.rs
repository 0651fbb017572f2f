//! The facts that explanations are derived from. They are gathered without sending a message to any actor.

use crate::log::journal::JournalStatus;
use crate::partition::published::GrowingBacklog;
use duramen_api::cluster_time::WrongClock;
use duramen_api::control::Joining;
use duramen_api::observe::ShardsReport;
use duramen_api::partition::PartitionStatus;
use duramen_api::presence::Duplicate;
use duramen_api::readers::ReaderStatus;
use duramen_model::{NodeId, Offset, Timestamp};
use duramen_observe::{ClientInvalidRequestStats, Reading, Wait};
use duramen_supervision::{Load, TreeStatus};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;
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
    pub slowest_flush: Option<crate::actors::log::SlowFlush>,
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
    pub oversized_replicas: BTreeMap<String, crate::actors::log::OversizedReplicaReport>,
    /// The out-of-service partitions that prevent a journal file from being erased.
    pub journal_holders: Vec<String>,
}

/// The transactional id and client of each transaction that stays open in a local partition, by producer id.
pub type TransactionNames = BTreeMap<i64, (String, String)>;

/// A transaction that cannot complete because one of its markers has not been stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StuckTransactionMarker {
    /// The transactional id.
    pub id: String,
    /// The participant that lacks the marker, for example `partition orders/3`.
    pub participant: String,
    /// The last error from sending the transaction marker.
    pub error: String,
    /// How long the attempts to write the transaction marker have been failing.
    pub failing_for: Duration,
}

/// A replica whose files are damaged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedReplicaInfo {
    /// The partition's name, for example `orders/3`.
    pub partition: String,
    /// A description of the damaged files and offsets.
    pub description: String,
    /// The command that the operator should run.
    pub advice: String,
    /// Whether the replica failed to start.
    pub is_out_of_service: bool,
}

/// An ongoing failure to append the results of work queue jobs to a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobResultWriteFailure {
    /// The partition's name, for example `orders/3`.
    pub partition: String,
    /// The last error from appending a result.
    pub error: String,
    /// The time for which the appends have been failing.
    pub failing_for: Duration,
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

/// The state of a partition's Raft group, as one of its replicas sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupFacts {
    /// The nodes that vote, and whether each can be reached.
    pub voters: BTreeMap<NodeId, bool>,
    /// The voters of the old configuration during a joint membership change. Commits also need a majority of these.
    pub outgoing: BTreeMap<NodeId, bool>,
    /// The monotonic time since which the replica has known no leader, or `None` if it knows one.
    pub leaderless: Option<Duration>,
    /// Whether all learners are meant to stay learners. Only the controller has such.
    pub are_learners_permanent: bool,
    /// The reachable followers that fall further behind. Only a leader knows them.
    pub growing_backlogs: Vec<GrowingBacklog>,
    /// The cluster's rate limit for copies, if one applies to this group.
    pub copy_bytes_per_second: Option<NonZeroU64>,
}

/// A snapshot of one local replica's state, from which its explanation is derived.
#[derive(Debug, Clone)]
pub struct PartitionFacts {
    /// The path of the partition's raft actor, such as `…/partitions/log/0/raft`.
    pub raft: String,
    /// The state of the partition's Raft group.
    pub group: GroupFacts,
    /// The partition's status, as reported to the front ends.
    pub status: PartitionStatus,
    pub is_full: bool,
    /// The event that the log's I/O is waiting for, and the start time of that wait.
    pub flush: (Wait, Duration),
    /// The event that the raft actor needs before it can build the next entry, and the start time of that wait.
    pub entry: (Wait, Duration),
    /// The partition's readers, longest-waiting first.
    pub readers: Vec<ReaderStatus>,
    /// The recent failures of the service, such as the group coordinator, that runs on this internal partition.
    pub service_failures: Option<crate::diagnosis::service_failures::FailureSeries>,
    /// The number of requests in progress.
    pub in_flight: usize,
    /// The maximum number of requests in progress.
    pub in_flight_max: usize,
    /// The total size of the requests in progress.
    pub in_flight_bytes: usize,
    /// The maximum total size of the requests in progress.
    pub in_flight_bytes_max: usize,
    /// The latest streak of requests that were rejected because of overload.
    pub overload: Option<OverloadFacts>,
    /// If a plugin of the topic has failed recently, a description of the cause and of the effect on records.
    pub plugins: Option<String>,
    /// The compaction status, if the partition has or writes cold files.
    pub compaction: Option<duramen_api::compaction::CompactionStatus>,
    /// The status of the key index, if the topic is a table.
    pub key_index: Option<crate::partition::table::IndexStatus>,
    /// The offset range of a segment that cannot expire because of a future timestamp, and that timestamp.
    pub future_timestamp: Option<(Range<Offset>, Timestamp)>,
    /// The tiering status, if the topic is tiered.
    pub tiering: Option<duramen_api::tiering::TieringStatus>,
    /// The oldest open transaction, beyond whose start `read_committed` consumers cannot read.
    pub oldest_transaction: Option<duramen_api::producers::OpenTransaction>,
}

/// A streak of requests that were rejected in quick succession because of overload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OverloadFacts {
    /// The limit that the last rejected request hit.
    pub what: Load,
    /// The monotonic time of the first rejection.
    pub since: Duration,
    /// The monotonic time of the last rejection.
    pub last: Duration,
}

impl OverloadFacts {
    /// The time for which a rejection counts as recent.
    const RECENT: Duration = Duration::from_secs(5);

    /// Returns whether a rejection at `now` would extend this series of overload rejections.
    pub fn is_recent(&self, now: Duration) -> bool {
        now.saturating_sub(self.last) < Self::RECENT
    }
}

/// The name of the controller's Raft group. It cannot collide with a partition name, because those end in a number.
const CONTROLLER: &str = "controller";

impl PartitionFacts {
    /// The path of the partition's supervisor.
    pub fn path(&self) -> &str {
        self.raft.rsplit_once('/').map_or(&*self.raft, |(above, _)| above)
    }

    /// Returns the partition's user-facing name, such as `log/0`, or `controller` for the controller's Raft group.
    pub fn name(&self) -> &str {
        self.path().split_once("/partitions/").map_or(CONTROLLER, |(_, name)| name)
    }

    /// Returns whether this is the controller's Raft group, which stores the catalogue.
    pub fn is_controller(&self) -> bool {
        self.name() == CONTROLLER
    }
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
