//! Commits, fetches and deletes the committed offsets of groups.

use super::consumer_protocol::check_epoch;
use super::{GroupClientConnection, OK, membership, rejection_code, result_code};
use duramen_api::groups::{
    CommitGroupOffsetsRequest, CommittedOffset, GroupError, GroupRequest, GroupResponse,
    POSITION_TEXT_BYTES_MAX, TopicPartition,
};
use duramen_api::transactions::TxnOffsetsRequest;
use duramen_cluster::peers::router::concurrently;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::TopicName;
use futures_util::StreamExt;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse, TopicName as Name,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};

/// The first version of `OffsetFetch` in which an error applies to the whole response rather than to each partition.
const FETCH_HAS_ERROR: i16 = 2;
/// The first version of `OffsetFetch` that can fetch the offsets of several groups at once.
const FETCH_HAS_GROUPS: i16 = 8;
/// The first version of `OffsetCommit` that may come from a member with a member epoch (KIP-848).
const COMMIT_HAS_EPOCH: i16 = 9;
/// The value that tells clients that there is no committed offset.
const NO_COMMITTED_OFFSET: CommittedOffset =
    CommittedOffset { offset: -1, leader_epoch: -1, text: String::new() };

/// Handles `OffsetCommit`. Each offset that the client may not commit gets its own error, and the others are stored.
pub async fn commit<C: GroupClientConnection>(
    session: &mut C,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let generation = request.generation_id_or_member_epoch;
    let by = membership(generation, &request.member_id, request.group_instance_id);
    let mut offsets = Vec::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let partitions = topic.partitions.into_iter().map(|partition| {
            let index = partition.partition_index;
            let code = match validate_offset(session, &topic.name, partition) {
                Ok(committed_offset) => {
                    offsets.push(committed_offset);
                    OK
                }
                Err(code) => code.code(),
            };
            OffsetCommitResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(code)
        });
        let partitions = partitions.collect();
        let response = OffsetCommitResponseTopic::default().with_partitions(partitions);
        topics.push(response.with_name(topic.name));
    }
    if !offsets.is_empty() {
        let commit =
            CommitGroupOffsetsRequest { by: (generation >= 0).then(|| by.clone()), offsets };
        let response = session.send_request(&request.group_id, GroupRequest::Commit(commit)).await;
        if let Ok(GroupResponse::Reset(changes)) = &response {
            session.audit_reset(&request.group_id, changes);
        }
        let mut code = result_code(&response);
        // `ILLEGAL_GENERATION` may mean that a KIP-848 member has a stale epoch. Report that case with its own
        // error code, which lets the client stay in its consumer group.
        if code == Code::IllegalGeneration.code() && session.version() >= COMMIT_HAS_EPOCH {
            code = check_epoch(session, &request.group_id, by)
                .await
                .map_or_else(|error| error.code(), |()| code);
        }
        let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions.filter(|entry| entry.error_code == OK).for_each(|entry| entry.error_code = code);
    }
    OffsetCommitResponse::default().with_topics(topics)
}

/// Validates an offset to commit, and checks that the client may commit it.
pub fn validate_offset<C: GroupClientConnection>(
    session: &C,
    topic: &str,
    committed: OffsetCommitRequestPartition,
) -> Result<(TopicPartition, CommittedOffset), Code> {
    let at = readable(session, topic, committed.partition_index)?;
    session.check_partition(topic, at.partition)?;
    let text = committed.committed_metadata.unwrap_or_default();
    if text.len() > POSITION_TEXT_BYTES_MAX {
        return Err(Code::OffsetMetadataTooLarge);
    }
    let offset = committed.committed_offset;
    let leader_epoch = committed.committed_leader_epoch;
    Ok((at, CommittedOffset { offset, leader_epoch, text: text.to_string() }))
}

/// Checks that the client may read a topic, and that the name and partition index are well-formed.
fn readable<C: GroupClientConnection>(
    session: &C,
    topic: &str,
    index: i32,
) -> Result<TopicPartition, Code> {
    session.check_consume(topic)?;
    let unknown = Code::UnknownTopicOrPartition;
    let topic = TopicName::new(topic).map_err(|_| unknown)?;
    Ok(TopicPartition { topic, partition: u32::try_from(index).map_err(|_| unknown)? })
}

/// Returns whether the error code means that this node cannot authorize the request yet. Clients only retry if such a
/// code is reported for the whole group.
fn is_undecided(code: Code) -> bool {
    matches!(code, Code::CoordinatorLoadInProgress | Code::NotCoordinator)
}

/// A topic with the index, error code and committed offset of each partition.
type TopicCommittedOffsets = (Name, Vec<(i32, i16, CommittedOffset)>);

/// Builds the topics of a response. It is a macro because `kafka-protocol` has distinct types for the two response
/// layouts.
macro_rules! response_topics {
    ($topics:expr, $Topic:ident, $Partition:ident) => {{
        let topics = $topics.into_iter().map(|(name, partitions)| {
            let partitions = partitions.into_iter().map(|(index, code, position)| {
                $Partition::default()
                    .with_partition_index(index)
                    .with_error_code(code)
                    .with_committed_offset(position.offset)
                    .with_committed_leader_epoch(position.leader_epoch)
                    .with_metadata(Some(position.text.into()))
            });
            $Topic::default().with_name(name).with_partitions(partitions.collect())
        });
        topics.collect()
    }};
}

/// Fetches committed offsets.
pub async fn fetch<C: GroupClientConnection>(
    session: &mut C,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let response = OffsetFetchResponse::default();
    if session.version() < FETCH_HAS_GROUPS {
        let topics = request.topics.map(|topics| {
            topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
        });
        let (code, topics) =
            fetch_stable(session, &request.group_id, topics, request.require_stable).await;
        let topics =
            response_topics!(topics, OffsetFetchResponseTopic, OffsetFetchResponsePartition);
        return response.with_error_code(code).with_topics(topics);
    }
    let session = &*session;
    let groups = request.groups.into_iter().map(|group| async move {
        if let Some(member) = group.member_id.filter(|id| !id.is_empty() && group.member_epoch > 0)
            && let by = membership(group.member_epoch, &member, None)
            && let Err(code) = check_epoch(session, &group.group_id, by).await
        {
            let reply = OffsetFetchResponseGroup::default().with_group_id(group.group_id);
            return reply.with_error_code(code.code());
        }
        let topics = group.topics.map(|topics| {
            topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
        });
        let (code, topics) =
            fetch_stable(session, &group.group_id, topics, request.require_stable).await;
        let topics =
            response_topics!(topics, OffsetFetchResponseTopics, OffsetFetchResponsePartitions);
        let reply = OffsetFetchResponseGroup::default().with_group_id(group.group_id);
        reply.with_error_code(code).with_topics(topics)
    });
    response.with_groups(concurrently(groups).collect().await)
}

/// Fetches committed offsets like [`fetch_group`]. If `is_stable` is set, a partition gets a retriable error while an
/// unfinished transaction has an offset pending for it.
///
/// The pending offsets are queried before the committed ones, so that a transaction that ends between the two queries
/// is not missed.
async fn fetch_stable<C: GroupClientConnection>(
    session: &C,
    group: &str,
    topics: Option<Vec<(Name, Vec<i32>)>>,
    is_stable: bool,
) -> (i16, Vec<TopicCommittedOffsets>) {
    if !is_stable || is_injected(InjectedBug::IgnoreRequireStable) {
        return fetch_group(session, group, topics).await;
    }
    let request = session.groups().send_txn_offsets_request(
        group,
        TxnOffsetsRequest::Pending,
        session.caller_permissions(),
    );
    let pending = match request.await {
        Ok(pending) => pending,
        Err(error) => return (super::code(&error).code(), Vec::new()),
    };
    let pending: BTreeSet<_> =
        pending.iter().map(|at| (at.topic.as_str(), at.partition.cast_signed())).collect();
    let (code, mut topics) = fetch_group(session, group, topics).await;
    for (name, partitions) in &mut topics {
        for (index, code, committed_offset) in partitions {
            if *code == OK && pending.contains(&(name.as_str(), *index)) {
                *code = Code::UnstableOffsetCommit.code();
                *committed_offset = NO_COMMITTED_OFFSET;
            }
        }
    }
    (code, topics)
}

/// Fetches one group's committed offsets for the given topics, or for all topics.
async fn fetch_group<C: GroupClientConnection>(
    session: &C,
    group: &str,
    topics: Option<Vec<(Name, Vec<i32>)>>,
) -> (i16, Vec<TopicCommittedOffsets>) {
    let Some(topics) = topics else {
        let found = extract_offsets(session.send_request(group, GroupRequest::Fetch(None)).await);
        let visible = found.and_then(|found| by_topic(session, found));
        return visible.map_or_else(|code| (code.code(), Vec::new()), |visible| (OK, visible));
    };
    let checked = topics.into_iter().map(|(name, indexes)| {
        let partitions = indexes.into_iter().map(|index| (index, readable(session, &name, index)));
        let partitions: Vec<_> = partitions.collect();
        (name, partitions)
    });
    let checked: Vec<_> = checked.collect();
    let all = checked.iter().flat_map(|(_, partitions)| partitions).map(|(_, at)| at.clone());
    let (valid, codes): (Vec<_>, Vec<_>) = all.partition(Result::is_ok);
    let undecided = codes.into_iter().filter_map(Result::err).find(|code| is_undecided(*code));
    let request = GroupRequest::Fetch(Some(valid.into_iter().flatten().collect()));
    let found = match undecided {
        Some(code) => Err(code),
        None => extract_offsets(session.send_request(group, request).await),
    };
    let (code, found) = found.map_or_else(|code| (code.code(), BTreeMap::new()), |all| (OK, all));
    if code != OK && session.version() >= FETCH_HAS_ERROR {
        return (code, Vec::new());
    }
    let topics = checked.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(index, at)| match at {
            Ok(at) => (index, code, found.get(&at).cloned().unwrap_or(NO_COMMITTED_OFFSET)),
            Err(code) => (index, code.code(), NO_COMMITTED_OFFSET),
        });
        (name, partitions.collect())
    });
    (OK, topics.collect())
}

/// Extracts the committed offsets from the group coordinator's response.
fn extract_offsets(
    response: Result<GroupResponse, GroupError>,
) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Code> {
    let Ok(GroupResponse::Positions(found)) = response else {
        return Err(rejection_code(&response));
    };
    Ok(found
        .into_iter()
        .filter_map(|(at, committed_offset)| Some((at, committed_offset?)))
        .collect())
}

/// Groups committed offsets by topic, omitting topics that the client may not consume.
fn by_topic<C: GroupClientConnection>(
    session: &C,
    found: BTreeMap<TopicPartition, CommittedOffset>,
) -> Result<Vec<TopicCommittedOffsets>, Code> {
    let mut topics: BTreeMap<TopicName, Vec<_>> = BTreeMap::new();
    for (TopicPartition { topic, partition }, committed_offset) in found {
        topics.entry(topic).or_default().push((partition as i32, OK, committed_offset));
    }
    let mut visible = Vec::new();
    for (topic, partitions) in topics {
        if session.may_consume(Some(topic.as_str()))? {
            visible.push((Name(StrBytes::from(String::from(topic))), partitions));
        }
    }
    Ok(visible)
}

/// Deletes committed offsets, except for topics that members of the group subscribe to.
pub async fn delete_committed_offsets<C: GroupClientConnection>(
    session: &mut C,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let response = OffsetDeleteResponse::default();
    let mut deleted = Vec::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for index in topic.partitions.iter().map(|partition| partition.partition_index) {
            let code = match readable(session, &topic.name, index).map(|at| deleted.push(at)) {
                Ok(()) => OK,
                Err(code) if is_undecided(code) => return response.with_error_code(code.code()),
                Err(code) => code.code(),
            };
            let partition = OffsetDeleteResponsePartition::default().with_partition_index(index);
            partitions.push(partition.with_error_code(code));
        }
        let reply = OffsetDeleteResponseTopic::default().with_partitions(partitions);
        topics.push(reply.with_name(topic.name));
    }
    let kept =
        match session.send_request(&request.group_id, GroupRequest::DeletePositions(deleted)).await
        {
            Ok(GroupResponse::Kept(kept)) => kept,
            reply => return response.with_error_code(rejection_code(&reply).code()),
        };
    let read = topics.iter_mut().filter(|topic| kept.contains(topic.name.as_str()));
    for entry in read.flat_map(|topic| &mut topic.partitions).filter(|entry| entry.error_code == OK)
    {
        entry.error_code = Code::GroupSubscribedToTopic.code();
    }
    response.with_topics(topics)
}
