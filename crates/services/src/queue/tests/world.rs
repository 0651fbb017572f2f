//! A test harness that runs a queue shard on an in-memory log, in place of the service host.

use crate::queue::{
    MessageLeasedFromShard, PurgeOrRedriveCursor, QueueShard, QueueShardRequest, QueueShardResponse,
};
use crate::state_machine::{
    KeyValueUpdate, LatestOffsetByKey, MonotonicAndWallTime, PendingRequestId, ServiceStateMachine,
    StateChangesAndResponses,
};
use bytes::Bytes;
use duramen_api::queue::*;
use duramen_model::{Offset, Timestamp};
use std::collections::BTreeMap;
use std::time::Duration;

pub const NUMBER: u32 = 7 << 8;

pub struct QueueShardHarness {
    pub shard: QueueShard,
    pub now: Duration,
    pub log: BTreeMap<Offset, KeyValueUpdate>,
    live: LatestOffsetByKey<TimeOrderedUniqueId>,
    pub responses: BTreeMap<PendingRequestId, QueueShardResponse>,
    requests_sent: u64,
}

pub fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub fn message(queue: &str, payload: &'static str) -> NewMessage {
    NewMessage { queue: queue.into(), payload: payload.into(), ..NewMessage::default() }
}

impl QueueShardHarness {
    pub fn new() -> Self {
        Self {
            shard: QueueShard::new(NUMBER, 1),
            now: seconds(1_000_000),
            log: BTreeMap::new(),
            live: LatestOffsetByKey::from(Offset(0)),
            responses: BTreeMap::new(),
            requests_sent: 0,
        }
    }

    pub fn moment(&self) -> MonotonicAndWallTime {
        MonotonicAndWallTime { monotonic: self.now, wall: Timestamp(self.now.as_millis() as i64) }
    }

    /// Appends a step's changes to the log. If the log has grown too long, this also copies the oldest live records to
    /// the end of the log, as the service host does.
    pub fn store(&mut self, step: StateChangesAndResponses<QueueShardResponse>) {
        let mut changes = step.changes;
        if self.live.needs_rewrite() {
            let oldest = self.log.range(self.live.needed_from()..).take(500);
            let moved = oldest.filter(|(offset, change)| {
                let key = TimeOrderedUniqueId::from(&change.key[..]);
                self.live.offset_of(&key) == Some(**offset)
                    && changes.iter().all(|new| new.key != change.key)
            });
            let moved = moved.map(|(_, change)| {
                let stored = change.value.clone().unwrap_or_default();
                let value = self.shard.encoded(&change.key, &stored);
                KeyValueUpdate { key: change.key.clone(), value }
            });
            changes.extend(moved.collect::<Vec<_>>());
        }
        for change in changes {
            let offset = self.live.next();
            self.live.track_record(offset, &change.key, change.value.as_deref());
            self.log.insert(offset, change);
        }
        self.log = self.log.split_off(&self.live.needed_from());
        self.responses.extend(step.responses);
    }

    /// Sends a request without waiting for the response.
    pub fn begin(&mut self, request: QueueShardRequest) -> PendingRequestId {
        self.requests_sent += 1;
        let ticket = PendingRequestId(self.requests_sent);
        let step = self.shard.handle(ticket, request, self.moment());
        self.store(step);
        ticket
    }

    pub fn ask(&mut self, request: QueueShardRequest) -> QueueShardResponse {
        let ticket = self.begin(request);
        self.responses.remove(&ticket).expect("answered at once")
    }

    pub fn enqueue(&mut self, messages: Vec<NewMessage>) -> Vec<EnqueueOutcome> {
        match self.ask(QueueShardRequest::Enqueue(messages, 0)) {
            QueueShardResponse::Enqueued(enqueued) => enqueued.unwrap(),
            other => panic!("{other:?}"),
        }
    }

    pub fn add(&mut self, message: NewMessage) -> MessageId {
        self.enqueue(vec![message])[0].id
    }

    pub fn lease(&mut self, queue: &str, limit: usize) -> Vec<MessageLeasedFromShard> {
        match self.ask(dequeue(queue, limit, Duration::ZERO)) {
            QueueShardResponse::Leased(leased) => leased,
            other => panic!("{other:?}"),
        }
    }

    /// Leases up to `limit` messages, acknowledges them as done, and returns their payloads.
    pub fn work(&mut self, queue: &str, limit: usize) -> Vec<String> {
        let leased = self.lease(queue, limit);
        let payloads = leased.iter().map(|leased| self.payload(leased)).collect();
        for leased in leased {
            assert!(self.settle(leased.id, LeasedMessageAction::Done));
        }
        payloads
    }

    pub fn payload(&self, leased: &MessageLeasedFromShard) -> String {
        let offset = self.live.offset_of(&leased.id.xid).expect("the message is in the log");
        let in_log = self.log[&offset].value.clone().unwrap();
        let delivery = leased.delivery(leased.stored.clone().unwrap_or(in_log)).unwrap();
        String::from_utf8(delivery.message.payload.0.to_vec()).unwrap()
    }

    pub fn settle(&mut self, id: MessageId, verdict: LeasedMessageAction) -> bool {
        self.settle_attempt(id, None, verdict)
    }

    pub fn settle_attempt(
        &mut self,
        id: MessageId,
        attempt: Option<u16>,
        verdict: LeasedMessageAction,
    ) -> bool {
        let settle = SettleMessageRequest {
            id,
            attempt,
            action: verdict,
            produce: None,
            error: String::new(),
        };
        match self.ask(QueueShardRequest::Settle(vec![settle])) {
            QueueShardResponse::Settled(done) => done.unwrap()[0],
            other => panic!("{other:?}"),
        }
    }

    pub fn status(&mut self, queue: &str) -> Option<QueueStatus> {
        match self.ask(QueueShardRequest::Queues) {
            QueueShardResponse::Queues(queues) => {
                queues.into_iter().find(|status| status.queue == queue)
            }
            other => panic!("{other:?}"),
        }
    }

    pub fn sweep(&mut self, queue: &str, sweep: BulkQueueAction) -> usize {
        let mut swept = 0;
        let mut next = Some(PurgeOrRedriveCursor::default());
        while let Some(cursor) = next {
            match self.ask(QueueShardRequest::Sweep(queue.into(), sweep, cursor)) {
                QueueShardResponse::Swept(count, rest) => (swept, next) = (swept + count, rest),
                other => panic!("{other:?}"),
            }
        }
        swept
    }

    /// Advances the clock, running all ticks that become due.
    pub fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(due) = self.shard.next_tick().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            let step = self.shard.tick(self.moment());
            self.store(step);
        }
        self.now = end;
    }

    /// Fails over to a new leader, which rebuilds its state from the log.
    pub fn change_leader(&mut self) {
        self.requests_sent += 1;
        self.shard = QueueShard::new(NUMBER, self.requests_sent);
        for change in self.log.values() {
            self.shard.apply(&change.key, change.value.as_deref());
        }
        self.shard.become_leader(self.moment());
        self.responses.clear();
    }
}

pub fn dequeue(queue: &str, limit: usize, wait: Duration) -> QueueShardRequest {
    QueueShardRequest::Dequeue(LeaseMessagesRequest {
        queue: queue.into(),
        limit,
        wait,
        lease: LEASE_DEFAULT,
        lanes: Vec::new(),
    })
}

/// Returns a copy without the cached content, as if the message were only in the log.
pub fn forgotten(leased: &MessageLeasedFromShard) -> MessageLeasedFromShard {
    MessageLeasedFromShard { stored: None::<Bytes>, ..leased.clone() }
}
