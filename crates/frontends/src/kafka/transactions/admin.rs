//! The requests with which Kafka's tools list, describe and abort transactions.

use super::code;
use crate::kafka::errors::{Code, OK};
use crate::kafka::session::KafkaSession;
use duramen_api::partition::PartitionApi;
use duramen_api::topics::LocalOrRemotePartition;
use duramen_api::transactions::{
    CoordinatorQueryScope, TransactionDescription, TransactionError, TransactionFilter,
    TransactionParticipant, TransactionPhase,
};
use duramen_cluster::peers::router::concurrently;
use duramen_cluster::refusal::Refusal;
use duramen_cluster::transactions::audit_abort;
use duramen_metadata::access::{Action, Named};
use futures_util::StreamExt;
use kafka_protocol::messages::describe_transactions_response::{self, TopicData};
use kafka_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use kafka_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ListTransactionsRequest,
    ListTransactionsResponse, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
    list_transactions_response,
};
use kafka_protocol::protocol::StrBytes;
use std::sync::atomic::{AtomicBool, Ordering};

/// The transaction states that Kafka defines but duramen's coordinator never enters.
const UNUSED_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

impl KafkaSession {
    async fn list_transactional_ids(
        &self,
        filter: TransactionFilter,
        scope: CoordinatorQueryScope,
    ) -> Result<Vec<TransactionDescription>, Code> {
        let Ok(transactions) = self.transactions() else { return Ok(Vec::new()) };
        transactions.list(filter, scope).await.map_err(|error| code(error, true))
    }

    fn may_see_transactional_id(&self, described: &TransactionDescription) -> Result<bool, Code> {
        let sees = self.auth.may_see_transactional_id(&described.id, &described.owner);
        sees.map_err(|denied| self.denied_as(&denied, Code::TransactionalIdAuthorizationFailed))
    }

    async fn describe_transaction(&self, id: &str) -> Result<TransactionDescription, Code> {
        let denied = Code::TransactionalIdAuthorizationFailed;
        let checked = self.auth.check_named(Action::Describe, Named::Transaction, id);
        checked.map_err(|reason| self.denied_as(&reason, denied))?;
        let filter = TransactionFilter { id: Some(id.into()), ..TransactionFilter::default() };
        let found = self.list_transactional_ids(filter, CoordinatorQueryScope::Here).await?.pop();
        let found = found.ok_or(Code::TransactionalIdNotFound)?;
        if self.may_see_transactional_id(&found)? { Ok(found) } else { Err(denied) }
    }

    /// Has the coordinator abort the whole transaction that a producer has open in the given partition. Writing an
    /// abort marker to only that partition would break the transaction's atomicity.
    async fn abort(&self, marker: &WritableTxnMarker, topic: &str, index: i32) -> Result<(), Code> {
        self.may_administer().map_err(|(code, _)| code)?;
        if marker.transaction_result {
            return Err(Code::InvalidRequest);
        }
        let producer_id = marker.producer_id.0;
        let phases = TransactionPhase::UNFINISHED.into();
        let filter = TransactionFilter {
            producers: vec![producer_id],
            phases,
            ..TransactionFilter::default()
        };
        let found =
            self.list_transactional_ids(filter, CoordinatorQueryScope::Cluster).await?.pop();
        let partition = u32::try_from(index).map_err(|_| Code::UnknownTopicOrPartition)?;
        let here = match self.app.topics.partition(topic, partition) {
            Ok(LocalOrRemotePartition::Here(here)) if !here.is_follower() => here,
            Ok(_) => return Err(Code::NotLeaderOrFollower),
            Err(_) => return Err(Code::UnknownTopicOrPartition),
        };
        if !here.has_open_transaction(producer_id, marker.producer_epoch) {
            return Err(Code::InvalidTxnState);
        }
        let TransactionDescription { id, transaction_number: number, .. } =
            found.ok_or(Code::InvalidTxnState)?;
        let aborted: Result<(), TransactionError> = async {
            self.transactions()?.abort(&id, Some(number), CoordinatorQueryScope::Cluster).await
        }
        .await;
        audit_abort(&self.auth, &id, aborted.err().map(Refusal::from).as_ref());
        aborted.map_err(|error| code(error, false))
    }
}

/// Lists the transactional ids that this node coordinates.
pub async fn list_transactions(
    session: &mut KafkaSession,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let phase = |name: &StrBytes| {
        TransactionPhase::ALL.into_iter().find(|entry| entry.kafka_name() == &**name)
    };
    let phases: Vec<TransactionPhase> = request.state_filters.iter().filter_map(phase).collect();
    let is_unknown =
        |name: &&StrBytes| phase(name).is_none() && !UNUSED_STATES.contains(&name.as_str());
    let unknown = request.state_filters.iter().filter(is_unknown).cloned().collect();
    let response = ListTransactionsResponse::default().with_unknown_state_filters(unknown);
    if phases.is_empty() && !request.state_filters.is_empty() {
        return response;
    }
    let producers = request.producer_id_filters.iter().map(|id| id.0).collect();
    let listed = session.list_transactional_ids(
        TransactionFilter { phases, producers, ..TransactionFilter::default() },
        CoordinatorQueryScope::Here,
    );
    let visible = listed.await.and_then(|all| {
        let mut visible = Vec::new();
        for entry in all {
            let age_ms = entry.began.map_or(0, |(_, age)| age.as_millis() as i64);
            if age_ms > request.duration_filter && session.may_see_transactional_id(&entry)? {
                let state = list_transactions_response::TransactionState::default()
                    .with_transactional_id(StrBytes::from(entry.id).into())
                    .with_producer_id(entry.producer.id.into());
                visible.push(state.with_transaction_state(entry.phase.kafka_name().into()));
            }
        }
        Ok(visible)
    });
    match visible {
        Ok(visible) => response.with_transaction_states(visible),
        Err(code) => response.with_error_code(code.code()),
    }
}

pub async fn describe_transactions(
    session: &mut KafkaSession,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut states = Vec::with_capacity(request.transactional_ids.len());
    let session = &*session;
    let is_loading = &AtomicBool::new(false);
    let mut lookups = concurrently(request.transactional_ids.into_iter().map(|id| async move {
        // Once one id has found its coordinator still loading, give the remaining ids the same error, so that the
        // request does not wait again for each of them.
        let loading = Code::CoordinatorLoadInProgress;
        let found = if is_loading.load(Ordering::Relaxed) {
            Err(loading)
        } else {
            session.describe_transaction(&id).await
        };
        is_loading.fetch_or(found.as_ref().err() == Some(&loading), Ordering::Relaxed);
        (id, found)
    }));
    while let Some((id, found)) = lookups.next().await {
        let state = describe_transactions_response::TransactionState::default();
        let state = state.with_transactional_id(id);
        states.push(match found {
            Ok(entry) => state
                .with_transaction_state(entry.phase.kafka_name().into())
                .with_transaction_timeout_ms(entry.timeout.as_millis() as i32)
                .with_transaction_start_time_ms(entry.began.map_or(-1, |(at, _)| at.0))
                .with_producer_id(entry.producer.id.into())
                .with_producer_epoch(entry.producer.epoch)
                .with_topics(topics(session, &entry.participants)),
            Err(code) => state.with_error_code(code.code()),
        });
    }
    DescribeTransactionsResponse::default().with_transaction_states(states)
}

/// Returns the participating partitions, limited to the topics that the client may see.
fn topics(session: &KafkaSession, participants: &[TransactionParticipant]) -> Vec<TopicData> {
    let partitions = participants.iter().filter_map(|entry| match entry {
        TransactionParticipant::Partition(topic, partition) => {
            Some((*topic, partition.cast_signed()))
        }
        TransactionParticipant::Group(_) => None,
    });
    let partitions: Vec<_> = partitions.collect();
    let catalogue = session.app.control.catalogue();
    let topics = partitions.chunk_by(|a, b| a.0 == b.0).filter_map(|same_topic| {
        let name = catalogue.topic_name(same_topic.first()?.0)?.as_str();
        let topic = TopicData::default().with_topic(StrBytes::from(name.to_owned()).into());
        let topic = topic.with_partitions(same_topic.iter().map(|(_, index)| *index).collect());
        session.auth.may_see_topic(name).is_ok_and(|sees| sees).then_some(topic)
    });
    topics.collect()
}

/// Handles `WriteTxnMarkers`, with which `kafka-transactions abort` aborts a transaction. The abort is attempted only
/// for the first partition in the request.
pub async fn write_markers(
    session: &mut KafkaSession,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let mut markers = Vec::new();
    let mut is_first = true;
    for marker in &request.markers {
        let mut topics = Vec::new();
        for topic in &marker.topics {
            let mut partitions = Vec::new();
            for index in &topic.partition_indexes {
                let aborted = if std::mem::take(&mut is_first) {
                    session.abort(marker, &topic.name, *index).await
                } else {
                    Err(Code::OperationNotAttempted)
                };
                let code = aborted.map_or_else(|code| code.code(), |()| OK);
                let result = WritableTxnMarkerPartitionResult::default();
                partitions.push(result.with_partition_index(*index).with_error_code(code));
            }
            let result = WritableTxnMarkerTopicResult::default().with_partitions(partitions);
            topics.push(result.with_name(topic.name.clone()));
        }
        let result = WritableTxnMarkerResult::default().with_topics(topics);
        markers.push(result.with_producer_id(marker.producer_id));
    }
    WriteTxnMarkersResponse::default().with_markers(markers)
}
