//! The facts that a replica reports about itself, from which `duramen explain` derives its explanations.

use super::published::GrowingBacklog;
use super::service_failures::FailureSeries;
use super::table::IndexStatus;
use duramen_api::partition::PartitionStatus;
use duramen_api::readers::ReaderStatus;
use duramen_model::{NodeId, Offset, Timestamp};
use duramen_observe::Wait;
use duramen_supervision::Load;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;
use std::time::Duration;

/// The threshold at which a disk flush is reported as slow.
pub const SLOW_FLUSH: Duration = Duration::from_millis(100);
/// The time after which a consumer that reads nothing is reported as stuck.
pub const CLIENT_STUCK: Duration = Duration::from_secs(5);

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
    pub service_failures: Option<FailureSeries>,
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
    pub key_index: Option<IndexStatus>,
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
