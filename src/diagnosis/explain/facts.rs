//! The values that explanations are made from. They are gathered without asking an actor.

use crate::log::journal::JournalStatus;
use duramen_api::control::Joining;
use duramen_api::observe::ShardsReport;
use duramen_api::partition::PartitionStatus;
use duramen_api::presence::Duplicate;
use duramen_api::readers::ReaderStatus;
use duramen_model::{NodeId, Offset, Timestamp};
use duramen_observe::{InvalidRequests, Reading, Wait};
use duramen_supervision::{Load, TreeStatus};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// All that is known at a moment.
#[derive(Debug, Clone)]
pub struct Facts {
    /// The moment (monotonic time).
    pub now: Duration,
    /// The same moment by the wall clock.
    pub wall: Timestamp,
    pub tree: TreeStatus,
    /// What each actor and worker does, by path.
    pub readings: BTreeMap<String, Reading>,
    /// The partitions, and the controller's group.
    pub partitions: Vec<PartitionFacts>,
    /// The attempt to join a cluster, while there is one.
    pub joining: Option<Joining>,
    /// What is known of its cluster.
    pub cluster: ClusterFacts,
    /// The ports, and how many connections each has.
    pub ports: Vec<PortFacts>,
    pub shards: ShardsReport,
    pub journal: JournalStatus,
    /// The slowest flush of the last minute, if any was slow.
    pub slowest_flush: Option<crate::actors::log::SlowFlush>,
    pub outlook: super::Outlook,
    /// Clients that sent invalid requests.
    pub invalid_requests: Vec<InvalidRequests>,
    /// How long an actor may make no progress before it is replaced.
    pub hang_after: Duration,
}

/// What a node knows of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterFacts {
    /// The names of its nodes, as in `node 2 (b, 10.0.0.2:8400)`.
    pub nodes: BTreeMap<NodeId, String>,
    /// Whether the catalogue may be older than the start of this node.
    pub is_behind: bool,
    pub is_removed: bool,
    /// Whether any write or sync of this node has been pending for `cluster.disk_stall_after`.
    pub is_disk_stalled: bool,
    /// If this node is leaving: what delays that.
    pub leaving: Option<String>,
    /// Why this node cannot decide on permissions; `None` if it can.
    pub policy: Option<String>,
    /// Whether that is because it has yet to learn or confirm the policy, and not because the policy is invalid.
    pub waits_for_policy: bool,
    /// Where Kafka's clients reach this node, if only those on its own machine do and others reach its gRPC port.
    pub hidden_kafka: Option<String>,
    /// The listeners for Kafka's clients that only some members have, each with the names of the others.
    pub missing_listeners: BTreeMap<String, Vec<String>>,
    /// The clients that quotas slow down.
    pub slowed: Vec<super::SlowedFacts>,
    /// The nodes that run twice.
    pub duplicates: Vec<Duplicate>,
    /// Partitions that this node has no replica of.
    pub elsewhere: Vec<ElsewhereFacts>,
    /// Partitions to which this node keeps failing to append results of the work queue.
    pub results: Vec<ResultFacts>,
    /// Transactions that this node coordinates, and whose markers keep failing.
    pub markers: Vec<MarkerFacts>,
    pub transactions: TransactionNames,
    /// The replicas on this node that are damaged.
    pub damage: Vec<DamageFacts>,
    /// Those that are beyond their limit on size, by the partition's name.
    pub excess: BTreeMap<String, crate::actors::log::Excess>,
    /// The partitions that are out of service, and keep a file of the journal from being erased.
    pub journal_holders: Vec<String>,
}

/// By producer id, the transactional id and the client of transactions that stay open in partitions here.
pub type TransactionNames = BTreeMap<i64, (String, String)>;

/// A transaction that cannot end, because a marker is not stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkerFacts {
    /// Its transactional id.
    pub id: String,
    /// Where the marker is missing, for example `partition orders/3`.
    pub participant: String,
    /// The last error.
    pub error: String,
    /// For how long that has been so.
    pub lasts: Duration,
}

/// A replica whose files are damaged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamageFacts {
    /// Its name, for example `orders/3`.
    pub partition: String,
    /// The files and offsets.
    pub sentence: String,
    /// What to type.
    pub advice: String,
    /// Whether its start has failed.
    pub is_out_of_service: bool,
}

/// A partition to which results of the work queue cannot be appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResultFacts {
    /// Its name, for example `orders/3`.
    pub partition: String,
    /// The last error.
    pub error: String,
    /// For how long that has been so.
    pub lasts: Duration,
}

/// A partition that this node has no replica of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElsewhereFacts {
    /// Its name, for example `orders/3`.
    pub name: String,
    /// The node that leads it, if one is known and can be reached.
    pub leader: Option<NodeId>,
    /// The nodes that have a replica.
    pub nodes: Vec<NodeId>,
}

/// A port of the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortFacts {
    /// Its section of the settings: `rpc` or `http`.
    pub name: &'static str,
    /// Connections open now.
    pub connections: usize,
    pub connections_max: usize,
}

/// How a partition's group is, as one of its replicas sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupFacts {
    /// The nodes that vote, and whether each can be reached.
    pub voters: BTreeMap<NodeId, bool>,
    /// During a change of members: the voters before it, whose majority is needed as well.
    pub outgoing: BTreeMap<NodeId, bool>,
    /// Since when no leader is known (monotonic time).
    pub leaderless: Option<Duration>,
}

/// What is known of one partition.
#[derive(Debug, Clone)]
pub struct PartitionFacts {
    /// The path of its raft actor, `…/partitions/log/0/raft`.
    pub raft: String,
    /// Its replicas.
    pub group: GroupFacts,
    /// As front ends see it.
    pub status: PartitionStatus,
    pub is_full: bool,
    /// What the work on its log waits for, and since when.
    pub flush: (Wait, Duration),
    /// What its next entry waits for, and since when.
    pub entry: (Wait, Duration),
    /// Its readers, those that have waited longest first.
    pub readers: Vec<ReaderStatus>,
    /// Set while the service on it keeps failing.
    pub service_failures: Option<crate::diagnosis::service_failures::FailureSeries>,
    /// Requests in progress.
    pub in_flight: usize,
    /// The limit of requests in progress.
    pub in_flight_max: usize,
    /// The bytes of requests in progress.
    pub in_flight_bytes: usize,
    /// The limit of these bytes.
    pub in_flight_bytes_max: usize,
    /// The latest series of refusals for load.
    pub overload: Option<OverloadFacts>,
    /// What happens to records, and why, if a plugin of the topic has failed lately.
    pub plugins: Option<String>,
    /// Set if it has cold files or makes them.
    pub compaction: Option<duramen_api::compaction::CompactionStatus>,
    /// Set if its topic is a table.
    pub key_index: Option<crate::partition::table::IndexStatus>,
    /// The offsets of a segment that cannot expire, and its timestamp in the future.
    pub future_timestamp: Option<(Range<Offset>, Timestamp)>,
    /// Set if its topic is tiered.
    pub tiering: Option<duramen_api::tiering::TieringStatus>,
    /// The open transaction that holds readers back.
    pub oldest_transaction: Option<duramen_api::producers::OpenTransaction>,
}

/// A series of requests that were refused for load, shortly one after another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OverloadFacts {
    /// The limit that the last of them met.
    pub what: Load,
    /// When the first was refused (monotonic time).
    pub since: Duration,
    /// When the last was refused (monotonic time).
    pub last: Duration,
}

impl OverloadFacts {
    /// For how long a refusal counts as recent.
    const RECENT: Duration = Duration::from_secs(5);

    /// Whether a refusal now would belong to the same series.
    pub fn is_recent(&self, now: Duration) -> bool {
        now.saturating_sub(self.last) < Self::RECENT
    }
}

/// The name of the group that keeps the catalogue. Names of partitions end in a number, so none is equal to it.
const CONTROLLER: &str = "controller";

impl PartitionFacts {
    /// The path of the partition's supervisor.
    pub fn path(&self) -> &str {
        self.raft.rsplit_once('/').map_or(&*self.raft, |(above, _)| above)
    }

    /// The partition as users name it: `log/0`; `controller` for the group that keeps the catalogue.
    pub fn name(&self) -> &str {
        self.path().split_once("/partitions/").map_or(CONTROLLER, |(_, name)| name)
    }

    /// Whether this is the group that keeps the catalogue.
    pub fn is_controller(&self) -> bool {
        self.name() == CONTROLLER
    }
}

impl ClusterFacts {
    /// The name of a node, for people.
    pub fn name_of(&self, node: NodeId) -> String {
        self.nodes.get(&node).cloned().unwrap_or_else(|| node.named(""))
    }
}

impl Facts {
    /// What the actor or worker of this path does.
    pub fn reading(&self, path: &str) -> Option<&Reading> {
        self.readings.get(path)
    }
}
