//! Groups whose coordinator assigns the partitions (KIP-848, `group.protocol=consumer`). Their members only send
//! heartbeats. Positions are those of classic groups; the member's epoch takes the place of the generation.

use super::{
    Answering, DescribedGroup, GroupAnswer, GroupError, GroupState, ListedGroup, MEMBERS_MAX,
    Membership,
};
use duramen_model::{TopicId, TopicName};
use std::collections::BTreeSet;
use std::future::ready;
use std::pin::Pin;
use std::time::Duration;

/// The epoch with which a member joins.
pub const JOINS: i32 = 0;
/// The epoch with which a member leaves.
pub const LEAVES: i32 = -1;
/// The epoch with which a member that has an instance id stops, and keeps its partitions until its session ends.
pub const PAUSES: i32 = -2;
/// Longest pattern (unit: bytes).
pub const PATTERN_BYTES_MAX: usize = 4096;
/// Largest subscription: its names, its pattern, and four bytes for each topic that they find (unit: bytes).
pub const SUBSCRIPTION_BYTES_MAX: usize = 512 << 10;
/// The subscriptions of a group's members together (unit: bytes).
pub const SUBSCRIPTIONS_BYTES_MAX: usize = 32 << 20;

/// A pending answer.
pub type ConsumerAnswering =
    Pin<Box<dyn Future<Output = Result<ConsumerAnswer, ConsumerError>> + Send>>;

/// Partitions, each as the number of its topic and its own.
pub type Partitions = BTreeSet<(TopicId, u32)>;

/// The protocol by which the members of a group take part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupType {
    /// One member assigns the partitions. Also the type of a group that never had members.
    Classic,
    /// The coordinator assigns them.
    Consumer,
    /// All members read all partitions; see [`super::share`].
    Share,
}

impl GroupType {
    /// The name that Kafka's tools show.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
        }
    }

    /// The name that Kafka's tools show for a state of such a group.
    #[must_use]
    pub const fn state_name(self, state: GroupState) -> &'static str {
        match (self, state) {
            (Self::Consumer, GroupState::PreparingRebalance) => "Assigning",
            (Self::Consumer, GroupState::CompletingRebalance) => "Reconciling",
            _ => state.name(),
        }
    }
}

/// What a group may be asked besides a [`super::GroupRequest`].
#[derive(Debug, Clone)]
pub enum ConsumerRequest {
    /// Joins, stays in or leaves the group. Answered with [`ConsumerAnswer::Assigned`].
    Heartbeat(Box<Heartbeat>),
    /// Checks that a member may commit with this epoch. A classic group always agrees. Answered with
    /// [`ConsumerAnswer::Checked`].
    CheckEpoch(Membership),
    /// Describes a group of either type. Answered with [`ConsumerAnswer::Described`].
    Describe,
}

/// A member's heartbeat. `None` means unchanged, except for the instance id.
#[derive(Debug, Clone, Default)]
pub struct Heartbeat {
    /// The id that the client chose; if it is empty at joining, the coordinator chooses one.
    pub member: String,
    /// The epoch of the last answer, or [`JOINS`], [`LEAVES`] or [`PAUSES`].
    pub epoch: i32,
    /// See [`Membership::instance`].
    pub instance: Option<String>,
    pub rack: Option<String>,
    /// How the client calls itself.
    pub client: String,
    /// The address that it connects from.
    pub host: String,
    /// How long it may take to release partitions.
    pub rebalance_timeout: Option<Duration>,
    /// The topics that it subscribes to by name.
    pub names: Option<Vec<TopicName>>,
    /// It also subscribes to the topics whose whole name matches this; empty: to none.
    pub pattern: Option<String>,
    /// The name of the assignor that it prefers.
    pub assignor: Option<String>,
    /// The partitions that it reads, without those of topics that the front end does not know.
    pub owned: Option<Partitions>,
    /// The number of the newest topic that the front end knew when it translated `owned`.
    pub newest_topic: u32,
}

/// The answer to a [`ConsumerRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerAnswer {
    Assigned(Assigned),
    Checked,
    /// The group and, unless it is classic, what only its type has.
    Described(Box<(DescribedGroup, Option<ConsumerGroup>)>),
}

/// The answer to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assigned {
    /// The member's id.
    pub member: String,
    /// The epoch for its next requests.
    pub epoch: i32,
    /// When to send the next heartbeat.
    pub interval: Duration,
    /// All that it may read; `None`: as before. It releases other partitions, and reports that as `owned`.
    pub partitions: Option<Partitions>,
}

/// What only groups of [`GroupType::Consumer`] have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroup {
    /// What it is doing. Its [`DescribedGroup::state`] is stable even while partitions move: members go on reading.
    pub state: GroupState,
    /// In the order of [`DescribedGroup::members`].
    pub members: Vec<ConsumerMember>,
}

/// What only their members have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerMember {
    pub epoch: i32,
    pub rack: Option<String>,
    /// See [`Heartbeat::names`].
    pub names: Vec<TopicName>,
    /// See [`Heartbeat::pattern`].
    pub pattern: String,
    /// What it may read now.
    pub assigned: Vec<TopicPartitions>,
    /// What it will read once the group is stable.
    pub target: Vec<TopicPartitions>,
}

/// Partitions of one topic: its number, its name, and their numbers.
pub type TopicPartitions = (TopicId, TopicName, Vec<u32>);

/// Why a group did not do what a [`ConsumerRequest`] asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumerError {
    /// As in classic groups.
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("the member's epoch is not the current one: release all partitions, and join again")]
    FencedEpoch,
    #[error("the member's epoch is outdated: ask again after the next heartbeat")]
    StaleEpoch,
    #[error(
        "a member with this instance id is in the group: give each client its own id. If that \
         member was killed, try again when its session has ended"
    )]
    UnreleasedInstance,
    #[error("there is no such assignor: set group.remote.assignor to uniform or range")]
    UnknownAssignor,
    #[error("the pattern is not a regular expression in RE2's syntax, or is too complex: {0}")]
    InvalidPattern(String),
    /// The heartbeat breaks this rule of the protocol.
    #[error("the heartbeat is not valid: {0}")]
    Invalid(&'static str),
    #[error(
        "the group is full: it may have {MEMBERS_MAX} members, each with {SUBSCRIPTION_BYTES_MAX} \
         bytes of subscription and all with {SUBSCRIPTIONS_BYTES_MAX}. Use several groups"
    )]
    Full,
    #[error(
        "the group has members that use the classic protocol, and changes its type only while it \
         is empty: stop them first, or set group.protocol=classic"
    )]
    Classic,
    #[error("this is a share group, not a consumer group: choose another name, or delete it")]
    Share,
    #[error(
        "group.protocol=consumer cannot be used yet: upgrade all nodes, then type `duramen cluster \
         finish-upgrade`"
    )]
    NotUpgraded,
}

/// The list of an implementation that has only classic groups.
pub(super) fn all_classic(
    listed: Answering<Vec<ListedGroup>>,
) -> Answering<Vec<(ListedGroup, GroupType)>> {
    let typed = |group| (group, GroupType::Classic);
    Box::pin(async move { Ok(listed.await?.into_iter().map(typed).collect()) })
}

/// The answer of such an implementation.
pub(super) fn of_classic(
    request: &ConsumerRequest,
    describe: impl FnOnce() -> Answering<GroupAnswer>,
) -> ConsumerAnswering {
    let described = match request {
        ConsumerRequest::Heartbeat(_) => return Box::pin(ready(Err(ConsumerError::Classic))),
        ConsumerRequest::CheckEpoch(_) => return Box::pin(ready(Ok(ConsumerAnswer::Checked))),
        ConsumerRequest::Describe => describe(),
    };
    Box::pin(async move {
        match described.await? {
            GroupAnswer::Described(group) => Ok(ConsumerAnswer::Described(Box::new((group, None)))),
            _ => Err(GroupError::Loading.into()),
        }
    })
}
