//! Settles leased messages at a worker's request: finishes, returns or releases them, or extends their lease.

use super::changes::{removal, store_event, store_note};
use super::failures::truncate_middle;
use super::stored::{
    MessageEventKind, StoredDeliveryEvent, StoredDeliveryFailure, StoredDeliveryState as State,
};
use super::{MessageLeasedFromShard, QueueShard, QueueShardResponse, after};
use crate::state_machine::StateChangesAndResponses;
use duramen_api::queue::{
    LeasedMessageAction, QueueError, SettleMessageRequest, TimeOrderedUniqueId,
};
use duramen_hooks::coverage_point;
use duramen_model::Timestamp;
use std::collections::HashSet;

impl QueueShard {
    pub(super) fn settle(
        &mut self,
        settled: &[SettleMessageRequest],
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) -> Result<Vec<bool>, QueueError> {
        if settled.iter().any(|settle| settle.produce.is_some()) && self.outbox.is_full(&self.room)
        {
            return Err(QueueError::ResultsFull);
        }
        let with_error = settled.iter().filter(|settle| !settle.error.is_empty());
        let room = self.messages.failures.error_bytes_max(with_error.count(), &self.room);
        let mut returned = Vec::new();
        let mut errors = Vec::new();
        let mut released = Vec::new();
        let mut dead_letter_queues = Vec::new();
        let done = settled.iter().map(
            |SettleMessageRequest { id, attempt, action: verdict, produce, error }| {
                let Some(at) = self.messages.find(id.xid) else { return false };
                let message = self.messages.get(at);
                let is_held = message.state == State::Leased
                    && attempt.is_none_or(|attempt| attempt == message.attempts);
                match verdict {
                    LeasedMessageAction::Done => {
                        self.messages.remove(at);
                        match produce {
                            None => step.changes.push(removal(id.xid)),
                            Some(produce) => {
                                let at = Timestamp(now / 1_000);
                                self.outbox.add(id.xid, produce, at, &mut step.changes);
                            }
                        }
                    }
                    _ if !is_held => {
                        coverage_point!("queue.lease-no-longer-held");
                        return false;
                    }
                    LeasedMessageAction::Release => released.push(id.xid),
                    LeasedMessageAction::Return(delay) if delay.is_zero() => {
                        returned.push(id.xid);
                        errors.push(truncate_middle(error, room));
                    }
                    LeasedMessageAction::Return(delay) => {
                        let errors = vec![truncate_middle(error, room)];
                        let note = StoredDeliveryEvent {
                            at: after(now, *delay),
                            ..return_note(now, errors)
                        };
                        self.return_message(at, &note, 0);
                        store_note(note, [id.xid], step);
                        if self.messages.get(at).state == State::Ready {
                            dead_letter_queues.push(self.messages.queue_of(at));
                        }
                    }
                    LeasedMessageAction::Extend(lease) => {
                        let until = after(now, *lease);
                        self.messages.set(at, State::Leased, until);
                        store_event(MessageEventKind::Extended, until, [id.xid], "", step);
                    }
                }
                true
            },
        );
        let done = done.collect();
        if !released.is_empty() {
            // A request may list a message twice. Remove duplicates, so that it is not delivered to two waiting
            // workers.
            let mut seen: HashSet<TimeOrderedUniqueId> = returned.iter().copied().collect();
            released.retain(|id| seen.insert(*id));
            self.release(released, now, step);
        }
        self.requeue_now(returned, return_note(now, errors), now, step);
        dead_letter_queues.iter().for_each(|queue| self.deliver_to_waiters(queue, now, step));
        Ok(done)
    }

    /// Undoes leases whose messages have not reached their worker. Skips the leases that have ended meanwhile, because
    /// another worker may hold their messages by now.
    pub(super) fn release_undelivered(
        &mut self,
        leases: &[MessageLeasedFromShard],
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) {
        let is_current = |lease: &&MessageLeasedFromShard| {
            self.messages.find(lease.id.xid).is_some_and(|at| {
                self.messages.get(at).attempts == lease.attempt
                    && self.messages.status(at).lease_ends == lease.status.lease_ends
            })
        };
        let ids = leases.iter().filter(is_current).map(|lease| lease.id.xid).collect();
        self.release(ids, now, step);
    }

    /// Makes leased messages available for delivery again, without counting their last delivery as an attempt.
    fn release(
        &mut self,
        ids: Vec<TimeOrderedUniqueId>,
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) {
        self.requeue_now(
            ids,
            StoredDeliveryEvent {
                event: MessageEventKind::Undelivered.into(),
                ..StoredDeliveryEvent::default()
            },
            now,
            step,
        );
    }

    /// Requeues a message that a worker has returned, as the event record `note` describes. `index` is the message's
    /// position in that record. Both leaders and followers use this function.
    pub(super) fn return_message(&mut self, at: u32, note: &StoredDeliveryEvent, index: usize) {
        coverage_point!("queue.job-returned");
        let error = note.errors.get(index).map_or("", String::as_str);
        self.messages.fail(at, StoredDeliveryFailure::returned(note.returned, error));
        let state = if note.is_ready { State::Ready } else { State::Delayed };
        // A dead letter is ready at once, so the delay must not push it back in the delivery order.
        let skips_delay =
            !note.is_ready && note.returned != 0 && self.messages.is_on_last_attempt(at);
        let time = if skips_delay { note.returned } else { note.at };
        self.messages.requeue_or_dead_letter(at, state, time + index as i64);
    }

    /// Makes messages ready again immediately, and delivers them to waiting requests.
    fn requeue_now(
        &mut self,
        ids: Vec<TimeOrderedUniqueId>,
        note: StoredDeliveryEvent,
        now: i64,
        step: &mut StateChangesAndResponses<QueueShardResponse>,
    ) {
        let note = StoredDeliveryEvent {
            at: self.allocate_ready_times(now, ids.len()),
            is_ready: true,
            ..note
        };
        let mut queues = Vec::new();
        for (index, id) in ids.iter().enumerate() {
            let Some(at) = self.messages.find(*id) else { continue };
            if note.event() == MessageEventKind::Undelivered {
                self.messages.count_attempt(at, false);
                self.messages.requeue_or_dead_letter(at, State::Ready, note.at + index as i64);
            } else {
                self.return_message(at, &note, index);
            }
            queues.push(self.messages.queue_of(at));
        }
        store_note(note, ids, step);
        queues.dedup();
        queues.iter().for_each(|queue| self.deliver_to_waiters(queue, now, step));
    }
}

/// Builds the event record for messages that workers have returned to the queue. The caller fills in the message ids
/// and the time at which the messages become ready again.
fn return_note(now: i64, mut errors: Vec<String>) -> StoredDeliveryEvent {
    if errors.iter().all(String::is_empty) {
        errors.clear();
    }
    StoredDeliveryEvent {
        event: MessageEventKind::Returned.into(),
        returned: now,
        errors,
        ..StoredDeliveryEvent::default()
    }
}
