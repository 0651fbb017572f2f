//! Share groups (KIP-932). Their members read the same partitions; each record is locked for one member at a time, which
//! accepts, releases or rejects it. The group's coordinator holds the locks, and partitions' leaders ask it for them.

mod relayed;
mod settings;

pub use relayed::{
    Ack, AckError, AckKind, Acquired, Exchange, Exchanged, Fetcher, Offer, Offsets,
    PartitionExchange, PartitionOutcome, RelayError, Relayed, RelayedAnswer, Relaying, Wait,
};
pub use settings::{Begin, SHARE_SETTINGS, ShareSetting, ShareSettings, Terms};

use super::assigned::{Assigned, TopicPartitions};
use super::{DescribedGroup, GroupError, TopicPartition};
use crate::ends::Extent;
use duramen_model::{TopicId, TopicName};
use std::ops::Range;
use std::pin::Pin;
use std::time::Duration;

/// The protocol type that lists show.
pub const PROTOCOL_TYPE: &str = "share";
/// Partitions that a share group may have read.
pub const PARTITIONS_MAX: usize = 10_000;
/// Topics that a member may subscribe to.
pub const TOPICS_MAX: usize = 1_000;

/// A pending answer.
pub type ShareAnswering = Pin<Box<dyn Future<Output = Result<ShareAnswer, ShareError>> + Send>>;

/// What clients ask the coordinator itself.
#[derive(Debug, Clone)]
pub enum ShareRequest {
    /// Joins, stays in or leaves the group. Answered with [`ShareAnswer::Assigned`].
    Heartbeat(ShareHeartbeat),
    /// Answered with [`ShareAnswer::Described`].
    Describe,
    /// The same for metrics: a coordinator that was just deposed may still answer.
    DescribeHint,
    /// Lets a group without members go on at these offsets, and creates it if there is none.
    SetStarts(Vec<(TopicPartition, u64)>),
    /// Lets a group without members forget these topics. Answered with [`ShareAnswer::Forgotten`].
    Forget(Vec<TopicName>),
}

/// A member's heartbeat; the fields are those of [`super::assigned::Heartbeat`].
#[derive(Debug, Clone, Default)]
pub struct ShareHeartbeat {
    pub member: String,
    pub epoch: i32,
    pub rack: Option<String>,
    pub client: String,
    pub host: String,
    pub names: Option<Vec<TopicName>>,
}

/// The answer to a [`ShareRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShareAnswer {
    Assigned(Assigned),
    Described(Box<ShareGroup>),
    /// The topics that the group had read.
    Forgotten(Vec<TopicName>),
    Done,
}

/// A share group at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareGroup {
    /// What all kinds of groups have. Members have no metadata, and no assignment in this form.
    pub group: DescribedGroup,
    /// In the order of [`DescribedGroup::members`].
    pub members: Vec<ShareMember>,
    /// Those that it has read or that members subscribe to, ordered by topic name and number.
    pub partitions: Vec<SharePartition>,
    pub terms: Terms,
}

/// What only members of share groups have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareMember {
    pub epoch: i32,
    pub rack: Option<String>,
    pub names: Vec<TopicName>,
    pub assigned: Vec<TopicPartitions>,
}

/// A share group in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharePartition {
    pub at: TopicPartition,
    pub topic: TopicId,
    /// Whether a member subscribes to the topic.
    pub is_subscribed: bool,
    /// The first offset that was never delivered; `None` until the first fetch.
    pub next: Option<u64>,
    /// The records before `next` that are not settled, in order.
    pub unsettled: Vec<Unsettled>,
    /// Deliveries that were not a record's first.
    pub redelivered: u64,
    /// Records that were given up at the limit of deliveries.
    pub dropped: u64,
    /// The last of these, oldest first.
    pub last_dropped: Vec<Range<u64>>,
    /// How long ago this coordinator last dropped one.
    pub dropped_ago: Option<Duration>,
    /// How long ago a member last settled or renewed a record, or found nothing to do.
    pub idle_for: Duration,
}

impl SharePartition {
    /// The offset before which all records are settled.
    pub fn start(&self) -> Option<u64> {
        self.unsettled.first().map(|first| first.offsets.start).or(self.next)
    }

    /// How many records are locked.
    pub fn in_flight(&self) -> u64 {
        self.unsettled.iter().filter(|one| one.lock.is_some()).map(Unsettled::count).sum()
    }

    /// Returns the lag in a partition with this extent, up to the end that the group's isolation level sees.
    pub fn lag_in(&self, extent: Extent, terms: &Terms) -> Option<u64> {
        self.lag(extent.start.map_or(0, |start| start.0)..extent.end_for(terms.reads_committed).0)
    }

    /// How many records are not settled, in a partition that holds these offsets. Holes after `next` count too.
    pub fn lag(&self, held: Range<u64>) -> Option<u64> {
        let kept =
            |one: &Unsettled| one.offsets.end.saturating_sub(one.offsets.start.max(held.start));
        let unsettled: u64 = self.unsettled.iter().map(kept).sum();
        Some(held.end.saturating_sub(self.next?.max(held.start)) + unsettled)
    }
}

/// Consecutive records that were delivered, and are neither accepted, rejected nor dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unsettled {
    pub offsets: Range<u64>,
    /// How often each was delivered.
    pub deliveries: u16,
    /// The member that has them, and for how long; `None`: they wait for their next delivery.
    pub lock: Option<(String, Duration)>,
}

impl Unsettled {
    pub fn count(&self) -> u64 {
        self.offsets.end - self.offsets.start
    }
}

/// Why a group did not do what a [`ShareRequest`] asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ShareError {
    /// As in other groups.
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("this is a consumer group, not a share group: choose another name, or delete it")]
    OtherType,
    #[error("the member's epoch is not the current one: join again")]
    FencedEpoch,
    /// The request breaks this rule.
    #[error("the request is not valid: {0}")]
    Invalid(&'static str),
    #[error(
        "a share group may read {PARTITIONS_MAX} partitions, and a member {TOPICS_MAX} topics: use \
         several groups"
    )]
    TooLarge,
    #[error("{NOT_UPGRADED}")]
    NotUpgraded,
}

const NOT_UPGRADED: &str = "share groups cannot be used yet: upgrade all nodes, then type `duramen \
                            cluster finish-upgrade`";
