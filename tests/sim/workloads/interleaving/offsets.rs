//! Commits, deletes and checks the offsets of groups, outside transactions.

use super::model::{GroupModel, LogModel};
use crate::kafka::{Answered, Client, Target, group_id, topic_name};
use crate::workloads::{ensure, report};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::*;

pub fn metadata_of(group: &str) -> String {
    format!("by {group}")
}

pub async fn commit(client: &mut Client, group: &str, log: &LogModel, offset: i64) -> Answered {
    let partition = offset_commit_request::OffsetCommitRequestPartition::default()
        .with_partition_index(log.partition as i32)
        .with_committed_offset(offset)
        .with_committed_metadata(Some(metadata_of(group).into()));
    let topic = offset_commit_request::OffsetCommitRequestTopic::default()
        .with_name(topic_name(log.topic))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(group_id(group))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    let target = Target::Group(group.into());
    client.ask(&target, (9, request), |it| it.topics[0].partitions[0].error_code).await.map(drop)
}

pub async fn delete(client: &mut Client, group: &str, log: &LogModel) -> Answered {
    let partition = offset_delete_request::OffsetDeleteRequestPartition::default()
        .with_partition_index(log.partition as i32);
    let topic = offset_delete_request::OffsetDeleteRequestTopic::default()
        .with_name(topic_name(log.topic))
        .with_partitions(vec![partition]);
    let request =
        OffsetDeleteRequest::default().with_group_id(group_id(group)).with_topics(vec![topic]);
    let code_of = |it: &OffsetDeleteResponse| match it.error_code {
        0 => it.topics[0].partitions[0].error_code,
        code => code,
    };
    unless_group_is_gone(client.ask(&Target::Group(group.into()), (0, request), code_of).await)
}

pub async fn delete_group(client: &mut Client, group: &str) -> Answered {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![group_id(group)]);
    let target = Target::Group(group.into());
    unless_group_is_gone(client.ask(&target, (2, request), |it| it.results[0].error_code).await)
}

fn unless_group_is_gone<T>(deleted: Answered<T>) -> Answered {
    match deleted {
        Ok(_) | Err(Code::GroupIdNotFound) => Ok(()),
        Err(code) => Err(code),
    }
}

/// Compares the group's offset for the log with this index.
pub async fn check(
    client: &mut Client,
    group: &GroupModel,
    index: usize,
    log: &LogModel,
    requires_stable: bool,
) {
    let expected = match group.committed[index] {
        _ if requires_stable && group.pending[index].is_some() => Err(Code::UnstableOffsetCommit),
        Some(offset) => Ok((offset, metadata_of(&group.name))),
        None => Ok((-1, String::new())),
    };
    let found = client.position(&group.name, (log.topic, log.partition), requires_stable).await;
    report(ensure(found == expected, "a group has exactly its committed offsets", || {
        format!("{} has {found:?} in {}, not {expected:?}", group.name, log.topic)
    }));
}
