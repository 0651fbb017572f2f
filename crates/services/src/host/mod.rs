//! Runs a service on one partition. Every replica applies the log; the leader also serves requests.
//!
//! `leader.rs` serves requests in rounds, and `pipeline.rs` holds the rounds that are in flight.
//!
//! Requests, and rounds that store something, appear as messages in the flight recorder of the actor that runs the
//! service, so that `duramen tap` shows them.

mod leader;
mod pipeline;
mod responses;
mod unavailable;

pub use unavailable::ServiceUnavailable;

use super::memory::ServiceMemory;
use super::replay_check::ReplayCheck;
use super::state_machine::{
    KeyValueUpdate, LatestOffsetByKey, MonotonicAndWallTime, ServiceStateMachine,
};
use duramen_api::cluster_time::ClusterTime;
use duramen_api::confirm::confirm_leadership;
use duramen_api::partition::{Partition, PartitionApi, ReadError};
use duramen_api::readers::Reader;
use duramen_hooks::knob;
use duramen_model::{Clock, Offset, Record, Term};
use duramen_observe::hang::{HangSignal, HangWatch};
use duramen_observe::{Answer, Handled, MailLoad, Receipt, Recorder, Stamp};
use leader::ServiceLeader;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// The maximum number of queued requests for one service.
const QUEUED_REQUESTS_MAX: usize = 10_000;
/// The maximum number of records in one read while applying the log.
const READ_RECORDS_MAX: usize = 1_000;
/// The approximate maximum size of one read from the log, in bytes.
const READ_BYTES_MAX: usize = 1 << 20;
/// A replica that has more records than this to apply counts as loading, as it does after a start.
const LOADING_RECORDS_MIN: u64 = 100_000;
/// The minimum interval between a follower's reads of the log. A read costs about as much for one round as for many.
/// A request does not wait for this interval.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(10);
/// The delay before retrying a failed read, if the error does not specify one.
const RETRY_AFTER: Duration = Duration::from_millis(100);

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
    /// The signal of the service's thread.
    hang_signal: Option<Arc<HangSignal>>,
}

impl<S: ServiceStateMachine> Clone for ServiceHandle<S> {
    fn clone(&self) -> Self {
        Self {
            requests: self.requests.clone(),
            recorder: self.recorder.clone(),
            hang_signal: self.hang_signal.clone(),
        }
    }
}

impl<S: ServiceStateMachine> PartialEq for ServiceHandle<S> {
    fn eq(&self, other: &Self) -> bool {
        self.requests.same_channel(&other.requests)
    }
}

impl<S: ServiceStateMachine> ServiceHandle<S> {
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

    /// Like [`ServiceHandle::request`], for a request whose response is always the variant that holds a `T`.
    ///
    /// # Errors
    /// [`ServiceUnavailable`].
    pub async fn call<T: TryFrom<S::Response>>(
        &self,
        request: S::Request,
    ) -> Result<T, ServiceUnavailable> {
        payload_of(self.request(request).await?)
    }

    /// Like [`ServiceHandle::call`], with the weaker guarantee of [`ServiceHandle::request_hint`].
    ///
    /// # Errors
    /// [`ServiceUnavailable`].
    pub async fn call_hint<T: TryFrom<S::Response>>(
        &self,
        request: S::Request,
    ) -> Result<T, ServiceUnavailable> {
        payload_of(self.request_hint(request).await?)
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

    /// Waits for a response. Returns `None` if the service has stopped, or its thread hangs.
    async fn receive<T>(&self, receiver: oneshot::Receiver<T>) -> Option<T> {
        HangWatch::new(self.hang_signal.as_ref()).receive(receiver).await
    }

    fn send(&self, request: ServiceReplicaRequest<S>) -> Result<(), ServiceUnavailable> {
        if self.hang_signal.as_deref().is_some_and(HangSignal::is_raised) {
            return Err(ServiceUnavailable::NotLeader);
        }
        self.requests.try_send(request).map_err(|refused| match refused {
            mpsc::error::TrySendError::Full(_) => ServiceUnavailable::Busy,
            mpsc::error::TrySendError::Closed(_) => ServiceUnavailable::NotLeader,
        })
    }
}

/// A response of another type is a bug. The service has handled the request, so the outcome counts as unknown.
fn payload_of<R, T: TryFrom<R>>(response: R) -> Result<T, ServiceUnavailable> {
    let payload = T::try_from(response).map_err(|_| ServiceUnavailable::Interrupted);
    debug_assert!(payload.is_ok(), "the response is no {}", std::any::type_name::<T>());
    payload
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

/// Creates the channel that connects front ends with a service. Call this on the thread that runs the service.
#[must_use]
pub fn channel<S: ServiceStateMachine>(
    recorder: Option<Arc<Recorder>>,
) -> (ServiceHandle<S>, ServiceRequestReceiver<S>) {
    let (sender, receiver) = mpsc::channel(QUEUED_REQUESTS_MAX);
    let recording = ServiceFlightRecorder(recorder);
    let handle = ServiceHandle {
        requests: sender,
        recorder: recording.clone(),
        hang_signal: HangSignal::current(),
    };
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
        memory.begin_loading();
        let mut replica = ServiceStateMachineRunner {
            memory,
            service: create(),
            live: LatestOffsetByKey::from(partition.start_offset()),
            reader: partition.reader(None, partition.start_offset()),
            committed: partition.watch(),
            partition: partition.clone(),
            clock: Arc::clone(&clock),
            replay_check: ReplayCheck::default(),
        };
        match replica.follow(&mut requests, first.take()).await {
            FollowerLoopExitReason::ToLead(term, request) => {
                let leader = ServiceLeader::new(&mut replica, term, requests.1.clone());
                leader.run(request, &mut requests, &create).await;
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

    /// Applies the records before `end`.
    async fn apply_up_to(&mut self, end: Offset) -> LogApplyOutcome {
        if end.0.saturating_sub(self.live.next().0) > LOADING_RECORDS_MIN {
            self.memory.begin_loading();
        }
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

    /// Returns whether the service may act on this node's time. By a wrong one, it would expire its state, or store
    /// deadlines that never come.
    fn knows_time(&self) -> bool {
        !self.clock.is_disputed()
    }

    fn now(&self) -> MonotonicAndWallTime {
        MonotonicAndWallTime { monotonic: self.clock.monotonic(), wall: self.clock.wall() }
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
