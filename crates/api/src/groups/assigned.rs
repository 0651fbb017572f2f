//! Groups whose coordinator assigns the partitions (KIP-848, `group.protocol=consumer`). Their members only send
//! heartbeats. Committed offsets work as in classic groups, with the member epoch in place of the generation.

use super::{
    DescribedGroup, GroupError, GroupFuture, GroupMemberIdentity, GroupResponse, GroupState,
    ListedGroup, MEMBERS_MAX,
};
use duramen_model::{TopicId, TopicName};
use std::collections::BTreeSet;
use std::future::ready;
use std::pin::Pin;
use std::time::Duration;

/// The member epoch that a heartbeat carries to join the group.
pub const JOINS: i32 = 0;
/// The member epoch that a heartbeat carries to leave the group.
pub const LEAVES: i32 = -1;
/// The member epoch that a static member sends to leave the group temporarily. The member keeps its partitions until
/// its session expires.
pub const PAUSES: i32 = -2;
/// The maximum length of a subscription pattern, in bytes.
pub const PATTERN_BYTES_MAX: usize = 4096;
/// The maximum size of a subscription, in bytes. This counts its topic names, its pattern, and four bytes for each
/// matching topic.
pub const SUBSCRIPTION_BYTES_MAX: usize = 512 << 10;
/// The maximum total size of the subscriptions of a group's members, in bytes.
pub const SUBSCRIPTIONS_BYTES_MAX: usize = 32 << 20;

/// A pending response to a `ConsumerGroupRequest`.
pub type ConsumerResponseFuture =
    Pin<Box<dyn Future<Output = Result<ConsumerGroupResponse, ConsumerGroupError>> + Send>>;

/// A set of partitions, each given as a topic id and a partition index.
pub type TopicIdPartitionSet = BTreeSet<(TopicId, u32)>;

/// The protocol that the members of a group use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupType {
    /// One member assigns the partitions. Also the type of a group that never had members.
    Classic,
    /// The coordinator assigns the partitions.
    Consumer,
    /// All members read all partitions; see [`super::share`].
    Share,
}

impl GroupType {
    /// Returns the name that Kafka's tools show for this group type.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
        }
    }

    /// Returns the name that Kafka's tools show for `state` in a group of this type.
    #[must_use]
    pub const fn state_name(self, state: GroupState) -> &'static str {
        match (self, state) {
            (Self::Consumer, GroupState::PreparingRebalance) => "Assigning",
            (Self::Consumer, GroupState::CompletingRebalance) => "Reconciling",
            _ => state.name(),
        }
    }
}

/// The requests that a group accepts in addition to [`super::GroupRequest`].
#[derive(Debug, Clone)]
pub enum ConsumerGroupRequest {
    /// Joins, stays in or leaves the group. Returns [`ConsumerGroupResponse::Assigned`].
    Heartbeat(Box<ConsumerHeartbeat>),
    /// Checks that a member may commit with this epoch. The check always succeeds in a classic group. Returns
    /// [`ConsumerGroupResponse::Checked`].
    CheckEpoch(GroupMemberIdentity),
    /// Describes a group of either type. Returns [`ConsumerGroupResponse::Described`].
    Describe,
}

/// A group member's heartbeat. In every optional field except `instance`, `None` means that the value has not changed
/// since the member's last heartbeat.
#[derive(Debug, Clone, Default)]
pub struct ConsumerHeartbeat {
    /// The member id that the client chose. If it is empty when the member joins, the coordinator generates an id.
    pub member: String,
    /// The member epoch from the last heartbeat response, or a special value: [`JOINS`], [`LEAVES`] or [`PAUSES`].
    pub epoch: i32,
    /// See [`GroupMemberIdentity::instance`].
    pub instance: Option<String>,
    pub rack: Option<String>,
    /// The client id.
    pub client: String,
    /// The address that the client connects from.
    pub host: String,
    /// The maximum time that the member may take to revoke partitions.
    pub rebalance_timeout: Option<Duration>,
    /// The topics that the member subscribes to by name.
    pub names: Option<Vec<TopicName>>,
    /// A pattern that subscribes the member to every topic whose whole name matches. An empty pattern matches no topic.
    pub pattern: Option<String>,
    /// The name of the member's preferred assignor.
    pub assignor: Option<String>,
    /// The partitions that the member owns, excluding those of topics that the front end does not know.
    pub owned: Option<TopicIdPartitionSet>,
    /// The id of the newest topic that the front end knew when it built `owned`. Partitions of newer topics are
    /// missing from `owned` even if the member owns them.
    pub newest_topic: u32,
}

/// The response to a [`ConsumerGroupRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerGroupResponse {
    Assigned(MemberHeartbeatResponse),
    Checked,
    /// The group's description and, unless the group is classic, the details specific to its type.
    Described(Box<(DescribedGroup, Option<ConsumerGroup>)>),
}

/// The response to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHeartbeatResponse {
    /// The member's id.
    pub member: String,
    /// The member epoch that the member must send in its next requests.
    pub epoch: i32,
    /// The time until the member should send its next heartbeat.
    pub interval: Duration,
    /// The member's full assignment, or `None` if it is unchanged. The member must revoke all other partitions, and
    /// then report the partitions that it has in the `owned` field of a heartbeat.
    pub partitions: Option<TopicIdPartitionSet>,
}

/// The details specific to a group of type [`GroupType::Consumer`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroup {
    /// The group's state in the consumer protocol. It can differ from [`DescribedGroup::state`], which reports the
    /// group as stable even while partitions are being reassigned, because the members keep consuming.
    pub state: GroupState,
    /// The members, in the order of [`DescribedGroup::members`].
    pub members: Vec<ConsumerGroupMemberDetails>,
}

/// The details specific to a member of a `ConsumerGroup`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupMemberDetails {
    /// Whether the member speaks the classic protocol.
    pub is_classic: bool,
    pub epoch: i32,
    pub rack: Option<String>,
    /// The topics that the member subscribes to by name.
    pub names: Vec<TopicName>,
    /// The pattern with which the member subscribes to topics, or an empty string if there is none.
    pub pattern: String,
    /// The partitions that the member may read now.
    pub assigned: Vec<TopicPartitions>,
    /// The partitions that the member will read once the group is stable.
    pub target: Vec<TopicPartitions>,
}

/// A topic's id and name, and the indexes of some of its partitions.
pub type TopicPartitions = (TopicId, TopicName, Vec<u32>);

/// The reason why a [`ConsumerGroupRequest`] failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConsumerGroupError {
    /// An error that also occurs in classic groups.
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("the member's epoch is not the current one: release all partitions, and join again")]
    FencedEpoch,
    #[error("the member's epoch is outdated: try again after the next heartbeat")]
    StaleEpoch,
    #[error(
        "a member with this instance id is in the group: give each client its own id. If that \
         member was killed, try again when its session has expired"
    )]
    UnreleasedInstance,
    #[error("there is no such assignor: set group.remote.assignor to uniform or range")]
    UnknownAssignor,
    #[error("the pattern is not a regular expression in RE2's syntax, or is too complex: {0}")]
    InvalidPattern(String),
    /// The heartbeat violates the protocol in the way that the string describes.
    #[error("the heartbeat is not valid: {0}")]
    Invalid(&'static str),
    #[error(
        "the group is full: it may have {MEMBERS_MAX} members, each with {SUBSCRIPTION_BYTES_MAX} \
         bytes of subscription and {SUBSCRIPTIONS_BYTES_MAX} bytes in total. Use several groups"
    )]
    Full,
    #[error(
        "the group's classic members cannot share it with this one, because they are no plain \
         consumers, their assignor has data of its own, or an upgrade of the cluster is unfinished: \
         stop them first, or set group.protocol=classic"
    )]
    Classic,
    #[error("this is a share group, not a consumer group: choose another name, or delete it")]
    Share,
}

/// Marks every listed group as classic, for implementations that have only classic groups.
pub(super) fn all_classic(
    listed: GroupFuture<Vec<ListedGroup>>,
) -> GroupFuture<Vec<(ListedGroup, GroupType)>> {
    let typed = |group| (group, GroupType::Classic);
    Box::pin(async move { Ok(listed.await?.into_iter().map(typed).collect()) })
}

/// Handles a request for implementations that have only classic groups.
pub(super) fn handle_as_classic(
    request: &ConsumerGroupRequest,
    describe: impl FnOnce() -> GroupFuture<GroupResponse>,
) -> ConsumerResponseFuture {
    let described = match request {
        ConsumerGroupRequest::Heartbeat(_) => {
            return Box::pin(ready(Err(ConsumerGroupError::Classic)));
        }
        ConsumerGroupRequest::CheckEpoch(_) => {
            return Box::pin(ready(Ok(ConsumerGroupResponse::Checked)));
        }
        ConsumerGroupRequest::Describe => describe(),
    };
    Box::pin(async move {
        match described.await? {
            GroupResponse::Described(group) => {
                Ok(ConsumerGroupResponse::Described(Box::new((group, None))))
            }
            _ => Err(GroupError::Loading.into()),
        }
    })
}
