//! Describes, alters and deletes a share group's start offsets. No record before a start offset is delivered again.

use super::{share_rejection, unexpected};
use crate::kafka::errors::{Code, KafkaError, code_and_text};
use crate::kafka::fields::{FatalRequestError, Reader, Writer};
use crate::kafka::frame::{Request, ResponseFrame};
use crate::kafka::groups::GroupRequestContext;
use crate::kafka::session::KafkaSession;
use duramen_api::groups::TopicPartition;
use duramen_api::groups::share::{ShareGroup, ShareGroupResponse, SharePartition, ShareRequest};
use duramen_model::TopicName;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, alter_share_group_offsets_response as alter_response,
    delete_share_group_offsets_response as delete_response,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// The first version of `DescribeShareGroupOffsets` that reports the lag.
const LAG_SINCE: i16 = 1;
/// The maximum number of partitions in one response.
const SHOWN_MAX: usize = 100_000;

/// The requested topics, each with its partitions.
type RequestedTopics = Vec<(StrBytes, Vec<i32>)>;
/// The start offset and the lag of partitions, where they are known.
type ShareStartOffsets = BTreeMap<(StrBytes, i32), (u64, Option<u64>)>;

/// Reads the topics requested for one group. `None` means all topics.
fn read_requested_topics(
    message: &mut Reader,
) -> Result<Option<RequestedTopics>, FatalRequestError> {
    let is_null = message.rest().first() == Some(&0);
    let mut topics = Vec::new();
    for _ in 0..message.array_len()? {
        let name = message.text()?.unwrap_or_default();
        topics.push((
            name,
            (0..message.array_len()?).map(|_| message.i32()).collect::<Result<_, _>>()?,
        ));
        message.skip_tagged_fields()?;
    }
    message.skip_tagged_fields()?;
    Ok((!is_null).then_some(topics))
}

/// Handles `DescribeShareGroupOffsets`. The messages are decoded and encoded by hand, because the `kafka-protocol`
/// crate does not support version 1, which reports the lag.
pub async fn describe_offsets(
    session: &mut KafkaSession,
    request: Request,
) -> Result<Option<ResponseFrame>, FatalRequestError> {
    let mut message = request.message(true)?;
    let mut answer = Writer::new(true);
    let groups = message.array_len()?;
    let mut shown = 0;
    answer.i32(0);
    answer.array_len(Some(groups));
    for _ in 0..groups {
        let group = message.text()?.unwrap_or_default();
        let asked = read_requested_topics(&mut message)?;
        let starts = session.share_start_offsets(&group, request.version >= LAG_SINCE).await;
        let (code, why) = code_and_text(&starts);
        let topics = match &starts {
            Ok(starts) => asked.unwrap_or_else(|| all_of(starts)),
            Err(_) => Vec::new(),
        };
        shown += topics.iter().map(|(_, partitions)| partitions.len()).sum::<usize>();
        if shown > SHOWN_MAX {
            let why =
                format!("the groups have more than {SHOWN_MAX} offsets; request fewer at once");
            return Err(FatalRequestError::Invalid(why));
        }
        answer.text(Some(&group));
        session.write_start_offsets(
            &mut answer,
            &topics,
            &starts.unwrap_or_default(),
            request.version,
        );
        answer.i16(code);
        answer.text(why.as_deref());
        answer.end_struct();
    }
    answer.end_struct();
    Ok(Some(ResponseFrame::new(&request, true, answer.finish())))
}

fn all_of(starts: &ShareStartOffsets) -> RequestedTopics {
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
        let mut shown: Vec<SharePartition> = Vec::new();
        for one in partitions {
            if one.next.is_some() && self.may_reveal_topic(&one.at.topic)? {
                shown.push(one);
            }
        }
        let mut extents = match &self.app.ends {
            Some(ends) if with_lag => {
                ends.extents(shown.iter().map(|it| (it.at.clone(), None)).collect()).await
            }
            _ => Vec::new(),
        };
        extents.resize(shown.len(), None);
        let starts = shown.into_iter().zip(extents).filter_map(|(one, extent)| {
            let lag = extent.and_then(|extent| one.lag_in(extent, &terms));
            let at = (one.at.topic.to_string().into(), one.at.partition as i32);
            Some((at, (one.start()?, lag)))
        });
        Ok(starts.collect())
    }

    fn write_start_offsets(
        &self,
        answer: &mut Writer,
        topics: &RequestedTopics,
        starts: &ShareStartOffsets,
        version: i16,
    ) {
        answer.array_len(Some(topics.len()));
        for (topic, partitions) in topics {
            let denied = self.check_consume(topic).err();
            answer.text(Some(topic));
            answer.bytes(self.uuid_of(topic, denied.is_none()).as_bytes());
            answer.array_len(Some(partitions.len()));
            for partition in partitions {
                let (start, lag) = starts.get(&(topic.clone(), *partition)).copied().unzip();
                answer.i32(*partition);
                answer.i64(start.map_or(-1, u64::cast_signed));
                answer.i32(0);
                if version >= LAG_SINCE {
                    answer.i64(lag.flatten().map_or(-1, u64::cast_signed));
                }
                answer.i16(denied.map_or(0, |code| code.code()));
                answer.text(None);
                answer.end_struct();
            }
            answer.end_struct();
        }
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
        request: ShareRequest,
        what: &str,
    ) -> Result<ShareGroupResponse, KafkaError> {
        let answer = self.groups().ask_share(group, request, self.asker()).await;
        let outcome = answer.as_ref().map_or_else(ToString::to_string, |_| "done".into());
        self.auth.changed(format!("{what} of the share group {group:?}"), outcome);
        answer.map_err(|error| share_rejection(&error))
    }
}

/// Sets the start offsets of a group that has no members.
pub async fn alter_offsets(
    session: &mut KafkaSession,
    asked: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let mut starts = Vec::new();
    let mut topics = Vec::new();
    for topic in asked.topics {
        let partitions = topic.partitions.iter().map(|one| {
            let found = session.share_partition(&topic.topic_name, one.partition_index);
            let negative = |_| (Code::InvalidRequest, "a start offset must not be negative".into());
            let found =
                found.and_then(|at| Ok((at, one.start_offset.try_into().map_err(negative)?)));
            let (code, why) = code_and_text(&found);
            starts.extend(found);
            alter_response::AlterShareGroupOffsetsResponsePartition::default()
                .with_partition_index(one.partition_index)
                .with_error_code(code)
                .with_error_message(why)
        });
        let is_shown = session.may_consume(Some(&topic.topic_name)) == Ok(true);
        let answer = alter_response::AlterShareGroupOffsetsResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_topic_id(session.uuid_of(&topic.topic_name, is_shown));
        topics.push(answer.with_topic_name(topic.topic_name));
    }
    let request = ShareRequest::SetStarts(starts);
    let done = session.change_share_group(&asked.group_id, request, "set offsets").await;
    let (code, why) = code_and_text(&done);
    let response = AlterShareGroupOffsetsResponse::default().with_error_code(code);
    response.with_error_message(why).with_responses(if done.is_ok() { topics } else { Vec::new() })
}

/// Deletes the offsets for some topics from a group that has no members.
pub async fn delete_offsets(
    session: &mut KafkaSession,
    asked: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let found = asked.topics.iter().map(|topic| session.share_partition(&topic.topic_name, 0));
    let found: Vec<_> = found.map(|at| at.map(|at| at.topic)).collect();
    let request = ShareRequest::Forget(found.iter().flatten().cloned().collect());
    let response = DeleteShareGroupOffsetsResponse::default();
    let done = session.change_share_group(&asked.group_id, request, "delete offsets").await;
    let forgotten: BTreeSet<_> = match done {
        Ok(ShareGroupResponse::Forgotten(topics)) => topics.into_iter().collect(),
        other => {
            let (code, why) = other.err().unwrap_or_else(unexpected);
            return response.with_error_code(code.code()).with_error_message(Some(why.into()));
        }
    };
    let topics = asked.topics.into_iter().zip(found).map(|(topic, found)| {
        let (code, why) = code_and_text(&found.and_then(|name| {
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
            .with_error_message(why)
    });
    response.with_responses(topics.collect())
}
