//! Handles `ShareGroupHeartbeat` and `ShareGroupDescribe`.

use super::{share_rejection, unexpected};
use crate::kafka::errors::KafkaError;
use crate::kafka::groups::{GroupRequestContext, client_host};
use crate::kafka::session::KafkaSession;
use duramen_api::groups::DescribedMember;
use duramen_api::groups::assigned::{HeartbeatAssignment, TopicIdPartitionSet};
use duramen_api::groups::share::{
    ShareGroup, ShareGroupResponse, ShareHeartbeat, ShareMember, ShareRequest,
};
use duramen_model::{TopicId, TopicName};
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
    from: &mut KafkaSession,
    asked: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    // Drop invalid topic names from the subscription, because they cannot match any topic. Clients learn from
    // `Metadata` that such a name is invalid.
    let valid =
        |names: Vec<Name>| names.iter().filter_map(|name| TopicName::new(name).ok()).collect();
    let request = ShareRequest::Heartbeat(ShareHeartbeat {
        member: asked.member_id.to_string(),
        epoch: asked.member_epoch,
        rack: asked.rack_id.map(|rack| rack.to_string()),
        client: from.client(),
        host: from.host(),
        names: asked.subscribed_topic_names.map(valid),
    });
    let response = ShareGroupHeartbeatResponse::default();
    let (code, why) = match from.groups().ask_share(&asked.group_id, request, from.asker()).await {
        Ok(ShareGroupResponse::Assigned(HeartbeatAssignment {
            member,
            epoch,
            interval,
            partitions,
        })) => {
            return response
                .with_member_id(Some(member.into()))
                .with_member_epoch(epoch)
                .with_heartbeat_interval_ms(interval.as_millis() as i32)
                .with_assignment(partitions.map(|all| from.share_assignment(&all)));
        }
        Ok(_) => unexpected(),
        Err(error) => share_rejection(&error),
    };
    response.with_error_code(code.code()).with_error_message(Some(why.into()))
}

/// Describes share groups with their members.
pub async fn describe(
    from: &mut KafkaSession,
    asked: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let mut groups = Vec::with_capacity(asked.group_ids.len());
    for id in asked.group_ids {
        let found = from.share_group(&id).await.and_then(|group| from.describe_share_group(group));
        let group = match found {
            Ok(group) if asked.include_authorized_operations => {
                group.with_authorized_operations(from.group_operations(&id))
            }
            Ok(group) => group,
            Err((code, why)) => describe_response::DescribedGroup::default()
                .with_error_code(code.code())
                .with_error_message(Some(why.into())),
        };
        groups.push(group.with_group_id(id));
    }
    ShareGroupDescribeResponse::default().with_groups(groups)
}

impl KafkaSession {
    pub(super) async fn share_group(&self, id: &str) -> Result<ShareGroup, KafkaError> {
        match self.groups().ask_share(id, ShareRequest::Describe, self.asker()).await {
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
                let one = describe_response::TopicPartitions::default()
                    .with_topic_id(Uuid::from_bytes(self.app.id_of(number)))
                    .with_partitions(partitions.into_iter().map(|at| at as i32).collect());
                assigned.push(one.with_topic_name(name(topic)));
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
