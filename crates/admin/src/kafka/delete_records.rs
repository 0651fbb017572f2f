//! `DeleteRecords`: deletes the records before a given offset. Only the partition's leader accepts this request.

use super::topics::{Deadline, check_may_change, deadline_of};
use duramen_api::current_topic::{ResolveTopicError, partition_by_id};
use duramen_api::partition::{Partition, PartitionApi};
use duramen_api::topics::LocalOrRemotePartition;
use duramen_cluster::peers::router::concurrently;
use duramen_cluster::view::CATALOGUE_WAIT;
use duramen_frontends::kafka::admin::{
    Code, KafkaSession, OK, control_error_code, read_error_code, topic_error_code,
};
use duramen_metadata::access::Action;
use duramen_metadata::cluster::Command;
use duramen_model::{Offset, TopicId, TopicName};
use futures_util::StreamExt;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use std::collections::BTreeMap;

/// The offset that stands for the end of the partition, so that all its records are deleted.
const HIGH_WATERMARK: i64 = -1;

/// Serves a `DeleteRecords` request, processing its topics sequentially.
pub async fn handle_delete_records(
    session: &mut KafkaSession,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let deadline = deadline_of(session, request.timeout_ms);
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let partitions = delete_in(session, &topic, deadline).await;
        let partitions = topic.partitions.iter().zip(partitions).map(|(partition, deleted)| {
            let (code, start) = match deleted {
                Ok(start) => (OK, start.0 as i64),
                Err(code) => (code.code(), -1),
            };
            DeleteRecordsPartitionResult::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
                .with_low_watermark(start)
        });
        let partitions = partitions.collect();
        let result = DeleteRecordsTopicResult::default().with_name(topic.name);
        topics.push(result.with_partitions(partitions));
    }
    DeleteRecordsResponse::default().with_topics(topics)
}

/// Deletes records from one topic, and returns the new start offset of each requested partition.
async fn delete_in(
    session: &KafkaSession,
    request: &DeleteRecordsTopic,
    deadline: Deadline,
) -> Vec<Result<Offset, Code>> {
    let topic = match check_may_change(session, Action::Delete, &request.name) {
        Ok(topic) => topic,
        Err((code, _)) => return vec![Err(code); request.partitions.len()],
    };
    // The old records of a compacted topic are current state, so Kafka spares them from programs that clear topics.
    let catalogue = session.app.control.catalogue();
    let settings = catalogue.topics.get(&topic).map(|known| &known.settings);
    if settings.is_some_and(|it| it.asks_compaction() && !it.has_retention()) {
        return vec![Err(Code::PolicyViolation); request.partitions.len()];
    }
    // No replica has the topic id 0, so the lookups below fail if the topic is unknown.
    let id = TopicId(session.app.topics.keyed_topic(topic.as_str()).map_or(0, |known| known.id));
    let lookups =
        request.partitions.iter().map(|it| resolve_delete_offset(session, &topic, id, it));
    let lookups: Vec<_> = lookups.collect();
    let found: Vec<_> = concurrently(lookups).collect().await;
    let before: BTreeMap<u32, Offset> =
        found.iter().flatten().map(|(n, at, _)| (*n, *at)).collect();
    let deleted = if before.is_empty() {
        Ok(())
    } else {
        delete_before(session, topic, id, before, deadline).await
    };
    let left = found.into_iter().map(|found| {
        let (_, _, here) = found?;
        deleted.map(|()| here.start_offset())
    });
    left.collect()
}

/// Resolves the partition, and the offset before which its records are to be deleted.
async fn resolve_delete_offset(
    session: &KafkaSession,
    topic: &TopicName,
    id: TopicId,
    request: &DeleteRecordsPartition,
) -> Result<(u32, Offset, Partition), Code> {
    let number =
        u32::try_from(request.partition_index).map_err(|_| Code::UnknownTopicOrPartition)?;
    let found = partition_by_id(&session.app.topics, topic.as_str(), id.0, number);
    let here = match found.map_err(|error| resolve_error_code(&error))? {
        LocalOrRemotePartition::Here(here) if here.leads().is_some() => here,
        _ => return Err(Code::NotLeaderOrFollower),
    };
    let end = here.read_index().await.map_err(|error| read_error_code(&error))?;
    match u64::try_from(request.offset).map(Offset) {
        Ok(offset) if offset <= end => Ok((number, offset, here)),
        Err(_) if request.offset == HIGH_WATERMARK => Ok((number, end, here)),
        _ => Err(Code::OffsetOutOfRange),
    }
}

/// Deletes records, and waits until this node has applied the change.
async fn delete_before(
    session: &KafkaSession,
    name: TopicName,
    id: TopicId,
    before: BTreeMap<u32, Offset>,
    deadline: Deadline,
) -> Result<(), Code> {
    let command = Command::DeleteRecordsById { name: name.clone(), id, before: before.clone() };
    session.change(command).await.map_err(|error| control_error_code(&error))?;
    let topics = &session.app.topics;
    let applied = async {
        for (number, at) in before {
            let is_deleted = || {
                let found = partition_by_id(topics, name.as_str(), id.0, number);
                matches!(found, Ok(LocalOrRemotePartition::Here(here)) if here.start_offset() >= at)
            };
            topics.wait_for_partition(name.as_str(), number, &is_deleted).await;
        }
    };
    let time = deadline.time_remaining().max(CATALOGUE_WAIT);
    tokio::time::timeout(time, applied).await.map_err(|_| Code::RequestTimedOut)
}

fn resolve_error_code(error: &ResolveTopicError) -> Code {
    match error {
        ResolveTopicError::Topic(error) => topic_error_code(error),
        ResolveTopicError::Unconfirmed { .. }
        | ResolveTopicError::NotCaughtUp { .. }
        | ResolveTopicError::Recreated { .. } => Code::NotLeaderOrFollower,
    }
}
