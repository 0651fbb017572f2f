//! Share groups (KIP-932). Their members read the same partitions. Each record is locked for one member at a time, and
//! that member accepts, releases or rejects the record. The group's coordinator holds the locks, and partition leaders
//! request locks from it.

mod relayed;
mod settings;

pub use relayed::{
    AckAndAcquireRequest, AckAndAcquireResponse, AckError, AcquiredRecordRange,
    LeaderReportedOffsets, PartitionAckAndAcquireRequest, PartitionAcquireOutcome, RelayError,
    RelayedShareRequest, RelayedShareResponse, ShareAckKind, ShareAcknowledgement, ShareFetchId,
    ShareOffsetRange, ShareRelayFuture, WaitForRecordsRequest,
};
pub use settings::{
    SHARE_SETTINGS, ShareGroupConfig, ShareOffsetReset, ShareSettingDefinition,
    ShareSettingOverrides,
};

use super::assigned::{MemberHeartbeatResponse, TopicPartitions};
use super::{DescribedGroup, GroupError, TopicPartition};
use crate::end_offsets::PartitionOffsetBounds;
use duramen_model::{TopicId, TopicName};
use std::ops::Range;
use std::pin::Pin;
use std::time::Duration;

/// The protocol type that group listings show for share groups.
pub const PROTOCOL_TYPE: &str = "share";
/// The maximum number of partitions for which a share group keeps state.
pub const PARTITIONS_MAX: usize = 10_000;
/// The maximum number of topics that a member may subscribe to.
pub const TOPICS_MAX: usize = 1_000;

/// A pending response to a `ShareGroupRequest`.
pub type ShareResponseFuture =
    Pin<Box<dyn Future<Output = Result<ShareGroupResponse, ShareGroupError>> + Send>>;

/// A request that clients send directly to a share group's coordinator.
#[derive(Debug, Clone)]
pub enum ShareGroupRequest {
    /// Joins, stays in or leaves the group. Returns [`ShareGroupResponse::Assigned`].
    Heartbeat(ShareHeartbeat),
    /// Describes the group. Returns [`ShareGroupResponse::Described`].
    Describe,
    /// Like `Describe`, but the result may be stale, because a coordinator that has just lost leadership may still
    /// respond. Use it only for metrics.
    DescribeHint,
    /// Sets the start offsets of a group that has no members. Creates the group if it does not exist.
    SetStarts(Vec<(TopicPartition, u64)>),
    /// Deletes the state for these topics from a group that has no members. Returns [`ShareGroupResponse::Forgotten`].
    Forget(Vec<TopicName>),
}

/// A share group member's heartbeat. The fields have the same meaning as in `ConsumerHeartbeat`.
#[derive(Debug, Clone, Default)]
pub struct ShareHeartbeat {
    pub member: String,
    pub epoch: i32,
    pub rack: Option<String>,
    pub client: String,
    pub host: String,
    pub names: Option<Vec<TopicName>>,
}

/// The response to a [`ShareGroupRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShareGroupResponse {
    Assigned(MemberHeartbeatResponse),
    Described(Box<ShareGroup>),
    /// The names of the topics whose state was deleted.
    Forgotten(Vec<TopicName>),
    Done,
}

/// A snapshot of a share group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareGroup {
    /// The description common to all group types. Its members have no metadata and no assignment.
    pub group: DescribedGroup,
    /// The members, in the order of [`DescribedGroup::members`].
    pub members: Vec<ShareMember>,
    /// The partitions that the group has read or that its members subscribe to, ordered by topic name and partition
    /// index.
    pub partitions: Vec<SharePartition>,
    pub terms: ShareGroupConfig,
}

/// The details specific to a member of a share group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareMember {
    pub epoch: i32,
    pub rack: Option<String>,
    pub names: Vec<TopicName>,
    pub assigned: Vec<TopicPartitions>,
}

/// A share group's state in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharePartition {
    pub at: TopicPartition,
    pub topic: TopicId,
    /// Whether a member subscribes to the topic.
    pub is_subscribed: bool,
    /// The first offset that was never delivered; `None` until the first fetch.
    pub next: Option<u64>,
    /// The records before `next` that are not settled (accepted, rejected or dropped), in offset order.
    pub unsettled: Vec<UnsettledRecordRange>,
    /// The number of redeliveries.
    pub redelivered: u64,
    /// The number of records that were dropped because they reached the maximum delivery count.
    pub dropped: u64,
    /// The offsets of the most recently dropped records, oldest first.
    pub last_dropped: Vec<Range<u64>>,
    /// The time since this coordinator last dropped a record.
    pub dropped_ago: Option<Duration>,
    /// The time since a member last settled a record, renewed a record's lock, or found nothing to fetch.
    pub idle_for: Duration,
}

impl SharePartition {
    /// Returns the start offset, before which all records have been accepted, rejected or dropped.
    pub fn start(&self) -> Option<u64> {
        self.unsettled.first().map(|first| first.offsets.start).or(self.next)
    }

    /// Returns the number of records that members currently hold locks on.
    pub fn in_flight(&self) -> u64 {
        self.unsettled
            .iter()
            .filter(|range| range.lock.is_some())
            .map(UnsettledRecordRange::count)
            .sum()
    }

    /// Returns the group's lag in a partition whose offset range is `extent`. The group's isolation level decides
    /// whether the lag is measured up to the last stable offset or up to the high watermark.
    pub fn lag_in(&self, extent: PartitionOffsetBounds, config: &ShareGroupConfig) -> Option<u64> {
        self.lag(extent.start.map_or(0, |start| start.0)..extent.end_for(config.reads_committed).0)
    }

    /// Returns the number of records that the group has yet to settle, including those that were never delivered.
    /// `held` is the partition's offset range. After `next`, offsets without a record are counted too.
    pub fn lag(&self, held: Range<u64>) -> Option<u64> {
        let kept = |range: &UnsettledRecordRange| {
            range.offsets.end.saturating_sub(range.offsets.start.max(held.start))
        };
        let unsettled: u64 = self.unsettled.iter().map(kept).sum();
        Some(held.end.saturating_sub(self.next?.max(held.start)) + unsettled)
    }
}

/// Consecutive records that were delivered, and are neither accepted, rejected nor dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsettledRecordRange {
    pub offsets: Range<u64>,
    /// The delivery count of each record.
    pub deliveries: u16,
    /// The member that holds the lock, and how long it has held it. `None` if the records are waiting for their next
    /// delivery.
    pub lock: Option<(String, Duration)>,
}

impl UnsettledRecordRange {
    pub fn count(&self) -> u64 {
        self.offsets.end - self.offsets.start
    }
}

/// The reason why a [`ShareGroupRequest`] failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ShareGroupError {
    /// An error that also occurs in other group types.
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("this is a consumer group, not a share group: choose another name, or delete it")]
    OtherType,
    #[error("the member's epoch is not the current one: join again")]
    FencedEpoch,
    /// The request violates the protocol in the way that the string describes.
    #[error("the request is not valid: {0}")]
    Invalid(&'static str),
    #[error(
        "a share group may read {PARTITIONS_MAX} partitions, and a member {TOPICS_MAX} topics: use \
         several groups"
    )]
    TooLarge,
}
