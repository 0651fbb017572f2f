//! Handles `Produce`, which appends batches as clients built them, to any number of partitions.
//!
//! A whole request is proposed as soon as it is read, so that the requests of a connection share flushes. The response
//! follows once all its records have the durability that their topics require, regardless of the client's `acks`. While
//! a partition has too many requests in progress, its batches wait and the connection is not read. Batches for the
//! request's other partitions are proposed without waiting for the overloaded one.

use super::batch_rejection::BatchRejection;
use super::brokers::BrokerAddressResolver;
use super::errors::{Code, OK, denial_error_code, topic_error_code};
use super::faults::{FaultableRequestKind, InjectedFaultEffects};
use super::fields::FatalRequestError;
use super::frame::{KafkaRequest, ResponseFrame};
use super::memory::UNRESERVED_BYTES_MAX;
use super::pipelines::InFlightIdempotentBatch;
use super::redirect::{CurrentLeader, LeaderRedirects};
use super::session::KafkaSession;
use super::table::{KafkaApiSpec, KafkaResponseFuture, RequestStartFuture};
use super::topics::RequestTopicRef;
use super::transactions::transactional_producer;
use bytes::Bytes;
use duramen_api::append::AppendRequest;
use duramen_api::control::ControlApi;
use duramen_api::partition::{Ack, PartitionApi, PendingAck, ProduceError};
use duramen_api::topics::LocalOrRemotePartition;
use duramen_api::transactions::{AddTxnParticipantsRequest, TransactionError};
use duramen_metadata::access::Action;
use duramen_metadata::cluster::Flow;
use duramen_model::GroupId;
use duramen_observe::metrics::Outcome;
use kafka_protocol::protocol::StrBytes;
use std::collections::HashMap;
use std::future::{poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};

/// The oldest supported version of `Produce`. Earlier versions predate record batches, the only format that the log
/// stores.
const VERSION_MIN: i16 = 3;
/// The first version of `Produce` whose response can include the current leader.
const CURRENT_LEADER_SINCE: i16 = 10;
/// The first version of `Produce` that implicitly adds its partitions to the producer's transaction.
const ADDS_PARTITIONS: i16 = 12;
/// The first version of `Produce` that identifies topics by id.
const IDS_SINCE: i16 = 13;
/// The `acks` value of a client that expects no response.
const ACKS_NONE: i16 = 0;
/// The `acks` value of a client that expects its records on all replicas. The client's timeout only applies with this
/// value.
const ACKS_ALL: i16 = -1;
/// The `acks` value of a client that expects its records on the leader.
const ACKS_LEADER: i16 = 1;

/// A decoded `Produce` request.
struct DecodedProduceRequest {
    transactional_id: Option<StrBytes>,
    acks: i16,
    timeout: Duration,
    topics: Vec<(RequestTopicRef, Vec<(i32, Bytes)>)>,
}

/// The progress of the batches that a `Produce` request carries for one partition.
struct PartitionProduceState {
    index: i32,
    log_start_offset: i64,
    /// Whether the records are stamped with their append time.
    sets_timestamps: bool,
    /// The batches that still have to be proposed to the partition's Raft group, if any.
    unsent: Option<Bytes>,
    proposed: Result<PendingAck, BatchRejection>,
    /// The entry that tracks the batch while it is in flight, if the batch is idempotent.
    idempotent_batch: Option<InFlightIdempotentBatch>,
    kind: BatchTransactionMode,
    /// Whether the batches are [forwarded](super::misdirected) if this node does not lead the partition.
    may_forward: bool,
    is_forwarded: bool,
}

impl PartitionProduceState {
    fn reject(&mut self, refusal: BatchRejection) {
        self.unsent = None;
        self.proposed = Err(refusal);
    }
}

/// Whether a partition's batches are proposed as ordinary batches or as part of a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchTransactionMode {
    Plain,
    /// Transactional batches. They belong to the transaction with this number or, if `None`, to the one that is open in
    /// the partition.
    Transactional(Option<u32>),
}

/// Proposes all batches of a request, and returns the future of its response.
pub fn propose<'s>(
    session: &'s mut KafkaSession,
    request: KafkaRequest,
    api: &'static KafkaApiSpec,
) -> RequestStartFuture<'s> {
    session.has_produced = true;
    Box::pin(propose_all(session, api.is_flexible(request.version), request))
}

async fn propose_all(
    session: &mut KafkaSession,
    is_flexible: bool,
    request: KafkaRequest,
) -> KafkaResponseFuture<'static> {
    let DecodedProduceRequest { transactional_id, acks, timeout: time, topics: topic_batches } =
        match read(session, &request, is_flexible) {
            Ok(topic_batches) => topic_batches,
            Err(error) => return Box::pin(ready(Err(error))),
        };
    let injected = if session.app.faults.is_armed() {
        Box::pin(inject(session, &request, &topic_batches)).await
    } else {
        Ok(InjectedFaultEffects::default())
    };
    let injected = match injected {
        Ok(injected) => injected,
        Err(error) => return Box::pin(ready(Err(error))),
    };
    let until = Instant::now() + time;
    let mut bytes = 0;
    for (topic, partitions) in &topic_batches {
        let written = partitions.iter().map(|(_, batches)| batches.len()).sum();
        if let Some(account) = session.auth.account() {
            account.record_written(topic.name().unwrap_or_default(), written);
        }
        bytes += written;
    }
    let mut throttle_ms = session.throttle(Flow::Write, bytes);

    let mut topics = Vec::with_capacity(topic_batches.len());
    for (topic, partitions) in topic_batches {
        let parts = partitions
            .into_iter()
            .map(|(index, batches)| session.new_partition_state(&topic, index, batches, acks));
        let mut parts: Vec<PartitionProduceState> = parts.collect();
        if let Some(code) = injected.error_for(topic.name().ok()) {
            let refusal =
                BatchRejection::new(code, "an injected fault; see `duramen fault list`".into());
            parts.iter_mut().for_each(|part| part.reject(refusal.clone()));
        }
        topics.push((topic, parts));
    }
    if !(ACKS_ALL..=ACKS_LEADER).contains(&acks) {
        let refusal =
            BatchRejection::new(Code::InvalidRequiredAcks, "acks must be 0, 1 or all (-1)".into());
        topics
            .iter_mut()
            .flat_map(|(_, parts)| parts)
            .for_each(|part| part.reject(refusal.clone()));
    }
    if let Some(id) = transactional_id {
        let adds = request.version >= ADDS_PARTITIONS;
        // Box the future, so that its state does not enlarge the futures of non-transactional requests.
        Box::pin(session.enlist_partitions(&id, &mut topics, adds, until)).await;
    }
    while let Some(pause) = session.propose_unsent(&mut topics, &mut throttle_ms)
        && Instant::now() + pause < until
        && !session.app.drain.has_begun()
    {
        tokio::time::sleep(pause).await;
    }
    let route = Arc::clone(&session.route);
    let response_future: KafkaResponseFuture<'static> = match acks {
        ACKS_NONE => {
            Box::pin(complete_without_response(route, topics, bytes > UNRESERVED_BYTES_MAX, until))
        }
        _ => Box::pin(build_response(route, request, is_flexible, topics, until, throttle_ms)),
    };
    if injected.drops_response {
        Box::pin(async move { injected.deliver(response_future.await?) })
    } else {
        response_future
    }
}

/// Applies the first injected fault that matches a `Produce` request. If the fault is going to close the connection,
/// the node reads no further requests from it, because their responses would be lost too.
async fn inject(
    session: &mut KafkaSession,
    request: &KafkaRequest,
    topic_batches: &[(RequestTopicRef, Vec<(i32, Bytes)>)],
) -> Result<InjectedFaultEffects, FatalRequestError> {
    session.client = request.client_id()?;
    let names = |name: &str| topic_batches.iter().any(|(topic, _)| topic.name() == Ok(name));
    let injected = session.inject(FaultableRequestKind::Produce, names).await;
    session.close_after_response |=
        !injected.as_ref().is_ok_and(|injected| !injected.drops_response);
    injected
}

fn read(
    session: &KafkaSession,
    request: &KafkaRequest,
    is_flexible: bool,
) -> Result<DecodedProduceRequest, FatalRequestError> {
    if request.version < VERSION_MIN {
        return Err(FatalRequestError::Invalid(
            "it sends records in a format from before Kafka 0.11".into(),
        ));
    }
    let mut message = request.message(is_flexible)?;
    let transactional_id = message.text()?;
    let acks = message.i16()?;
    let time_ms = message.i32()?;
    let mut topics = Vec::new();
    for _ in 0..message.array_len()? {
        let topic = RequestTopicRef::read(&mut message, request.version >= IDS_SINCE, session)?;
        let mut partitions = Vec::new();
        for _ in 0..message.array_len()? {
            partitions.push((message.i32()?, message.blob()?.unwrap_or_default()));
            message.skip_tagged_fields()?;
        }
        message.skip_tagged_fields()?;
        topics.push((topic, partitions));
    }
    let time_max = session.app.limits.request_deadline;
    let time = match acks {
        ACKS_ALL => Duration::from_millis(u64::try_from(time_ms).unwrap_or(0)).min(time_max),
        _ => time_max,
    };
    Ok(DecodedProduceRequest { transactional_id, acks, timeout: time, topics })
}

/// Returns the bytes with which the request identifies a topic: its name or its id. An id is not resolved to a name,
/// because this node may not know the id yet.
fn topic_identifier(topic: &RequestTopicRef) -> &[u8] {
    match topic {
        RequestTopicRef::Named(name) => name.as_bytes(),
        RequestTopicRef::Identified(id, _) => id,
    }
}

impl KafkaSession {
    /// Creates the state for one partition's batches, which have not been proposed yet.
    fn new_partition_state(
        &self,
        topic: &RequestTopicRef,
        index: i32,
        batches: Bytes,
        acks: i16,
    ) -> PartitionProduceState {
        let recovery = || self.partition_recovery(topic, index).unwrap_or(0);
        let idempotent_batch = self.pipelines.begin(
            topic_identifier(topic),
            index,
            &batches,
            Instant::now(),
            recovery,
        );
        let unsent = Some(batches);
        let proposed = Err(BatchRejection::NOT_PROPOSED);
        PartitionProduceState {
            index,
            log_start_offset: -1,
            sets_timestamps: false,
            unsent,
            proposed,
            idempotent_batch,
            kind: BatchTransactionMode::Plain,
            may_forward: acks == ACKS_NONE && self.is_librdkafka,
            is_forwarded: false,
        }
    }

    /// Returns the number of a partition's latest recovery, if it has had one.
    fn partition_recovery(&self, topic: &RequestTopicRef, index: i32) -> Option<u32> {
        let id = self.app.control.catalogue().topics.get(topic.name().ok()?)?.id;
        let group = GroupId::partition_of(id, u32::try_from(index).ok()?);
        Some(self.app.control.catalogue().recoveries.partitions.get(&group.raw())?.recovery)
    }

    /// Enlists in the producer's transaction those partitions in which it has no open transaction yet. A single request
    /// to the transaction coordinator covers all of them.
    async fn enlist_partitions(
        &mut self,
        id: &str,
        topics: &mut [(RequestTopicRef, Vec<PartitionProduceState>)],
        adds: bool,
        until: Instant,
    ) {
        let mut first = None;
        let mut participants = Vec::new();
        let mut waiting = Vec::new();
        for (topic, parts) in topics {
            for part in parts {
                let producer = part.unsent.as_deref().and_then(transactional_producer);
                let (Some(producer), Ok(name)) = (producer, topic.name()) else { continue };
                let participant = if *first.get_or_insert(producer) == producer {
                    self.to_enlist(name, part.index, producer)
                } else {
                    Err(Code::InvalidRecord)
                };
                match participant {
                    Ok(participant) => {
                        waiting.push((part, participant.is_some()));
                        participants.extend(participant);
                    }
                    Err(code) => {
                        part.reject(BatchRejection::for_authorized_client(code, code.to_string()))
                    }
                }
            }
        }
        if waiting.is_empty() {
            return;
        }
        let Some(producer) = first else { return };
        let enlisting = self.enlist(id, AddTxnParticipantsRequest { producer, participants, adds });
        let late = |_| Err((Code::NotEnoughReplicas, TransactionError::Loading.to_string()));
        let enlisted = tokio::time::timeout_at(until, enlisting).await.unwrap_or_else(late);
        for (part, is_new) in waiting {
            match &enlisted {
                Ok(number) => {
                    let number = if is_new { *number } else { None };
                    part.kind = BatchTransactionMode::Transactional(number);
                }
                Err((code, message)) => part.reject(BatchRejection::new(*code, message.clone())),
            }
        }
    }

    /// Tries once to propose all unsent batches. If any of them must wait, returns the delay before a retry.
    fn propose_unsent(
        &mut self,
        topics: &mut [(RequestTopicRef, Vec<PartitionProduceState>)],
        throttle_ms: &mut i32,
    ) -> Option<Duration> {
        let mut overloaded: HashMap<(&[u8], i32), BatchRejection> = HashMap::new();
        for (topic, parts) in topics {
            let topic: &RequestTopicRef = topic;
            for part in parts {
                let Some(batches) = part.unsent.take() else { continue };
                let index = part.index;
                let place = (topic_identifier(topic), part.index);
                part.proposed = match overloaded.get(&place) {
                    // If a partition is listed twice, its later batches must not overtake the earlier ones.
                    Some(refusal) => Err(refusal.clone()),
                    None => self.propose_or_forward(topic, &batches, part),
                };
                match (&part.proposed, topic.name()) {
                    (Err(refusal), _) if refusal.retry_after.is_some() => {
                        overloaded.entry(place).or_insert_with(|| refusal.clone());
                        part.unsent = Some(batches);
                    }
                    (Ok(_), Ok(name)) => {
                        let flood_ms =
                            self.throttle_flood(name, index.cast_unsigned(), batches.len());
                        *throttle_ms = flood_ms.max(*throttle_ms);
                    }
                    _ => {}
                }
            }
        }
        overloaded.values().filter_map(|refusal| refusal.retry_after).min()
    }

    fn propose_or_forward(
        &mut self,
        topic: &RequestTopicRef,
        batches: &Bytes,
        part: &mut PartitionProduceState,
    ) -> Result<PendingAck, BatchRejection> {
        match (self.try_propose(topic, batches, part), topic.name()) {
            (Err(rejection), Ok(name)) if part.may_forward && rejection.is_misdirected => {
                let forwarded =
                    self.forward_misdirected(name, part.index.cast_unsigned(), batches, rejection);
                part.is_forwarded = forwarded.is_ok();
                forwarded
            }
            (proposed, _) => proposed,
        }
    }

    /// Proposes the batches for one partition, and records its start offset and timestamp type in `part`.
    fn try_propose(
        &mut self,
        topic: &RequestTopicRef,
        batches: &Bytes,
        part: &mut PartitionProduceState,
    ) -> Result<PendingAck, BatchRejection> {
        let may_resume = part.idempotent_batch.as_ref().is_some_and(|batch| batch.may_resume);
        let refusal = BatchRejection::new;
        let name = topic.name().map_err(|code| refusal(code, code.to_string()))?;
        self.permissions.check(Action::Produce, name).map_err(|denied| match topic {
            RequestTopicRef::Named(_) => refusal(denial_error_code(&denied), denied.to_string()),
            // Use a generic message, because the detailed one contains the topic's name. A client could otherwise
            // compute topic ids in order to discover the names.
            RequestTopicRef::Identified(..) => {
                refusal(denial_error_code(&denied), denial_error_code(&denied).to_string())
            }
        })?;
        let unknown = |_| refusal(Code::UnknownTopicOrPartition, "no such partition".into());
        let partition = u32::try_from(part.index).map_err(unknown)?;
        let found = self.app.topics.partition(name, partition);
        match found.map_err(|error| refusal(topic_error_code(&error), error.to_string()))? {
            LocalOrRemotePartition::Here(here) => {
                part.log_start_offset = here.start_offset().0 as i64;
                part.sets_timestamps = here.sets_timestamps();
                if part.may_forward
                    && let Some(term) = here.leads()
                {
                    self.delivery_terms.insert(name, partition, term);
                }
                let raw = batches.clone();
                let append = match part.kind {
                    BatchTransactionMode::Plain if may_resume => AppendRequest::Resumed(raw),
                    BatchTransactionMode::Plain => AppendRequest::Batches(raw),
                    BatchTransactionMode::Transactional(number) => {
                        AppendRequest::Transactional { raw, transaction_number: number, may_resume }
                    }
                };
                let proposed = here
                    .propose_append(append)
                    .map_err(|error| BatchRejection::of_batches(error, &here, batches));
                proposed.inspect_err(|refusal| self.report_misplaced(name, refusal))
            }
            LocalOrRemotePartition::Elsewhere(there) => Err(BatchRejection::for_authorized_client(
                Code::NotLeaderOrFollower,
                there.sentence(),
            )),
        }
    }

    /// Logs a batch that was rejected because its keys belong to another partition of a table (a topic with a key
    /// index). librdkafka shows only the error code, so the node's log tells the operator which partitioner to
    /// configure.
    fn report_misplaced(&self, topic: &str, refusal: &BatchRejection) {
        let kind = duramen_api::partition::FaultKind::Misplaced;
        if let Some(log) = &self.app.invalid_requests
            && refusal.record_errors.iter().any(|fault| fault.kind == kind)
        {
            log.note(self.peer, &format!("{}; its topic is {topic}", kind.sentence()));
        }
    }
}

/// Waits for the outcome of the batches for one partition. All partitions of a request share one timer.
async fn wait_for_ack(
    control: &dyn ControlApi,
    proposed: Result<PendingAck, BatchRejection>,
    idempotent_batch: Option<InFlightIdempotentBatch>,
    deadline: Pin<&mut Sleep>,
) -> Result<Ack, BatchRejection> {
    let mut stored = match proposed {
        Ok(mut pending) => tokio::select! {
            biased;
            stored = poll_fn(|cx| pending.poll_with_faults(cx)) => {
                stored.map_err(|(error, faults)| BatchRejection::from(error).with_record_errors(faults))
            }
            () = deadline => Err(ProduceError::Deadline.into()),
        },
        Err(refusal) => Err(refusal),
    };
    if let Some(batch) = idempotent_batch {
        batch.end(stored.as_mut().err(), Instant::now(), || control.catalogue().recoveries.count);
    }
    stored
}

/// Completes a request with `acks=0`, which gets no response. Rejected records can only be reported by closing the
/// connection.
///
/// The function waits for the append only where necessary. For example, a large request must keep its memory
/// reservation until the append has finished.
async fn complete_without_response(
    route: Arc<BrokerAddressResolver>,
    topics: Vec<(RequestTopicRef, Vec<PartitionProduceState>)>,
    is_large: bool,
    until: Instant,
) -> Result<Option<ResponseFrame>, FatalRequestError> {
    let mut deadline = pin!(sleep_until(until));
    for (_, parts) in topics {
        for PartitionProduceState { proposed, idempotent_batch: numbered, is_forwarded, .. } in
            parts
        {
            let refused = if is_large || is_forwarded || numbered.is_some() {
                wait_for_ack(&*route.app.control, proposed, numbered, deadline.as_mut()).await.err()
            } else {
                proposed.err()
            };
            if let Some(BatchRejection { code, message, .. }) = refused {
                let message = format!("records that are sent without acks were refused: {message}");
                // Other retriable errors, such as an unknown topic, are logged, since the producer cannot see them.
                let is_outage = matches!(
                    code,
                    Code::NotLeaderOrFollower
                        | Code::LeaderNotAvailable
                        | Code::NotEnoughReplicas
                        | Code::RequestTimedOut
                );
                return Err(if is_outage {
                    FatalRequestError::Unavailable(message)
                } else {
                    FatalRequestError::Invalid(message)
                });
            }
        }
    }
    Ok(None)
}

async fn build_response(
    route: Arc<BrokerAddressResolver>,
    request: KafkaRequest,
    is_flexible: bool,
    topics: Vec<(RequestTopicRef, Vec<PartitionProduceState>)>,
    until: Instant,
    throttle_ms: i32,
) -> Result<Option<ResponseFrame>, FatalRequestError> {
    let mut writer = ResponseFrame::begin(&request, is_flexible);
    let mut outcome = Outcome::Ok;
    let mut deadline = pin!(sleep_until(until));
    let mut redirects = LeaderRedirects::default();
    writer.array_len(Some(topics.len()));
    for (topic, parts) in topics {
        topic.write(&mut writer);
        writer.array_len(Some(parts.len()));
        for PartitionProduceState {
            index,
            log_start_offset: start,
            sets_timestamps,
            proposed,
            idempotent_batch: numbered,
            ..
        } in parts
        {
            let stored =
                wait_for_ack(&*route.app.control, proposed, numbered, deadline.as_mut()).await;
            let (code, message, offset) = match &stored {
                Ok(ack) => (OK, None, ack.base_offset.0 as i64),
                Err(refusal) => (refusal.code.code(), Some(&*refusal.message), -1),
            };
            let mut leader = None;
            if let Err(refusal) = &stored {
                outcome = refusal.outcome();
                if let (true, Ok(name)) = (refusal.is_misdirected, topic.name()) {
                    // Clients too old to read the leader from this response also benefit from waiting for the election,
                    // because their next `Metadata` response then has the leader.
                    let found = timeout_at(until, redirects.leader(&route, name, index));
                    leader = Box::pin(found).await.ok().flatten();
                }
            }
            writer.i32(index);
            writer.i16(code);
            writer.i64(offset);
            let appended = if sets_timestamps { stored.as_ref().ok() } else { None };
            writer.i64(appended.map_or(-1, |ack| ack.timestamp.0));
            if request.version >= 5 {
                writer.i64(start);
            }
            if request.version >= 8 {
                let faults =
                    stored.as_ref().map_or_else(|error| error.record_errors.as_slice(), |_| &[]);
                writer.array_len(Some(faults.len()));
                for fault in faults {
                    writer.i32(fault.index.cast_signed());
                    writer.text(Some(fault.kind.sentence()));
                    writer.end_struct();
                }
                writer.text(message);
            }
            let leader = if request.version >= CURRENT_LEADER_SINCE { leader } else { None };
            CurrentLeader::end(leader, &mut writer, 0);
        }
        writer.end_struct();
    }
    writer.i32(throttle_ms);
    if request.version >= CURRENT_LEADER_SINCE {
        redirects.end(&mut writer)
    } else {
        writer.end_struct()
    }
    Ok(Some(ResponseFrame::finish(writer, Vec::new()).with_outcome(outcome)))
}
