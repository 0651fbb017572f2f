//! The interface to consumer groups. The members of a group share the partitions of their topics, and commit offsets
//! that record how far each partition has been read. Start reading at `GroupsApi` and `GroupRequest`.
//!
//! Each group is coordinated by one node. In a classic group, one member, the leader, assigns the partitions in each
//! generation, and the coordinator only passes the assignments on to the members. The module [`assigned`] covers the
//! groups in which the coordinator itself assigns the partitions.

pub mod assigned;
pub mod consumer;
pub mod share;

use super::transactions::{PendingOffsetsOwner, TxnOffsetsRequest};
use assigned::{ConsumerGroupRequest, ConsumerResponseFuture, GroupType};
use duramen_metadata::access::{Action, Named};
use duramen_model::{DetailedReason, NodeId, Payload, Timestamp, TopicId, TopicName};
use share::{
    RelayError, RelayedShareRequest, ShareGroupRequest, ShareRelayFuture, ShareResponseFuture,
};
use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The maximum length of a group id, in bytes.
pub const GROUP_ID_BYTES_MAX: usize = 255;
/// The maximum length of a member's id, host or protocol name, in bytes.
pub const MEMBER_TEXT_BYTES_MAX: usize = 1024;
/// The maximum number of assignment protocols that a member may list in its join request.
pub const PROTOCOLS_MAX: usize = 32;
/// The maximum number of members in a group.
pub const MEMBERS_MAX: usize = 1_000;
/// The maximum total size of the metadata of a group's members, in bytes. Only the largest protocol of each member
/// counts. The same limit applies separately to their assignments.
pub const GROUP_BYTES_MAX: usize = 2 << 20;
/// The maximum number of groups that one partition of the group coordinator's internal topic may store.
pub const GROUPS_MAX: usize = 100_000;
/// The maximum number of committed offsets in a group.
pub const POSITIONS_MAX: usize = 10_000;
/// The maximum length of the metadata stored with a committed offset, in bytes.
pub const POSITION_TEXT_BYTES_MAX: usize = 4096;
/// The maximum size of an offset commit, in bytes.
pub const COMMIT_BYTES_MAX: usize = 4 << 20;
/// The reason with which a node removes a gRPC member whose client has vanished without closing its stream.
pub const CONNECTION_LOST_REASON: &str = "its connection was lost";
/// The minimum session timeout that a member may request.
pub const SESSION_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The maximum session timeout that a member may request.
pub const SESSION_TIMEOUT_MAX: Duration = Duration::from_secs(30 * 60);
/// How long a committed offset is kept while no member of the group reads its partition.
pub const POSITIONS_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// A future for the coordinator's response to a consumer group request.
pub type GroupFuture<T> = Pin<Box<dyn Future<Output = Result<T, GroupError>> + Send>>;

/// The interface through which front ends use consumer groups. Callable from any thread.
pub trait GroupsApi: Send + Sync + fmt::Debug {
    /// Sends a request to a group that this node coordinates. A join can take as long as a rebalance.
    fn send_group_request(
        &self,
        group: &str,
        request: GroupRequest,
        by: CallerPermissions,
    ) -> GroupFuture<GroupResponse>;

    /// Lists the groups that this node coordinates. Fails with [`GroupError::Loading`] while the list may be
    /// incomplete.
    fn list(&self) -> GroupFuture<Vec<ListedGroup>>;

    /// Like `list`, but also returns the type of each group.
    fn list_with_types(&self) -> GroupFuture<Vec<(ListedGroup, GroupType)>> {
        assigned::all_classic(self.list())
    }

    /// Like `list_with_types`, but omits the groups whose coordinator is unavailable instead of failing. Also returns
    /// whether the list is complete.
    fn list_available(&self) -> GroupFuture<(Vec<(ListedGroup, GroupType)>, bool)> {
        let listed = self.list_with_types();
        Box::pin(async move { Ok((listed.await?, true)) })
    }

    /// Like [`GroupsApi::send_group_request`], for a `ConsumerGroupRequest`. The default implementation treats all groups as classic.
    fn send_consumer_request(
        &self,
        group: &str,
        request: ConsumerGroupRequest,
        by: CallerPermissions,
    ) -> ConsumerResponseFuture {
        assigned::handle_as_classic(&request, || {
            self.send_group_request(group, GroupRequest::Describe, by)
        })
    }

    /// Like [`GroupsApi::list`], but omits groups whose coordinator is still loading or being elected. The result may
    /// be stale, because a coordinator that has just lost leadership may still respond. Use it only for metrics.
    fn list_loaded(&self) -> GroupFuture<Vec<ListedGroup>> {
        self.list()
    }

    /// Returns all committed offsets of a group. Like [`GroupsApi::list_loaded`], it may be stale and is intended for
    /// metrics.
    fn committed_offsets_hint(&self, group: &str) -> GroupFuture<GroupResponse> {
        self.send_group_request(group, GroupRequest::Fetch(None), None)
    }

    /// Describes a group and its members. Like [`GroupsApi::list_loaded`], it may be stale and is intended for metrics.
    fn describe_hint(&self, group: &str) -> GroupFuture<GroupResponse> {
        self.send_group_request(group, GroupRequest::Describe, None)
    }

    /// Sends a request about transactional offset commits to a consumer group. The returned list of partitions is empty
    /// unless the request is [`TxnOffsetsRequest::Pending`].
    fn send_txn_offsets_request(
        &self,
        _group: &str,
        request: TxnOffsetsRequest,
        _by: CallerPermissions,
    ) -> GroupFuture<Vec<TopicPartition>> {
        Box::pin(std::future::ready(request.without_transactions()))
    }

    /// Returns the highest offset that a group has reached in a partition of the topic with this id. It covers the groups
    /// in partition `coordinator` of the internal topic, which this node must lead.
    fn highest_offset(
        &self,
        _coordinator: u32,
        _topic: TopicId,
        _at: TopicPartition,
    ) -> GroupFuture<i64> {
        Box::pin(std::future::ready(Err(GroupError::NotCoordinator)))
    }

    /// Lists the transactions with pending offsets in the groups that this node coordinates. Like
    /// [`GroupsApi::list_loaded`], the result may be stale or incomplete.
    fn pending_offsets_hint(&self) -> GroupFuture<Vec<PendingOffsetsOwner>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Sends a request to a share group that this node coordinates. The default implementation has no share groups.
    fn send_share_request(
        &self,
        _group: &str,
        _: ShareGroupRequest,
        _by: CallerPermissions,
    ) -> ShareResponseFuture {
        Box::pin(std::future::ready(Err(GroupError::UnknownGroup.into())))
    }

    /// Sends a request to a share group, whichever node coordinates it. Does not retry.
    fn relay(&self, group: &str, request: RelayedShareRequest) -> ShareRelayFuture {
        self.handle_relayed(group, request)
    }

    /// Handles a request that another node has relayed, without forwarding it again.
    fn handle_relayed(&self, _group: &str, _: RelayedShareRequest) -> ShareRelayFuture {
        Box::pin(std::future::ready(Err(RelayError::UnknownGroup)))
    }

    /// Restores the committed offsets of a group that this node coordinates, for a topic that is being restored. This
    /// works even while the group has members. Offsets that the group has already committed in that topic are kept.
    fn restore(&self, _group: &str, _: RestoredGroupOffsets) -> GroupFuture<()> {
        Box::pin(std::future::ready(Err(GroupError::UnknownGroup)))
    }

    /// Returns the node that coordinates this group id, or `None` if there is currently no coordinator. The group does
    /// not have to exist.
    fn coordinator(&self, group: &str) -> Option<NodeId>;
}

/// The permissions of the client that sent a group request. `None` for the node's own requests, and while access
/// control is off.
pub type CallerPermissions = Option<Arc<dyn GroupClientPermissions>>;

/// A client's permissions. The group coordinator checks them for every request that changes a group, regardless of
/// which port received the request.
pub trait GroupClientPermissions: Send + Sync + fmt::Debug {
    /// Returns the client's authenticated name.
    fn name(&self) -> &str;

    /// Returns whether the client may consume this topic. A denial is not audited.
    ///
    /// # Errors
    /// Fails if this node cannot determine the client's permissions.
    fn may_consume(&self, topic: &TopicName) -> Result<bool, GroupError>;

    /// Checks that the client may consume `topic`. If `topic` is `None`, the client needs that permission for at least
    /// one topic.
    ///
    /// # Errors
    /// Returns [`GroupError::Denied`] if the client lacks the permission, or [`GroupError::PolicyUnknown`] if this node
    /// does not know the access policy.
    fn check_consume(&self, topic: Option<&TopicName>) -> Result<(), GroupError>;

    /// Checks that the ACLs let the client perform an action on the named group or transactional id.
    ///
    /// # Errors
    /// Returns the same errors as [`GroupClientPermissions::check_consume`].
    fn check_named(&self, _: Action, _: Named, _name: &str) -> Result<(), GroupError> {
        Ok(())
    }

    /// Returns whether an ACL explicitly lets the client join this group. Returns `false` for a group that is open
    /// to all clients.
    fn is_granted_group(&self, _group: &str) -> bool {
        false
    }

    /// Returns whether group listings may show this group to the client.
    ///
    /// # Errors
    /// Fails if this node cannot determine the client's permissions.
    fn may_list_group(&self, _group: &str) -> Result<bool, GroupError> {
        Ok(true)
    }
}

/// A request to a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupRequest {
    /// Joins the next generation. Returns [`GroupResponse::Joined`] when that generation begins.
    Join(Box<JoinGroupParams>),
    /// Requests the member's assignment. The group leader's request also supplies the assignments of all members.
    /// Returns [`GroupResponse::Synced`].
    Sync(SyncGroupParams),
    /// Keeps a member's session alive. Returns [`GroupResponse::Done`].
    Heartbeat(GroupMemberIdentity),
    /// Removes members. Returns [`GroupResponse::Left`].
    Leave(Vec<LeavingMember>),
    /// Commits offsets. Returns [`GroupResponse::Done`], or [`GroupResponse::Reset`] if it looks like a tool's reset.
    Commit(CommitGroupOffsetsRequest),
    /// Like `Commit`, but from an operator, so the change does not count as consumption. Returns [`GroupResponse::Reset`].
    Reset(CommitGroupOffsetsRequest),
    /// Returns to the offsets before the last reset. Returns [`GroupResponse::Undone`].
    UndoReset {
        /// The lowest offset to return to in each of these partitions: the start of its log.
        starts: Vec<(TopicPartition, CommittedOffset)>,
        /// Only reports what would change.
        is_trial: bool,
    },
    /// Reads the committed offsets of these partitions, or all of the group's offsets for `None`. Returns
    /// [`GroupResponse::Positions`].
    Fetch(Option<Vec<TopicPartition>>),
    /// Describes the group and its members. Returns [`GroupResponse::Described`].
    Describe,
    /// Deletes a group that has no members, along with its committed offsets. Returns [`GroupResponse::Done`].
    Delete,
    /// Deletes committed offsets, except in topics that members read. Returns those topics in [`GroupResponse::Kept`].
    DeletePositions(Vec<TopicPartition>),
}

/// Identifies a consumer group member, and the generation that it has joined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMemberIdentity {
    /// The generation that the member last joined.
    pub generation: i32,
    /// The member id that the coordinator assigned.
    pub member: String,
    /// The client's configured `group.instance.id`, if any. It lets a member keep its place across a restart.
    pub instance: Option<String>,
}

/// A request to join a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGroupParams {
    /// The id that the coordinator gave to the member; empty if none yet.
    pub member: String,
    /// The static member's `group.instance.id`; see [`GroupMemberIdentity::instance`].
    pub instance: Option<String>,
    /// The client id.
    pub client: String,
    /// The address that the client connects from.
    pub host: String,
    /// The time without a heartbeat after which the member is removed.
    pub session_timeout: Duration,
    /// The maximum time that the member may take to rejoin when the group rebalances.
    pub rebalance_timeout: Duration,
    /// The group's protocol type, such as `consumer`. It must be the same for all members.
    pub protocol_type: String,
    /// The assignment protocols that the member supports, in order of preference.
    pub protocols: Vec<AssignmentProtocol>,
    /// Whether a new member joins in two steps. Its first request only returns a member id, and it must then repeat the
    /// request with that id. This way, a client whose first request times out leaves no orphaned member in the group.
    pub needs_id_first: bool,
    /// Whether the client understands `JoinGroupOutcome::skips_assignment`.
    pub may_skip_assignment: bool,
    /// The reason for joining, as given by the client.
    pub reason: Option<String>,
}

/// A protocol for assigning partitions to members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignmentProtocol {
    /// The protocol's name, such as `range`.
    pub name: String,
    /// The member's metadata, which the coordinator passes on to the group leader as opaque bytes.
    pub metadata: Payload,
}

/// A request for a member's assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncGroupParams {
    /// The member that sends the request.
    pub by: GroupMemberIdentity,
    /// The protocol type that the client expects, if it sent one.
    pub protocol_type: Option<String>,
    /// The assignment protocol that the client used, if it sent one.
    pub protocol: Option<String>,
    /// Each member's id and assignment. Empty unless the request comes from the leader.
    pub assignments: Vec<(String, Payload)>,
}

/// A member to remove from its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeavingMember {
    /// The member id. It may be empty if `instance` is set.
    pub member: String,
    /// The static member's `group.instance.id`; see [`GroupMemberIdentity::instance`].
    pub instance: Option<String>,
    /// The reason for leaving, as given by the client.
    pub reason: Option<String>,
}

/// A request to commit offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitGroupOffsetsRequest {
    /// The committing member. Standalone consumers and operators pass `None`, which is allowed while the group has no
    /// members.
    pub by: Option<GroupMemberIdentity>,
    /// The offsets to commit.
    pub offsets: Vec<(TopicPartition, CommittedOffset)>,
}

/// The committed offsets of a group in one topic, from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredGroupOffsets {
    /// The name and id that the topic has after the restore.
    pub topic: (TopicName, TopicId),
    /// Whether the offsets belong to a share group. If so, they are start offsets. A start offset points to the first
    /// record that has not yet been accepted, rejected or dropped.
    pub is_share: bool,
    /// The partition indexes with their committed offsets.
    pub offsets: Vec<(u32, CommittedOffset)>,
    /// The settings to restore for a share group. The caller must have validated them. They are applied only if the
    /// coordinator has no state for the group yet.
    pub settings: share::ShareSettingOverrides,
}

/// A partition of a topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    pub topic: TopicName,
    /// The partition index.
    pub partition: u32,
}

/// A group's committed offset in a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The offset of the next record to read. It is stored exactly as the client sent it, because some clients commit
    /// -1 for the end of the partition, or -2 for its start.
    pub offset: i64,
    /// The leader epoch of the last record that was read, or -1 if the client did not send it.
    pub leader_epoch: i32,
    /// Arbitrary metadata from the client.
    pub text: String,
}

/// The response to a [`GroupRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupResponse {
    /// The join succeeded, and the member belongs to the group's new generation.
    Joined(JoinGroupOutcome),
    /// The member's assignment.
    Synced(SyncGroupOutcome),
    /// The result for each leaving member, in request order.
    Left(Vec<Result<(), GroupError>>),
    /// The committed offset of each partition, or `None` where the group has none.
    Positions(Vec<(TopicPartition, Option<CommittedOffset>)>),
    /// The group and its members.
    Described(DescribedGroup),
    /// The topics whose committed offsets were kept because members still read them. The other requested offsets were
    /// deleted.
    Kept(BTreeSet<TopicName>),
    /// The committed offsets that a reset has changed.
    Reset(Vec<OffsetChange>),
    /// The committed offsets that an undo has changed, and the time of the reset that it reverts.
    Undone(Vec<OffsetChange>, Timestamp),
    Done,
}

/// A partition's committed offset before and after a reset. `None` stands for no offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetChange {
    pub at: TopicPartition,
    pub before: Option<i64>,
    pub after: Option<i64>,
}

/// The response to a successful join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinGroupOutcome {
    /// The member's id.
    pub member: String,
    /// The generation that the member has joined.
    pub generation: i32,
    /// The group's protocol type.
    pub protocol_type: String,
    /// The assignment protocol that the group leader must use.
    pub protocol: String,
    /// The member id of the group leader.
    pub leader: String,
    /// All members of the group. Empty unless this member is the leader.
    pub members: Vec<JoinedMember>,
    /// Whether the leader should skip the assignment, because it rejoined an unchanged group whose assignments are
    /// still valid.
    pub skips_assignment: bool,
}

/// A member as it is reported to the group leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedMember {
    /// The member's id.
    pub member: String,
    /// The static member's `group.instance.id`; see [`GroupMemberIdentity::instance`].
    pub instance: Option<String>,
    /// The member's metadata for the chosen protocol.
    pub metadata: Payload,
}

/// A member's assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncGroupOutcome {
    /// The group's protocol type.
    pub protocol_type: String,
    /// The assignment protocol that the group leader used.
    pub protocol: String,
    /// The member's assignment, as encoded by the group leader. The coordinator passes it on as opaque bytes.
    pub assignment: Payload,
}

/// The state of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupState {
    /// The group has no members.
    Empty,
    /// The members are rejoining.
    PreparingRebalance,
    /// The leader is assigning partitions.
    CompletingRebalance,
    /// The members have their assignments.
    Stable,
}

impl GroupState {
    /// Returns the name that Kafka's tools show for this state.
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

/// The summary of a group in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedGroup {
    /// The group id.
    pub group: String,
    /// The group's protocol type. Empty if the group never had members.
    pub protocol_type: String,
    /// The group's state.
    pub state: GroupState,
    /// The number of members.
    pub members: usize,
    /// The time of the latest offset commit. `None` if the group has no committed offsets, and for share groups.
    pub last_commit: Option<Timestamp>,
}

/// The way in which a member left its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberDepartureReason {
    /// The member sent a leave request. Kafka clients do so when they are closed, and also when their application has
    /// not polled for `poll_interval`.
    Left { poll_interval: Duration },
    /// The member timed out. Either the coordinator detected the timeout, or the member reported one itself.
    TimedOut,
}

/// A group and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedGroup {
    /// The group's state.
    pub state: GroupState,
    /// The group's protocol type. Empty if the group never had members.
    pub protocol_type: String,
    /// The group's assignment protocol.
    pub protocol: String,
    /// The group's current generation.
    pub generation: i32,
    /// The reason for the last rebalance, as far as this coordinator knows.
    pub rebalanced_because: String,
    /// The duration of the current rebalance, or `None` if the group is not rebalancing.
    pub rebalances_for: Option<Duration>,
    /// How the most recent member to leave the group did so, as far as this coordinator has seen.
    pub last_exit: Option<MemberDepartureReason>,
    /// How often operators have reset the group's offsets, as far as this coordinator has seen.
    pub resets: u32,
    pub members: Vec<DescribedMember>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedMember {
    /// The member's id.
    pub member: String,
    /// The static member's `group.instance.id`; see [`GroupMemberIdentity::instance`].
    pub instance: Option<String>,
    /// The client id.
    pub client: String,
    /// The address that the client connects from.
    pub host: String,
    /// The member's metadata for the chosen protocol.
    pub metadata: Payload,
    /// The partition assignment that the group leader computed for this member.
    pub assignment: Payload,
    /// The time since the coordinator last heard from the member.
    pub silent_for: Duration,
    /// Whether the group is waiting for this member to join the next generation or to request its assignment.
    pub is_awaited: bool,
}

/// The reason why a group request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// No member has this id.
    #[error("the group has no member with this id: join again without an id")]
    UnknownMember,
    /// The member's generation is not the current one.
    #[error("the group has begun another generation: join again")]
    IllegalGeneration,
    /// The group is rebalancing, so its members must rejoin.
    #[error("the group is rebalancing: join again")]
    RebalanceInProgress,
    /// Another member has since joined with this member's `group.instance.id`.
    #[error(
        "another client has joined with the same instance id and took this member's place: give \
         each client its own"
    )]
    FencedInstance,
    /// The member's protocols or protocol type are incompatible with the group's.
    #[error(
        "the member and the rest of the group have no protocol in common, or are of different \
         types: let all of them use the same group.protocol and assignment strategy, or choose \
         another name if this one belongs to a share group"
    )]
    InconsistentProtocol,
    /// The member has been assigned an id, and must rejoin with it.
    #[error("join again with the member id {member}")]
    MemberIdRequired {
        /// The member id that the coordinator assigned.
        member: String,
    },
    /// The group has too many members, or too much member metadata.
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
    #[error("a group's name must have 1 to {GROUP_ID_BYTES_MAX} bytes")]
    InvalidGroupId,
    /// One of the member's strings is too long, or it offers too many protocols.
    #[error(
        "ids, names and addresses of a member have at most {MEMBER_TEXT_BYTES_MAX} bytes, and a \
         member offers at most {PROTOCOLS_MAX} protocols"
    )]
    InvalidMember,
    #[error("the metadata of a committed offset may have at most {POSITION_TEXT_BYTES_MAX} bytes")]
    PositionTextTooLong,
    /// The offset commit is too large, or would give the group too many committed offsets.
    #[error(
        "a group may have {POSITIONS_MAX} committed offsets, and a commit {COMMIT_BYTES_MAX} \
         bytes: use several groups, or commit less at once"
    )]
    TooManyPositions,
    /// The coordinator is out of memory, or already has the maximum number of groups.
    #[error(
        "this coordinator has no memory for more groups, members or offsets, or has the maximum of \
         {GROUPS_MAX} groups: delete some that are unused, or give the nodes more memory \
         (node.memory_bytes)"
    )]
    TooManyGroups,
    /// The request needs an empty group, but the group still has members.
    #[error("the group has members: stop them first")]
    NonEmptyGroup,
    /// There is no such group.
    #[error("there is no such group")]
    UnknownGroup,
    /// Another node coordinates the group.
    #[error("this node does not coordinate the group: look up the coordinator, and try there")]
    NotCoordinator,
    /// The coordinator is not ready.
    #[error(
        "the group's coordinator is starting, is busy, or lacks a majority of its replicas: try again, \
         and if this persists, run `duramen cluster health`"
    )]
    Loading,
    /// The client may not use the group, or may consume none of the topics that it subscribes to.
    #[error("{message}")]
    Denied {
        /// A message that names the client and the missing permission.
        message: String,
        /// The kind of denial.
        detailed_reason: Option<DetailedReason>,
    },
    /// This node cannot currently determine the client's permissions. The string gives the reason.
    #[error("{0}")]
    PolicyUnknown(String),
    /// Consumer groups are not available on this node or in its cluster.
    #[error("{reason}")]
    NoGroups {
        /// A message that explains why groups are unavailable, and what to do about it.
        reason: &'static str,
    },
    /// A newer release stored data that this release cannot read.
    #[error("a newer version of duramen has stored this group: upgrade this node")]
    Newer,
}

impl GroupError {
    /// Creates the error for a client that lacks a permission which an ACL can grant.
    pub fn missing_permission(message: String) -> Self {
        Self::Denied { message, detailed_reason: Some(DetailedReason::MissingPermission) }
    }

    /// Marks a denial as meaning that the client may consume none of its subscribed topics. Other errors are returned
    /// unchanged.
    #[must_use]
    pub fn for_subscription(self) -> Self {
        match self {
            Self::Denied { message, .. } => Self::Denied {
                message: format!("the subscription is denied: {message}"),
                detailed_reason: Some(DetailedReason::SubscriptionDenied),
            },
            other => other,
        }
    }
}
