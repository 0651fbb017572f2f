//! Handles Kafka's `ListGroups`, `DescribeGroups` and `DeleteGroups` requests.

use super::{GroupClientConnection, OK, client_host, code, result_code};
use duramen_api::groups::assigned::GroupType;
use duramen_api::groups::{
    DescribedGroup, DescribedMember, GroupError, GroupRequest, ListedGroup, consumer,
};
use duramen_cluster::groups::{describe, visible};
use duramen_cluster::peers::router::concurrently;
use duramen_model::{Payload, TopicName};
use futures_util::StreamExt;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{
    DescribedGroup as Described, DescribedGroupMember,
};
use kafka_protocol::messages::list_groups_response::ListedGroup as Listed;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    ListGroupsRequest, ListGroupsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};

/// The state name that Kafka reports for a consumer group that does not exist.
const DEAD: &str = "Dead";

/// Lists the groups that this node coordinates, optionally filtered by state and type.
pub async fn list_groups<C: GroupClientConnection>(
    session: &mut C,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let response = ListGroupsResponse::default();
    let listed = session.groups().list_with_types().await;
    let listed = match visible(listed, &session.caller_permissions()) {
        Ok(listed) => listed,
        Err(error) => return response.with_error_code(code(&error).code()),
    };
    let has = |filter: &[StrBytes], name: &str| {
        filter.is_empty() || filter.iter().any(|request| request.eq_ignore_ascii_case(name))
    };
    let is_requested = |(group, kind): &(ListedGroup, GroupType)| {
        has(&request.states_filter, kind.state_name(group.state))
            && has(&request.types_filter, kind.name())
    };
    let listed = listed.into_iter().filter(is_requested).map(|(group, kind)| {
        Listed::default()
            .with_group_id(StrBytes::from(group.group).into())
            .with_protocol_type(group.protocol_type.into())
            .with_group_state(kind.state_name(group.state).into())
            .with_group_type(kind.name().into())
    });
    response.with_groups(listed.collect())
}

/// Describes classic groups with their members. As in Kafka, groups of other types are reported as unknown.
pub async fn describe_groups<C: GroupClientConnection>(
    session: &mut C,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let session = &*session;
    let groups = request.groups.into_iter().map(|id| async move {
        let mut group = match describe(session.groups(), &id, session.caller_permissions()).await {
            Ok((mut group, None)) => match hide_topics(session, &mut group) {
                Ok(()) => to_kafka_group(group),
                Err(code) => Described::default().with_error_code(code.code()),
            },
            Ok(_) | Err(GroupError::UnknownGroup) => {
                Described::default().with_group_state(DEAD.into())
            }
            Err(error) => Described::default().with_error_code(code(&error).code()),
        };
        if request.include_authorized_operations && group.error_code == OK {
            group.authorized_operations = session.group_operations(&id);
        }
        group.with_group_id(id)
    });
    DescribeGroupsResponse::default().with_groups(concurrently(groups).collect().await)
}

/// Hides the topics that the client may not consume, by removing them from the members' subscriptions and assignments.
fn hide_topics<C: GroupClientConnection>(
    session: &C,
    group: &mut DescribedGroup,
) -> Result<(), Code> {
    if !session.may_consume(None)? {
        for member in &mut group.members {
            member.metadata = Payload::default();
            member.assignment = Payload::default();
        }
    } else if group.protocol_type == consumer::PROTOCOL_TYPE {
        group.members.iter_mut().try_for_each(|member| hide_topics_of(session, member))?;
    }
    Ok(())
}

fn hide_topics_of<C: GroupClientConnection>(
    session: &C,
    member: &mut DescribedMember,
) -> Result<(), Code> {
    let mut subscribed = consumer::topics(&member.metadata);
    let mut assigned: BTreeMap<TopicName, Vec<u32>> = BTreeMap::new();
    for at in consumer::partitions(&member.assignment) {
        assigned.entry(at.topic).or_default().push(at.partition);
    }
    let mut hidden = BTreeSet::new();
    for topic in subscribed.iter().chain(assigned.keys()) {
        if !session.may_consume(Some(topic.as_str()))? {
            hidden.insert(topic.clone());
        }
    }
    if !hidden.is_empty() {
        subscribed.retain(|topic| !hidden.contains(topic));
        assigned.retain(|topic, _| !hidden.contains(topic));
        member.metadata = consumer::subscription(&subscribed);
        member.assignment = consumer::assignment(&Vec::from_iter(assigned));
    }
    Ok(())
}

fn to_kafka_group(group: DescribedGroup) -> Described {
    let members = group.members.into_iter().map(|member| {
        DescribedGroupMember::default()
            .with_member_id(member.member.into())
            .with_group_instance_id(member.instance.map(StrBytes::from))
            .with_client_id(member.client.into())
            .with_client_host(client_host(&member.host))
            .with_member_metadata(member.metadata.0)
            .with_member_assignment(member.assignment.0)
    });
    Described::default()
        .with_error_code(OK)
        .with_group_state(group.state.name().into())
        .with_protocol_type(group.protocol_type.into())
        .with_protocol_data(group.protocol.into())
        .with_members(members.collect())
}

/// Deletes groups that have no members.
pub async fn delete_groups<C: GroupClientConnection>(
    session: &mut C,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let session = &*session;
    let results = request.groups_names.into_iter().map(|id| async move {
        let code = result_code(&session.send_request(&id, GroupRequest::Delete).await);
        DeletableGroupResult::default().with_error_code(code).with_group_id(id)
    });
    DeleteGroupsResponse::default().with_results(concurrently(results).collect().await)
}
