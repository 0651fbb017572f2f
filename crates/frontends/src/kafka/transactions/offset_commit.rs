//! Handles `TxnOffsetCommit`, whose offsets take effect when their transaction commits.

use crate::kafka::errors::{Code, OK};
use crate::kafka::groups::{self, GroupClientConnection};
use crate::kafka::session::KafkaSession;
use duramen_api::groups::{
    CommitGroupOffsetsRequest, CommittedOffset, GroupMemberIdentity, TopicPartition,
};
use duramen_api::transactions::{AddTxnParticipantsRequest, ProducerIdAndEpoch, TxnOffsetsRequest};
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
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let may_use = session.requester(&request.transactional_id).map(drop);
    let mut offsets = Vec::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let partitions = topic.partitions.iter().map(|sent| {
            let plain = OffsetCommitRequestPartition::default()
                .with_partition_index(sent.partition_index)
                .with_committed_offset(sent.committed_offset)
                .with_committed_leader_epoch(sent.committed_leader_epoch)
                .with_committed_metadata(sent.committed_metadata.clone());
            let committed_offset =
                may_use.and_then(|()| groups::validate_offset(session, &topic.name, plain));
            let code = committed_offset
                .map(|entry| offsets.push(entry))
                .map_or_else(|error| error.code(), |()| OK);
            let response = TxnOffsetCommitResponsePartition::default();
            response.with_partition_index(sent.partition_index).with_error_code(code)
        });
        let response =
            TxnOffsetCommitResponseTopic::default().with_partitions(partitions.collect());
        topics.push(response.with_name(topic.name.clone()));
    }
    if !offsets.is_empty()
        && let Err(code) = store(session, &request, offsets).await
    {
        let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions
            .filter(|entry| entry.error_code == OK)
            .for_each(|entry| entry.error_code = code.code());
    }
    TxnOffsetCommitResponse::default().with_topics(topics)
}

async fn store(
    session: &mut KafkaSession,
    args: &TxnOffsetCommitRequest,
    offsets: Vec<(TopicPartition, CommittedOffset)>,
) -> Result<(), Code> {
    let producer = ProducerIdAndEpoch { id: args.producer_id.0, epoch: args.producer_epoch };
    let participants = vec![session.group_participant(&args.group_id)?];
    let enlist =
        AddTxnParticipantsRequest { producer, participants, adds: session.version >= ADDS_GROUP };
    let enlisted = session.enlist(&args.transactional_id, enlist).await;
    let number = enlisted.map_err(|(code, _)| match code {
        Code::NotEnoughReplicas => Code::CoordinatorLoadInProgress,
        code => code,
    })?;
    let by = GroupMemberIdentity {
        generation: args.generation_id_or_member_epoch,
        member: args.member_id.to_string(),
        instance: args.group_instance_id.as_ref().map(ToString::to_string),
    };
    let names_member = by.generation >= 0 || !by.member.is_empty() || by.instance.is_some();
    let request = TxnOffsetsRequest::Commit {
        producer_id: producer.id,
        transaction_number: number.ok_or(Code::UnknownServerError)?,
        commit: CommitGroupOffsetsRequest { by: names_member.then_some(by), offsets },
    };
    let stored = session.groups().send_txn_offsets_request(
        &args.group_id,
        request,
        session.caller_permissions(),
    );
    stored.await.map(drop).map_err(|error| groups::code(&error))
}
