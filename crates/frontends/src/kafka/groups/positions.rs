//! Commits, fetches and deletes the committed offsets of groups.

use super::assigned::check_epoch;
use super::{GroupRequestContext, OK, membership, rejection_code, result_code};
use duramen_api::groups::{
    CommitOffsets, CommittedOffset, GroupError, GroupRequest, GroupResponse,
    POSITION_TEXT_BYTES_MAX, TopicPartition,
};
use duramen_api::transactions::TxnOffsetsRequest;
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::TopicName;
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
const NO_POSITION: CommittedOffset =
    CommittedOffset { offset: -1, leader_epoch: -1, text: String::new() };

/// Commits offsets. Each offset that the client may not commit gets its own error, and the others are stored.
pub async fn commit<C: GroupRequestContext>(
    from: &mut C,
    asked: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let generation = asked.generation_id_or_member_epoch;
    let by = membership(generation, &asked.member_id, asked.group_instance_id);
    let mut positions = Vec::new();
    let mut topics = Vec::with_capacity(asked.topics.len());
    for topic in asked.topics {
        let partitions = topic.partitions.into_iter().map(|partition| {
            let index = partition.partition_index;
            let code = match validate_offset(from, &topic.name, partition) {
                Ok(position) => {
                    positions.push(position);
                    OK
                }
                Err(code) => code.code(),
            };
            OffsetCommitResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(code)
        });
        let partitions = partitions.collect();
        let answer = OffsetCommitResponseTopic::default().with_partitions(partitions);
        topics.push(answer.with_name(topic.name));
    }
    if !positions.is_empty() {
        let commit = CommitOffsets { by: (generation >= 0).then(|| by.clone()), positions };
        let mut code = result_code(&from.ask(&asked.group_id, GroupRequest::Commit(commit)).await);
        // `ILLEGAL_GENERATION` may mean that a KIP-848 member has a stale epoch. Report that case with its own
        // error code, which lets the client stay in its consumer group.
        if code == Code::IllegalGeneration.code() && from.version() >= COMMIT_HAS_EPOCH {
            code =
                check_epoch(from, &asked.group_id, by).await.map_or_else(|no| no.code(), |()| code);
        }
        let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions.filter(|one| one.error_code == OK).for_each(|one| one.error_code = code);
    }
    OffsetCommitResponse::default().with_topics(topics)
}

/// Validates an offset to commit, and checks that the client may commit it.
pub fn validate_offset<C: GroupRequestContext>(
    from: &C,
    topic: &str,
    committed: OffsetCommitRequestPartition,
) -> Result<(TopicPartition, CommittedOffset), Code> {
    let at = readable(from, topic, committed.partition_index)?;
    from.check_partition(topic, at.partition)?;
    let text = committed.committed_metadata.unwrap_or_default();
    if text.len() > POSITION_TEXT_BYTES_MAX {
        return Err(Code::OffsetMetadataTooLarge);
    }
    let offset = committed.committed_offset;
    let leader_epoch = committed.committed_leader_epoch;
    Ok((at, CommittedOffset { offset, leader_epoch, text: text.to_string() }))
}

/// Checks that the client may read a topic, and that the name and partition index are well-formed.
fn readable<C: GroupRequestContext>(
    from: &C,
    topic: &str,
    index: i32,
) -> Result<TopicPartition, Code> {
    from.check_consume(topic)?;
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
pub async fn fetch<C: GroupRequestContext>(
    from: &mut C,
    asked: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let response = OffsetFetchResponse::default();
    if from.version() < FETCH_HAS_GROUPS {
        let topics = asked.topics.map(|topics| {
            topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
        });
        let (code, topics) =
            fetch_stable(from, &asked.group_id, topics, asked.require_stable).await;
        let topics =
            response_topics!(topics, OffsetFetchResponseTopic, OffsetFetchResponsePartition);
        return response.with_error_code(code).with_topics(topics);
    }
    let mut groups = Vec::with_capacity(asked.groups.len());
    for group in asked.groups {
        if let Some(member) = group.member_id.filter(|id| !id.is_empty() && group.member_epoch > 0)
            && let by = membership(group.member_epoch, &member, None)
            && let Err(code) = check_epoch(from, &group.group_id, by).await
        {
            let answer = OffsetFetchResponseGroup::default().with_group_id(group.group_id);
            groups.push(answer.with_error_code(code.code()));
            continue;
        }
        let topics = group.topics.map(|topics| {
            topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
        });
        let (code, topics) =
            fetch_stable(from, &group.group_id, topics, asked.require_stable).await;
        let topics =
            response_topics!(topics, OffsetFetchResponseTopics, OffsetFetchResponsePartitions);
        let answer = OffsetFetchResponseGroup::default().with_group_id(group.group_id);
        groups.push(answer.with_error_code(code).with_topics(topics));
    }
    response.with_groups(groups)
}

/// Fetches committed offsets like [`fetch_group`]. If `is_stable` is set, a partition gets a retriable error while an
/// unfinished transaction has an offset pending for it.
///
/// The pending offsets are queried before the committed ones, so that a transaction that ends between the two queries
/// is not missed.
async fn fetch_stable<C: GroupRequestContext>(
    from: &mut C,
    group: &str,
    topics: Option<Vec<(Name, Vec<i32>)>>,
    is_stable: bool,
) -> (i16, Vec<TopicCommittedOffsets>) {
    if !is_stable || is_injected(InjectedBug::IgnoreRequireStable) {
        return fetch_group(from, group, topics).await;
    }
    let asked = from.groups().ask_transactional(group, TxnOffsetsRequest::Pending, from.asker());
    let pending = match asked.await {
        Ok(pending) => pending,
        Err(error) => return (super::code(&error).code(), Vec::new()),
    };
    let pending: BTreeSet<_> =
        pending.iter().map(|at| (at.topic.as_str(), at.partition.cast_signed())).collect();
    let (code, mut topics) = fetch_group(from, group, topics).await;
    for (name, partitions) in &mut topics {
        for (index, code, position) in partitions {
            if *code == OK && pending.contains(&(name.as_str(), *index)) {
                *code = Code::UnstableOffsetCommit.code();
                *position = NO_POSITION;
            }
        }
    }
    (code, topics)
}

/// Fetches one group's committed offsets for the given topics, or for all topics.
async fn fetch_group<C: GroupRequestContext>(
    from: &mut C,
    group: &str,
    topics: Option<Vec<(Name, Vec<i32>)>>,
) -> (i16, Vec<TopicCommittedOffsets>) {
    let Some(topics) = topics else {
        let found = extract_offsets(from.ask(group, GroupRequest::Fetch(None)).await);
        let shown = found.and_then(|found| by_topic(from, found));
        return shown.map_or_else(|code| (code.code(), Vec::new()), |shown| (OK, shown));
    };
    let checked = topics.into_iter().map(|(name, indexes)| {
        let partitions = indexes.into_iter().map(|index| (index, readable(from, &name, index)));
        let partitions: Vec<_> = partitions.collect();
        (name, partitions)
    });
    let checked: Vec<_> = checked.collect();
    let all = checked.iter().flat_map(|(_, partitions)| partitions).map(|(_, at)| at.clone());
    let (some, codes): (Vec<_>, Vec<_>) = all.partition(Result::is_ok);
    let undecided = codes.into_iter().filter_map(Result::err).find(|code| is_undecided(*code));
    let request = GroupRequest::Fetch(Some(some.into_iter().flatten().collect()));
    let found = match undecided {
        Some(code) => Err(code),
        None => extract_offsets(from.ask(group, request).await),
    };
    let (code, found) = found.map_or_else(|code| (code.code(), BTreeMap::new()), |all| (OK, all));
    if code != OK && from.version() >= FETCH_HAS_ERROR {
        return (code, Vec::new());
    }
    let topics = checked.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(index, at)| match at {
            Ok(at) => (index, code, found.get(&at).cloned().unwrap_or(NO_POSITION)),
            Err(code) => (index, code.code(), NO_POSITION),
        });
        (name, partitions.collect())
    });
    (OK, topics.collect())
}

/// Extracts the committed offsets from the group coordinator's response.
fn extract_offsets(
    answer: Result<GroupResponse, GroupError>,
) -> Result<BTreeMap<TopicPartition, CommittedOffset>, Code> {
    let Ok(GroupResponse::Positions(found)) = answer else { return Err(rejection_code(&answer)) };
    Ok(found.into_iter().filter_map(|(at, position)| Some((at, position?))).collect())
}

/// Groups committed offsets by topic, omitting topics that the client may not consume.
fn by_topic<C: GroupRequestContext>(
    from: &C,
    found: BTreeMap<TopicPartition, CommittedOffset>,
) -> Result<Vec<TopicCommittedOffsets>, Code> {
    let mut topics: BTreeMap<TopicName, Vec<_>> = BTreeMap::new();
    for (TopicPartition { topic, partition }, position) in found {
        topics.entry(topic).or_default().push((partition as i32, OK, position));
    }
    let mut shown = Vec::new();
    for (topic, partitions) in topics {
        if from.may_consume(Some(topic.as_str()))? {
            shown.push((Name(StrBytes::from(String::from(topic))), partitions));
        }
    }
    Ok(shown)
}

/// Deletes committed offsets, except for topics that members of the group subscribe to.
pub async fn delete_committed_offsets<C: GroupRequestContext>(
    from: &mut C,
    asked: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let response = OffsetDeleteResponse::default();
    let mut deleted = Vec::new();
    let mut topics = Vec::with_capacity(asked.topics.len());
    for topic in asked.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for index in topic.partitions.iter().map(|partition| partition.partition_index) {
            let code = match readable(from, &topic.name, index).map(|at| deleted.push(at)) {
                Ok(()) => OK,
                Err(code) if is_undecided(code) => return response.with_error_code(code.code()),
                Err(code) => code.code(),
            };
            let partition = OffsetDeleteResponsePartition::default().with_partition_index(index);
            partitions.push(partition.with_error_code(code));
        }
        let answer = OffsetDeleteResponseTopic::default().with_partitions(partitions);
        topics.push(answer.with_name(topic.name));
    }
    let kept = match from.ask(&asked.group_id, GroupRequest::DeletePositions(deleted)).await {
        Ok(GroupResponse::Kept(kept)) => kept,
        answer => return response.with_error_code(rejection_code(&answer).code()),
    };
    let read = topics.iter_mut().filter(|topic| kept.contains(topic.name.as_str()));
    for one in read.flat_map(|topic| &mut topic.partitions).filter(|one| one.error_code == OK) {
        one.error_code = Code::GroupSubscribedToTopic.code();
    }
    response.with_topics(topics)
}
