//! Describes, alters and deletes a share group's start offsets. No record before a start offset is delivered again.

use super::{share_rejection, unexpected};
use crate::kafka::errors::{Code, KafkaError, code_and_text};
use crate::kafka::fields::FatalRequestError;
use crate::kafka::groups::GroupClientConnection;
use crate::kafka::session::KafkaSession;
use duramen_api::groups::TopicPartition;
use duramen_api::groups::share::{
    ShareGroup, ShareGroupRequest, ShareGroupResponse, SharePartition,
};
use duramen_api::lag::gaps;
use duramen_cluster::peers::router::concurrently;
use duramen_model::TopicName;
use futures_util::StreamExt;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse, alter_share_group_offsets_response as alter_response,
    delete_share_group_offsets_response as delete_response,
    describe_share_group_offsets_response as describe_response,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// The first version of `DescribeShareGroupOffsets` that reports the lag.
const LAG_SINCE: i16 = 1;
/// The maximum number of partitions in one response.
const RESPONSE_PARTITIONS_MAX: usize = 100_000;

/// The requested topics, each with its partitions.
type RequestedTopics = Vec<(StrBytes, Vec<i32>)>;
/// The start offset and the lag of partitions, where they are known.
type ShareStartOffsets = BTreeMap<(StrBytes, i32), (u64, Option<u64>)>;

/// Returns the start offsets of share groups. A group without a list of topics stands for all its topics.
pub async fn describe_offsets(
    session: &mut KafkaSession,
    args: DescribeShareGroupOffsetsRequest,
) -> Result<DescribeShareGroupOffsetsResponse, FatalRequestError> {
    let mut groups = Vec::new();
    let mut partition_count = 0;
    let session = &*session;
    let mut lookups = concurrently(args.groups.into_iter().map(|group| async move {
        (session.share_start_offsets(&group.group_id, session.version >= LAG_SINCE).await, group)
    }));
    while let Some((starts, group)) = lookups.next().await {
        let (code, reason) = code_and_text(&starts);
        let topics = match (&starts, group.topics) {
            (Ok(_), Some(topics)) => {
                topics.into_iter().map(|topic| (topic.topic_name.0, topic.partitions)).collect()
            }
            (Ok(starts), None) => all_topics(starts),
            (Err(_), _) => Vec::new(),
        };
        partition_count += topics.iter().map(|(_, partitions)| partitions.len()).sum::<usize>();
        if partition_count > RESPONSE_PARTITIONS_MAX {
            let reason = format!(
                "the groups have more than {RESPONSE_PARTITIONS_MAX} offsets; request fewer at once"
            );
            return Err(FatalRequestError::Invalid(reason));
        }
        let starts = starts.unwrap_or_default();
        let topics = topics
            .into_iter()
            .map(|(topic, partitions)| session.describe_start_offsets(topic, &partitions, &starts));
        let reply = describe_response::DescribeShareGroupOffsetsResponseGroup::default()
            .with_group_id(group.group_id)
            .with_topics(topics.collect());
        groups.push(reply.with_error_code(code).with_error_message(reason));
    }
    Ok(DescribeShareGroupOffsetsResponse::default().with_groups(groups))
}

fn all_topics(starts: &ShareStartOffsets) -> RequestedTopics {
    let all: Vec<_> = starts.keys().collect();
    let topics = all.chunk_by(|a, b| a.0 == b.0);
    topics.map(|same| (same[0].0.clone(), same.iter().map(|at| at.1).collect())).collect()
}

impl KafkaSession {
    /// Returns a group's start offsets in the topics that the client may consume. As in Kafka, a nonexistent group has
    /// none.
    async fn share_start_offsets(
        &self,
        group: &str,
        with_lag: bool,
    ) -> Result<ShareStartOffsets, KafkaError> {
        let ShareGroup { partitions, terms, .. } = match self.share_group(group).await {
            Err((Code::GroupIdNotFound, _)) => return Ok(ShareStartOffsets::new()),
            found => found?,
        };
        let mut visible: Vec<SharePartition> = Vec::new();
        for entry in partitions {
            if entry.next.is_some() && self.may_reveal_topic(&entry.at.topic)? {
                visible.push(entry);
            }
        }
        let mut extents = match &self.app.end_offsets {
            Some(ends) if with_lag => {
                ends.extents(visible.iter().map(|it| (it.at.clone(), None)).collect()).await
            }
            _ => Vec::new(),
        };
        extents.resize(visible.len(), None);
        let starts = visible.into_iter().zip(extents).filter_map(|(entry, extent)| {
            let lag = extent.zip(self.app.end_offsets.as_deref()).and_then(|(extent, ends)| {
                entry.lag_in(gaps::close_undelivered(ends, &entry, extent), &terms)
            });
            let at = (entry.at.topic.to_string().into(), entry.at.partition as i32);
            Some((at, (entry.start()?, lag)))
        });
        Ok(starts.collect())
    }

    fn describe_start_offsets(
        &self,
        topic: StrBytes,
        partitions: &[i32],
        starts: &ShareStartOffsets,
    ) -> describe_response::DescribeShareGroupOffsetsResponseTopic {
        let denied = self.check_consume(&topic).err();
        let partitions = partitions.iter().map(|partition| {
            let (start, lag) = starts.get(&(topic.clone(), *partition)).copied().unzip();
            describe_response::DescribeShareGroupOffsetsResponsePartition::default()
                .with_partition_index(*partition)
                .with_start_offset(start.map_or(-1, u64::cast_signed))
                .with_lag(lag.flatten().map_or(-1, u64::cast_signed))
                .with_error_code(denied.map_or(0, |code| code.code()))
        });
        describe_response::DescribeShareGroupOffsetsResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_topic_id(self.uuid_of(&topic, denied.is_none()))
            .with_topic_name(topic.into())
    }

    /// Returns a topic's id, or the nil id if the topic does not exist or must stay hidden.
    fn uuid_of(&self, topic: &str, is_shown: bool) -> Uuid {
        if !is_shown {
            return Uuid::nil();
        }
        let catalogue = self.app.control.catalogue();
        let known = catalogue.topics.get(topic);
        known.map_or(Uuid::nil(), |topic| Uuid::from_bytes(self.app.id_of(topic.id.0)))
    }

    /// Checks that a partition exists and that the client may consume it.
    fn share_partition(&self, topic: &str, partition: i32) -> Result<TopicPartition, KafkaError> {
        let found = self.check_consume(topic).and_then(|()| {
            let partition = u32::try_from(partition).map_err(|_| Code::UnknownTopicOrPartition)?;
            self.check_partition(topic, partition)?;
            let topic = TopicName::new(topic).map_err(|_| Code::UnknownTopicOrPartition)?;
            Ok(TopicPartition { topic, partition })
        });
        found.map_err(|code| (code, code.to_string()))
    }

    /// Sends the coordinator a request that changes a share group, and records the change in the audit log.
    async fn change_share_group(
        &self,
        group: &str,
        request: ShareGroupRequest,
        what: &str,
    ) -> Result<ShareGroupResponse, KafkaError> {
        let response =
            self.groups().send_share_request(group, request, self.caller_permissions()).await;
        let outcome = response.as_ref().map_or_else(ToString::to_string, |_| "done".into());
        self.auth.audit_client_change(format!("{what} of the share group {group:?}"), outcome);
        response.map_err(|error| share_rejection(&error))
    }
}

/// Sets the start offsets of a group that has no members.
pub async fn alter_offsets(
    session: &mut KafkaSession,
    args: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let mut starts = Vec::new();
    let mut topics = Vec::new();
    for topic in args.topics {
        let partitions = topic.partitions.iter().map(|entry| {
            let found = session.share_partition(&topic.topic_name, entry.partition_index);
            let negative = |_| (Code::InvalidRequest, "a start offset must not be negative".into());
            let found =
                found.and_then(|at| Ok((at, entry.start_offset.try_into().map_err(negative)?)));
            let (code, reason) = code_and_text(&found);
            starts.extend(found);
            alter_response::AlterShareGroupOffsetsResponsePartition::default()
                .with_partition_index(entry.partition_index)
                .with_error_code(code)
                .with_error_message(reason)
        });
        let is_shown = session.may_consume(Some(&topic.topic_name)) == Ok(true);
        let reply = alter_response::AlterShareGroupOffsetsResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_topic_id(session.uuid_of(&topic.topic_name, is_shown));
        topics.push(reply.with_topic_name(topic.topic_name));
    }
    let request = ShareGroupRequest::SetStarts(starts);
    let done = session.change_share_group(&args.group_id, request, "set offsets").await;
    let (code, reason) = code_and_text(&done);
    let response = AlterShareGroupOffsetsResponse::default().with_error_code(code);
    response.with_error_message(reason).with_responses(if done.is_ok() {
        topics
    } else {
        Vec::new()
    })
}

/// Deletes a share group's start offsets for the requested topics. The group must have no members.
pub async fn delete_offsets(
    session: &mut KafkaSession,
    args: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let found = args.topics.iter().map(|topic| session.share_partition(&topic.topic_name, 0));
    let found: Vec<_> = found.map(|at| at.map(|at| at.topic)).collect();
    let request = ShareGroupRequest::Forget(found.iter().flatten().cloned().collect());
    let response = DeleteShareGroupOffsetsResponse::default();
    let done = session.change_share_group(&args.group_id, request, "delete offsets").await;
    let forgotten: BTreeSet<_> = match done {
        Ok(ShareGroupResponse::Forgotten(topics)) => topics.into_iter().collect(),
        other => {
            let (code, reason) = other.err().unwrap_or_else(unexpected);
            return response.with_error_code(code.code()).with_error_message(Some(reason.into()));
        }
    };
    let topics = args.topics.into_iter().zip(found).map(|(topic, found)| {
        let (code, reason) = code_and_text(&found.and_then(|name| {
            if forgotten.contains(&name) {
                Ok(())
            } else {
                Err((
                    Code::UnknownTopicOrPartition,
                    "the group has no offsets in this topic".into(),
                ))
            }
        }));
        delete_response::DeleteShareGroupOffsetsResponseTopic::default()
            .with_topic_id(session.uuid_of(&topic.topic_name, code == 0))
            .with_topic_name(topic.topic_name)
            .with_error_code(code)
            .with_error_message(reason)
    });
    response.with_responses(topics.collect())
}
