//! Handles `ConsumerGroupHeartbeat` and `ConsumerGroupDescribe`, the requests of consumer groups whose coordinator
//! assigns the partitions (KIP-848).

use super::{GroupClientConnection, OK, client_host, code, text};
use crate::kafka::session::{KafkaSession, SharedKafkaFrontendState};
use duramen_api::groups::assigned::{
    ConsumerGroup, ConsumerGroupError, ConsumerGroupMemberDetails, ConsumerGroupRequest,
    ConsumerGroupResponse, ConsumerHeartbeat, GroupType, MemberHeartbeatResponse,
    TopicIdPartitionSet, TopicPartitions,
};
use duramen_api::groups::{DescribedGroup, DescribedMember, GroupError, GroupMemberIdentity};
use duramen_cluster::peers::router::concurrently;
use duramen_model::{TopicId, TopicName};
use futures_util::StreamExt;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, TopicName as Name,
    consumer_group_describe_response as describe_response,
    consumer_group_heartbeat_request as heartbeat_request,
    consumer_group_heartbeat_response as heartbeat_response,
};
use kafka_protocol::protocol::StrBytes;
use std::time::Duration;
use uuid::Uuid;

/// The member types that `ConsumerGroupDescribe` reports.
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

/// Handles `ConsumerGroupHeartbeat`, with which a member joins, stays in or leaves a consumer group. The response
/// carries the member's assignment.
pub async fn consumer_heartbeat(
    session: &mut KafkaSession,
    args: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let newest_topic = session.app.control.catalogue().last_topic;
    // Drop invalid topic names from the subscription, because they cannot match any topic. Clients learn from
    // `Metadata` that such a name is invalid.
    let valid =
        |names: Vec<Name>| names.iter().filter_map(|name| TopicName::new(name).ok()).collect();
    let beat = ConsumerHeartbeat {
        member: args.member_id.to_string(),
        epoch: args.member_epoch,
        instance: text(args.instance_id),
        rack: text(args.rack_id).filter(|rack| !rack.is_empty()),
        client: session.client(),
        host: session.host(),
        rebalance_timeout: u64::try_from(args.rebalance_timeout_ms).ok().map(Duration::from_millis),
        names: args.subscribed_topic_names.map(valid),
        pattern: text(args.subscribed_topic_regex),
        assignor: text(args.server_assignor),
        owned: args.topic_partitions.map(|topics| owned_partitions(&session.app, &topics)),
        newest_topic,
    };
    let request = ConsumerGroupRequest::Heartbeat(Box::new(beat));
    let response = ConsumerGroupHeartbeatResponse::default();
    match session
        .groups()
        .send_consumer_request(&args.group_id, request, session.caller_permissions())
        .await
    {
        Ok(ConsumerGroupResponse::Assigned(MemberHeartbeatResponse {
            member,
            epoch,
            interval,
            partitions,
        })) => response
            .with_member_id(Some(member.into()))
            .with_member_epoch(epoch)
            .with_heartbeat_interval_ms(i32::try_from(interval.as_millis()).unwrap_or(i32::MAX))
            .with_assignment(partitions.map(|all| assignment(&session.app, &all))),
        Ok(_) => response.with_error_code(Code::UnknownServerError.code()),
        Err(error) => response
            .with_error_code(consumer_code(&error).code())
            .with_error_message(Some(error.to_string().into())),
    }
}

/// Returns the partitions that a member reports owning, without topics that this node does not know.
fn owned_partitions(
    app: &SharedKafkaFrontendState,
    topics: &[heartbeat_request::TopicPartitions],
) -> TopicIdPartitionSet {
    let mut owned = TopicIdPartitionSet::new();
    for topic in topics {
        let Some((_, number)) = app.name_and_id(topic.topic_id.into_bytes()) else { continue };
        let partitions = topic.partitions.iter().filter_map(|index| u32::try_from(*index).ok());
        owned.extend(partitions.map(|partition| (TopicId(number), partition)));
    }
    owned
}

fn assignment(
    app: &SharedKafkaFrontendState,
    partitions: &TopicIdPartitionSet,
) -> heartbeat_response::Assignment {
    let all: Vec<_> = partitions.iter().collect();
    let topics = all.chunk_by(|a, b| a.0 == b.0).map(|same| {
        heartbeat_response::TopicPartitions::default()
            .with_topic_id(Uuid::from_bytes(app.id_of(same[0].0.0)))
            .with_partitions(same.iter().map(|at| at.1 as i32).collect())
    });
    heartbeat_response::Assignment::default().with_topic_partitions(topics.collect())
}

/// Describes KIP-848 consumer groups. For other groups, clients fall back to `DescribeGroups`.
pub async fn consumer_describe(
    session: &mut KafkaSession,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let session = &*session;
    let groups = request.group_ids.into_iter().map(|id| async move {
        let failed = |code: Code, reason: String| {
            let group = describe_response::DescribedGroup::default().with_error_code(code.code());
            group.with_error_message(Some(reason.into()))
        };
        let mut group = match duramen_cluster::groups::describe(
            session.groups(),
            &id,
            session.caller_permissions(),
        )
        .await
        {
            Ok((group, Some(details))) => describe_group(session, group, details)
                .unwrap_or_else(|code| failed(code, code.to_string())),
            Ok((_, None)) => failed(Code::GroupIdNotFound, "it is a classic group".into()),
            Err(error) => failed(code(&error), error.to_string()),
        };
        if request.include_authorized_operations && group.error_code == OK {
            group.authorized_operations = session.group_operations(&id);
        }
        group.with_group_id(id)
    });
    ConsumerGroupDescribeResponse::default().with_groups(concurrently(groups).collect().await)
}

fn describe_group(
    session: &KafkaSession,
    group: DescribedGroup,
    details: ConsumerGroup,
) -> Result<describe_response::DescribedGroup, Code> {
    let mut members = Vec::with_capacity(group.members.len());
    for (member, details) in group.members.into_iter().zip(details.members) {
        members.push(describe_member(session, member, details)?);
    }
    Ok(describe_response::DescribedGroup::default()
        .with_error_code(OK)
        .with_group_state(GroupType::Consumer.state_name(details.state).into())
        .with_group_epoch(group.generation)
        .with_assignment_epoch(group.generation)
        .with_assignor_name(group.protocol.into())
        .with_members(members))
}

/// Describes a member, omitting the topics that the client may not consume.
fn describe_member(
    session: &KafkaSession,
    member: DescribedMember,
    details: ConsumerGroupMemberDetails,
) -> Result<describe_response::Member, Code> {
    let name = |topic: TopicName| Name(String::from(topic).into());
    let mut names = Vec::new();
    for topic in details.names {
        if session.may_consume(Some(topic.as_str()))? {
            names.push(name(topic));
        }
    }
    let visible = |topics: Vec<TopicPartitions>| {
        let mut all = Vec::new();
        for (TopicId(number), topic, partitions) in topics {
            if session.may_consume(Some(topic.as_str()))? {
                let entry = describe_response::TopicPartitions::default()
                    .with_topic_id(Uuid::from_bytes(session.app.id_of(number)))
                    .with_partitions(partitions.into_iter().map(|at| at as i32).collect());
                all.push(entry.with_topic_name(name(topic)));
            }
        }
        Ok::<_, Code>(describe_response::Assignment::default().with_topic_partitions(all))
    };
    let assigned = visible(details.assigned)?;
    let target = visible(details.target)?;
    // A pattern can reveal topic names, so it is only shown if it matched a topic that the client may see.
    let is_shown = session.caller_permissions().is_none() || !target.topic_partitions.is_empty();
    let pattern = Some(details.pattern).filter(|pattern| is_shown || pattern.is_empty());
    Ok(describe_response::Member::default()
        .with_member_id(member.member.into())
        .with_instance_id(member.instance.map(StrBytes::from))
        .with_rack_id(details.rack.map(StrBytes::from))
        .with_member_epoch(details.epoch)
        .with_client_id(member.client.into())
        .with_client_host(client_host(&member.host))
        .with_subscribed_topic_names(names)
        .with_subscribed_topic_regex(pattern.map(StrBytes::from))
        .with_assignment(assigned)
        .with_target_assignment(target)
        .with_member_type(if details.is_classic { CLASSIC_MEMBER } else { CONSUMER_MEMBER }))
}

/// Checks the epoch of a member of a KIP-848 group. The check always passes for a classic group.
pub(super) async fn check_epoch<C: GroupClientConnection>(
    session: &C,
    group: &str,
    by: GroupMemberIdentity,
) -> Result<(), Code> {
    let checking = session.groups().send_consumer_request(
        group,
        ConsumerGroupRequest::CheckEpoch(by),
        session.caller_permissions(),
    );
    checking.await.map(drop).map_err(|error| consumer_code(&error))
}

fn consumer_code(error: &ConsumerGroupError) -> Code {
    match error {
        ConsumerGroupError::Group(error) => code(error),
        ConsumerGroupError::FencedEpoch => Code::FencedMemberEpoch,
        ConsumerGroupError::StaleEpoch => Code::StaleMemberEpoch,
        ConsumerGroupError::UnreleasedInstance => Code::UnreleasedInstanceId,
        ConsumerGroupError::UnknownAssignor => Code::UnsupportedAssignor,
        ConsumerGroupError::InvalidPattern(_) => Code::InvalidRegularExpression,
        ConsumerGroupError::Full => code(&GroupError::GroupFull),
        ConsumerGroupError::Classic | ConsumerGroupError::Share => Code::GroupIdNotFound,
        // This arm includes requests that fail because the cluster's upgrade is unfinished. They do not get
        // `UNSUPPORTED_VERSION`, because clients would then show their own text instead of the node's message.
        _ => Code::InvalidRequest,
    }
}
