//! Serves a service's requests on the leader of its partition.
//!
//! The leader works in rounds: it handles all queued requests, stores their changes with one append, and responds when
//! that append is committed. A round without changes responds once a majority has confirmed the leader.
//!
//! Several rounds may be in flight, and each request sees the changes of all earlier ones. Rounds complete in order, so
//! no response reveals a change that could still be lost. Each append requires the offset at which the previous one
//! ends, so none is stored after a rejected one.

use super::pipeline::{Round, RoundOutcome, RoundPipeline, RoundWait};
use super::responses::PendingServiceResponses;
use super::{
    READ_BYTES_MAX, RETRY_AFTER, ResponseSender, ServiceFlightRecorder, ServiceReplicaRequest,
    ServiceRequestReceiver, ServiceStateMachineRunner, ServiceUnavailable,
};
use crate::state_machine::{
    KeyValueUpdate, MonotonicAndWallTime, PendingRequestId, ServiceStateMachine,
    StateChangesAndResponses,
};
use bytes::Bytes;
use duramen_api::confirm::{ConfirmLeadershipError, confirm_leadership};
use duramen_api::partition::{Ack, Partition, PartitionApi, PendingAck, ProduceError};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_hooks::{coverage_point, knob};
use duramen_model::{Clock, Offset, Term};
use duramen_observe::{Answer, MailLoad, Receipt, Stamp};
use std::collections::HashSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum number of requests that the leader handles in one round, before it stores their changes together.
const ROUND_REQUESTS_MAX: usize = 1_000;
/// The total size of unstored changes, in bytes, at which the leader stops adding requests to the current round.
const ROUND_BYTES_MAX: usize = 1 << 20;
/// The number of old records that the leader examines in one round to shorten the log. It appends the live ones again.
/// A round with many changes examines more records, so that the log still shrinks.
const REWRITTEN_RECORDS_MAX: usize = 500;
/// The approximate maximum size of the old records that the leader appends again at a time, to shorten the log.
const REWRITTEN_BYTES_MAX: usize = 4 << 20;
/// The interval at which an idle leader checks whether it still leads.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

fn round_bytes_max() -> usize {
    knob!("services.round-bytes", ROUND_BYTES_MAX, [128, 1024])
}

/// A replica of a service during one term as its leader. After any error, the replica's state must be rebuilt.
pub(super) struct ServiceLeader<'r, S: ServiceStateMachine> {
    replica: &'r mut ServiceStateMachineRunner<S>,
    term: Term,
    recorder: ServiceFlightRecorder,
    waiting: PendingServiceResponses<S::Response>,
    pipeline: RoundPipeline<S::Response>,
    /// The changes and responses for the next round.
    next_round: StateChangesAndResponses<S::Response>,
    is_tick_deferred: bool,
    /// The responses whose clients had stopped waiting, and whose effects the service has yet to undo.
    undelivered: Vec<S::Response>,
    /// The newest request of the completed rounds.
    last_completed: PendingRequestId,
    /// The offset at which the log ends once all rounds in flight are stored.
    proposed_end: Offset,
    /// No record before this offset is needed once all rounds in flight are stored.
    rewritten_end: Offset,
}

enum LeaderEvent<S: ServiceStateMachine> {
    /// A round may start, and has a request or other work.
    RoundDue(Option<ServiceReplicaRequest<S>>),
    /// The wait of the oldest round is over.
    WaitOver(Round<S::Response>, RoundOutcome),
    HandlesDropped,
}

impl<'r, S: ServiceStateMachine> ServiceLeader<'r, S> {
    pub fn new(
        replica: &'r mut ServiceStateMachineRunner<S>,
        term: Term,
        recorder: ServiceFlightRecorder,
    ) -> Self {
        coverage_point!(
            "services.leading-from-shortened-log",
            replica.partition.start_offset() > Offset(0)
        );
        let now = replica.now();
        replica.service.become_leader(now);
        Self {
            term,
            waiting: PendingServiceResponses::new(recorder.clone()),
            recorder,
            pipeline: RoundPipeline::new(),
            next_round: StateChangesAndResponses::default(),
            is_tick_deferred: false,
            undelivered: Vec::new(),
            last_completed: PendingRequestId(0),
            proposed_end: replica.live.next(),
            rewritten_end: Offset(0),
            replica,
        }
    }

    /// Serves requests in rounds until this replica loses leadership or a round cannot be stored. Requests without a
    /// response by then fail.
    pub async fn run(
        mut self,
        first: ServiceReplicaRequest<S>,
        requests: &mut ServiceRequestReceiver<S>,
        create: &impl Fn() -> S,
    ) {
        let served = self.serve(first, requests, create).await;
        // A round that could not start does not affect the earlier ones.
        let completed = self.complete_all().await;
        if let Err(error) = completed.and(served) {
            self.waiting.fail_after(self.last_completed, error);
        }
    }

    async fn serve(
        &mut self,
        first: ServiceReplicaRequest<S>,
        requests: &mut ServiceRequestReceiver<S>,
        create: &impl Fn() -> S,
    ) -> Result<(), ServiceUnavailable> {
        let mut round_time = self.start_round(Some(first), requests).await?;
        loop {
            match self.next_event(requests).await {
                LeaderEvent::RoundDue(request) => {
                    round_time = self.start_round(request, requests).await?
                }
                LeaderEvent::WaitOver(round, outcome) => self.complete(round, outcome)?,
                LeaderEvent::HandlesDropped => return Ok(()),
            }
            let replica = &mut *self.replica;
            if self.pipeline.is_empty() && self.next_round.changes.is_empty() {
                let start = replica.live.needed_from();
                replica.replay_check.after_round(&replica.service, create, start, round_time);
            }
            for response in self.undelivered.drain(..) {
                let now = replica.now();
                self.next_round.add(replica.service.undo_undelivered(response, now));
            }
        }
    }

    async fn next_event(&mut self, requests: &mut ServiceRequestReceiver<S>) -> LeaderEvent<S> {
        let start_delay = self.pipeline.start_delay();
        let is_idle = self.pipeline.is_empty();
        let has_work = self.is_tick_deferred || !self.next_round.is_empty();
        let replica = &mut *self.replica;
        let round_due = async move {
            if let Some(delay) = start_delay.filter(|delay| !delay.is_zero()) {
                sleep(delay).await;
            }
            if has_work {
                return LeaderEvent::RoundDue(None);
            }
            let tick_delay = replica
                .service
                .next_tick()
                .map_or(Duration::MAX, |due| due.saturating_sub(replica.clock.monotonic()));
            replica.committed.mark_unchanged();
            tokio::select! {
                biased;
                request = requests.0.recv() => match request {
                    Some(request) => LeaderEvent::RoundDue(Some(request)),
                    None => LeaderEvent::HandlesDropped,
                },
                () = sleep(tick_delay.min(LEADERSHIP_CHECK_INTERVAL)) => LeaderEvent::RoundDue(None),
                // Wake up if another leader has written to the log, or if the partition has left this node.
                _ = replica.committed.changed(), if is_idle => LeaderEvent::RoundDue(None),
            }
        };
        tokio::select! {
            biased;
            (round, outcome) = self.pipeline.pop_oldest() => LeaderEvent::WaitOver(round, outcome),
            event = round_due, if start_delay.is_some() => event,
        }
    }

    /// Handles `first`, the requests behind it and the service's timers. Then proposes their changes, or confirms
    /// leadership if they changed nothing. Returns the time at which the timers were checked.
    async fn start_round(
        &mut self,
        first: Option<ServiceReplicaRequest<S>>,
        requests: &mut ServiceRequestReceiver<S>,
    ) -> Result<MonotonicAndWallTime, ServiceUnavailable> {
        self.replica.service.set_room(self.replica.memory.room());
        let hints = self.handle_queued(first, requests);
        let now = self.replica.now();
        self.tick_if_due(now);
        if self.replica.partition.leads() != Some(self.term) || !self.replica.knows_time() {
            return Err(ServiceUnavailable::NotLeader);
        }
        let mut step = std::mem::take(&mut self.next_round);
        if self.replica.live.needs_rewrite() {
            let records_max = knob!("services.rewritten-records", REWRITTEN_RECORDS_MAX, [2, 10]);
            let wanted = records_max.max(2 * step.changes.len());
            if step.bytes() >= round_bytes_max() {
                // Append large changes separately, because together with the old records they could exceed the size
                // limit of an append.
                self.submit(std::mem::take(&mut step), &hints).await?;
                self.complete_all().await?;
            }
            self.add_rewritten_records(&mut step.changes, wanted).await?;
            coverage_point!("services.shortening-log");
        }
        self.submit(step, &hints).await?;
        Ok(now)
    }

    /// Adds requests to the next round until it is full. Returns those that asked only for a hint.
    fn handle_queued(
        &mut self,
        mut next: Option<ServiceReplicaRequest<S>>,
        requests: &mut ServiceRequestReceiver<S>,
    ) -> Vec<PendingRequestId> {
        let mut taken = 0;
        let mut bytes = self.next_round.bytes();
        let mut hints = Vec::new();
        while let Some(request) = next.take() {
            let is_hint = matches!(request, ServiceReplicaRequest::Hint(..));
            match request {
                ServiceReplicaRequest::Call(request, stamp, sender)
                | ServiceReplicaRequest::Hint(request, stamp, sender) => {
                    let (ticket, step) = self.handle(request, &stamp, sender);
                    hints.extend(is_hint.then_some(ticket));
                    bytes += step.bytes();
                    self.next_round.add(step);
                }
                ServiceReplicaRequest::Locate(keys, sender) => {
                    let offsets = keys.iter().map(|key| self.replica.live.offset_of(key));
                    // The client may have stopped waiting for the response.
                    let _ = sender.send(offsets.collect());
                }
            }
            taken += 1;
            if taken < ROUND_REQUESTS_MAX && bytes < round_bytes_max() {
                next = requests.0.try_recv().ok();
            }
        }
        hints
    }

    fn handle(
        &mut self,
        request: S::Request,
        stamp: &Stamp,
        response: ResponseSender<S::Response>,
    ) -> (PendingRequestId, StateChangesAndResponses<S::Response>) {
        let handled = S::describe(&request).and_then(|(name, subject)| {
            let show =
                || if subject.is_empty() { name.into() } else { format!("{name}({subject:?})") };
            self.recorder.begin(stamp, name, MailLoad::default(), show)
        });
        let ticket = self.waiting.add(response, handled.as_ref().map(|_| Receipt::of_current()));
        let now = self.replica.now();
        (ticket, self.replica.service.handle(ticket, request, now))
    }

    /// Runs the service's due timers, or defers them to the following round if this one has reached its size limit.
    fn tick_if_due(&mut self, now: MonotonicAndWallTime) {
        let is_due = self.replica.service.next_tick().is_some_and(|due| due <= now.monotonic);
        self.is_tick_deferred = is_due && self.next_round.bytes() >= round_bytes_max();
        coverage_point!("services.tick-deferred", self.is_tick_deferred);
        if is_due && !self.is_tick_deferred {
            self.next_round.add(self.replica.service.tick(now));
        }
    }

    /// Adds the oldest live records to `changes`, with the current state of their keys, so that the beginning of the
    /// log can be deleted. `wanted` is the number of old records to examine. For the log to shrink, it must exceed the
    /// number of new changes in the round.
    async fn add_rewritten_records(
        &mut self,
        changes: &mut Vec<KeyValueUpdate>,
        wanted: usize,
    ) -> Result<(), ServiceUnavailable> {
        let changed = self.uncommitted_keys(changes);
        let ServiceStateMachineRunner { partition, service, live, .. } = &*self.replica;
        let mut next = live.needed_from().max(self.rewritten_end);
        let mut left = wanted;
        let mut bytes = 0;
        while left > 0 && next < live.next() && bytes < REWRITTEN_BYTES_MAX {
            let read = partition.read_records(next, left, READ_BYTES_MAX).await;
            let read = read.inspect_err(|error| partition.service_failed(Some(&error.to_string())));
            let records = read.map_err(|_| ServiceUnavailable::Interrupted)?;
            let Some((last, _)) = records.last() else { break };
            next = last.next();
            left = left.saturating_sub(records.len());
            for (offset, record) in records {
                let key = record.key.unwrap_or_default().0;
                let is_live = live.offset_of(&key[..].into()) == Some(offset);
                let is_superseded = is_live && changed.contains(&key);
                coverage_point!("services.old-record-superseded", is_superseded);
                if is_live && (!is_superseded || is_injected(InjectedBug::MoveOutdatedRecords)) {
                    let value = service.encoded(&key, &record.value.unwrap_or_default().0);
                    bytes += value.as_ref().map_or(0, Bytes::len);
                    changes.push(KeyValueUpdate { key, value });
                }
            }
        }
        // The last read may have reached into the rounds in flight, whose records are not tracked yet.
        self.rewritten_end = next.min(live.next());
        Ok(())
    }

    /// Returns the keys of `changes` and of all rounds in flight. Their committed records are outdated.
    fn uncommitted_keys(&self, changes: &[KeyValueUpdate]) -> HashSet<Bytes> {
        let in_flight = self.pipeline.rounds().flat_map(|round| &round.changes);
        in_flight.chain(changes).map(|change| change.key.clone()).collect()
    }

    /// Puts a round in flight.
    async fn submit(
        &mut self,
        step: StateChangesAndResponses<S::Response>,
        hints: &[PendingRequestId],
    ) -> Result<(), ServiceUnavailable> {
        let mut round = Round {
            bytes: step.bytes(),
            changes: step.changes,
            responses: step.responses,
            last_request: self.waiting.last_id(),
            receipt: None,
            started_at: Instant::now(),
        };
        if round.changes.is_empty() {
            let wait = self.confirmation_for(&round.responses, hints);
            self.pipeline.push(round, wait);
            return Ok(());
        }
        let mut proposed = self.propose(&mut round);
        if matches!(proposed, Err(ProduceError::Overloaded { .. })) && !self.pipeline.is_empty() {
            // The partition's limits leave no room beside the earlier rounds.
            self.complete_all().await?;
            proposed = self.propose(&mut round);
        }
        let ack = proposed.map_err(|error| self.on_append_failed(&error))?;
        self.proposed_end = self.proposed_end.plus(round.changes.len() as u64);
        self.pipeline.push(round, RoundWait::Commit(ack));
        Ok(())
    }

    fn confirmation_for(
        &self,
        responses: &[(PendingRequestId, S::Response)],
        hints: &[PendingRequestId],
    ) -> RoundWait {
        if responses.iter().all(|(ticket, response)| S::is_hint(response) || hints.contains(ticket))
        {
            return RoundWait::Over(RoundOutcome::OnlyHints);
        }
        RoundWait::Confirmation(Box::pin(confirmed_end(self.replica.partition.clone(), self.term)))
    }

    fn propose(&self, round: &mut Round<S::Response>) -> Result<PendingAck, ProduceError> {
        let at = self.replica.clock.wall();
        let records = round.changes.iter().map(|change| change.record(at)).collect();
        let items = round.changes.len() as u32;
        let bytes = round.bytes as u64;
        let show = || format!("Round({items} changes, {bytes}B)");
        let handled =
            self.recorder.begin(&self.recorder.stamp(), "Round", MailLoad { items, bytes }, show);
        round.receipt = handled.as_ref().map(|_| Receipt::of_current());
        let proposed =
            self.replica.partition.propose_in_term(records, self.term, self.proposed_end);
        drop(handled);
        proposed.inspect_err(|_| self.recorder.record_replies(round.receipt, Answer::Unknown))
    }

    /// Reports a failed append, and returns the error for its requests.
    fn on_append_failed(&self, error: &ProduceError) -> ServiceUnavailable {
        if matches!(error, ProduceError::NotLeader { .. } | ProduceError::Stopped { .. }) {
            coverage_point!("services.round-not-stored");
            return ServiceUnavailable::NotLeader;
        }
        self.replica.partition.service_failed(Some(&error.to_string()));
        ServiceUnavailable::Interrupted
    }

    async fn complete_all(&mut self) -> Result<(), ServiceUnavailable> {
        while !self.pipeline.is_empty() {
            let (round, outcome) = self.pipeline.pop_oldest().await;
            self.complete(round, outcome)?;
        }
        Ok(())
    }

    /// Sends the responses of the oldest round. If that round has failed, discards all later ones, and returns the error
    /// for the requests of them all.
    fn complete(
        &mut self,
        round: Round<S::Response>,
        outcome: RoundOutcome,
    ) -> Result<(), ServiceUnavailable> {
        let result = match outcome {
            RoundOutcome::Commit(Ok(ack)) => self.on_committed(&round, &ack),
            RoundOutcome::Commit(Err(error)) => Err(self.on_append_failed(&error)),
            RoundOutcome::OnlyHints => Ok(()),
            // A higher end means that the state lacks some records.
            RoundOutcome::Confirmation(Some(end)) if end <= self.proposed_end => Ok(()),
            // Unlike a rejected append, a failed confirmation does not keep later rounds from being stored.
            RoundOutcome::Confirmation(_) if self.proposed_end > self.replica.live.next() => {
                Err(ServiceUnavailable::Interrupted)
            }
            RoundOutcome::Confirmation(_) => Err(ServiceUnavailable::NotLeader),
        };
        if result.is_ok() {
            self.last_completed = round.last_request;
            self.undelivered.extend(self.waiting.send_responses(round.responses, round.receipt));
        } else {
            let later = self.pipeline.rounds().filter_map(|later| later.receipt);
            self.recorder.record_replies(later.chain(round.receipt), Answer::Unknown);
            self.pipeline.clear();
        }
        result
    }

    fn on_committed(
        &mut self,
        round: &Round<S::Response>,
        ack: &Ack,
    ) -> Result<(), ServiceUnavailable> {
        let replica = &mut *self.replica;
        if ack.base_offset != replica.live.next() {
            return Err(ServiceUnavailable::Interrupted);
        }
        self.recorder.record_replies(round.receipt, Answer::Ok);
        self.pipeline.record_commit(round.started_at);
        replica.partition.service_failed(None);
        for (number, change) in (0..).zip(&round.changes) {
            let offset = ack.base_offset.plus(number);
            replica.replay_check.track_record(offset, change);
            replica.live.track_record(offset, &change.key, change.value.as_deref());
        }
        replica.charge_memory();
        replica.partition.release_before(replica.live.needed_from());
        Ok(())
    }
}

/// Returns the end of the committed records, or `None` if this replica does not lead in `term`.
///
/// The leadership confirmation is retried without a timeout, because giving up would force a slow leader to replay its
/// log. The wait still ends soon, since a leader that has no majority steps down.
async fn confirmed_end(partition: Partition, term: Term) -> Option<Offset> {
    loop {
        match confirm_leadership(&partition, term).await {
            Ok(end) => return Some(end),
            Err(ConfirmLeadershipError::NotLeader) => return None,
            Err(ConfirmLeadershipError::NotYet) => sleep(RETRY_AFTER).await,
        }
    }
}

impl<A> StateChangesAndResponses<A> {
    fn add(&mut self, other: Self) {
        self.changes.extend(other.changes);
        self.responses.extend(other.responses);
    }

    fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.responses.is_empty()
    }

    fn bytes(&self) -> usize {
        self.changes.iter().map(KeyValueUpdate::bytes).sum()
    }
}

impl KeyValueUpdate {
    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}
