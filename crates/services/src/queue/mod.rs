//! One shard of the work queue: a pure state machine on a partition of the namespace's topic. Start with `QueueShard`,
//! and see `state.rs` for the delivery order.
//!
//! ```text
//!            its time has come            a worker leases it
//!  Delayed ─────────────────────▶ Ready ─────────────────────▶ Leased ──▶ done
//!     ▲                             ▲                            │
//!     └── returned with a delay ────┴── returned, or lease ended ┘   (too often: to the dead-letter queue)
//! ```
//!
//! A lease is stored before its message is delivered, so that a new leader knows about the lease. No record is written
//! when a lease or a delay expires, because a new leader can work that out from the stored deadline.

mod changes;
mod failures;
mod inspect;
mod lane;
mod outbox;
mod polls;
mod recent;
mod rejected_results;
mod replay_check;
mod request;
mod settle;
mod size;
mod state;
mod stored;
mod sweep;
#[cfg(test)]
mod tests;
mod unique;

pub(crate) use outbox::new_producer_generation;
pub use outbox::{
    JobResultDeliveryReport, JobResultRejectionCause, OutgoingJobResult, RejectedJobResult,
    ResultPartition,
};
pub use recent::RecentMessageCache;
pub use rejected_results::REJECTED_RESULTS_QUEUE;
pub use request::{MessageLeasedFromShard, QueueShardRequest, QueueShardResponse};
pub use sweep::PurgeOrRedriveCursor;

use super::memory::{LiveRecords, RoomToGrow};
use super::state_machine::{
    KeyValueUpdate, MonotonicAndWallTime, PendingRequestId, ServiceStateMachine,
    StateChangesAndResponses,
};
use bytes::{BufMut, Bytes, BytesMut};
use changes::{SEAL, estimated_record_bytes, removal, store_event, to_stored_message};
use duramen_api::queue::{
    EnqueueOutcome, HELD_MAX, LeaseMessagesRequest, MessageId, NewMessage,
    PeekReadyMessagesRequest, PeekReadyMessagesResponse, QueueError, QueueStatus,
    TimeOrderedUniqueId,
};
use duramen_hooks::{coverage_point, knob};
use duramen_model::memory::MemoryPool;
use duramen_model::{Chance, Timestamp};
use outbox::JobResultOutbox;
use polls::{LongPoll, PendingLongPolls};
use prost::Message as _;
use state::QueueShardMessages;
use std::time::Duration;
use stored::{
    MessageEventKind, StoredDeliveryEvent, StoredDeliveryState as State, StoredMessage,
    StoredMessageSummary,
};

/// The maximum number of ready messages in a lane at which the payload of a new message is still cached in memory. With
/// a longer backlog the message will not be delivered soon, so caching it would not help.
const BACKLOG_KEPT_MAX: usize = 10_000;
/// The maximum number of messages that one step handles when it processes timers, or purges or redrives a queue.
const STEP_MESSAGES_MAX: usize = 10_000;

#[derive(Debug)]
pub struct QueueShard {
    number: u32,
    messages: QueueShardMessages,
    /// The waiting dequeue requests, each with its message limit and lease duration.
    polls: PendingLongPolls<(usize, Duration)>,
    /// The waiting delivery preview requests, each with its message limit and number of workers.
    preview_polls: PendingLongPolls<(usize, usize)>,
    /// The generation of the namespace's shard layout at which this queue shard was sealed. The shard rejects new
    /// messages from nodes that know only an older generation. See [`QueueShardRequest::Seal`].
    sealed_generation: u64,
    recent: RecentMessageCache,
    outbox: JobResultOutbox,
    room: RoomToGrow,
    /// The random bytes that this leader puts into every message id, so that its ids differ from other leaders' ids.
    id_random_part: [u8; 5],
    /// The counter in the last message id that this leader generated.
    id_counter: u32,
    /// The latest ready time that was allocated to a message, in microseconds. New messages get later times, so that
    /// they stay in order even if they arrive within the same millisecond.
    last_ready: i64,
    /// The time of this shard's last activity, used to convert between wall-clock and monotonic time.
    last_step_time: MonotonicAndWallTime,
}

fn micros(at: Timestamp) -> i64 {
    at.0.saturating_mul(1_000)
}

fn after(now: i64, time: Duration) -> i64 {
    now.saturating_add(i64::try_from(time.as_micros()).unwrap_or(i64::MAX))
}

impl QueueShard {
    /// Creates an empty queue shard. `number` identifies it in [`MessageId::shard`]. Every leader must use a different
    /// `seed`, so that no two messages get the same id.
    pub fn new(number: u32, seed: u64) -> Self {
        let mut own = [0; 5];
        own.copy_from_slice(&Chance::new(seed).next_u64().to_be_bytes()[..5]);
        Self {
            number,
            messages: QueueShardMessages::default(),
            polls: PendingLongPolls::default(),
            preview_polls: PendingLongPolls::default(),
            sealed_generation: 0,
            recent: RecentMessageCache::default(),
            outbox: JobResultOutbox::default(),
            room: RoomToGrow::Available,
            id_random_part: own,
            id_counter: 0,
            last_ready: 0,
            last_step_time: MonotonicAndWallTime { monotonic: Duration::ZERO, wall: Timestamp(0) },
        }
    }

    /// Charges the shard's cache of payloads to `caches`.
    #[must_use]
    pub fn with_cache_in(self, caches: &MemoryPool) -> Self {
        Self { recent: RecentMessageCache::new(caches, 0), ..self }
    }

    fn next_id(&mut self, now: i64) -> TimeOrderedUniqueId {
        self.id_counter = self.id_counter.wrapping_add(1);
        let seconds = u32::try_from(now / 1_000_000).unwrap_or_default();
        let mut id = [0; 12];
        id[..4].copy_from_slice(&seconds.to_be_bytes());
        id[4..9].copy_from_slice(&self.id_random_part);
        id[9..].copy_from_slice(&self.id_counter.to_be_bytes()[1..]);
        TimeOrderedUniqueId(id)
    }

    fn id(&self, xid: TimeOrderedUniqueId) -> MessageId {
        MessageId { shard: self.number, xid }
    }

    /// Allocates a consecutive ready time for each of `messages` messages, and returns the first time. Ready times
    /// determine the delivery order, so they keep increasing even if the wall clock is set back. They are reset to the
    /// clock once the queue shard is empty.
    fn allocate_ready_times(&mut self, now: i64, messages: usize) -> i64 {
        let first = if self.messages.len() == 0 { now } else { now.max(self.last_ready + 1) };
        self.last_ready = first + messages as i64;
        first
    }

    fn enqueue(
        &mut self,
        messages: Vec<NewMessage>,
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) -> Result<Vec<EnqueueOutcome>, QueueError> {
        if self.messages.len() + messages.len() > HELD_MAX || self.room.rejects() {
            return Err(QueueError::Full);
        }
        let runs = messages.chunk_by(|a, b| a.queue == b.queue);
        let queues: Vec<String> = runs.map(|run| run[0].queue.clone()).collect();
        let first = self.allocate_ready_times(now, messages.len());
        // The keys and values of all messages share one allocation.
        let mut buffer = BytesMut::with_capacity(messages.iter().map(estimated_record_bytes).sum());
        let backlog_max = knob!("queue.cached-backlog", BACKLOG_KEPT_MAX, [0, 2]);
        let enqueued = messages.into_iter().zip(first..).map(|(message, ready)| {
            let same = self.messages.find_unique(&message.queue, &message.unique_key);
            if let Some(same) = same {
                return EnqueueOutcome { id: self.id(self.messages.get(same).id), is_new: false };
            }
            let id = self.next_id(now);
            let stored = to_stored_message(message, now, ready);
            let bytes = stored.encoded_len();
            let at = stored.head.as_ref().map(|head| self.messages.add(id, head, bytes));
            buffer.put_slice(&id.0);
            let key = buffer.split().freeze();
            buffer.reserve(bytes);
            stored.encode_raw(&mut buffer);
            let stored = buffer.split().freeze();
            if at.is_some_and(|at| self.messages.backlog(at) <= backlog_max) {
                self.recent.add(id, &stored);
            }
            step.changes.push(KeyValueUpdate { key, value: Some(stored) });
            EnqueueOutcome { id: self.id(id), is_new: true }
        });
        let enqueued = enqueued.collect();
        queues.iter().for_each(|queue| self.deliver_to_waiters(queue, now, step));
        Ok(enqueued)
    }

    /// Leases up to `limit` messages of a queue to a worker, and records the leases in the shard's log.
    fn lease(
        &mut self,
        queue: &str,
        limit: usize,
        lanes: &[u32],
        lease: Duration,
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) -> Vec<MessageLeasedFromShard> {
        let until = after(now, lease);
        let indexes = self.messages.lease(queue, limit, lanes, now, until);
        let leased: Vec<MessageLeasedFromShard> = indexes
            .into_iter()
            .map(|at| {
                let stored = self.recent.take(self.messages.get(at).id);
                MessageLeasedFromShard { stored, ..self.describe_message(at) }
            })
            .collect();
        store_event(
            MessageEventKind::Leased,
            until,
            leased.iter().map(|leased| leased.id.xid),
            "",
            step,
        );
        leased
    }

    /// Delivers messages to the requests that are waiting on a queue.
    fn deliver_to_waiters(
        &mut self,
        queue: &str,
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) {
        while let Some(poll) = self.polls.first(queue) {
            let (limit, lease) = poll.parameters;
            let leased = self.lease(queue, limit, &[], lease, now, step);
            if leased.is_empty() {
                return;
            }
            self.polls.remove(queue);
            step.responses.push((poll.ticket, QueueShardResponse::Leased(leased)));
        }
        while let Some(LongPoll { ticket, parameters: (limit, _), .. }) =
            self.preview_polls.first(queue)
        {
            let offer = self.messages.offer(queue, limit, now);
            if offer.ranks.is_empty() {
                return;
            }
            self.preview_polls.remove(queue);
            step.responses.push((ticket, QueueShardResponse::Previewed(offer)));
        }
    }

    /// Processes the timers that are due: delays elapse, and leases and messages expire.
    fn process_due_timers(
        &mut self,
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) {
        let mut queues = Vec::new();
        for _ in 0..STEP_MESSAGES_MAX {
            let Some(at) = self.messages.next_due(now) else { break };
            let message = self.messages.get(at);
            if message.expires() <= now && message.state != State::Leased {
                step.changes.push(removal(message.id));
                self.messages.remove(at);
                continue;
            }
            let state = message.state;
            let time = message.at;
            match state {
                State::Leased => self.messages.end_lease(at),
                State::Delayed | State::Ready => self.messages.set(at, State::Ready, time),
            }
            queues.push(self.messages.queue_of(at));
        }
        queues.dedup();
        queues.iter().for_each(|queue| self.deliver_to_waiters(queue, now, step));
    }

    fn queues(&mut self, now: i64) -> Vec<QueueStatus> {
        let micros = |time: i64| Duration::from_micros(u64::try_from(time).unwrap_or_default());
        let next_in = self.messages.next_expiry_by_queue();
        let mut queues: Vec<QueueStatus> = self
            .messages
            .queues()
            .map(|(name, [ready, delayed, leased])| QueueStatus {
                queue: name.to_string(),
                ready,
                delayed,
                leased,
                waiting_workers: self.polls.waiting_parameters(name).count()
                    + self
                        .preview_polls
                        .waiting_parameters(name)
                        .map(|(_, workers)| workers)
                        .sum::<usize>(),
                ready_for: None,
                next_in: next_in.get(name).map(|at| micros(at - now)),
            })
            .collect();
        for status in &mut queues {
            status.ready_for =
                self.messages.ready_since(&status.queue, now).map(|at| micros(now - at));
        }
        queues.sort_unstable_by(|a, b| a.queue.cmp(&b.queue));
        queues
    }

    fn apply_note(&mut self, note: &StoredDeliveryEvent) {
        let event = MessageEventKind::try_from(note.event).unwrap_or(MessageEventKind::Unknown);
        for (index, (id, time)) in note.messages().enumerate() {
            let Some(at) = self.messages.find(id) else { continue };
            if note.is_ready || event == MessageEventKind::Redriven {
                self.last_ready = self.last_ready.max(time);
            }
            match event {
                MessageEventKind::Unknown => {}
                MessageEventKind::Leased => {
                    // If the message is still marked as leased, its earlier lease has expired. Handle that expiry
                    // first, because it may have used up the message's last delivery attempt.
                    if self.messages.get(at).state == State::Leased {
                        self.messages.end_lease(at);
                    }
                    self.messages.set(at, State::Leased, time);
                    self.messages.count_attempt(at, true);
                }
                MessageEventKind::Extended => self.messages.set(at, State::Leased, time),
                MessageEventKind::Returned => self.return_message(at, note, index),
                MessageEventKind::Undelivered => {
                    self.messages.count_attempt(at, false);
                    self.messages.set(at, State::Ready, time);
                }
                MessageEventKind::Redriven => self.messages.redrive(at, &note.queue, time),
            }
        }
    }
}

impl ServiceStateMachine for QueueShard {
    type Request = QueueShardRequest;
    type Response = QueueShardResponse;
    type Key = TimeOrderedUniqueId;

    fn describe(request: &QueueShardRequest) -> Option<(&'static str, &str)> {
        request.describe()
    }

    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some(value) = value else {
            let id = TimeOrderedUniqueId::from(key);
            match self.messages.find(id) {
                Some(at) => drop(self.messages.remove(at)),
                None => drop(self.outbox.remove(id)),
            }
            return;
        };
        if key == SEAL {
            self.sealed_generation = u64::decode(value).unwrap_or(self.sealed_generation);
            return;
        }
        if self.outbox.apply(key, value) {
            return;
        }
        if key.is_empty() {
            if let Ok(note) = StoredDeliveryEvent::decode(value) {
                self.apply_note(&note);
            }
            return;
        }
        // A record written by a newer release is skipped, and stays in the log for that release.
        let Ok(StoredMessageSummary { head, result }) = StoredMessageSummary::decode(value) else {
            return;
        };
        let id = TimeOrderedUniqueId::from(key);
        if let Some(at) = self.messages.find(id) {
            self.messages.remove(at);
        }
        if let Some(result) = result {
            self.outbox.insert(id, result);
        }
        let Some(head) = head else { return };
        if self.messages.len() == 0 {
            self.last_ready = 0;
        }
        self.messages.add(id, &head, value.len());
        if head.state == i32::from(State::Ready) {
            self.last_ready = self.last_ready.max(head.at);
        }
    }

    fn encoded(&self, key: &[u8], stored: &Bytes) -> Option<Bytes> {
        let Ok(mut message) = StoredMessage::decode(stored.clone()) else {
            return Some(stored.clone());
        };
        let Some(head) = &mut message.head else { return Some(stored.clone()) };
        *head =
            self.messages.head(self.messages.find(TimeOrderedUniqueId::from(key))?, head.enqueued);
        Some(message.encode_to_vec().into())
    }

    fn assert_restored_by(&self, successor: Self) {
        replay_check::compare(self, successor);
    }

    fn memory_bytes(&self, _: LiveRecords) -> usize {
        self.messages.memory_bytes() + self.outbox.memory_bytes()
    }

    fn set_room(&mut self, room: RoomToGrow) {
        self.room = room;
    }

    fn become_leader(&mut self, now: MonotonicAndWallTime) {
        self.last_step_time = now;
    }

    fn handle(
        &mut self,
        ticket: PendingRequestId,
        request: QueueShardRequest,
        moment: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<QueueShardResponse> {
        self.last_step_time = moment;
        let now = micros(moment.wall);
        let mut step = StateChangesAndResponses::default();
        self.process_due_timers(now, &mut step);
        let response = match request {
            QueueShardRequest::Enqueue(_, generation) if generation < self.sealed_generation => {
                QueueShardResponse::Enqueued(Err(QueueError::NotNow("the shard is retired".into())))
            }
            QueueShardRequest::Enqueue(messages, _) => {
                QueueShardResponse::Enqueued(self.enqueue(messages, now, &mut step))
            }
            QueueShardRequest::Seal(generation) => {
                QueueShardResponse::Sealed(self.seal(generation, &mut step))
            }
            QueueShardRequest::Preview(PeekReadyMessagesRequest {
                queue,
                limit,
                wait,
                workers,
            }) => {
                let offer = self.messages.offer(&queue, limit, now);
                if offer.ranks.is_empty() && !wait.is_zero() {
                    let until = moment.monotonic + wait;
                    self.preview_polls
                        .add(&queue, LongPoll { ticket, parameters: (limit, workers), until });
                    return step;
                }
                QueueShardResponse::Previewed(offer)
            }
            QueueShardRequest::Dequeue(LeaseMessagesRequest {
                queue,
                limit,
                wait,
                lease,
                lanes,
            }) => {
                let leased = self.lease(&queue, limit, &lanes, lease, now, &mut step);
                if leased.is_empty() && !wait.is_zero() {
                    let until = moment.monotonic + wait;
                    self.polls.add(&queue, LongPoll { ticket, parameters: (limit, lease), until });
                    return step;
                }
                QueueShardResponse::Leased(leased)
            }
            QueueShardRequest::Settle(settled) => {
                QueueShardResponse::Settled(self.settle(&settled, now, &mut step))
            }
            QueueShardRequest::Undelivered(leases) => {
                self.release_undelivered(&leases, now, &mut step);
                QueueShardResponse::Noted
            }
            QueueShardRequest::Queues => QueueShardResponse::Queues(self.queues(now)),
            QueueShardRequest::Targets => {
                QueueShardResponse::Targets(self.number, self.outbox.targets())
            }
            QueueShardRequest::Appended(progress) => {
                let rejected = self.outbox.advance(&progress, &mut step.changes);
                self.dead_letter_results(rejected, &progress.error, now, &mut step);
                QueueShardResponse::Outgoing(self.outbox.next(progress.target, self.number))
            }
            QueueShardRequest::Peek(queue, limit) => {
                let indexes = self.messages.peek(&queue, limit, now);
                QueueShardResponse::Peeked(
                    indexes.into_iter().map(|at| self.describe_message(at)).collect(),
                )
            }
            QueueShardRequest::Show(message) => self.show(&message),
            QueueShardRequest::List(list) => self.list(&list),
            QueueShardRequest::SweepMessage(message, sweep) => QueueShardResponse::MessageSwept(
                self.sweep_message(&message, sweep, now, &mut step),
            ),
            QueueShardRequest::Sweep(queue, sweep, cursor) => {
                self.sweep(&queue, sweep, cursor, now, &mut step)
            }
        };
        step.responses.push((ticket, response));
        step
    }

    fn next_tick(&self) -> Option<Duration> {
        let message = self.messages.first_timer().map(|due| {
            // Add a millisecond, because the wall clock has only millisecond resolution.
            let left = (due - micros(self.last_step_time.wall)).max(0) / 1_000 + 1;
            self.last_step_time.monotonic + Duration::from_millis(left.unsigned_abs())
        });
        message
            .into_iter()
            .chain(self.polls.next_timeout())
            .chain(self.preview_polls.next_timeout())
            .min()
    }

    fn tick(
        &mut self,
        moment: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<QueueShardResponse> {
        self.last_step_time = moment;
        let mut step = StateChangesAndResponses::default();
        self.process_due_timers(micros(moment.wall), &mut step);
        let ended = self.polls.take_timed_out(moment.monotonic).into_iter();
        step.responses.extend(ended.map(|ticket| (ticket, QueueShardResponse::Leased(Vec::new()))));
        let ended = self.preview_polls.take_timed_out(moment.monotonic).into_iter();
        step.responses.extend(ended.map(|ticket| {
            (ticket, QueueShardResponse::Previewed(PeekReadyMessagesResponse::default()))
        }));
        step
    }

    fn is_hint(response: &QueueShardResponse) -> bool {
        matches!(response, QueueShardResponse::Targets(..))
    }

    fn undo_undelivered(
        &mut self,
        response: QueueShardResponse,
        moment: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<QueueShardResponse> {
        let now = micros(moment.wall);
        let mut step = StateChangesAndResponses::default();
        if let QueueShardResponse::Leased(leased) = response {
            coverage_point!("queue.undelivered-lease-undone", !leased.is_empty());
            self.release_undelivered(&leased, now, &mut step);
        }
        step
    }
}
