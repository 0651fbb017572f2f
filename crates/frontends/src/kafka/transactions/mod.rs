//! Handles `FindCoordinator`, and the requests that producers send to their transaction coordinator.
//!
//! Newer clients (KIP-890) send no `AddPartitionsToTxn` and `AddOffsetsToTxn`, and get a new epoch with each `EndTxn`.
//! The node tells newer and older clients apart by the version of each request.

mod admin;
mod batches;
mod late_end_txn;
mod offset_commit;

pub use admin::{describe_transactions, list_transactions, write_markers};
pub use batches::transactional_producer;
pub use late_end_txn::{ApiVersionsResponseTimestamp, StaleEndTxnDetector};
pub use offset_commit::commit_offsets;

use super::errors::{Code, OK, topic_error_code};
use super::groups::{self, GroupClientConnection};
use super::session::{KafkaSession, SharedKafkaFrontendState};
use duramen_api::transactions::{
    AddTxnParticipantsRequest, EndTransactionRequest, EndTxnFencingMode, ProducerIdAndEpoch,
    TransactionClientIdentity, TransactionError, TransactionParticipant, TransactionRequest,
    TransactionsApi, TxnCoordinatorResponse,
};
use duramen_metadata::access::{Action, Denied, Named};
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse, FindCoordinatorRequest,
    FindCoordinatorResponse, InitProducerIdRequest, InitProducerIdResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::HashMap;
use std::slice::from_ref;
use std::time::Duration;

/// The `FindCoordinator` key type of a transactional id.
const TRANSACTION_KEY_TYPE: i8 = 1;
/// The first version of `InitProducerId` whose clients understand the error `PRODUCER_FENCED`.
const INIT_KNOWS_FENCED: i16 = 4;
/// The first version of `AddPartitionsToTxn`, `AddOffsetsToTxn` and `EndTxn` whose clients understand
/// `PRODUCER_FENCED`.
const KNOWS_FENCED: i16 = 2;
/// The first version of `EndTxn` that raises the producer's epoch.
const END_RAISES_EPOCH: i16 = 5;
/// The maximum number of transactional producers that a connection remembers. When the limit is exceeded, all are
/// forgotten, which costs each of them one extra request to the coordinator.
const PRODUCERS_MAX: usize = 1024;
/// How long `FindCoordinator` waits for the election of a group's coordinator.
const ELECTION_MAX: Duration = Duration::from_secs(2);
const NO_PRODUCER: ProducerIdAndEpoch = ProducerIdAndEpoch { id: -1, epoch: -1 };

/// The ids of the producers that a transaction coordinator has accepted on one connection. Each id maps to the number
/// of the producer's last transaction that sent the coordinator a request over this connection, or to 0 if none has.
#[derive(Debug, Default)]
pub struct LastTransactionByProducer(HashMap<i64, u32>);

impl LastTransactionByProducer {
    fn number_mut(&mut self, producer_id: i64) -> &mut u32 {
        if self.0.len() >= PRODUCERS_MAX && !self.0.contains_key(&producer_id) {
            self.0.clear();
        }
        self.0.entry(producer_id).or_default()
    }
}

/// Maps a transaction error to Kafka's error code, which alone determines how clients react.
fn code(error: TransactionError, knows_fenced: bool) -> Code {
    match error {
        TransactionError::InvalidId => Code::InvalidRequest,
        TransactionError::InvalidGroup => Code::InvalidGroupId,
        TransactionError::InvalidTimeout => Code::InvalidTransactionTimeout,
        TransactionError::UnknownId => Code::TransactionalIdNotFound,
        TransactionError::UnknownProducer => Code::InvalidProducerIdMapping,
        TransactionError::Fenced if knows_fenced => Code::ProducerFenced,
        TransactionError::Fenced => Code::InvalidProducerEpoch,
        TransactionError::NotOpen => Code::InvalidTxnState,
        TransactionError::Ending => Code::ConcurrentTransactions,
        TransactionError::Unconfirmed(_) | TransactionError::Loading => {
            Code::CoordinatorLoadInProgress
        }
        TransactionError::TooLarge | TransactionError::TooManyIds | TransactionError::Mirror => {
            Code::PolicyViolation
        }
        TransactionError::NotOwner => Code::TransactionalIdAuthorizationFailed,
        TransactionError::NotCoordinator => Code::NotCoordinator,
        TransactionError::Newer | TransactionError::NodeDenied => Code::CoordinatorNotAvailable,
    }
}

impl KafkaSession {
    fn transactions(&self) -> Result<&dyn TransactionsApi, TransactionError> {
        self.app.transactions.as_deref().ok_or(TransactionError::Mirror)
    }

    /// Returns `code` if access is denied, or a retriable code if the node cannot authorize the request yet.
    fn denied_as(&self, denied: &Denied, code: Code) -> Code {
        if matches!(denied, Denied::NotKnownYet { .. }) { self.not_ready_code() } else { code }
    }

    /// Checks that the client may produce with this transactional id. The coordinator separately checks which principal
    /// owns the id.
    fn requester(&self, id: &str) -> Result<TransactionClientIdentity, Code> {
        let auth = &self.auth;
        if !auth.is_access_control_on() {
            return Ok(TransactionClientIdentity::default());
        }
        let checked = auth.check(Action::Produce, &auth.any_permitted_object(Action::Produce));
        let checked =
            checked.and_then(|()| auth.check_named(Action::Produce, Named::Transaction, id));
        checked
            .map_err(|denied| self.denied_as(&denied, Code::TransactionalIdAuthorizationFailed))?;
        let is_granted = auth.is_granted(Action::Produce, Named::Transaction, id);
        Ok(TransactionClientIdentity {
            subject: auth.name().into(),
            is_granted,
            ..TransactionClientIdentity::default()
        })
    }

    /// Checks that the client may add a partition to a transaction, and returns it as a participant.
    fn participant(&self, topic: &str, index: i32) -> Result<TransactionParticipant, Code> {
        let checked = self.auth.check(Action::Produce, topic);
        checked.map_err(|denied| self.denied_as(&denied, Code::TopicAuthorizationFailed))?;
        let partition = u32::try_from(index).map_err(|_| Code::UnknownTopicOrPartition)?;
        self.app.topics.partition(topic, partition).map_err(|error| {
            match topic_error_code(&error) {
                Code::NotLeaderOrFollower => self.not_ready_code(),
                _ => Code::UnknownTopicOrPartition,
            }
        })?;
        let catalogue = self.app.control.catalogue();
        match catalogue.topics.get(topic) {
            Some(known)
                if known.internal().is_some() || known.settings.record_bytes().is_some() =>
            {
                Err(Code::InvalidTopicException)
            }
            Some(known) => Ok(TransactionParticipant::Partition(known.id, partition)),
            None => Err(Code::UnknownTopicOrPartition),
        }
    }

    /// Checks that the client may add a group to a transaction, and returns it as a participant.
    fn group_participant(&self, group: &str) -> Result<TransactionParticipant, Code> {
        let checked =
            self.auth.check(Action::Consume, &self.auth.any_permitted_object(Action::Consume));
        let checked =
            checked.and_then(|()| self.auth.check_named(Action::Consume, Named::Group, group));
        checked.map_err(|denied| self.denied_as(&denied, Code::GroupAuthorizationFailed))?;
        Ok(TransactionParticipant::Group(group.into()))
    }

    /// Records in the audit log that a client tried to use a transactional id that belongs to another principal.
    fn audit_rejection(&self, id: &str, error: TransactionError) {
        if error == TransactionError::NotOwner {
            let what = format!("{} {}", Action::Produce, Named::Transaction.object(id));
            self.auth.audit_denied_command(what, error.to_string());
        }
    }

    /// Sends a request to the coordinator of a transactional id. Fails if that coordinator is not on this node.
    async fn call_coordinator(
        &mut self,
        id: &str,
        request: TransactionRequest,
        knows_fenced: bool,
    ) -> Result<TxnCoordinatorResponse, Code> {
        let mut by = self.requester(id)?;
        let producer = match &request {
            TransactionRequest::Enlist(AddTxnParticipantsRequest { producer, .. })
            | TransactionRequest::End(EndTransactionRequest { producer, .. }) => *producer,
            _ => {
                by.client = self.client.clone();
                by.host = self.host();
                NO_PRODUCER
            }
        };
        let enlists = matches!(request, TransactionRequest::Enlist(_));
        let pending =
            self.transactions().map_err(|error| code(error, true))?.send_request(id, request, by);
        let response = pending.await;
        match response {
            Ok(TxnCoordinatorResponse { transaction_number: number, .. }) if enlists => {
                *self.producers.number_mut(producer.id) = number
            }
            // The `EndTxn` may be a delayed request from an earlier transaction, so reject it. A retry on this
            // connection will be accepted, because it proves that the client is still waiting for the response.
            Err(TransactionError::Unconfirmed(number)) => {
                self.app.late_end_txn.note_rejection(id, &self.client, self.peer);
                *self.producers.number_mut(producer.id) = number;
            }
            // The response has no message, so only the node can tell the cause.
            Err(error @ TransactionError::InvalidId) => {
                if let Some(log) = &self.app.invalid_requests {
                    log.note(self.peer, &format!("{error}, and this one has {}", id.len()));
                }
            }
            Err(error) => self.audit_rejection(id, error),
            Ok(_) => {}
        }
        response.map_err(|error| code(error, knows_fenced))
    }

    async fn add(
        &mut self,
        id: &str,
        producer: ProducerIdAndEpoch,
        participants: Vec<TransactionParticipant>,
    ) -> i16 {
        let request = TransactionRequest::Enlist(AddTxnParticipantsRequest {
            producer,
            participants,
            adds: true,
        });
        let added = self.call_coordinator(id, request, self.version >= KNOWS_FENCED).await;
        added.map_or_else(|code| code.code(), |_| OK)
    }

    async fn coordinator_of(&self, id: &str) -> Result<(i32, String, i32), (Code, String)> {
        let plain = |code: Code| (code, code.to_string());
        self.requester(id).map_err(|code| match code {
            Code::TransactionalIdAuthorizationFailed => plain(code),
            _ => plain(Code::CoordinatorNotAvailable),
        })?;
        let node = async { self.transactions()?.coordinator(id).await }.await;
        let node = node.map_err(|error| match error {
            TransactionError::Loading => plain(Code::CoordinatorNotAvailable),
            never => (code(never, true), never.to_string()),
        })?;
        self.broker(node).ok_or_else(|| plain(Code::CoordinatorNotAvailable))
    }
}

/// Returns the node that coordinates a transactional id or a group.
pub async fn find_coordinator(
    session: &mut KafkaSession,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let has_keys = session.version >= groups::FIND_HAS_KEYS;
    if request.key_type != TRANSACTION_KEY_TYPE {
        if request.key_type == groups::GROUP_KEY_TYPE {
            let names =
                if has_keys { &request.coordinator_keys[..] } else { from_ref(&request.key) };
            until_elected(session, names).await;
        }
        return groups::find_coordinator(session, request).await;
    }
    let ids = if has_keys { request.coordinator_keys } else { vec![request.key] };
    let unavailable = Code::CoordinatorNotAvailable;
    let mut found = Vec::with_capacity(ids.len());
    let mut has_waited = false;
    for id in ids {
        // Once the coordinator of one id has turned out to be unavailable, give the remaining ids the same error, so
        // that the request does not wait again for each of them.
        let broker = if has_waited {
            Err((unavailable, unavailable.to_string()))
        } else {
            session.coordinator_of(&id).await
        };
        has_waited = broker.as_ref().is_err_and(|(code, _)| *code == unavailable);
        let entry = Coordinator::default().with_key(id);
        found.push(match broker {
            Ok((node, host, port)) => {
                let entry = entry.with_error_message(None).with_node_id(node.into());
                entry.with_host(host.into()).with_port(port)
            }
            Err((code, message)) => {
                let entry =
                    entry.with_error_code(code.code()).with_error_message(Some(message.into()));
                entry.with_node_id((-1).into()).with_port(-1)
            }
        });
    }
    if has_waited {
        session.close_if_isolated();
    }
    groups::coordinators_response(found, has_keys)
}

/// Waits briefly until these consumer groups have coordinators. The wait avoids reporting a missing coordinator, after
/// which librdkafka's `send_offsets_to_transaction` can hang forever (librdkafka#5511).
async fn until_elected(session: &KafkaSession, groups: &[StrBytes]) {
    let SharedKafkaFrontendState { topics, groups: api, limits, .. } = &*session.app;
    let elected = async {
        for group in groups {
            topics.wait_until(&|| api.coordinator(group).is_some() || topics.is_isolated()).await;
        }
    };
    // A timeout needs no handling here, because the response then reports that there is no coordinator.
    let _ = tokio::time::timeout(ELECTION_MAX.min(limits.request_deadline), elected).await;
}

/// Handles an `InitProducerId` request that has a transactional id.
pub async fn init(
    session: &mut KafkaSession,
    id: &str,
    args: &InitProducerIdRequest,
) -> InitProducerIdResponse {
    let timeout = Duration::from_millis(u64::try_from(args.transaction_timeout_ms).unwrap_or(0));
    let current = ProducerIdAndEpoch { id: args.producer_id.0, epoch: args.producer_epoch };
    let granted = if (current.id < 0) == (current.epoch < 0) {
        let request =
            TransactionRequest::Init { timeout, current: (current.id >= 0).then_some(current) };
        session.call_coordinator(id, request, session.version >= INIT_KNOWS_FENCED).await
    } else {
        Err(Code::InvalidRequest)
    };
    let (code, producer) = outcome(granted);
    let response = InitProducerIdResponse::default().with_error_code(code);
    response.with_producer_id(producer.id.into()).with_producer_epoch(producer.epoch)
}

fn outcome(granted: Result<TxnCoordinatorResponse, Code>) -> (i16, ProducerIdAndEpoch) {
    granted.map_or_else(|code| (code.code(), NO_PRODUCER), |granted| (OK, granted.producer))
}

/// Handles `AddPartitionsToTxn`. Either all of the request's partitions are added to the transaction, or none are.
pub async fn add_partitions(
    session: &mut KafkaSession,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let id = &request.v3_and_below_transactional_id;
    let topics = request.v3_and_below_topics;
    let producer = ProducerIdAndEpoch {
        id: request.v3_and_below_producer_id.0,
        epoch: request.v3_and_below_producer_epoch,
    };
    let may_use = session.requester(id).map(drop);
    let mut checked = Vec::new();
    for topic in &topics {
        let check = |index: &i32| may_use.and_then(|()| session.participant(&topic.name, *index));
        checked.extend(topic.partitions.iter().map(check));
    }
    let of_others = match checked.iter().cloned().collect() {
        Ok(participants) => session.add(id, producer, participants).await,
        Err(_) => Code::OperationNotAttempted.code(),
    };
    let mut codes =
        checked.iter().map(|entry| entry.as_ref().map_or_else(Code::code, |_| of_others));
    let topics = topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut codes).map(|(index, code)| {
            let result = AddPartitionsToTxnPartitionResult::default();
            result.with_partition_index(*index).with_partition_error_code(code)
        });
        let result = AddPartitionsToTxnTopicResult::default();
        result.with_results_by_partition(partitions.collect()).with_name(topic.name)
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics.collect())
}

/// Handles `AddOffsetsToTxn`, which adds a consumer group to a transaction.
pub async fn add_group(
    session: &mut KafkaSession,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let id = &request.transactional_id;
    let producer = ProducerIdAndEpoch { id: request.producer_id.0, epoch: request.producer_epoch };
    let code =
        match session.requester(id).and_then(|_| session.group_participant(&request.group_id)) {
            Ok(group) => session.add(id, producer, vec![group]).await,
            Err(code) => code.code(),
        };
    AddOffsetsToTxnResponse::default().with_error_code(code)
}

/// Commits or aborts a transaction. Success means that every participant has stored its marker on a majority of its
/// replicas.
pub async fn end(session: &mut KafkaSession, args: EndTxnRequest) -> EndTxnResponse {
    let producer = ProducerIdAndEpoch { id: args.producer_id.0, epoch: args.producer_epoch };
    let number = session.producers.0.get(&producer.id).copied().unwrap_or(0);
    let guard = match session.api_versions_time.confirmed_at() {
        _ if session.version >= END_RAISES_EPOCH => EndTxnFencingMode::NewEpoch,
        _ if !session.app.limits.rejects_late_end_txn => EndTxnFencingMode::Off,
        Some(at) => EndTxnFencingMode::NumberOrTime(number, at),
        None => EndTxnFencingMode::Number(number),
    };
    let request = TransactionRequest::End(EndTransactionRequest {
        producer,
        is_commit: args.committed,
        guard,
    });
    let knows_fenced = session.version >= KNOWS_FENCED;
    let (code, next) =
        outcome(session.call_coordinator(&args.transactional_id, request, knows_fenced).await);
    let next = if guard == EndTxnFencingMode::NewEpoch { next } else { NO_PRODUCER };
    let response = EndTxnResponse::default().with_error_code(code);
    response.with_producer_id(next.id.into()).with_producer_epoch(next.epoch)
}
