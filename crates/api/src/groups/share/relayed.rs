//! What any node asks a share group's coordinator for a client, whose permissions it has checked. Between nodes these
//! types travel as JSON in `Peer.Share`, so the names of their fields are part of the cluster's protocol.

use super::{ShareSettings, Terms};
use crate::groups::GroupError;
use duramen_model::{TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::pin::Pin;
use std::time::Duration;

/// A pending answer.
pub type Relaying = Pin<Box<dyn Future<Output = Result<RelayedAnswer, RelayError>> + Send>>;
pub type Offsets = Range<u64>;

/// A request that is passed on to the coordinator. Each can be repeated without harm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relayed {
    /// Answered with [`RelayedAnswer::Exchanged`].
    Exchange(Exchange),
    /// Answered with [`RelayedAnswer::Woken`].
    Wait(Wait),
    /// Releases the locks of a session that has ended.
    Close(Fetcher),
    /// Answered with [`RelayedAnswer::Settings`].
    Settings,
    /// Sets settings, or returns them to their defaults; with `is_whole` also all others.
    Configure { edits: Vec<(String, Option<String>)>, is_whole: bool, is_trial: bool },
    /// Not to one group: the groups with settings on this partition of the internal topic or, with `None`, on all.
    /// Answered with [`RelayedAnswer::Names`].
    Configured(Option<u32>),
}

/// One request of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetcher {
    pub member: String,
    /// The stamp of the request that opened its session on the asking node.
    pub session: u64,
    /// Differs for all requests of the cluster, and rises on each node. An acknowledgement settles only what an earlier
    /// request has locked, so one that arrives late or twice cannot settle a later delivery.
    pub stamp: u64,
}

/// Settles records, and then locks others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    pub by: Fetcher,
    /// How many records may be locked, in all partitions together.
    pub records_max: u32,
    /// Records are taken from the first ones first.
    pub partitions: Vec<PartitionExchange>,
}

/// One partition of an [`Exchange`]. Its fields apply in their order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionExchange {
    pub name: TopicName,
    pub topic: TopicId,
    pub partition: u32,
    /// In the order of their offsets. All of them apply, or none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acks: Vec<Ack>,
    /// Offsets at which the partition has no record that could be delivered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holes: Vec<Offsets>,
    /// What this request has locked from this offset on was not sent, and does not count as delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsent_from: Option<u64>,
    /// The rest of a batch: it is locked too, as far as it was never delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rest_of_batch: Option<Offsets>,
    /// Without it, no other record is locked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offer: Option<Offer>,
}

impl PartitionExchange {
    /// One that changes nothing.
    pub fn new(name: TopicName, topic: TopicId, partition: u32) -> Self {
        let (acks, holes) = (Vec::new(), Vec::new());
        let (unsent_from, rest_of_batch, offer) = (None, None, None);
        Self { name, topic, partition, acks, holes, unsent_from, rest_of_batch, offer }
    }
}

/// What a partition holds, by the node that leads it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The leader's term.
    pub term: u64,
    pub start: u64,
    /// Where readers of committed records end.
    pub stable: u64,
    pub end: u64,
    /// The offset for [`super::Begin::Ago`], once the coordinator has asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begin: Option<u64>,
    /// Set if the partition has records that are only in the object store. The leader can read at this offset without
    /// waiting for the store, so no earlier record is locked. Coordinators of earlier releases ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readable_from: Option<u64>,
}

impl Offer {
    /// Where a group with these terms ends.
    pub const fn end_for(&self, terms: &Terms) -> u64 {
        if terms.reads_committed { self.stable } else { self.end }
    }
}

/// What a member says of consecutive records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack(pub Offsets, pub AckKind);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AckKind {
    /// There are no records at these offsets.
    Gap,
    Accept,
    /// They are to be delivered again.
    Release,
    /// They cannot be processed, and are not delivered again.
    Reject,
    /// Their locks begin anew.
    Renew,
}

/// Waits until one of these partitions may have a record to deliver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub by: Fetcher,
    /// Each with its end.
    pub partitions: Vec<(TopicId, u32, u64)>,
    pub at_most: Duration,
}

/// The answer to a [`Relayed`] request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayedAnswer {
    Exchanged(Exchanged),
    Woken,
    /// With the topics that the group reads.
    Settings(ShareSettings, Vec<TopicName>),
    Names(Vec<String>),
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchanged {
    pub terms: Terms,
    /// In the order of the request.
    pub partitions: Vec<PartitionOutcome>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionOutcome {
    /// Whether the acknowledgements were applied; `None`: there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acked: Option<Result<(), AckError>>,
    /// All that this request has locked so far.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acquired: Vec<Acquired>,
    /// The group begins by time here, and needs [`Offer::begin`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_begin: bool,
    /// As many records are unsettled as may be.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
    /// The first offset that is left to deliver. Only reported for an offer with [`Offer::readable_from`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_delivery: Option<u64>,
}

/// Consecutive records, and the number of this delivery of each.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquired(pub Offsets, pub u16);

/// Why acknowledgements were not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AckError {
    #[error(
        "the member does not hold a record's lock: it has ended, or the record is settled. \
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

/// Why a [`Relayed`] request failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RelayError {
    /// The request may have had its effect.
    #[error("the group's coordinator does not answer: ask again")]
    Unavailable,
    #[error("there is no such share group")]
    UnknownGroup,
    #[error("{0}")]
    InvalidSetting(String),
    /// Asking again does not help.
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

impl RelayError {
    /// For a cluster whose upgrade is not finished.
    pub fn not_upgraded() -> Self {
        Self::Impossible(super::NOT_UPGRADED.into())
    }
}
