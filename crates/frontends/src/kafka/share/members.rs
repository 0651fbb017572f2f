//! Handles `ShareGroupHeartbeat` and `ShareGroupDescribe`.

use super::{share_rejection, unexpected};
use crate::kafka::errors::KafkaError;
use crate::kafka::groups::{GroupClientConnection, client_host};
use crate::kafka::session::KafkaSession;
use duramen_api::groups::DescribedMember;
use duramen_api::groups::assigned::{MemberHeartbeatResponse, TopicIdPartitionSet};
use duramen_api::groups::share::{
    ShareGroup, ShareGroupRequest, ShareGroupResponse, ShareHeartbeat, ShareMember,
};
use duramen_cluster::peers::router::concurrently;
use duramen_model::{TopicId, TopicName};
use futures_util::StreamExt;
use kafka_protocol::messages::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, TopicName as Name,
    share_group_describe_response as describe_response,
    share_group_heartbeat_response as heartbeat_response,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

/// Handles `ShareGroupHeartbeat`, with which a member joins, stays in or leaves a share group. The response carries the
/// member's assignment.
pub async fn heartbeat(
    session: &mut KafkaSession,
    args: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    // Drop invalid topic names from the subscription, because they cannot match any topic. Clients learn from
    // `Metadata` that such a name is invalid.
    let valid =
        |names: Vec<Name>| names.iter().filter_map(|name| TopicName::new(name).ok()).collect();
    let request = ShareGroupRequest::Heartbeat(ShareHeartbeat {
        member: args.member_id.to_string(),
        epoch: args.member_epoch,
        rack: args.rack_id.map(|rack| rack.to_string()),
        client: session.client(),
        host: session.host(),
        names: args.subscribed_topic_names.map(valid),
    });
    let response = ShareGroupHeartbeatResponse::default();
    let (code, reason) = match session
        .groups()
        .send_share_request(&args.group_id, request, session.caller_permissions())
        .await
    {
        Ok(ShareGroupResponse::Assigned(MemberHeartbeatResponse {
            member,
            epoch,
            interval,
            partitions,
        })) => {
            return response
                .with_member_id(Some(member.into()))
                .with_member_epoch(epoch)
                .with_heartbeat_interval_ms(interval.as_millis() as i32)
                .with_assignment(partitions.map(|all| session.share_assignment(&all)));
        }
        Ok(_) => unexpected(),
        Err(error) => share_rejection(&error),
    };
    response.with_error_code(code.code()).with_error_message(Some(reason.into()))
}

/// Describes share groups with their members.
pub async fn describe(
    session: &mut KafkaSession,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let session = &*session;
    let groups = request.group_ids.into_iter().map(|id| async move {
        let found =
            session.share_group(&id).await.and_then(|group| session.describe_share_group(group));
        let group = match found {
            Ok(group) if request.include_authorized_operations => {
                group.with_authorized_operations(session.group_operations(&id))
            }
            Ok(group) => group,
            Err((code, reason)) => describe_response::DescribedGroup::default()
                .with_error_code(code.code())
                .with_error_message(Some(reason.into())),
        };
        group.with_group_id(id)
    });
    ShareGroupDescribeResponse::default().with_groups(concurrently(groups).collect().await)
}

impl KafkaSession {
    pub(super) async fn share_group(&self, id: &str) -> Result<ShareGroup, KafkaError> {
        match self
            .groups()
            .send_share_request(id, ShareGroupRequest::Describe, self.caller_permissions())
            .await
        {
            Ok(ShareGroupResponse::Described(group)) => Ok(*group),
            Ok(_) => Err(unexpected()),
            Err(error) => Err(share_rejection(&error)),
        }
    }

    /// Returns whether responses to this client may mention the topic.
    pub(super) fn may_reveal_topic(&self, topic: &TopicName) -> Result<bool, KafkaError> {
        self.may_consume(Some(topic.as_str())).map_err(|code| (code, code.to_string()))
    }

    fn share_assignment(&self, partitions: &TopicIdPartitionSet) -> heartbeat_response::Assignment {
        let all: Vec<_> = partitions.iter().collect();
        let topics = all.chunk_by(|a, b| a.0 == b.0).map(|same| {
            heartbeat_response::TopicPartitions::default()
                .with_topic_id(Uuid::from_bytes(self.app.id_of(same[0].0.0)))
                .with_partitions(same.iter().map(|at| at.1 as i32).collect())
        });
        heartbeat_response::Assignment::default().with_topic_partitions(topics.collect())
    }

    fn describe_share_group(
        &self,
        share: ShareGroup,
    ) -> Result<describe_response::DescribedGroup, KafkaError> {
        let ShareGroup { group, members, .. } = share;
        let members = group.members.into_iter().zip(members);
        let members = members.map(|(member, details)| self.describe_share_member(member, details));
        Ok(describe_response::DescribedGroup::default()
            .with_group_state(group.state.name().into())
            .with_group_epoch(group.generation)
            .with_assignment_epoch(group.generation)
            .with_assignor_name(group.protocol.into())
            .with_members(members.collect::<Result<_, _>>()?))
    }

    /// Describes a member, omitting the topics that the client may not consume.
    fn describe_share_member(
        &self,
        member: DescribedMember,
        details: ShareMember,
    ) -> Result<describe_response::Member, KafkaError> {
        let name = |topic: TopicName| Name(String::from(topic).into());
        let mut names = Vec::new();
        let mut assigned = Vec::new();
        for topic in details.names {
            if self.may_reveal_topic(&topic)? {
                names.push(name(topic));
            }
        }
        for (TopicId(number), topic, partitions) in details.assigned {
            if self.may_reveal_topic(&topic)? {
                let entry = describe_response::TopicPartitions::default()
                    .with_topic_id(Uuid::from_bytes(self.app.id_of(number)))
                    .with_partitions(partitions.into_iter().map(|at| at as i32).collect());
                assigned.push(entry.with_topic_name(name(topic)));
            }
        }
        Ok(describe_response::Member::default()
            .with_member_id(member.member.into())
            .with_rack_id(details.rack.map(StrBytes::from))
            .with_member_epoch(details.epoch)
            .with_client_id(member.client.into())
            .with_client_host(client_host(&member.host))
            .with_subscribed_topic_names(names)
            .with_assignment(
                describe_response::Assignment::default().with_topic_partitions(assigned),
            ))
    }
}
