//! The interface to consumer groups. The members of a group share the partitions of their topics, and commit
//! positions: how far each partition has been read.
//!
//! One node coordinates a group. In each generation one member, the leader, assigns the partitions;
//! the coordinator only passes its assignments on. [`assigned`] has the groups whose coordinator assigns them.

pub mod assigned;
pub mod consumer;
mod denial;
pub mod share;

use super::transactions::PositionsRequest;
use assigned::{ConsumerAnswering, ConsumerRequest, GroupType};
use duramen_metadata::access::{Action, Named};
use duramen_model::released_texts::{GROUP_HAS_MEMBERS, NO_GROUP};
use duramen_model::{NodeId, Payload, Timestamp, TopicId, TopicName};
use share::{RelayError, Relayed, Relaying, ShareAnswering, ShareRequest};
use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

// The name in earlier releases.
#[doc(hidden)]
pub use CallerPermissions as Asker;

/// Longest name of a group (unit: bytes).
pub const GROUP_ID_BYTES_MAX: usize = 255;
/// Longest id, host or protocol name of a member (unit: bytes).
pub const MEMBER_TEXT_BYTES_MAX: usize = 1024;
/// Protocols that a member may offer.
pub const PROTOCOLS_MAX: usize = 32;
/// Members of a group.
pub const MEMBERS_MAX: usize = 1_000;
/// What all members of a group may send as metadata; as much again may be assigned to them (unit: bytes).
pub const GROUP_BYTES_MAX: usize = 2 << 20;
/// Groups that one partition of the internal topic holds.
pub const GROUPS_MAX: usize = 100_000;
/// Positions that a group may have.
pub const POSITIONS_MAX: usize = 10_000;
/// Longest text that a client may store with a position (unit: bytes).
pub const POSITION_TEXT_BYTES_MAX: usize = 4096;
/// Largest commit (unit: bytes).
pub const COMMIT_BYTES_MAX: usize = 4 << 20;
/// Shortest time without a heartbeat after which a member may be removed.
pub const SESSION_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Longest time without a heartbeat after which a member is removed.
pub const SESSION_TIMEOUT_MAX: Duration = Duration::from_secs(30 * 60);
/// How long a position is kept that no member reads.
pub const POSITIONS_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// A pending answer.
pub type Answering<T> = Pin<Box<dyn Future<Output = Result<T, GroupError>> + Send>>;

/// Everything that a front end may do with consumer groups. Callable from any thread.
pub trait GroupsApi: Send + Sync + fmt::Debug {
    /// Asks a group that this node coordinates. Joining can take as long as a rebalance.
    fn ask(
        &self,
        group: &str,
        request: GroupRequest,
        by: CallerPermissions,
    ) -> Answering<GroupAnswer>;

    /// The groups that this node coordinates. [`GroupError::Loading`] while some of them may be missing.
    fn list(&self) -> Answering<Vec<ListedGroup>>;

    /// The same with their types.
    fn list_with_types(&self) -> Answering<Vec<(ListedGroup, GroupType)>> {
        assigned::all_classic(self.list())
    }

    /// As [`GroupsApi::ask`]. By default all groups are classic.
    fn ask_consumer(
        &self,
        group: &str,
        request: ConsumerRequest,
        by: CallerPermissions,
    ) -> ConsumerAnswering {
        assigned::of_classic(&request, || self.ask(group, GroupRequest::Describe, by))
    }

    /// As [`GroupsApi::list`], without those whose coordinator is still loading or being elected.
    /// For metrics: a coordinator that was just deposed may still answer.
    fn list_loaded(&self) -> Answering<Vec<ListedGroup>> {
        self.list()
    }

    /// All positions of a group. For metrics, as [`GroupsApi::list_loaded`].
    fn positions_hint(&self, group: &str) -> Answering<GroupAnswer> {
        self.ask(group, GroupRequest::Fetch(None), None)
    }

    /// A group and its members. For metrics, as [`GroupsApi::list_loaded`].
    fn describe_hint(&self, group: &str) -> Answering<GroupAnswer> {
        self.ask(group, GroupRequest::Describe, None)
    }

    /// Asks a group about positions inside transactions. Only [`PositionsRequest::Pending`] returns partitions.
    fn ask_transactional(
        &self,
        _group: &str,
        request: PositionsRequest,
        _by: CallerPermissions,
    ) -> Answering<Vec<TopicPartition>> {
        Box::pin(std::future::ready(request.without_transactions()))
    }

    /// Asks a share group that this node coordinates. By default there are none.
    fn ask_share(&self, _group: &str, _: ShareRequest, _by: CallerPermissions) -> ShareAnswering {
        Box::pin(std::future::ready(Err(GroupError::UnknownGroup.into())))
    }

    /// Asks a share group once, whichever node coordinates it.
    fn relay(&self, group: &str, request: Relayed) -> Relaying {
        self.relay_here(group, request)
    }

    /// The same for another node, whose request is not passed on.
    fn relay_here(&self, _group: &str, _: Relayed) -> Relaying {
        Box::pin(std::future::ready(Err(RelayError::UnknownGroup)))
    }

    /// Gives a group that this node coordinates its positions in a topic that is being restored, also while it has
    /// members. Positions that it has there already stay.
    fn restore(&self, _group: &str, _: RestoredPositions) -> Answering<()> {
        Box::pin(std::future::ready(Err(GroupError::UnknownGroup)))
    }

    /// The node that coordinates a group, whether the group exists or not; `None` while there is none.
    fn coordinator(&self, group: &str) -> Option<NodeId>;
}

/// The permissions of the client that asks a group; `None` for the node itself, and while access control is off.
pub type CallerPermissions = Option<Arc<dyn Permissions>>;

/// What a client may do. The coordinator checks it for every request that changes a group, whichever port it came by.
pub trait Permissions: Send + Sync + fmt::Debug {
    /// The name that it has proved.
    fn name(&self) -> &str;

    /// Whether it may consume this topic. A "no" is not audited.
    ///
    /// # Errors
    /// The node cannot decide.
    fn may_consume(&self, topic: &TopicName) -> Result<bool, GroupError>;

    /// Checks that the client may consume this topic; with `None`, any topic.
    ///
    /// # Errors
    /// [`GroupError::Denied`] or [`GroupError::PolicyUnknown`].
    fn check_consume(&self, topic: Option<&TopicName>) -> Result<(), GroupError>;

    /// Checks the rules for a group or a transactional id.
    ///
    /// # Errors
    /// As [`Permissions::check_consume`].
    fn check_named(&self, _: Action, _: Named, _name: &str) -> Result<(), GroupError> {
        Ok(())
    }

    /// Whether an ACL lets the client join this group. False for an open group, which no ACL names.
    fn is_granted_group(&self, _group: &str) -> bool {
        false
    }

    /// Whether lists may show this group to the client.
    ///
    /// # Errors
    /// The node cannot decide.
    fn sees_group(&self, _group: &str) -> Result<bool, GroupError> {
        Ok(true)
    }
}

/// What a group may be asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupRequest {
    /// Takes part in the next generation. Answered with [`GroupAnswer::Joined`] when that begins.
    Join(Box<JoinGroup>),
    /// Asks for the member's assignment; the leader brings all of them. Answered with [`GroupAnswer::Synced`].
    Sync(SyncGroup),
    /// Keeps a member's session alive. Answered with [`GroupAnswer::Done`].
    Heartbeat(Membership),
    /// Removes members. Answered with [`GroupAnswer::Left`].
    Leave(Vec<LeavingMember>),
    /// Stores positions. Answered with [`GroupAnswer::Done`].
    Commit(CommitPositions),
    /// Reads the positions of these partitions, or all that the group has. Answered with [`GroupAnswer::Positions`].
    Fetch(Option<Vec<TopicPartition>>),
    /// Describes the group and its members. Answered with [`GroupAnswer::Described`].
    Describe,
    /// Removes a group that has no members, with its positions. Answered with [`GroupAnswer::Done`].
    Delete,
    /// Removes positions, except in topics that members read. Answered with [`GroupAnswer::Kept`].
    DeletePositions(Vec<TopicPartition>),
}

/// A member in a generation of its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The generation that the member last joined.
    pub generation: i32,
    /// Its id, which the coordinator gave it.
    pub member: String,
    /// The id that the client was configured with, if any: with it a member keeps its place over a restart.
    pub instance: Option<String>,
}

/// A request to join a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGroup {
    /// The id that the coordinator gave to the member; empty if none yet.
    pub member: String,
    /// See [`Membership::instance`].
    pub instance: Option<String>,
    /// How the client calls itself.
    pub client: String,
    /// The address that it connects from.
    pub host: String,
    /// The member is removed after so long without a heartbeat.
    pub session_timeout: Duration,
    /// How long the member may take to join again when the group rebalances.
    pub rebalance_timeout: Duration,
    /// What kind of group it is, such as `consumer`. All members have the same.
    pub protocol_type: String,
    /// The ways of assigning partitions that the member knows; the ones that it likes best come first.
    pub protocols: Vec<Protocol>,
    /// A new member only gets an id at first, and joins by asking again with it. So a client that
    /// gives up waiting leaves no member behind.
    pub needs_id_first: bool,
    /// The client understands [`Joined::skips_assignment`].
    pub may_skip_assignment: bool,
    /// Why the client joins, in its own words.
    pub reason: Option<String>,
}

/// A way of assigning partitions to members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Protocol {
    /// Its name, such as `range`.
    pub name: String,
    /// What the leader has to know of the member. Only clients read it.
    pub metadata: Payload,
}

/// A request for a member's assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncGroup {
    /// The member.
    pub by: Membership,
    /// The kind of group that the client takes it for, if it says so.
    pub protocol_type: Option<String>,
    /// The protocol that it assigned with, if it says so.
    pub protocol: Option<String>,
    /// From the leader: each member's id and assignment. Otherwise empty.
    pub assignments: Vec<(String, Payload)>,
}

/// A member that is to leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeavingMember {
    /// Its id; may be empty if the instance is named.
    pub member: String,
    /// See [`Membership::instance`].
    pub instance: Option<String>,
    /// Why it leaves, in the client's own words.
    pub reason: Option<String>,
}

/// Positions to store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitPositions {
    /// The member that has read the partitions. `None` is for clients that use no membership and for
    /// operators, while the group has no members.
    pub by: Option<Membership>,
    /// The new positions.
    pub positions: Vec<(TopicPartition, Position)>,
}

/// The positions of a group in one topic, from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredPositions {
    /// The topic's new name and number.
    pub topic: (TopicName, TopicId),
    /// They are a share group's, each at its first record that was not settled.
    pub is_share: bool,
    /// Each with its partition.
    pub positions: Vec<(u32, Position)>,
    /// Those of a share group, which must be valid. They count only if nothing is known of the group.
    pub settings: share::ShareSettings,
}

/// A partition of a topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    pub topic: TopicName,
    /// The number of the partition.
    pub partition: u32,
}

/// How far a group has read a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    /// The next record to read. Kept as the client gave it: some clients store -1 or -2 for “the end” or “the start”.
    pub offset: i64,
    /// The leader epoch of the last record that was read; -1 if the client did not say.
    pub leader_epoch: i32,
    /// Any text of the client's.
    pub text: String,
}

/// The answer to a [`GroupRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupAnswer {
    /// A generation has begun, with this member in it.
    Joined(Joined),
    /// The member's assignment.
    Synced(Synced),
    /// For each member that was to leave, in the order of the request, whether it did.
    Left(Vec<Result<(), GroupError>>),
    /// The position of each partition; `None` where the group has none.
    Positions(Vec<(TopicPartition, Option<Position>)>),
    /// The group and its members.
    Described(DescribedGroup),
    /// The positions are removed, except in these topics, which members read.
    Kept(BTreeSet<TopicName>),
    Done,
}

/// A member's place in a new generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    /// The member's id.
    pub member: String,
    /// The generation.
    pub generation: i32,
    /// What kind of group it is.
    pub protocol_type: String,
    /// The protocol that the leader assigns with.
    pub protocol: String,
    /// The id of the leader.
    pub leader: String,
    /// For the leader: all members. Otherwise empty.
    pub members: Vec<JoinedMember>,
    /// The leader came back to an unchanged group, whose assignments hold: it makes no new ones.
    pub skips_assignment: bool,
}

/// What the leader learns of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedMember {
    /// Its id.
    pub member: String,
    /// See [`Membership::instance`].
    pub instance: Option<String>,
    /// What it sent for the chosen protocol.
    pub metadata: Payload,
}

/// A member's assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Synced {
    /// What kind of group it is.
    pub protocol_type: String,
    /// The protocol that the leader assigned with.
    pub protocol: String,
    /// What the leader assigned. Only clients read it.
    pub assignment: Payload,
}

/// What a group is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupState {
    /// It has no members.
    Empty,
    /// Its members are joining again.
    PreparingRebalance,
    /// Its leader is assigning partitions.
    CompletingRebalance,
    /// Its members have their assignments.
    Stable,
}

impl GroupState {
    /// The name that Kafka's tools show.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

/// A group in a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedGroup {
    /// Its name.
    pub group: String,
    /// What kind of group it is; empty if it never had members.
    pub protocol_type: String,
    /// What it is doing.
    pub state: GroupState,
    /// How many members it has.
    pub members: usize,
    /// When its newest offset was committed. `None` if it has none, and for share groups.
    pub last_commit: Option<Timestamp>,
}

/// How a member's time in its group ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberExit {
    /// It asked to leave. Kafka's clients do so when they are closed, and also when their application has not polled
    /// for `poll_interval`.
    Left { poll_interval: Duration },
    /// It missed a deadline of the coordinator, or said that it has missed its own.
    TimedOut,
}

/// A group and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedGroup {
    /// What it is doing.
    pub state: GroupState,
    /// What kind of group it is; empty if it never had members.
    pub protocol_type: String,
    /// The protocol that its partitions are assigned with.
    pub protocol: String,
    /// The generation.
    pub generation: i32,
    /// Why it last rebalanced, as far as this coordinator knows.
    pub rebalanced_because: String,
    /// How long it has been rebalancing; `None` if it is not.
    pub rebalances_for: Option<Duration>,
    /// The latest exit of a member that this coordinator has seen.
    pub last_exit: Option<MemberExit>,
    pub members: Vec<DescribedMember>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedMember {
    /// Its id.
    pub member: String,
    /// See [`Membership::instance`].
    pub instance: Option<String>,
    /// How the client calls itself.
    pub client: String,
    /// The address that it connects from.
    pub host: String,
    /// What it sent for the chosen protocol.
    pub metadata: Payload,
    /// What the leader assigned to it.
    pub assignment: Payload,
    /// How long ago it was last heard of.
    pub silent_for: Duration,
    /// The group waits for it: to join the next generation, or to ask for its assignment.
    pub is_awaited: bool,
}

/// Why a group did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// No member has this id.
    #[error("the group has no member with this id: join again without an id")]
    UnknownMember,
    /// The member's generation is not the current one.
    #[error("the group has begun another generation: join again")]
    IllegalGeneration,
    /// The members are joining again.
    #[error("the group is rebalancing: join again")]
    RebalanceInProgress,
    /// The member's instance id belongs to another member by now.
    #[error(
        "another client has joined with the same instance id and took this member's place: give \
         each client its own"
    )]
    FencedInstance,
    /// The member cannot take part.
    #[error(
        "the member and the rest of the group have no protocol in common, or are of different \
         types: let all of them use the same group.protocol and assignment strategy, or take \
         another name if this is a share group's"
    )]
    InconsistentProtocol,
    /// The member has an id now.
    #[error("join again with the member id {member}")]
    MemberIdRequired {
        /// The id.
        member: String,
    },
    /// Too many members, or too much metadata.
    #[error(
        "the group is full: it may have {MEMBERS_MAX} members, and {GROUP_BYTES_MAX} bytes of \
         metadata and of assignments"
    )]
    GroupFull,
    /// The session timeout is too short or too long.
    #[error(
        "the session timeout must be from {SESSION_TIMEOUT_MIN:?} to {SESSION_TIMEOUT_MAX:?}: set \
         session.timeout.ms of the client accordingly"
    )]
    InvalidSessionTimeout,
    /// The group's name is empty or too long.
    #[error("a group's name has 1 to {GROUP_ID_BYTES_MAX} bytes")]
    InvalidGroupId,
    /// A text of the member is too long.
    #[error(
        "ids, names and addresses of a member have at most {MEMBER_TEXT_BYTES_MAX} bytes, and a \
         member offers at most {PROTOCOLS_MAX} protocols"
    )]
    InvalidMember,
    #[error("the text stored with a position has at most {POSITION_TEXT_BYTES_MAX} bytes")]
    PositionTextTooLong,
    /// The commit is too large.
    #[error(
        "a group may have {POSITIONS_MAX} positions, and a commit {COMMIT_BYTES_MAX} bytes: use \
         several groups, or commit less at once"
    )]
    TooManyPositions,
    /// No further group can be created.
    #[error(
        "this coordinator has {GROUPS_MAX} groups, which is the most: delete some that are unused"
    )]
    TooManyGroups,
    /// The group has members.
    #[error("{GROUP_HAS_MEMBERS}: stop them first")]
    NonEmptyGroup,
    /// There is no such group.
    #[error("{NO_GROUP}")]
    UnknownGroup,
    /// Another node coordinates the group.
    #[error("this node does not coordinate the group: ask for the coordinator, and try there")]
    NotCoordinator,
    /// The coordinator is not ready.
    #[error("the group's coordinator is still starting or busy: ask again in a moment")]
    Loading,
    /// The client may not use the group, for this reason.
    #[error("{0}")]
    Denied(String),
    /// This node does not know what the client may do, for this reason.
    #[error("{0}")]
    PolicyUnknown(String),
    /// This node or its cluster has no groups.
    #[error("{why}")]
    NoGroups {
        /// Why not, and what to do.
        why: &'static str,
    },
    /// A newer program stored something that this one cannot read.
    #[error("a newer version of duramen has stored this group: upgrade this node")]
    Newer,
}
