//! Consumer groups: finding their coordinator, and the requests of their members.

mod admin;
mod committed_offsets;
mod consumer_protocol;
#[cfg(test)]
mod tests;

pub use admin::{delete_groups, describe_groups, list_groups};
pub use committed_offsets::{commit, delete_committed_offsets, fetch, validate_offset};
pub use consumer_protocol::{consumer_describe, consumer_heartbeat};

use bytes::Bytes;
use duramen_api::groups::{
    AssignmentProtocol, CallerPermissions, GroupError, GroupFuture, GroupMemberIdentity,
    GroupRequest, GroupResponse, GroupsApi, JoinGroupOutcome, JoinGroupParams, LeavingMember,
    SyncGroupParams,
};
use duramen_model::{DetailedReason, NodeId, Payload};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    BrokerId, FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest,
    SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::time::Duration;

const OK: i16 = 0;
/// The generation id of a member that belongs to no generation.
const NO_GENERATION: i32 = -1;
/// The `FindCoordinator` key type that looks up a group's coordinator, as opposed to a transaction coordinator.
pub(super) const GROUP_KEY_TYPE: i8 = 0;
/// The first version of `JoinGroupParams` in which a new member must obtain a member id before it joins.
const JOIN_NEEDS_ID: i16 = 4;
/// The first version of `JoinGroupParams` whose response can have a null protocol name.
const JOIN_HAS_TYPE: i16 = 7;
/// The first version of `JoinGroupParams` whose response can tell the group leader to skip the assignment.
const JOIN_SKIPS_ASSIGNMENT: i16 = 9;
/// The first version of `LeaveGroup` in which several members can leave at once.
const LEAVE_HAS_MEMBERS: i16 = 3;
/// The first version of `FindCoordinator` that can look up several coordinators at once.
pub(super) const FIND_HAS_KEYS: i16 = 4;

/// The information and operations that the handlers of consumer group requests need from a client's connection.
pub trait GroupClientConnection {
    /// Returns the group coordinator.
    fn groups(&self) -> &dyn GroupsApi;
    /// Returns the version of the current request.
    fn version(&self) -> i16;
    /// Returns the client id.
    fn client(&self) -> String;
    /// Returns the client's address, without its port.
    fn host(&self) -> String;
    /// Returns the broker id, host and port of a node, if the client can reach it.
    fn broker(&self, node: NodeId) -> Option<(i32, String, i32)>;
    /// Makes the client try another node if this node is cut off from the cluster. Call it when the current response
    /// cannot name a leader or coordinator, because a node that is cut off will never learn of one.
    ///
    /// Such a node closes the connection after the response, since nothing else makes clients switch nodes.
    fn close_if_isolated(&mut self);
    /// Returns the client's permissions, for the coordinator to check.
    fn caller_permissions(&self) -> CallerPermissions;
    /// Checks that the client may read a topic, and therefore commit offsets for it.
    fn check_consume(&self, topic: &str) -> Result<(), Code>;
    /// Returns whether the client may read `topic`, or at least one topic if `topic` is `None`. A denial is not
    /// recorded in the audit log. Fails if the node cannot check permissions yet.
    fn may_consume(&self, topic: Option<&str>) -> Result<bool, Code>;
    /// Returns the client's authorized operations on a group, as Kafka's bit set.
    fn group_operations(&self, group: &str) -> i32;
    /// Records a reset of committed offsets in the audit log.
    fn audit_reset(&self, group: &str, changes: &[duramen_api::groups::OffsetChange]);
    /// Checks that the partition exists.
    fn check_partition(&self, topic: &str, partition: u32) -> Result<(), Code>;

    /// Sends a request to the coordinator of a consumer group, with the client's permissions.
    fn send_request(&self, group: &str, request: GroupRequest) -> GroupFuture<GroupResponse> {
        self.groups().send_group_request(group, request, self.caller_permissions())
    }
}

/// Returns the node that coordinates a group.
pub async fn find_coordinator<C: GroupClientConnection>(
    session: &mut C,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let find = |group: &StrBytes| {
        if request.key_type != GROUP_KEY_TYPE {
            return Err(Code::InvalidRequest);
        }
        let node = session.groups().coordinator(group);
        node.and_then(|node| session.broker(node)).ok_or(Code::CoordinatorNotAvailable)
    };
    let find = |group: StrBytes| {
        let (code, (id, host, port)) = match find(&group) {
            Ok(broker) => (None, broker),
            Err(code) => (Some(code), (-1, String::new(), -1)),
        };
        Coordinator::default()
            .with_key(group)
            .with_error_code(code.map_or(OK, |code| code.code()))
            .with_error_message(code.map(|code| code.to_string().into()))
            .with_node_id(BrokerId(id))
            .with_host(host.into())
            .with_port(port)
    };
    let has_keys = session.version() >= FIND_HAS_KEYS;
    let keys = if has_keys { request.coordinator_keys } else { vec![request.key] };
    let found: Vec<Coordinator> = keys.into_iter().map(find).collect();
    if found.iter().any(|entry| entry.error_code == Code::CoordinatorNotAvailable.code()) {
        session.close_if_isolated();
    }
    coordinators_response(found, has_keys)
}

/// Builds a `FindCoordinator` response. It lists all coordinators if the request's version can look up several keys
/// (`has_keys`), and otherwise holds a single coordinator.
pub fn coordinators_response(
    mut found: Vec<Coordinator>,
    has_keys: bool,
) -> FindCoordinatorResponse {
    let response = FindCoordinatorResponse::default();
    if has_keys {
        return response.with_coordinators(found);
    }
    let found = found.pop().unwrap_or_default();
    response
        .with_error_code(found.error_code)
        .with_error_message(found.error_message)
        .with_node_id(found.node_id)
        .with_host(found.host)
        .with_port(found.port)
}

/// Handles `JoinGroupParams`. The response is sent when the consumer group's next generation begins.
pub async fn join<C: GroupClientConnection>(
    session: &mut C,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let version = session.version();
    let session_timeout = millis(request.session_timeout_ms);
    let protocols = request.protocols.into_iter().map(|protocol| AssignmentProtocol {
        name: protocol.name.to_string(),
        metadata: copy_payload(&protocol.metadata),
    });
    let join = JoinGroupParams {
        member: request.member_id.to_string(),
        needs_id_first: version >= JOIN_NEEDS_ID && request.group_instance_id.is_none(),
        instance: text(request.group_instance_id),
        client: session.client(),
        host: session.host(),
        session_timeout,
        rebalance_timeout: match version {
            0 => session_timeout,
            _ => millis(request.rebalance_timeout_ms),
        },
        protocol_type: request.protocol_type.to_string(),
        protocols: protocols.collect(),
        may_skip_assignment: version >= JOIN_SKIPS_ASSIGNMENT,
        reason: text(request.reason),
    };
    let response = session.send_request(&request.group_id, GroupRequest::Join(Box::new(join)));
    let response = match response.await {
        Ok(GroupResponse::Joined(joined)) => return joined_response(joined),
        response => response,
    };
    let member = match &response {
        Err(GroupError::MemberIdRequired { member }) => member.clone().into(),
        _ => request.member_id,
    };
    JoinGroupResponse::default()
        .with_error_code(rejection_code(&response).code())
        .with_generation_id(NO_GENERATION)
        .with_protocol_name((version < JOIN_HAS_TYPE).then(StrBytes::new))
        .with_member_id(member)
}

fn joined_response(joined: JoinGroupOutcome) -> JoinGroupResponse {
    let members = joined.members.into_iter().map(|member| {
        JoinGroupResponseMember::default()
            .with_member_id(member.member.into())
            .with_group_instance_id(member.instance.map(StrBytes::from))
            .with_metadata(member.metadata.0)
    });
    JoinGroupResponse::default()
        .with_generation_id(joined.generation)
        .with_protocol_type(Some(joined.protocol_type.into()))
        .with_protocol_name(Some(joined.protocol.into()))
        .with_leader(joined.leader.into())
        .with_skip_assignment(joined.skips_assignment)
        .with_member_id(joined.member.into())
        .with_members(members.collect())
}

/// Handles `SyncGroupParams`. Responds with the member's assignment once the consumer group's leader has provided it.
pub async fn sync<C: GroupClientConnection>(
    session: &mut C,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    let assignments = request.assignments.into_iter();
    let assignments = assignments
        .map(|entry| (entry.member_id.to_string(), copy_payload(&entry.assignment)))
        .collect();
    let sync = SyncGroupParams {
        by: membership(request.generation_id, &request.member_id, request.group_instance_id),
        protocol_type: text(request.protocol_type),
        protocol: text(request.protocol_name),
        assignments,
    };
    let response = SyncGroupResponse::default();
    match session.send_request(&request.group_id, GroupRequest::Sync(sync)).await {
        Ok(GroupResponse::Synced(synced)) => response
            .with_protocol_type(Some(synced.protocol_type.into()))
            .with_protocol_name(Some(synced.protocol.into()))
            .with_assignment(synced.assignment.0),
        reply => response.with_error_code(rejection_code(&reply).code()),
    }
}

/// Keeps a member's session alive, and reports whether it must rejoin.
pub async fn heartbeat<C: GroupClientConnection>(
    session: &mut C,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let by = membership(request.generation_id, &request.member_id, request.group_instance_id);
    let response = session.send_request(&request.group_id, GroupRequest::Heartbeat(by)).await;
    HeartbeatResponse::default().with_error_code(result_code(&response))
}

/// Removes members from their group.
pub async fn leave<C: GroupClientConnection>(
    session: &mut C,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    let has_members = session.version() >= LEAVE_HAS_MEMBERS;
    let members = if has_members {
        let members = request.members.iter().map(|member| LeavingMember {
            member: member.member_id.to_string(),
            instance: text(member.group_instance_id.clone()),
            reason: text(member.reason.clone()),
        });
        members.collect()
    } else {
        vec![LeavingMember { member: request.member_id.to_string(), instance: None, reason: None }]
    };
    let response = LeaveGroupResponse::default();
    match session.send_request(&request.group_id, GroupRequest::Leave(members)).await {
        Ok(GroupResponse::Left(left)) if has_members => {
            let members = request.members.into_iter().zip(left).map(|(member, left)| {
                MemberResponse::default()
                    .with_member_id(member.member_id)
                    .with_group_instance_id(member.group_instance_id)
                    .with_error_code(left.map_or_else(|error| code(&error).code(), |()| OK))
            });
            response.with_members(members.collect())
        }
        Ok(GroupResponse::Left(left)) => {
            let error = left.into_iter().find_map(Result::err);
            response.with_error_code(error.map_or(OK, |error| code(&error).code()))
        }
        reply => response.with_error_code(rejection_code(&reply).code()),
    }
}

fn membership(
    generation: i32,
    member: &StrBytes,
    instance: Option<StrBytes>,
) -> GroupMemberIdentity {
    GroupMemberIdentity { generation, member: member.to_string(), instance: text(instance) }
}

fn text(text: Option<StrBytes>) -> Option<String> {
    text.map(|text| text.to_string())
}

/// Formats a member's host with a leading slash, as Kafka does. The slash is needed because tools strip the first
/// character of the host.
pub fn client_host(host: &str) -> StrBytes {
    format!("/{host}").into()
}

fn millis(millis: i32) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

/// Copies bytes from a request for the consumer group to store. A slice would keep the whole request buffer in memory.
fn copy_payload(bytes: &Bytes) -> Payload {
    Payload(Bytes::copy_from_slice(bytes))
}

/// Returns the error code for a request whose response only reports success or failure.
fn result_code(response: &Result<GroupResponse, GroupError>) -> i16 {
    response.as_ref().map_or_else(|error| code(error).code(), |_| OK)
}

/// Returns the Kafka error code for a coordinator call that failed, or that returned the wrong type of response.
fn rejection_code(response: &Result<GroupResponse, GroupError>) -> Code {
    response.as_ref().map_or_else(code, |_| Code::UnknownServerError)
}

/// Maps a group error to Kafka's error code, which alone determines how clients react.
pub fn code(error: &GroupError) -> Code {
    match error {
        GroupError::UnknownMember => Code::UnknownMemberId,
        GroupError::IllegalGeneration => Code::IllegalGeneration,
        GroupError::RebalanceInProgress => Code::RebalanceInProgress,
        GroupError::FencedInstance => Code::FencedInstanceId,
        GroupError::InconsistentProtocol => Code::InconsistentGroupProtocol,
        GroupError::MemberIdRequired { .. } => Code::MemberIdRequired,
        GroupError::GroupFull | GroupError::TooManyGroups => Code::GroupMaxSizeReached,
        GroupError::InvalidSessionTimeout => Code::InvalidSessionTimeout,
        GroupError::InvalidGroupId => Code::InvalidGroupId,
        GroupError::InvalidMember => Code::InvalidRequest,
        GroupError::PositionTextTooLong => Code::OffsetMetadataTooLarge,
        GroupError::TooManyPositions => Code::InvalidCommitOffsetSize,
        GroupError::NonEmptyGroup => Code::NonEmptyGroup,
        GroupError::UnknownGroup => Code::GroupIdNotFound,
        GroupError::NotCoordinator => Code::NotCoordinator,
        GroupError::Denied {
            detailed_reason: Some(DetailedReason::SubscriptionDenied), ..
        } => Code::TopicAuthorizationFailed,
        GroupError::Denied { .. } => Code::GroupAuthorizationFailed,
        GroupError::Loading | GroupError::PolicyUnknown(_) => Code::CoordinatorLoadInProgress,
        GroupError::NoGroups { .. } | GroupError::Newer => Code::CoordinatorNotAvailable,
    }
}
