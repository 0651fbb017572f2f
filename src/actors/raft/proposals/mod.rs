//! Proposals that await a response: those waiting to become part of an entry, and those whose entry is not committed
//! yet.

mod conditions;

use super::RaftPlan;
use super::messages::{KeyWritePrecondition, ProposalBody, ProposalPermit, Propose};
use super::rounds::OutstandingToken;
use super::traces::{AppendTraceSpan, ProposalTracer, QueuedProposalSpan};
use crate::partition::ack_hold::AckHold;
use crate::partition::gather::{FlushBatchingPolicy, FlushDecision};
use crate::partition::published::TopicAppendSettings;
use crate::partition::sequences::{
    BatchAdmissionDecision, BatchTransactionInfo, ProducerSequenceTracker, is_duplicate_of,
};
use duramen_api::partition::{Ack, AckSender, PendingAck, ProduceError};
use duramen_client::wire::peer::MESSAGE_BYTES_MAX;
use duramen_log::batch::{BatchBuilder, BatchFacts, ProducerBatch, ValidBatches};
use duramen_log::{EntryPayload, Placed};
use duramen_model::{Durability, Offset, RaftIndex, Record, Timestamp};
use duramen_observe::metrics::LogMetrics;
use duramen_observe::{Answer, Receipt, TraceContext};
use duramen_raft::EntryPayloadPlaceholder;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A proposed write that is queued until it is batched into a Raft entry.
#[derive(Debug)]
struct PendingProposal {
    body: ProposalBody,
    bytes: usize,
    /// The offset that the first record must get, if the proposer requires one.
    base_offset: Option<Offset>,
    producer_batch: Option<ProducerBatch>,
    requester: WaitingProposer,
}

/// The caller that awaits the response to a proposal which has not been batched into a Raft entry yet.
#[derive(Debug)]
struct WaitingProposer {
    reply: AckSender,
    receipt: Receipt,
    span: Option<QueuedProposalSpan>,
    permit: (ProposalPermit, OutstandingToken),
    has_position: bool,
}

impl WaitingProposer {
    /// Converts this into an in-flight proposal of `records` records, positioned at the start of its entry.
    fn into_in_flight(
        self,
        tracer: &ProposalTracer,
        records: u32,
        timestamp: Timestamp,
        producer_batch: Option<ProducerBatch>,
    ) -> InFlightProposal {
        let Self { reply: answer, receipt, span, permit: _permit, has_position } = self;
        let span = span.map(|queued| tracer.gathered(queued));
        InFlightProposal {
            reply: answer,
            receipt,
            span,
            offset_delta: 0,
            records,
            timestamp,
            producer_batch,
            has_position,
            _permit,
        }
    }
}

impl PendingProposal {
    /// Returns an error if the proposal requires another offset than the next one. This happens if a proposal on which
    /// it depends was rejected, or if its proposer has missed a record.
    fn offset_error(&self, next_offset: impl FnOnce() -> Option<Offset>) -> Option<ProduceError> {
        let required = self.base_offset.filter(|required| Some(*required) != next_offset())?;
        let message = format!("the log does not end at offset {}; nothing was stored", required.0);
        Some(ProduceError::NotLeader { message, leader: None })
    }
}

/// A proposal that has been batched into a Raft entry, and is waiting for that entry to commit.
#[derive(Debug)]
pub(crate) struct InFlightProposal {
    reply: AckSender,
    pub receipt: Receipt,
    pub span: Option<AppendTraceSpan>,
    /// The offset of the proposal's first record, relative to the start of the entry.
    offset_delta: u32,
    records: u32,
    timestamp: Timestamp,
    /// The producer information of an idempotent batch, used to recognise a retry of the batch.
    producer_batch: Option<ProducerBatch>,
    /// Whether the proposer requires a term and an offset, as a service does.
    has_position: bool,
    _permit: (ProposalPermit, OutstandingToken),
}

/// The proposals that have been combined to form the next Raft entry.
#[derive(Debug)]
pub(super) struct ProposalBatch {
    pub payload: EntryPayload,
    pub requesters: Vec<InFlightProposal>,
    pub placeholder: EntryPayloadPlaceholder,
}

/// An entry that is not committed yet, and the proposals in it.
#[derive(Debug)]
pub(crate) struct InFlightEntry {
    pub index: RaftIndex,
    pub requesters: Vec<InFlightProposal>,
}

/// The outcomes of proposals, to be stored in the actor's message recorder for taps and crash reports.
pub(super) type ProposalOutcomes = Vec<(Receipt, Answer)>;

#[derive(Debug)]
pub(crate) struct ProposalQueue {
    plan: Arc<RaftPlan>,
    batching: FlushBatchingPolicy,
    builder: BatchBuilder,
    pending: VecDeque<PendingProposal>,
    /// The conditional writes, which join `pending` when their condition holds.
    conditional: VecDeque<(PendingProposal, KeyWritePrecondition)>,
    /// The total size of `pending` and `conditional`.
    pending_bytes: usize,
    in_flight: VecDeque<InFlightEntry>,
    /// Idempotent batches that were rejected, but whose responses have not been sent yet.
    out_of_sequence: Vec<(AckSender, ProduceError)>,
    outstanding: OutstandingToken,
    metrics: Arc<LogMetrics>,
    pub tracer: ProposalTracer,
}

impl ProposalQueue {
    pub fn new(plan: &Arc<RaftPlan>, outstanding: OutstandingToken) -> Self {
        let options = &plan.options;
        Self {
            plan: Arc::clone(plan),
            batching: FlushBatchingPolicy::new(options.gather),
            builder: BatchBuilder::new().with_limits(options.limits),
            pending: VecDeque::new(),
            conditional: VecDeque::new(),
            pending_bytes: 0,
            in_flight: VecDeque::new(),
            out_of_sequence: Vec::new(),
            outstanding,
            metrics: Arc::clone(&plan.metrics),
            tracer: ProposalTracer::new(Arc::clone(&plan.instruments.tracer)),
        }
    }

    /// Queues a proposal, to be batched into a Raft entry later.
    pub fn enqueue(&mut self, propose: Propose) {
        let pending = self.pending_of(propose);
        self.pending.push_back(pending);
    }

    fn pending_of(&mut self, propose: Propose) -> PendingProposal {
        let Propose { body, bytes, answer, permit, position } = propose;
        self.pending_bytes += bytes;
        let receipt = Receipt::of_current();
        let span = self.tracer.queued();
        let requester = WaitingProposer {
            reply: answer,
            receipt,
            span,
            permit: (permit, Rc::clone(&self.outstanding)),
            has_position: position.is_some(),
        };
        let base_offset = position.map(|position| position.base_offset);
        PendingProposal {
            producer_batch: body.producer_batch(),
            body,
            bytes,
            base_offset,
            requester,
        }
    }

    /// Returns whether no proposals are queued. Proposals that are already in a Raft entry do not count.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.conditional.is_empty()
    }

    /// Whether the next proposal is from an idempotent producer.
    pub fn is_next_idempotent(&self) -> bool {
        self.pending.front().is_some_and(|next| next.producer_batch.is_some())
    }

    /// Whether no proposal awaits a response.
    pub fn is_idle(&self) -> bool {
        self.is_empty() && self.in_flight.is_empty()
    }

    /// Returns whether any proposal is waiting for its Raft entry to be committed.
    pub fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Returns whether gathering is enabled, and the pending proposals are small enough to wait for more.
    pub fn is_worth_gathering(&self) -> bool {
        let options = &self.plan.options.gather;
        options.fraction > 0.0
            && !options.wait_max.is_zero()
            && self.pending_bytes < options.bytes_enough
    }

    /// Returns the maximum time to wait for more proposals before a Raft entry is built.
    pub fn wait_max(&self) -> Duration {
        self.batching.wait_max()
    }

    /// Decides whether to build an entry from the pending proposals now, or to wait for more.
    pub fn decide(&mut self, has_lingered: bool) -> FlushDecision {
        let unacknowledged = self.in_flight.iter().map(|entry| entry.requesters.len()).sum();
        let (waiting, bytes) = self.pending_load();
        self.batching.decide(waiting, bytes, unacknowledged, has_lingered)
    }

    /// Returns the number and the total size of the queued proposals.
    pub fn pending_load(&self) -> (usize, usize) {
        (self.pending.len() + self.conditional.len(), self.pending_bytes)
    }

    /// Builds the next Raft entry from as many queued proposals as fit. Individual records of several producers are
    /// combined into one batch, while ready-made batches stay unchanged. Idempotent batches that are duplicates or out
    /// of sequence are skipped. The returned entry is `None` if nothing remains to be stored.
    pub(super) fn gather(
        &mut self,
        sequences: &mut ProducerSequenceTracker,
        log_end: impl Fn() -> Option<Offset>,
    ) -> (Option<ProposalBatch>, ProposalOutcomes) {
        let mut outcomes = ProposalOutcomes::new();
        let mut batches = Vec::new();
        let mut requesters = Vec::with_capacity(self.pending.len());
        let mut bytes = 0;
        let mut relative = 0u32;
        let limits = self.plan.entry_limits();
        while let Some(next) = self.pending.front() {
            let producer_batch = next.producer_batch;
            let is_over = bytes > 0 && bytes + next.bytes > limits.entry_bytes_max;
            if is_over || producer_batch.is_some() && !sequences.is_complete() {
                break;
            }
            let Some(pending) = self.pending.pop_front() else { break };
            self.pending_bytes -= pending.bytes;
            let offset_error = pending.offset_error(|| Some(log_end()?.plus(u64::from(relative))));
            if let Some(error) = offset_error.or_else(|| self.size_error(&pending, limits)) {
                outcomes.push((pending.requester.receipt, Answer::Refused));
                pending.requester.reply.send(Err(error));
                continue;
            }
            let pending = match producer_batch {
                Some(facts) => {
                    match self.check_sequence(pending, facts, sequences, &mut requesters) {
                        Ok(pending) => pending,
                        Err(answered) => {
                            outcomes.extend(answered);
                            continue;
                        }
                    }
                }
                None => pending,
            };
            let PendingProposal { body, bytes: size, requester: asked, .. } = pending;
            bytes += size;
            let (records, timestamp) = match body {
                ProposalBody::Records(records) => {
                    let mut newest = Timestamp(i64::MIN);
                    for record in &records {
                        newest = newest.max(record.timestamp);
                        push(&mut self.builder, record, &mut batches);
                    }
                    (records.len() as u32, newest)
                }
                ProposalBody::Batches(whole)
                | ProposalBody::Resumed(whole)
                | ProposalBody::Copied(whole)
                | ProposalBody::Transactional(whole, _)
                | ProposalBody::Marker(whole) => {
                    batches.extend(self.builder.finish());
                    let facts = (whole.record_count(), whole.max_timestamp());
                    batches.push(whole);
                    facts
                }
            };
            let requester = asked.into_in_flight(&self.tracer, records, timestamp, producer_batch);
            requesters.push(InFlightProposal { offset_delta: relative, ..requester });
            relative += records;
        }
        batches.extend(self.builder.finish());
        let handle = EntryPayloadPlaceholder {
            records: u64::from(relative),
            bytes: batches.iter().map(|batch| batch.len_bytes() as u64).sum(),
        };
        let payload = EntryPayload::Data(batches);
        (
            (relative > 0).then_some(ProposalBatch { payload, requesters, placeholder: handle }),
            outcomes,
        )
    }

    /// Checks the sequence number of an idempotent batch. Returns the proposal if it must be stored, and otherwise its
    /// outcome. A retry of a batch that is still in flight has no outcome yet, and gets its response with the original.
    fn check_sequence(
        &mut self,
        pending: PendingProposal,
        batch: ProducerBatch,
        sequences: &mut ProducerSequenceTracker,
        next: &mut Vec<InFlightProposal>,
    ) -> Result<PendingProposal, Option<(Receipt, Answer)>> {
        let claim = match pending.body {
            ProposalBody::Resumed(_) => BatchTransactionInfo { number: None, may_resume: true },
            ProposalBody::Transactional(_, claim) => claim,
            _ => BatchTransactionInfo::default(),
        };
        let decision = sequences.decide_admission(&batch, claim);
        if decision == BatchAdmissionDecision::New {
            return Ok(pending);
        }
        let BatchFacts { record_count: records, max_timestamp: timestamp, .. } = batch.facts;
        let requester =
            pending.requester.into_in_flight(&self.tracer, records, timestamp, Some(batch));
        match decision {
            BatchAdmissionDecision::Refused(error) => {
                self.metrics.producer_refused.one();
                if let Some(appending) = requester.span {
                    self.tracer.record_failure(appending, &error.to_string());
                }
                self.out_of_sequence.push((requester.reply, error));
                Err(Some((requester.receipt, Answer::Refused)))
            }
            BatchAdmissionDecision::Stored(_) | BatchAdmissionDecision::Superseded => {
                let (base_offset, records) = match decision {
                    BatchAdmissionDecision::Stored(base_offset) => (base_offset, records),
                    _ => (Offset(0), 0),
                };
                self.metrics.producer_duplicates.one();
                if let Some(appending) = requester.span {
                    self.tracer.committed(appending, base_offset, records);
                }
                let durability = self.plan.entry_limits().durability;
                requester.reply.send(Ok(Ack { base_offset, records, timestamp, durability }));
                Err(Some((requester.receipt, Answer::Ok)))
            }
            BatchAdmissionDecision::New | BatchAdmissionDecision::InFlight => {
                self.metrics.producer_duplicates.one();
                let waiting = self.in_flight.iter_mut().map(|entry| &mut entry.requesters);
                let is_it = |requester: &InFlightProposal| {
                    requester.producer_batch.is_some_and(|other| is_duplicate_of(&other, &batch))
                };
                let (requesters, place) = waiting
                    .chain(std::iter::once(next))
                    .find_map(|requesters| {
                        requesters.iter().position(is_it).map(|place| (requesters, place))
                    })
                    .expect("every in-flight batch has a waiting request");
                let InFlightProposal { offset_delta: relative, timestamp, .. } = requesters[place];
                requesters.push(InFlightProposal {
                    offset_delta: relative,
                    timestamp,
                    ..requester
                });
                Err(None)
            }
        }
    }

    /// Takes the rejections that [`ProposalQueue::batching`] has left for the caller to send.
    pub fn take_out_of_sequence(&mut self) -> Vec<(AckSender, ProduceError)> {
        std::mem::take(&mut self.out_of_sequence)
    }

    /// Returns an error if a proposal is too large to store or to replicate, even in an entry of its own.
    fn size_error(
        &self,
        pending: &PendingProposal,
        limits: TopicAppendSettings,
    ) -> Option<ProduceError> {
        let options = &self.plan.options;
        if pending.bytes <= limits.entry_bytes_max {
            return None;
        }
        let bytes: usize = match &pending.body {
            // A mirror must store whatever its source has stored. The log gives a large entry a segment of its own.
            ProposalBody::Copied(_) => return None,
            ProposalBody::Batches(whole)
            | ProposalBody::Resumed(whole)
            | ProposalBody::Transactional(whole, _)
            | ProposalBody::Marker(whole) => whole.len_bytes(),
            // `pending.bytes` is only an estimate for individual records, so they are encoded to get their exact size.
            ProposalBody::Records(records) => {
                let mut builder = BatchBuilder::new().with_limits(options.limits);
                let mut batches = Vec::new();
                records.iter().for_each(|record| push(&mut builder, record, &mut batches));
                batches.into_iter().chain(builder.finish()).map(|batch| batch.len_bytes()).sum()
            }
        };
        if bytes as u64 > MESSAGE_BYTES_MAX && !self.plan.published.leads_alone() {
            let message = format!(
                "a request of {bytes} bytes exceeds the {MESSAGE_BYTES_MAX} that nodes can \
                 replicate at once; send less at once"
            );
            return Some(ProduceError::too_large(message));
        }
        let bytes_max = limits.payload_bytes_max;
        (bytes > bytes_max).then(|| {
            ProduceError::too_large(format!(
                "a request of {bytes} bytes exceeds the {bytes_max} that a segment of this topic \
                 holds; send less at once, or raise the topic's segment_bytes_max"
            ))
        })
    }

    /// Records a proposed entry's Raft index and the requests that wait for it to be committed.
    pub(super) fn add_in_flight(&mut self, index: RaftIndex, requesters: Vec<InFlightProposal>) {
        self.in_flight.push_back(InFlightEntry { index, requesters });
    }

    /// Returns the trace contexts of in-flight proposals, to be used as the parent spans of the next disk flush.
    pub fn spans(&self) -> Vec<TraceContext> {
        super::traces::parent_spans(&self.in_flight)
    }

    /// Sends `error` to the clients that wait for a commit. Their proposals stay in flight, so that retries are still
    /// recognised. A service keeps waiting, because its state depends on the outcome.
    pub fn release_waiting_clients(&mut self, error: &ProduceError) {
        let requesters = self.in_flight.iter_mut().flat_map(|entry| &mut entry.requesters);
        for requester in requesters.filter(|requester| !requester.has_position) {
            let (unheard, _) = PendingAck::channel();
            std::mem::replace(&mut requester.reply, unheard).send(Err(error.clone()));
        }
    }

    /// Acknowledges the proposals of a committed entry.
    pub fn acknowledge_committed(
        &mut self,
        placed: Placed,
        durability: Durability,
        hold: &AckHold,
    ) -> ProposalOutcomes {
        let Some(entry) = self.in_flight.pop_front_if(|entry| entry.index == placed.index) else {
            return ProposalOutcomes::new();
        };
        let Placed { base, .. } = placed;
        let mut outcomes = ProposalOutcomes::with_capacity(entry.requesters.len());
        for requester in entry.requesters {
            if let Some(appending) = requester.span {
                self.tracer.committed(appending, base, requester.records);
            }
            outcomes.push((requester.receipt, Answer::Ok));
            hold.send(
                requester.reply,
                Ack {
                    base_offset: base.plus(u64::from(requester.offset_delta)),
                    records: requester.records,
                    timestamp: requester.timestamp,
                    durability,
                },
            );
        }
        outcomes
    }

    /// Sends `error` to all proposals that are part of an uncommitted entry.
    pub fn fail_in_flight(&mut self, error: &ProduceError) -> ProposalOutcomes {
        let outcome = if error.is_definite() { Answer::Refused } else { Answer::Unknown };
        let mut outcomes = ProposalOutcomes::new();
        for requester in self.in_flight.drain(..).flat_map(|entry| entry.requesters) {
            if let Some(appending) = requester.span {
                self.tracer.record_failure(appending, &error.to_string());
            }
            outcomes.push((requester.receipt, outcome));
            requester.reply.send(Err(error.clone()));
        }
        outcomes
    }

    /// Sends `error` to all proposals that are not part of an entry yet. Only transaction markers stay queued.
    pub fn reject_pending_records(&mut self, error: &ProduceError) -> ProposalOutcomes {
        let is_marker = |pending: &PendingProposal| matches!(pending.body, ProposalBody::Marker(_));
        let (markers, records) = self.pending.drain(..).partition(is_marker);
        self.pending = records;
        let outcomes = self.reject_pending(error);
        self.pending = markers;
        self.pending_bytes = self.pending.iter().map(|pending| pending.bytes).sum();
        outcomes
    }

    /// Sends `error` to all proposals that are not part of an entry yet.
    pub fn reject_pending(&mut self, error: &ProduceError) -> ProposalOutcomes {
        self.pending_bytes = 0;
        let mut outcomes = ProposalOutcomes::with_capacity(self.pending.len());
        let conditional = self.conditional.drain(..).map(|(pending, _)| pending);
        for pending in self.pending.drain(..).chain(conditional) {
            outcomes.push((pending.requester.receipt, Answer::Refused));
            pending.requester.reply.send(Err(error.clone()));
        }
        outcomes
    }

    /// Returns the receipts of all proposals that still await a response.
    pub fn outstanding_receipts(&self) -> ProposalOutcomes {
        let pending = self.pending.iter().chain(self.conditional.iter().map(|(it, _)| it));
        let pending = pending.map(|pending| pending.requester.receipt);
        let requesters = self.in_flight.iter().flat_map(|entry| &entry.requesters);
        let all = pending.chain(requesters.map(|requester| requester.receipt));
        all.map(|receipt| (receipt, Answer::Unknown)).collect()
    }
}

/// Adds a record to `builder`. If the record does not fit, moves the current batch to `batches` and starts a new one.
fn push(builder: &mut BatchBuilder, record: &Record, batches: &mut Vec<ValidBatches>) {
    if builder.push(record).is_err() {
        // Start a new batch, because this one is full or the record's timestamp is too far from the batch's first.
        batches.extend(builder.finish());
        builder.push(record).expect("checked when it was proposed");
    }
}
