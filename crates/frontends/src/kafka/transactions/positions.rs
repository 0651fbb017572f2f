//! Handles `TxnOffsetCommit`, whose offsets take effect when their transaction commits.

use crate::kafka::errors::{Code, OK};
use crate::kafka::groups::{self, GroupRequestContext};
use crate::kafka::session::KafkaSession;
use duramen_api::groups::{CommitOffsets, CommittedOffset, GroupMemberIdentity, TopicPartition};
use duramen_api::transactions::{EnlistParticipants, ProducerIdAndEpoch, TxnOffsetsRequest};
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};

/// The first version of `TxnOffsetCommit` that implicitly adds its group to the transaction.
const ADDS_GROUP: i16 = 5;

/// Commits offsets in a transaction. Each offset that the client may not commit gets its own error, and the others are
/// stored.
pub async fn commit_offsets(
    session: &mut KafkaSession,
    asked: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let may_use = session.requester(&asked.transactional_id).map(drop);
    let mut positions = Vec::new();
    let mut topics = Vec::with_capacity(asked.topics.len());
    for topic in &asked.topics {
        let partitions = topic.partitions.iter().map(|sent| {
            let plain = OffsetCommitRequestPartition::default()
                .with_partition_index(sent.partition_index)
                .with_committed_offset(sent.committed_offset)
                .with_committed_leader_epoch(sent.committed_leader_epoch)
                .with_committed_metadata(sent.committed_metadata.clone());
            let position =
                may_use.and_then(|()| groups::validate_offset(session, &topic.name, plain));
            let code = position.map(|one| positions.push(one)).map_or_else(|no| no.code(), |()| OK);
            let answer = TxnOffsetCommitResponsePartition::default();
            answer.with_partition_index(sent.partition_index).with_error_code(code)
        });
        let answer = TxnOffsetCommitResponseTopic::default().with_partitions(partitions.collect());
        topics.push(answer.with_name(topic.name.clone()));
    }
    if !positions.is_empty()
        && let Err(code) = store(session, &asked, positions).await
    {
        let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions.filter(|one| one.error_code == OK).for_each(|one| one.error_code = code.code());
    }
    TxnOffsetCommitResponse::default().with_topics(topics)
}

async fn store(
    session: &mut KafkaSession,
    asked: &TxnOffsetCommitRequest,
    positions: Vec<(TopicPartition, CommittedOffset)>,
) -> Result<(), Code> {
    let producer = ProducerIdAndEpoch { id: asked.producer_id.0, epoch: asked.producer_epoch };
    let participants = vec![session.group_participant(&asked.group_id)?];
    let enlist = EnlistParticipants { producer, participants, adds: session.version >= ADDS_GROUP };
    let enlisted = session.enlist(&asked.transactional_id, enlist).await;
    let number = enlisted.map_err(|(code, _)| match code {
        Code::NotEnoughReplicas => Code::CoordinatorLoadInProgress,
        code => code,
    })?;
    let by = GroupMemberIdentity {
        generation: asked.generation_id,
        member: asked.member_id.to_string(),
        instance: asked.group_instance_id.as_ref().map(ToString::to_string),
    };
    let names_member = by.generation >= 0 || !by.member.is_empty() || by.instance.is_some();
    let request = TxnOffsetsRequest::Commit {
        producer_id: producer.id,
        number: number.ok_or(Code::UnknownServerError)?,
        commit: CommitOffsets { by: names_member.then_some(by), positions },
    };
    let stored = session.groups().ask_transactional(&asked.group_id, request, session.asker());
    stored.await.map(drop).map_err(|error| groups::code(&error))
}
