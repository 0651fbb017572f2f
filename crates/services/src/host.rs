//! Runs a service on one partition. Every replica applies the log; the leader also serves requests.
//!
//! The leader works in rounds: it handles all queued requests, stores their changes with one append, and responds when
//! that append is committed. Each request therefore sees the changes of earlier ones, and no response reveals a change
//! that could still be lost. A round without changes sends its responses once a majority has confirmed the leader.
//!
//! Requests, and rounds that store something, appear as messages in the flight recorder of the actor that runs the
//! service, so that `duramen tap` shows them.

use super::memory::ServiceMemory;
use super::replay_check::ReplayCheck;
use super::state_machine::{
    KeyValueUpdate, LatestOffsetByKey, MonotonicAndWallTime, PendingRequestId, ServiceStateMachine,
    StateChangesAndResponses,
};
use bytes::Bytes;
use duramen_api::cluster_time::ClusterTime;
use duramen_api::confirm::{ConfirmLeadershipError, confirm_leadership};
use duramen_api::partition::{Partition, PartitionApi, ProduceError, ReadError};
use duramen_api::readers::Reader;
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_metadata::{coverage_point, knob};
use duramen_model::{Clock, Offset, Record, Term};
use duramen_observe::{Answer, Handled, MailLoad, Receipt, Recorder, Stamp};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// The maximum number of queued requests for one service.
const QUEUED_REQUESTS_MAX: usize = 10_000;
/// The maximum number of requests that the leader handles in one round, before it stores their changes together.
const ROUND_REQUESTS_MAX: usize = 1_000;
/// The total size of unstored changes, in bytes, at which the leader stops adding requests to the current round.
const ROUND_BYTES_MAX: usize = 1 << 20;
/// The maximum number of records in one read while applying the log.
const READ_RECORDS_MAX: usize = 1_000;
/// The approximate maximum size of one read from the log, in bytes.
const READ_BYTES_MAX: usize = 1 << 20;
/// The minimum interval between a follower's reads of the log. A read costs about as much for one round as for many.
/// A request does not wait for this interval.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(10);
/// The delay before retrying a failed read, if the error does not specify one.
const RETRY_AFTER: Duration = Duration::from_millis(100);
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

/// The reason why a service did not respond. None of the request's changes are known to be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ServiceUnavailable {
    /// This replica is not the leader. The request has changed nothing.
    #[error("this node does not lead the service: send the request to the leader, or try again")]
    NotLeader,
    /// The service stopped or lost its leadership before it could respond. The request's changes may be stored.
    #[error("the service was interrupted, and may have carried out the request")]
    Interrupted,
    /// The request queue is full.
    #[error("{QUEUED_REQUESTS_MAX} requests are queued for this service: try again in a moment")]
    Busy,
}

/// Delivers the outcome of a request. Dropping it reports [`ServiceUnavailable::Interrupted`].
type ResponseSender<A> = oneshot::Sender<Result<A, ServiceUnavailable>>;

enum ServiceReplicaRequest<S: ServiceStateMachine> {
    /// A request for the service.
    Call(S::Request, Stamp, ResponseSender<S::Response>),
    /// A request for the service, whose response needs no leadership confirmation.
    Hint(S::Request, Stamp, ResponseSender<S::Response>),
    /// A request for the log offset of each key's newest record. The replica responds without calling the service.
    Locate(Vec<S::Key>, oneshot::Sender<Vec<Option<Offset>>>),
}

impl<S: ServiceStateMachine> ServiceReplicaRequest<S> {
    /// Fails a request that the service has not seen, so that its client can safely retry.
    fn reject(self) {
        if let Self::Call(.., sender) | Self::Hint(.., sender) = self {
            // The client may have stopped waiting for the response.
            let _ = sender.send(Err(ServiceUnavailable::NotLeader));
        }
    }
}

/// Sends requests to a service on this node. Callable from any thread.
pub struct ServiceHandle<S: ServiceStateMachine> {
    requests: mpsc::Sender<ServiceReplicaRequest<S>>,
    recorder: ServiceFlightRecorder,
    /// Closes when the service's thread is abandoned because it hangs.
    thread_liveness: Option<watch::Sender<()>>,
}

impl<S: ServiceStateMachine> Clone for ServiceHandle<S> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            recorder: self.recorder.clone(),
            thread_liveness: self.thread_liveness.clone(),
        }
    }
}

impl<S: ServiceStateMachine> PartialEq for ServiceHandle<S> {
    fn eq(&self, other: &Self) -> bool {
        self.requests.same_channel(&other.requests)
    }
}

impl<S: ServiceStateMachine> ServiceHandle<S> {
    /// Makes requests fail once `thread_liveness` closes, instead of waiting for a hung thread for ever.
    #[doc(hidden)]
    #[must_use]
    pub fn with_thread_liveness(self, thread_liveness: Option<watch::Sender<()>>) -> Self {
        Self { thread_liveness, ..self }
    }

    /// Sends a request to the service, and waits for the response.
    ///
    /// # Errors
    /// [`ServiceUnavailable`].
    pub async fn request(&self, request: S::Request) -> Result<S::Response, ServiceUnavailable> {
        let (sender, receiver) = oneshot::channel();
        self.send(ServiceReplicaRequest::Call(request, self.recorder.stamp(), sender))?;
        self.receive(receiver).await.unwrap_or(Err(ServiceUnavailable::Interrupted))
    }

    /// Like [`ServiceHandle::request`], but skips the leadership confirmation if the service responds immediately. A
    /// deposed leader may therefore return a stale response. Use this to poll metrics without waking the partition's
    /// idle Raft group.
    ///
    /// # Errors
    /// [`ServiceUnavailable`].
    pub async fn request_hint(
        &self,
        request: S::Request,
    ) -> Result<S::Response, ServiceUnavailable> {
        let (sender, receiver) = oneshot::channel();
        self.send(ServiceReplicaRequest::Hint(request, self.recorder.stamp(), sender))?;
        self.receive(receiver).await.unwrap_or(Err(ServiceUnavailable::Interrupted))
    }

    /// Returns the offset of the newest record of each key, for services that do not keep all of their state in memory.
    /// An offset is valid until the host removes the record, or appends it again to shorten the log.
    ///
    /// # Errors
    /// [`ServiceUnavailable`].
    pub async fn locate(
        &self,
        keys: Vec<S::Key>,
    ) -> Result<Vec<Option<Offset>>, ServiceUnavailable> {
        let (sender, receiver) = oneshot::channel();
        self.send(ServiceReplicaRequest::Locate(keys, sender))?;
        self.receive(receiver).await.ok_or(ServiceUnavailable::NotLeader)
    }

    /// Waits for a response. Returns `None` if the service has stopped, or its thread was abandoned.
    async fn receive<T>(&self, receiver: oneshot::Receiver<T>) -> Option<T> {
        let Some(liveness) = &self.thread_liveness else { return receiver.await.ok() };
        tokio::select! {
            biased;
            response = receiver => response.ok(),
            () = liveness.closed() => None,
        }
    }

    fn send(&self, request: ServiceReplicaRequest<S>) -> Result<(), ServiceUnavailable> {
        if self.thread_liveness.as_ref().is_some_and(watch::Sender::is_closed) {
            return Err(ServiceUnavailable::NotLeader);
        }
        self.requests.try_send(request).map_err(|refused| match refused {
            mpsc::error::TrySendError::Full(_) => ServiceUnavailable::Busy,
            mpsc::error::TrySendError::Closed(_) => ServiceUnavailable::NotLeader,
        })
    }
}

/// The receiving end of a [`ServiceHandle`].
pub struct ServiceRequestReceiver<S: ServiceStateMachine>(
    mpsc::Receiver<ServiceReplicaRequest<S>>,
    ServiceFlightRecorder,
);

impl<S: ServiceStateMachine> Drop for ServiceRequestReceiver<S> {
    fn drop(&mut self) {
        self.0.close();
        while let Ok(request) = self.0.try_recv() {
            request.reject();
        }
    }
}

/// Creates the channel that connects front ends with a service.
#[must_use]
pub fn channel<S: ServiceStateMachine>(
    recorder: Option<Arc<Recorder>>,
) -> (ServiceHandle<S>, ServiceRequestReceiver<S>) {
    let (sender, receiver) = mpsc::channel(QUEUED_REQUESTS_MAX);
    let recording = ServiceFlightRecorder(recorder);
    let handle =
        ServiceHandle { requests: sender, recorder: recording.clone(), thread_liveness: None };
    (handle, ServiceRequestReceiver(receiver, recording))
}

/// Runs a service until its partition leaves this node or all handles are dropped. `create` makes an empty service,
/// both at the start and whenever the state must be rebuilt from the log.
pub async fn run<S: ServiceStateMachine>(
    partition: Partition,
    create: impl Fn() -> S,
    mut requests: ServiceRequestReceiver<S>,
    clock: Arc<ClusterTime>,
    mut memory: ServiceMemory,
) {
    let mut first = None;
    loop {
        let mut replica = ServiceStateMachineRunner {
            memory,
            service: create(),
            live: LatestOffsetByKey::from(partition.start_offset()),
            reader: partition.reader(None, partition.start_offset()),
            committed: partition.watch(),
            partition: partition.clone(),
            clock: Arc::clone(&clock),
            recorder: requests.1.clone(),
            round: None,
            replay_check: ReplayCheck::default(),
        };
        match replica.follow(&mut requests, first.take()).await {
            FollowerLoopExitReason::ToLead(term, request) => {
                replica.lead(term, request, &mut requests, &create).await;
                // Without this pause, a persistent failure such as a full disk would make every request trigger a
                // replay of the log.
                tokio::time::sleep(RETRY_AFTER).await;
            }
            FollowerLoopExitReason::LogTruncated(request) => first = request,
            FollowerLoopExitReason::Gone => return,
        }
        memory = replica.memory;
    }
}

/// The reason why a replica stopped following the log.
enum FollowerLoopExitReason<S: ServiceStateMachine> {
    /// A request arrived, and this replica is the leader.
    ToLead(Term, ServiceReplicaRequest<S>),
    /// The next record is no longer in the log, so the state must be rebuilt.
    LogTruncated(Option<ServiceReplicaRequest<S>>),
    /// The partition left this node, or all handles were dropped.
    Gone,
}

/// The outcome of applying records from the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LogApplyOutcome {
    /// All requested records were applied.
    Done,
    /// The next record to apply has already been removed from the log.
    LogTruncated,
    /// The log cannot be read now. Retry after this delay.
    Failed(Duration),
}

struct ServiceStateMachineRunner<S: ServiceStateMachine> {
    partition: Partition,
    service: S,
    live: LatestOffsetByKey<S::Key>,
    memory: ServiceMemory,
    /// Lists the service among the partition's readers, and detects when the partition is gone.
    reader: Option<Reader>,
    committed: watch::Receiver<Offset>,
    clock: Arc<ClusterTime>,
    recorder: ServiceFlightRecorder,
    /// Identifies the current round in the flight recorder, so that its completion can be recorded. It is set only if
    /// the round stored changes and its responses have not been sent yet.
    round: Option<Receipt>,
    replay_check: ReplayCheck,
}

impl<S: ServiceStateMachine> ServiceStateMachineRunner<S> {
    /// Applies the log as it grows, until a request arrives that this replica can serve.
    async fn follow(
        &mut self,
        requests: &mut ServiceRequestReceiver<S>,
        mut next: Option<ServiceReplicaRequest<S>>,
    ) -> FollowerLoopExitReason<S> {
        loop {
            let end = *self.committed.borrow_and_update();
            if self.reader.as_ref().is_some_and(|reader| reader.gone().is_some()) {
                return FollowerLoopExitReason::Gone;
            }
            let mut folded = self.apply_up_to(end).await;
            if folded == LogApplyOutcome::Done
                && let Some(request) = next.take()
            {
                let Some((term, end)) = self.confirmed_leadership().await else {
                    request.reject();
                    continue;
                };
                folded = self.apply_up_to(end).await;
                if folded == LogApplyOutcome::Done {
                    return FollowerLoopExitReason::ToLead(term, request);
                }
                next = Some(request);
            }
            match folded {
                LogApplyOutcome::Done => {}
                LogApplyOutcome::LogTruncated => return FollowerLoopExitReason::LogTruncated(next),
                LogApplyOutcome::Failed(pause) => {
                    // The failure may last a while, so reject the queued requests, which makes their clients retry.
                    while let Some(request) = next.take().or_else(|| requests.0.try_recv().ok()) {
                        request.reject();
                    }
                    tokio::time::sleep(pause.max(Duration::from_millis(1))).await;
                    continue;
                }
            }
            tokio::select! {
                moved = self.until_read_is_due() => if moved.is_err() { return FollowerLoopExitReason::Gone },
                request = requests.0.recv() => match request {
                    Some(request) => next = Some(request),
                    None => return FollowerLoopExitReason::Gone,
                },
            }
        }
    }

    /// Waits until more records are committed, and at least for [`FOLLOW_INTERVAL`].
    async fn until_read_is_due(&mut self) -> Result<(), watch::error::RecvError> {
        let earliest = Instant::now() + FOLLOW_INTERVAL;
        self.committed.changed().await?;
        if Instant::now() < earliest {
            tokio::time::sleep_until(earliest).await;
        }
        Ok(())
    }

    /// Returns the term and the end of the committed records, if this replica leads and may serve.
    async fn confirmed_leadership(&self) -> Option<(Term, Offset)> {
        let term = self.partition.leads()?;
        let end = confirm_leadership(&self.partition, term).await.ok()?;
        self.knows_time().then_some((term, end))
    }

    /// Returns whether this replica still leads and its in-memory state covers all committed records.
    ///
    /// The leadership confirmation is retried without a timeout, because giving up would force a slow leader to replay
    /// its log. The wait still ends soon, since a leader that has no majority steps down.
    async fn is_current(&self, term: Term) -> bool {
        loop {
            match confirm_leadership(&self.partition, term).await {
                Ok(end) => return end <= self.live.next(),
                Err(ConfirmLeadershipError::NotLeader) => return false,
                Err(ConfirmLeadershipError::NotYet) => tokio::time::sleep(RETRY_AFTER).await,
            }
        }
    }

    /// Applies the records before `end`.
    async fn apply_up_to(&mut self, end: Offset) -> LogApplyOutcome {
        while self.live.next() < end {
            let next = self.live.next();
            let records_max = knob!("services.read-records", READ_RECORDS_MAX, [3, 20]);
            let read = self.partition.read_page(next, records_max, READ_BYTES_MAX).await;
            match read {
                Ok(page) if page.next <= next => return LogApplyOutcome::Failed(RETRY_AFTER),
                Ok(page) => {
                    page.records
                        .into_iter()
                        .for_each(|(offset, record)| self.apply_record(offset, record));
                    self.live.skip_to(page.next);
                }
                Err(ReadError::OutOfRange { .. }) => return LogApplyOutcome::LogTruncated,
                Err(ReadError::Unavailable { retry_after, .. }) => {
                    return LogApplyOutcome::Failed(retry_after);
                }
                Err(error) => {
                    self.partition.service_failed(Some(&error.to_string()));
                    return LogApplyOutcome::Failed(RETRY_AFTER);
                }
            }
            // Reads from the page cache never wait, so yield to the other tasks on this thread.
            tokio::task::yield_now().await;
        }
        self.charge_memory();
        self.partition.release_before(self.live.needed_from());
        LogApplyOutcome::Done
    }

    fn charge_memory(&mut self) {
        self.memory.resize(self.service.memory_bytes(self.live.live_records()));
    }

    fn apply_record(&mut self, offset: Offset, record: Record) {
        let key = record.key.unwrap_or_default().0;
        let value = record.value;
        self.service.apply(&key, value.as_deref());
        self.live.track_record(offset, &key, value.as_deref());
        let change = KeyValueUpdate { key, value: value.map(|value| value.0) };
        self.replay_check.track_record(offset, &change);
    }

    /// Serves requests in rounds until this replica loses leadership or a round cannot be stored. Requests without a
    /// response by then fail.
    async fn lead(
        &mut self,
        term: Term,
        first: ServiceReplicaRequest<S>,
        requests: &mut ServiceRequestReceiver<S>,
        create: &impl Fn() -> S,
    ) {
        coverage_point!(
            "services.leading-from-shortened-log",
            self.partition.start_offset() > Offset(0)
        );
        self.service.become_leader(self.now());
        let mut waiting = PendingServiceResponses {
            next: 0,
            senders: HashMap::new(),
            recorder: self.recorder.clone(),
        };
        let mut next = Some(first);
        let mut round = StateChangesAndResponses::default();
        loop {
            self.service.set_room(self.memory.room());
            let last_before_round = waiting.next;
            let mut taken = 0;
            let mut bytes = round.bytes();
            let mut hints = Vec::new();
            while let Some(request) = next.take() {
                let is_hint = matches!(request, ServiceReplicaRequest::Hint(..));
                match request {
                    ServiceReplicaRequest::Call(request, stamp, sender)
                    | ServiceReplicaRequest::Hint(request, stamp, sender) => {
                        let (ticket, step) = self.handle(request, &stamp, sender, &mut waiting);
                        hints.extend(is_hint.then_some(ticket));
                        bytes += step.bytes();
                        round.add(step);
                    }
                    ServiceReplicaRequest::Locate(keys, sender) => {
                        let offsets = keys.iter().map(|key| self.live.offset_of(key));
                        // The client may have stopped waiting for the response.
                        let _ = sender.send(offsets.collect());
                    }
                }
                taken += 1;
                if taken < ROUND_REQUESTS_MAX && bytes < round_bytes_max() {
                    next = requests.0.try_recv().ok();
                }
            }
            let now = self.now();
            let is_due = self.service.next_tick().is_some_and(|due| due <= now.monotonic);
            // If the current batch of changes has reached its size limit, defer the service's timers to the next batch.
            let is_tick_deferred = is_due && bytes >= round_bytes_max();
            coverage_point!("services.tick-deferred", is_tick_deferred);
            if is_due && !is_tick_deferred {
                round.add(self.service.tick(now));
            }
            let StateChangesAndResponses { changes, responses } = round;
            let needs_confirmation = !responses
                .iter()
                .all(|(ticket, sender)| S::is_hint(sender) || hints.contains(ticket));
            if let Err(error) = self.finish(term, changes, needs_confirmation).await {
                waiting.fail_after(last_before_round, error);
                return;
            }
            self.replay_check.after_round(&self.service, create, self.live.needed_from(), now);
            round = StateChangesAndResponses::default();
            for sender in waiting.send_responses(responses, self.round.take()) {
                round.add(self.service.undo_undelivered(sender, self.now()));
            }
            if is_tick_deferred || !round.changes.is_empty() || !round.responses.is_empty() {
                continue;
            }
            let due = self.service.next_tick().map(|due| due.saturating_sub(now.monotonic));
            let timer = tokio::time::sleep(
                due.unwrap_or(LEADERSHIP_CHECK_INTERVAL).min(LEADERSHIP_CHECK_INTERVAL),
            );
            self.committed.mark_unchanged();
            tokio::select! {
                request = requests.0.recv() => match request {
                    Some(request) => next = Some(request),
                    None => return,
                },
                () = timer => {}
                // Wake up if another leader has written to the log, or if the partition has left this node.
                _ = self.committed.changed() => {}
            }
        }
    }

    fn handle(
        &mut self,
        request: S::Request,
        stamp: &Stamp,
        response: ResponseSender<S::Response>,
        waiting: &mut PendingServiceResponses<S::Response>,
    ) -> (PendingRequestId, StateChangesAndResponses<S::Response>) {
        let handled = S::describe(&request).and_then(|(name, subject)| {
            let show =
                || if subject.is_empty() { name.into() } else { format!("{name}({subject:?})") };
            self.recorder.begin(stamp, name, MailLoad::default(), show)
        });
        let ticket = waiting.add(response, handled.as_ref().map(|_| Receipt::of_current()));
        (ticket, self.service.handle(ticket, request, self.now()))
    }

    /// Returns whether the service may act on this node's time. By a wrong one, it would expire its state, or store
    /// deadlines that never come.
    fn knows_time(&self) -> bool {
        !self.clock.is_disputed()
    }

    fn now(&self) -> MonotonicAndWallTime {
        MonotonicAndWallTime { monotonic: self.clock.monotonic(), wall: self.clock.wall() }
    }

    /// Stores the changes that one batch of requests has made, or confirms leadership if they changed nothing. The
    /// responses to those requests may be sent only if this succeeds.
    async fn finish(
        &mut self,
        term: Term,
        changes: Vec<KeyValueUpdate>,
        needs_confirmation: bool,
    ) -> Result<(), ServiceUnavailable> {
        if self.partition.leads() != Some(term) || !self.knows_time() {
            return Err(ServiceUnavailable::NotLeader);
        }
        let stores = !changes.is_empty();
        self.store(term, changes).await?;
        if !stores && needs_confirmation && !self.is_current(term).await {
            return Err(ServiceUnavailable::NotLeader);
        }
        Ok(())
    }

    /// Stores `changes` in the log. If the log has grown long, also appends the oldest live records again, so that the
    /// beginning of the log can be deleted.
    async fn store(
        &mut self,
        term: Term,
        changes: Vec<KeyValueUpdate>,
    ) -> Result<(), ServiceUnavailable> {
        if !self.live.needs_rewrite() {
            return self.append(term, changes).await;
        }
        let records_max = knob!("services.rewritten-records", REWRITTEN_RECORDS_MAX, [2, 10]);
        let wanted = records_max.max(2 * changes.len());
        if changes.iter().map(KeyValueUpdate::bytes).sum::<usize>() < round_bytes_max() {
            return self.append_with_old_records(term, changes, wanted).await;
        }
        // Append large changes separately, because together with the old records they could exceed the size limit of
        // an append.
        self.append(term, changes).await?;
        let rewritten = self.append_with_old_records(term, Vec::new(), wanted).await;
        rewritten.map_err(|_| ServiceUnavailable::Interrupted)
    }

    async fn append_with_old_records(
        &mut self,
        term: Term,
        mut changes: Vec<KeyValueUpdate>,
        wanted: usize,
    ) -> Result<(), ServiceUnavailable> {
        if !self.add_rewritten_records(&mut changes, wanted).await {
            return Err(ServiceUnavailable::Interrupted);
        }
        coverage_point!("services.shortening-log");
        self.append(term, changes).await
    }

    async fn append(
        &mut self,
        term: Term,
        changes: Vec<KeyValueUpdate>,
    ) -> Result<(), ServiceUnavailable> {
        if changes.is_empty() {
            return Ok(());
        }
        // Another leader may have changed the same keys while this round was reading old records. The raft actor
        // checks the term again, because leadership can leave and return before the proposal reaches its thread.
        if self.partition.leads() != Some(term) {
            return Err(ServiceUnavailable::NotLeader);
        }
        let at = self.clock.wall();
        let records = changes.iter().map(|change| change.record(at)).collect();
        let (round, proposed) = {
            let bytes = changes.iter().map(KeyValueUpdate::bytes).sum::<usize>() as u64;
            let load = MailLoad { items: changes.len() as u32, bytes };
            let show = || format!("Round({} changes, {bytes}B)", changes.len());
            let handled = self.recorder.begin(&self.recorder.stamp(), "Round", load, show);
            (
                handled.as_ref().map(|_| Receipt::of_current()),
                self.partition.propose_in_term(records, term, self.live.next()),
            )
        };
        let stored = async { proposed?.await }.await;
        self.recorder
            .record_replies(round, if stored.is_ok() { Answer::Ok } else { Answer::Unknown });
        self.round = round;
        let ack = match stored {
            // A higher offset means that the state lacks some records, and must be rebuilt. This happens if the service
            // restarted within one term, while its last round was still uncommitted.
            Ok(ack) if ack.base_offset == self.live.next() => ack,
            Ok(_) => return Err(ServiceUnavailable::Interrupted),
            Err(ProduceError::NotLeader { .. } | ProduceError::Stopped { .. }) => {
                coverage_point!("services.round-not-stored");
                return Err(ServiceUnavailable::NotLeader);
            }
            Err(error) => {
                self.partition.service_failed(Some(&error.to_string()));
                return Err(ServiceUnavailable::Interrupted);
            }
        };
        self.partition.service_failed(None);
        for (number, change) in (0..).zip(&changes) {
            let offset = ack.base_offset.plus(number);
            self.replay_check.track_record(offset, change);
            self.live.track_record(offset, &change.key, change.value.as_deref());
        }
        self.charge_memory();
        self.partition.release_before(self.live.needed_from());
        Ok(())
    }

    /// Adds the oldest live records to `changes`, with the current state of their keys, so that the beginning of the
    /// log can be deleted. `wanted` is the number of old records to examine. For the log to shrink, it must exceed the
    /// number of new changes in the round.
    async fn add_rewritten_records(
        &mut self,
        changes: &mut Vec<KeyValueUpdate>,
        wanted: usize,
    ) -> bool {
        let changed: HashSet<Bytes> = changes.iter().map(|change| change.key.clone()).collect();
        let mut next = self.live.needed_from();
        let mut left = wanted;
        let mut bytes = 0;
        while left > 0 && next < self.live.next() && bytes < REWRITTEN_BYTES_MAX {
            let read = self.partition.read_records(next, left, READ_BYTES_MAX).await;
            let read =
                read.inspect_err(|error| self.partition.service_failed(Some(&error.to_string())));
            let Ok(records) = read else { return false };
            let Some((last, _)) = records.last() else { break };
            next = last.next();
            left = left.saturating_sub(records.len());
            for (offset, record) in records {
                let key = record.key.unwrap_or_default().0;
                let is_live = self.live.offset_of(&key[..].into()) == Some(offset);
                let is_superseded = is_live && changed.contains(&key);
                coverage_point!("services.old-record-superseded", is_superseded);
                if is_live && (!is_superseded || is_injected(InjectedBug::MoveOutdatedRecords)) {
                    let value = self.service.encoded(&key, &record.value.unwrap_or_default().0);
                    bytes += value.as_ref().map_or(0, Bytes::len);
                    changes.push(KeyValueUpdate { key, value });
                }
            }
        }
        true
    }
}

impl<A> StateChangesAndResponses<A> {
    fn add(&mut self, other: Self) {
        self.changes.extend(other.changes);
        self.responses.extend(other.responses);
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

/// An optional flight recorder, which records the messages that a service handles so that `duramen tap` shows them.
#[derive(Clone)]
struct ServiceFlightRecorder(Option<Arc<Recorder>>);

impl ServiceFlightRecorder {
    fn stamp(&self) -> Stamp {
        self.0.as_ref().map(|recorder| Stamp::now(&**recorder.clock())).unwrap_or_default()
    }

    /// Records in the flight recorder that the service begins to handle a message.
    ///
    /// # Panics
    /// Panics if a test has injected a panic for this message.
    fn begin(
        &self,
        stamp: &Stamp,
        name: &'static str,
        load: MailLoad,
        show: impl FnOnce() -> String,
    ) -> Option<Handled<'_>> {
        Some(self.0.as_ref()?.begin_work(stamp, name, load, show))
    }

    fn record_replies(&self, receipts: impl IntoIterator<Item = Receipt>, response: Answer) {
        if let Some(recorder) = &self.0 {
            let responses = receipts.into_iter().map(|receipt| (receipt, response));
            recorder.answered(recorder.clock().monotonic(), responses);
        }
    }
}

/// The requests that a service has received but not yet responded to.
struct PendingServiceResponses<A> {
    next: u64,
    senders: HashMap<PendingRequestId, (ResponseSender<A>, Option<Receipt>)>,
    recorder: ServiceFlightRecorder,
}

impl<A> PendingServiceResponses<A> {
    fn add(&mut self, sender: ResponseSender<A>, receipt: Option<Receipt>) -> PendingRequestId {
        self.next += 1;
        self.senders.insert(PendingRequestId(self.next), (sender, receipt));
        PendingRequestId(self.next)
    }

    /// Sends the responses, and returns those whose clients have stopped waiting.
    fn send_responses(
        &mut self,
        responses: Vec<(PendingRequestId, A)>,
        round: Option<Receipt>,
    ) -> Vec<A> {
        let receipts = responses.iter().filter_map(|(ticket, _)| self.senders.get(ticket)?.1);
        if let Some((recorder, first)) = self.recorder.0.as_ref().zip(receipts.clone().next()) {
            recorder.answer_after(round.unwrap_or(first), receipts.map(|it| (it, Answer::Ok)));
        }
        let sent = responses.into_iter().filter_map(|(ticket, response)| {
            let (waiting, _) = self.senders.remove(&ticket)?;
            waiting.send(Ok(response)).err()?.ok()
        });
        sent.collect()
    }

    /// Fails the requests that were added after the one with the id `last`.
    fn fail_after(&mut self, last: u64, error: ServiceUnavailable) {
        for id in last + 1..=self.next {
            if let Some((waiting, receipt)) = self.senders.remove(&PendingRequestId(id)) {
                self.recorder.record_replies(receipt, Answer::Unknown);
                // The client may have stopped waiting for the response.
                let _ = waiting.send(Err(error));
            }
        }
    }
}

impl<A> Drop for PendingServiceResponses<A> {
    fn drop(&mut self) {
        let receipts = self.senders.values().filter_map(|(_, receipt)| *receipt);
        self.recorder.record_replies(receipts, Answer::Unknown);
    }
}
