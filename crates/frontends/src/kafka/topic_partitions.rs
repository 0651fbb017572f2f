//! Handles `DescribeTopicPartitions`, a paginated form of the topic data in `Metadata`.

use crate::kafka::fields::FatalRequestError;
use crate::kafka::metadata;
use crate::kafka::session::KafkaSession;
use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition as Partition,
    DescribeTopicPartitionsResponseTopic as Topic,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, MetadataRequest,
};
use std::collections::BTreeSet;

/// The maximum number of partitions in one response.
pub const PARTITIONS_MAX: usize = 2_000;

/// Returns one page of descriptions of the requested topics, or of all topics if the request names none. Topics are
/// sorted by name, and the page starts at the request's cursor.
///
/// # Errors
/// Returns the errors of [`metadata::handle_metadata`].
pub async fn describe_topic_partitions(
    session: &mut KafkaSession,
    args: DescribeTopicPartitionsRequest,
) -> Result<DescribeTopicPartitionsResponse, FatalRequestError> {
    let names: BTreeSet<_> = args.topics.into_iter().map(|topic| topic.name).collect();
    let named = (!names.is_empty()).then(|| {
        let named = names.into_iter();
        named.map(|name| MetadataRequestTopic::default().with_name(Some(name))).collect()
    });
    let request = MetadataRequest::default()
        .with_topics(named)
        .with_include_topic_authorized_operations(true);
    let found =
        metadata::handle_metadata(session, request.with_allow_auto_topic_creation(false)).await?;
    let from = args.cursor.unwrap_or_default();
    let mut room = (args.response_partition_limit.max(1) as usize).min(PARTITIONS_MAX);
    let mut response = DescribeTopicPartitionsResponse::default().with_next_cursor(None);
    for topic in found.topics {
        let name = topic.name.unwrap_or_default();
        let mut partitions = topic.partitions;
        if name < from.topic_name {
            continue;
        }
        if name == from.topic_name {
            partitions.retain(|partition| partition.partition_index >= from.partition_index);
        }
        response.next_cursor = partitions.get(room).map(|next| {
            let cursor = Cursor::default().with_topic_name(name.clone());
            cursor.with_partition_index(next.partition_index)
        });
        partitions.truncate(room);
        room -= partitions.len();
        if !partitions.is_empty() || response.next_cursor.is_none() {
            response.topics.push(
                Topic::default()
                    .with_error_code(topic.error_code)
                    .with_name(Some(name))
                    .with_topic_id(topic.topic_id)
                    .with_is_internal(topic.is_internal)
                    .with_topic_authorized_operations(topic.topic_authorized_operations)
                    .with_partitions(partitions.into_iter().map(described).collect()),
            );
        }
        if response.next_cursor.is_some() {
            break;
        }
    }
    Ok(response)
}

fn described(partition: MetadataResponsePartition) -> Partition {
    Partition::default()
        .with_error_code(partition.error_code)
        .with_partition_index(partition.partition_index)
        .with_leader_id(partition.leader_id)
        .with_leader_epoch(partition.leader_epoch)
        .with_replica_nodes(partition.replica_nodes)
        .with_isr_nodes(partition.isr_nodes)
        .with_offline_replicas(partition.offline_replicas)
        // Send empty lists, because the Java client fails if these fields are null.
        .with_eligible_leader_replicas(Some(Vec::new()))
        .with_last_known_elr(Some(Vec::new()))
}
