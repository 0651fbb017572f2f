//! Requests that any node sends to a share group's coordinator on behalf of a client, after checking the client's
//! permissions. Between nodes these types travel as JSON in `Peer.Share`, so their field names are part of the cluster
//! protocol.

use super::{ShareGroupConfig, ShareSettingOverrides};
use crate::groups::GroupError;
use duramen_model::{TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::pin::Pin;
use std::time::Duration;

/// A pending response to a `RelayedShareRequest`.
pub type ShareRelayFuture =
    Pin<Box<dyn Future<Output = Result<RelayedShareResponse, RelayError>> + Send>>;
pub type ShareOffsetRange = Range<u64>;

/// A request that is relayed to the coordinator. All of these requests are safe to retry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayedShareRequest {
    /// Acknowledges and acquires records. Returns [`RelayedShareResponse::Exchanged`].
    Exchange(AckAndAcquireRequest),
    /// Waits for records to deliver. Returns [`RelayedShareResponse::Woken`].
    Wait(WaitForRecordsRequest),
    /// Releases the record locks of a share session that has ended.
    Close(ShareFetchId),
    /// Reads the group's settings. Returns [`RelayedShareResponse::Settings`].
    Settings,
    /// Changes the group's settings. An edit whose value is `None` resets the setting to its default. If `is_whole` is
    /// true, all settings that are not in `edits` are reset too. If `is_trial` is true, the edits are only validated.
    Configure { edits: Vec<(String, Option<String>)>, is_whole: bool, is_trial: bool },
    /// Lists the groups that have settings on this partition of the internal topic, or on all partitions for `None`.
    /// This request is not addressed to a single group. Returns [`RelayedShareResponse::Names`].
    Configured(Option<u32>),
}

/// Identifies one request within the share session of a group member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareFetchId {
    pub member: String,
    /// The id of the member's session on the relaying node, which is the `stamp` of the request that opened it.
    pub session: u64,
    /// A number that orders requests. It is unique in the cluster, and increases with each request on the same node. An
    /// acknowledgement applies only to records that were locked by an earlier request, so a delayed or duplicated
    /// acknowledgement cannot settle a later delivery of the same records.
    pub stamp: u64,
}

/// A request that acknowledges delivered records and then acquires locks on further records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckAndAcquireRequest {
    pub by: ShareFetchId,
    /// The maximum number of records to lock, across all partitions.
    pub records_max: u32,
    /// The partitions, in the order in which records are taken from them.
    pub partitions: Vec<PartitionAckAndAcquireRequest>,
}

/// The part of an `AckAndAcquireRequest` that concerns one partition. The coordinator processes the fields in the order
/// in which they are declared here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionAckAndAcquireRequest {
    pub name: TopicName,
    pub topic: TopicId,
    pub partition: u32,
    /// The acknowledgements, in offset order. They are applied atomically.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acks: Vec<ShareAcknowledgement>,
    /// Offsets at which the partition has no record that could be delivered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holes: Vec<ShareOffsetRange>,
    /// The first offset that was not sent to the member. Records that this request has locked at or after this offset
    /// do not count as delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsent_from: Option<u64>,
    /// The remaining offsets of a record batch that was only partly acquired. The coordinator also locks the records in
    /// this range that have never been delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rest_of_batch: Option<ShareOffsetRange>,
    /// The partition's offset bounds, within which records can be acquired. If `None`, no further records are locked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offer: Option<LeaderReportedOffsets>,
}

impl PartitionAckAndAcquireRequest {
    /// Creates a request for one partition that neither acknowledges nor acquires any records.
    pub fn new(name: TopicName, topic: TopicId, partition: u32) -> Self {
        let acks = Vec::new();
        let holes = Vec::new();
        let unsent_from = None;
        let rest_of_batch = None;
        let offer = None;
        Self { name, topic, partition, acks, holes, unsent_from, rest_of_batch, offer }
    }
}

/// A partition's start offset, last stable offset and end offset, as reported by its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReportedOffsets {
    /// The leader's term.
    pub term: u64,
    pub start: u64,
    /// The stable offset, at which `read_committed` readers stop.
    pub stable: u64,
    pub end: u64,
    /// The offset at which a group with `ShareOffsetReset::Ago` starts reading. The leader sends it only after the
    /// coordinator has requested it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begin: Option<u64>,
    /// An offset at which the leader can read without waiting for the object store. It is set only if some of the
    /// partition's records exist only in the object store. The coordinator locks no record before this offset.
    /// Coordinators of earlier releases ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readable_from: Option<u64>,
}

impl LeaderReportedOffsets {
    /// Returns the end offset for a group with the isolation level in `config`.
    pub const fn end_for(&self, config: &ShareGroupConfig) -> u64 {
        if config.reads_committed { self.stable } else { self.end }
    }
}

/// A member's acknowledgement of a range of records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareAcknowledgement(pub ShareOffsetRange, pub ShareAckKind);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareAckKind {
    /// There are no records at these offsets.
    Gap,
    Accept,
    /// The records are to be delivered again.
    Release,
    /// The records cannot be processed, and are not delivered again.
    Reject,
    /// The locks on the records are renewed.
    Renew,
}

/// A request to wait until one of the given partitions may have a record to deliver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitForRecordsRequest {
    pub by: ShareFetchId,
    /// The partitions to wait for, each as its topic id, partition index and end offset.
    pub partitions: Vec<(TopicId, u32, u64)>,
    pub at_most: Duration,
}

/// The response to a [`RelayedShareRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayedShareResponse {
    Exchanged(AckAndAcquireResponse),
    Woken,
    /// The group's settings and the topics that it reads.
    Settings(ShareSettingOverrides, Vec<TopicName>),
    Names(Vec<String>),
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckAndAcquireResponse {
    pub terms: ShareGroupConfig,
    /// The outcome for each partition, in request order.
    pub partitions: Vec<PartitionAcquireOutcome>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionAcquireOutcome {
    /// Whether the acknowledgements were applied, or `None` if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acked: Option<Result<(), AckError>>,
    /// All records that this request has locked so far.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acquired: Vec<AcquiredRecordRange>,
    /// Whether the group starts at a timestamp in this partition, and therefore needs [`LeaderReportedOffsets::begin`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_begin: bool,
    /// Whether the partition has reached its limit of unsettled records.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
    /// The first offset that is left to deliver. It is reported only if the request had
    /// [`LeaderReportedOffsets::readable_from`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_delivery: Option<u64>,
}

/// A range of acquired records, and their delivery count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcquiredRecordRange(pub ShareOffsetRange, pub u16);

/// The reason why acknowledgements were not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AckError {
    #[error(
        "the member does not hold a record's lock: the lock has expired, or the record is settled. \
         Acknowledge sooner, renew, or raise share.record.lock.duration.ms"
    )]
    NotLocked,
    #[error("a record was never delivered")]
    NotDelivered,
    #[error("share.renew.acknowledge.enable is false for the group")]
    MayNotRenew,
    #[error("the request changes too many partitions: acknowledge fewer at once")]
    TooMany,
}

/// The reason why a [`RelayedShareRequest`] failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RelayError {
    /// The coordinator is unreachable. The request may have taken effect.
    #[error("the group's coordinator does not respond: try again")]
    Unavailable,
    #[error("there is no such share group")]
    UnknownGroup,
    #[error("{0}")]
    InvalidSetting(String),
    /// A permanent failure. Retrying does not help.
    #[error("{0}")]
    Impossible(String),
}

impl From<GroupError> for RelayError {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::NotCoordinator | GroupError::Loading => Self::Unavailable,
            other => Self::Impossible(other.to_string()),
        }
    }
}
