//! Long-polling requests that wait for a message, in arrival order.

use crate::state_machine::PendingRequestId;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

/// A long-polling request that waits for a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct LongPoll<A> {
    pub ticket: PendingRequestId,
    pub parameters: A,
    /// The monotonic time at which the request times out.
    pub until: Duration,
}

#[derive(Debug, Default)]
pub(super) struct PendingLongPolls<A> {
    by_queue: HashMap<Box<str>, BTreeMap<PendingRequestId, LongPoll<A>>>,
    deadlines: BTreeMap<(Duration, PendingRequestId), Box<str>>,
}

impl<A: Copy> PendingLongPolls<A> {
    pub fn add(&mut self, queue: &str, poll: LongPoll<A>) {
        self.by_queue.entry(queue.into()).or_default().insert(poll.ticket, poll);
        self.deadlines.insert((poll.until, poll.ticket), queue.into());
    }

    /// Returns the request that has waited longest on `queue`.
    pub fn first(&self, queue: &str) -> Option<LongPoll<A>> {
        self.by_queue.get(queue)?.first_key_value().map(|(_, poll)| *poll)
    }

    /// Removes the request that has waited longest.
    pub fn remove(&mut self, queue: &str) {
        let Some(polls) = self.by_queue.get_mut(queue) else { return };
        if let Some((ticket, poll)) = polls.pop_first() {
            self.deadlines.remove(&(poll.until, ticket));
        }
        if polls.is_empty() {
            self.by_queue.remove(queue);
        }
    }

    /// Returns the parameters of the requests that are waiting on a queue.
    pub fn waiting_parameters(&self, queue: &str) -> impl Iterator<Item = A> {
        self.by_queue.get(queue).into_iter().flat_map(BTreeMap::values).map(|poll| poll.parameters)
    }

    /// Returns the time at which the next request times out.
    pub fn next_timeout(&self) -> Option<Duration> {
        self.deadlines.first_key_value().map(|((until, _), _)| *until)
    }

    /// Removes and returns the requests that have timed out.
    pub fn take_timed_out(&mut self, now: Duration) -> Vec<PendingRequestId> {
        let mut ended = Vec::new();
        while let Some(entry) = self.deadlines.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((_, ticket), queue) = entry.remove_entry();
            if let Some(polls) = self.by_queue.get_mut(&queue) {
                polls.remove(&ticket);
                if polls.is_empty() {
                    self.by_queue.remove(&queue);
                }
            }
            ended.push(ticket);
        }
        ended
    }
}
