//! Requests that commit, fetch and delete a group's offsets in several partitions.

use super::history::Assignment;
use super::{PARTITIONS, TOPIC};
use crate::kafka::{Answered, Client, Target, group_id, topic_name};
use crate::workloads::{ensure, report};
use kafka_protocol::messages::*;

/// The identity of a client that is no member.
pub fn outsider() -> Assignment {
    Assignment { epoch: -1, ..Assignment::default() }
}

/// Long enough for a commit of two partitions to fill a round whose size is shrunk.
fn metadata_of(offset: i64) -> String {
    format!("at {offset:064}")
}

/// Commits an offset for each listed partition, with the member id and epoch of `sender`.
pub async fn commit(
    client: &mut Client,
    group: &str,
    sender: &Assignment,
    offsets: &[(usize, i64)],
) -> Answered {
    let partitions = offsets.iter().map(|&(partition, offset)| {
        offset_commit_request::OffsetCommitRequestPartition::default()
            .with_partition_index(partition as i32)
            .with_committed_offset(offset)
            .with_committed_metadata(Some(metadata_of(offset).into()))
    });
    let topic = offset_commit_request::OffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(partitions.collect());
    let request = OffsetCommitRequest::default()
        .with_group_id(group_id(group))
        .with_generation_id_or_member_epoch(sender.epoch)
        .with_member_id(sender.member.clone().into())
        .with_group_instance_id(sender.instance.clone().map(Into::into))
        .with_topics(vec![topic]);
    let code_of = |it: &OffsetCommitResponse| {
        first_error(0, it.topics[0].partitions.iter().map(|partition| partition.error_code))
    };
    client.ask(&Target::Group(group.into()), (9, request), code_of).await.map(drop)
}

/// Returns the committed offset of each partition, or -1 where the group has none.
pub async fn fetch(client: &mut Client, group: &str) -> [i64; PARTITIONS] {
    let topic = offset_fetch_request::OffsetFetchRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partition_indexes((0..PARTITIONS as i32).collect());
    let request =
        OffsetFetchRequest::default().with_group_id(group_id(group)).with_topics(Some(vec![topic]));
    let code_of = |it: &OffsetFetchResponse| {
        let partitions = it.topics.iter().flat_map(|topic| &topic.partitions);
        first_error(it.error_code, partitions.map(|partition| partition.error_code))
    };
    let response = client.ask(&Target::Group(group.into()), (7, request), code_of).await;
    let mut offsets = [-1; PARTITIONS];
    for found in &response.expect("offsets can be fetched").topics[0].partitions {
        let offset = found.committed_offset;
        offsets[found.partition_index as usize] = offset;
        let is_intact = found.metadata.as_deref() == Some(metadata_of(offset).as_str());
        report(ensure(offset == -1 || is_intact, "an offset keeps its metadata", || {
            format!("{group} has {found:?}")
        }));
    }
    offsets
}

pub async fn delete(client: &mut Client, group: &str, partition: usize) -> Answered {
    let partition = offset_delete_request::OffsetDeleteRequestPartition::default()
        .with_partition_index(partition as i32);
    let topic = offset_delete_request::OffsetDeleteRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(vec![partition]);
    let request =
        OffsetDeleteRequest::default().with_group_id(group_id(group)).with_topics(vec![topic]);
    let code_of = |it: &OffsetDeleteResponse| {
        let partitions = it.topics.iter().flat_map(|topic| &topic.partitions);
        first_error(it.error_code, partitions.map(|partition| partition.error_code))
    };
    client.ask(&Target::Group(group.into()), (0, request), code_of).await.map(drop)
}

pub async fn delete_group(client: &mut Client, group: &str) -> Answered {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![group_id(group)]);
    let target = Target::Group(group.into());
    client.ask(&target, (2, request), |it| it.results[0].error_code).await.map(drop)
}

fn first_error(of_request: i16, of_partitions: impl Iterator<Item = i16>) -> i16 {
    std::iter::once(of_request).chain(of_partitions).find(|code| *code != 0).unwrap_or(0)
}
