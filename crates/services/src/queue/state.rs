//! The in-memory state of a queue shard's messages, and the order in which they are delivered.
//!
//! Each queue has a lane for each fairness key, and the lanes take turns. Within a lane, messages are ordered by the
//! time at which they became ready, shifted by [`AGEING`] for each priority level. A low-priority message therefore
//! cannot starve: once it has waited long enough, it sorts before any newly arriving message.

use super::failures::DeliveryFailures;
use super::lane::{FairnessKeyRoundRobin, FairnessKeySubqueue, ReadyMessageHeapEntry};
use super::size::ApproximateMessageSize;
use super::stored::{MessageSchedulingFields, StoredDeliveryFailure, StoredDeliveryState as State};
use super::unique::DeduplicationKeyIndex;
use crate::split_table::{SplitMap, SplitTable};
use duramen_api::queue::{
    ANSWER_BYTES_MAX, DEAD_SUFFIX, MessageStatus, PeekReadyMessagesResponse, TimeOrderedUniqueId,
};
use duramen_hooks::coverage_point;
use duramen_model::Timestamp;
use slab::Slab;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::collections::{BTreeSet, VecDeque};
use std::hash::BuildHasher;
use std::hash::RandomState;
use std::ops::Range;
use std::sync::Arc;

/// The waiting time that makes up for one priority level, in microseconds. Of two messages whose priorities are one
/// level apart, the less urgent one is delivered first if it has been ready for this much longer.
pub(super) const AGEING: i64 = 60_000_000;

/// A lane's heap is pruned when it has more than this many stale entries, plus one for each message in the lane.
const STALE_MAX: usize = 1_000;
/// Limits the work of a status report, which scans at most this many timers, and this many lanes of each queue.
const SCANNED_MAX: usize = 10_000;
/// An empty shard frees its tables if they have room for more messages than this.
const SPARE_MESSAGES_MAX: usize = 4_096;

// The approximate memory of each item, with its entries in all indexes, including the host's.
const MESSAGE_BYTES: usize = 128;
const TIMER_BYTES: usize = 32;
const LANE_BYTES: usize = 256;
const QUEUE_BYTES: usize = 800;

/// The in-memory state of a message, without its content. All times are in microseconds since 1970.
#[derive(Debug)]
pub(super) struct InMemoryMessageState {
    pub id: TimeOrderedUniqueId,
    lane: u32,
    /// The time at which the message became or becomes ready, or at which its lease expires, as in
    /// [`MessageSchedulingFields::at`].
    pub at: i64,
    /// The expiry time in milliseconds, little-endian, or 0 for never. The field has only six bytes, so that a
    /// `InMemoryMessageState` fits into 40 bytes.
    expires_ms: [u8; 6],
    priority: i32,
    pub attempts: u16,
    /// The maximum number of attempts, or 0 for no limit.
    attempts_max: u16,
    pub state: State,
    size: ApproximateMessageSize,
}

impl InMemoryMessageState {
    /// Returns the expiry time, or `i64::MAX` if the message never expires.
    pub fn expires(&self) -> i64 {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(&self.expires_ms);
        match i64::from_le_bytes(bytes) {
            0 => i64::MAX,
            millis => millis * 1_000,
        }
    }

    fn has_attempts_left(&self) -> bool {
        self.attempts_max == 0 || self.attempts < self.attempts_max
    }

    /// Returns the sort key for delivery. Lower ranks are delivered first.
    fn rank(&self) -> i64 {
        self.at + i64::from(self.priority) * AGEING
    }

    /// Returns whether the message is ready, and has this `lane` and `rank`. If not, a heap entry that refers to the
    /// message with these values is stale.
    pub fn is_ready(&self, lane: u32, rank: i64) -> bool {
        self.state == State::Ready && self.lane == lane && self.rank() == rank
    }

    /// Returns the next time at which the message's delay, lease or lifetime expires, if any.
    fn due(&self) -> Option<i64> {
        match self.state {
            State::Ready => (self.expires() < i64::MAX).then_some(self.expires()),
            State::Delayed => Some(self.at.min(self.expires())),
            State::Leased => Some(self.at),
        }
    }
}

/// The maximum number of fairness keys that an offer lists beyond its limit.
const OFFERED_LANES_MAX: usize = 256;

/// A named queue within a shard, with its fairness lanes and its message counts by state.
#[derive(Debug)]
struct NamedQueueState {
    name: Arc<str>,
    lanes: SplitMap<Box<str>, u32>,
    round_robin: FairnessKeyRoundRobin,
    counts: [usize; 3],
}

/// All messages of a queue shard. A message is identified by its slab index, which is valid only until the message is
/// removed.
#[derive(Debug, Default)]
pub(super) struct QueueShardMessages {
    messages: Slab<InMemoryMessageState>,
    by_id: SplitTable<u32>,
    hasher: RandomState,
    lanes: Slab<FairnessKeySubqueue>,
    /// The total length of the lanes' fairness keys, each of which is kept twice.
    lane_key_bytes: usize,
    queues: Slab<NamedQueueState>,
    by_name: SplitMap<Arc<str>, u32>,
    /// The next time at which each message's delay, lease or lifetime expires, with the message's slab index.
    timers: BTreeSet<(i64, u32)>,
    unique: DeduplicationKeyIndex,
    pub failures: DeliveryFailures,
}

impl QueueShardMessages {
    pub fn len(&self) -> usize {
        self.messages.len()
    }

    pub fn memory_bytes(&self) -> usize {
        self.messages.len() * MESSAGE_BYTES
            + self.timers.len() * TIMER_BYTES
            + self.lanes.len() * LANE_BYTES
            + 2 * self.lane_key_bytes
            + self.queues.len() * QUEUE_BYTES
            + self.unique.memory_bytes()
            + self.failures.memory_bytes()
    }

    pub fn get(&self, at: u32) -> &InMemoryMessageState {
        &self.messages[at as usize]
    }

    /// Iterates over all messages, with their slab indexes.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &InMemoryMessageState)> {
        self.messages.iter().map(|(at, message)| (at as u32, message))
    }

    pub fn find(&self, id: TimeOrderedUniqueId) -> Option<u32> {
        let is_it = |at: &u32| self.messages[*at as usize].id == id;
        self.by_id.find(self.hasher.hash_one(id), is_it).copied()
    }

    pub fn find_unique(&self, queue: &str, key: &str) -> Option<u32> {
        self.unique.find(queue, key)
    }

    /// Adds a message, and returns its slab index. `id` must not be in use. `stored_bytes` is the length of the
    /// message's record in the log.
    pub fn add(
        &mut self,
        id: TimeOrderedUniqueId,
        head: &MessageSchedulingFields,
        stored_bytes: usize,
    ) -> u32 {
        let lane = self.lane(&head.queue, &head.fairness_key);
        let state = State::try_from(head.state).unwrap_or_default();
        let number = |value: u32| u16::try_from(value).unwrap_or(u16::MAX);
        let [expires_ms @ .., _, _] = (head.expires / 1_000).to_le_bytes();
        let at = self.messages.insert(InMemoryMessageState {
            id,
            lane,
            at: head.at,
            expires_ms,
            priority: head.priority,
            attempts: number(head.attempts),
            attempts_max: number(head.attempts_max),
            state,
            size: ApproximateMessageSize::of(stored_bytes),
        }) as u32;
        let messages = &self.messages;
        let hasher = &self.hasher;
        let hash_of = |at: &u32| hasher.hash_one(messages[*at as usize].id);
        self.by_id.insert_unique(hasher.hash_one(id), at, hash_of);
        self.unique.add(at, &head.queue, &head.unique_key);
        if let Some(failure) = &head.failure {
            self.failures.set(at, failure.clone());
        }
        self.add_to_indexes(at);
        at
    }

    pub fn remove(&mut self, at: u32) -> TimeOrderedUniqueId {
        self.remove_from_indexes(at);
        self.unique.remove(at);
        self.failures.remove(at);
        let message = self.messages.remove(at as usize);
        let hash = self.hasher.hash_one(message.id);
        let hash_of = |at: &u32| self.hasher.hash_one(self.messages[*at as usize].id);
        self.by_id.remove(hash, |known| *known == at, hash_of);
        self.prune(message.lane);
        if self.messages.is_empty() && self.messages.capacity() > SPARE_MESSAGES_MAX {
            *self = Self::default();
        }
        message.id
    }

    /// Changes the state of the message at slab index `at`. `time` is the lease expiry if the new state is `Leased`,
    /// and otherwise the time at which the message becomes ready.
    pub fn set(&mut self, at: u32, state: State, time: i64) {
        self.remove_from_indexes(at);
        let message = &mut self.messages[at as usize];
        message.state = state;
        message.at = time;
        let lane = message.lane;
        self.add_to_indexes(at);
        self.lanes[lane as usize].discard_stale(lane, &self.messages);
    }

    /// Increments a message's count of delivery attempts, or decrements it if `counts` is false.
    pub fn count_attempt(&mut self, at: u32, counts: bool) {
        let attempts = &mut self.messages[at as usize].attempts;
        *attempts = if counts { attempts.saturating_add(1) } else { attempts.saturating_sub(1) };
    }

    /// Records why a delivery failed. Must be called before [`QueueShardMessages::requeue_or_dead_letter`]. A dead letter
    /// keeps its failure, unless a worker of the dead-letter queue reports another error.
    pub fn fail(&mut self, at: u32, failure: StoredDeliveryFailure) {
        let message = self.get(at);
        let attempts = u32::from(message.attempts);
        if self.is_dead(at) {
            if !failure.error.is_empty() {
                let attempts = self.failures.get(at).map_or(attempts, |first| first.attempts);
                self.failures.set(at, StoredDeliveryFailure { attempts, ..failure });
            }
        } else if failure.at == 0 || (failure.text().is_empty() && message.has_attempts_left()) {
            // This failure has no details to store. Remove the previous failure, so that clients do not mistake it for
            // the latest one.
            self.failures.remove(at);
        } else {
            self.failures.set(at, StoredDeliveryFailure { attempts, ..failure });
        }
    }

    /// Requeues a message whose lease has expired, or moves it to the dead-letter queue if it has no attempts left.
    pub fn end_lease(&mut self, at: u32) {
        let time = self.get(at).at;
        self.fail(at, StoredDeliveryFailure::lease_ended(time));
        self.requeue_or_dead_letter(at, State::Ready, time);
    }

    /// Moves a dead letter back to `queue`, as if it had never been delivered.
    pub fn redrive(&mut self, at: u32, queue: &str, time: i64) {
        self.failures.remove(at);
        self.transfer(at, queue, time);
    }

    /// Returns whether the message becomes a dead letter if its current delivery fails.
    pub fn is_on_last_attempt(&self, at: u32) -> bool {
        !self.get(at).has_attempts_left() && !self.is_dead(at)
    }

    /// Puts back a message after a failed delivery: into its queue, or into the dead-letter queue if it has no attempts
    /// left. The attempt limit does not apply within a dead-letter queue.
    pub fn requeue_or_dead_letter(&mut self, at: u32, state: State, time: i64) {
        if !self.is_on_last_attempt(at) {
            return self.set(at, state, time);
        }
        coverage_point!("queue.job-dead-lettered");
        self.transfer(at, &format!("{}{DEAD_SUFFIX}", self.queue_of(at)), time);
    }

    /// Moves a message to another queue, makes it ready, and resets its count of delivery attempts.
    fn transfer(&mut self, at: u32, queue: &str, time: i64) {
        self.remove_from_indexes(at);
        self.unique.transfer(at, queue);
        let before = self.messages[at as usize].lane;
        let key = self.lanes[before as usize].key.clone();
        let lane = self.lane(queue, &key);
        let message = &mut self.messages[at as usize];
        message.lane = lane;
        message.attempts = 0;
        message.state = State::Ready;
        message.at = time;
        self.add_to_indexes(at);
        self.prune(before);
    }

    /// Leases as many of a queue's next messages as fit into a response. Each lease expires a microsecond after the
    /// previous one, so that the messages keep their order if they are redelivered. The lanes in `chosen` deliver
    /// first, one message each, and the others then take turns.
    pub fn lease(
        &mut self,
        queue: &str,
        limit: usize,
        chosen: &[u32],
        now: i64,
        until: i64,
    ) -> Vec<u32> {
        let Some(queue) = self.by_name.get(queue).copied() else { return Vec::new() };
        let mut leased = Vec::new();
        let mut bytes = 0;
        let mut chosen = chosen.iter().copied();
        while leased.len() < limit {
            let turns = &mut self.queues[queue as usize].round_robin;
            // A chosen lane may have been deleted since the offer, and its number reused.
            let is_ours = |number: &u32| {
                self.lanes.get(*number as usize).is_some_and(|lane| lane.queue == queue)
            };
            let Some(number) = chosen.find(is_ours).or_else(|| turns.first()) else { break };
            let lane = &mut self.lanes[number as usize];
            let Some(next) = lane.pop(number, &self.messages, now) else {
                turns.remove(lane);
                continue;
            };
            bytes += self.messages[next.at as usize].size.bytes();
            bytes += self.failures.response_bytes(next.at);
            if bytes > ANSWER_BYTES_MAX && !leased.is_empty() {
                lane.ready.push(Reverse(next));
                break;
            }
            turns.move_to_end(number, lane);
            self.set(next.at, State::Leased, until + leased.len() as i64);
            self.count_attempt(next.at, true);
            leased.push(next.at);
        }
        leased
    }

    /// Returns the lanes and heap entries of a queue's next messages, for as long as `wants_more` accepts the number of
    /// messages so far and their size. Does not advance the round-robin order, but drops the empty lanes that it meets.
    fn upcoming(
        &mut self,
        queue: u32,
        now: i64,
        wants_more: impl Fn(usize, usize) -> bool,
    ) -> Vec<(u32, ReadyMessageHeapEntry)> {
        let round_robin = &mut self.queues[queue as usize].round_robin;
        let mut turns = round_robin.iter();
        let (mut again, mut taken, mut empty) = (VecDeque::new(), Vec::new(), Vec::new());
        let mut bytes = 0;
        while wants_more(taken.len(), bytes) {
            let first_turn = turns.next();
            let Some(number) = first_turn.or_else(|| again.pop_front()) else { break };
            if let Some(next) = self.lanes[number as usize].pop(number, &self.messages, now) {
                bytes += self.messages[next.at as usize].size.bytes();
                bytes += self.failures.response_bytes(next.at);
                taken.push((number, next));
                again.push_back(number);
            } else {
                empty.extend(first_turn);
            }
        }
        drop(turns);
        for number in empty {
            round_robin.remove(&mut self.lanes[number as usize]);
        }
        for (number, next) in &taken {
            self.lanes[*number as usize].ready.push(Reverse(*next));
        }
        taken
    }

    /// Returns the messages that [`QueueShardMessages::lease`] would take, without advancing the lanes' round-robin order.
    pub fn peek(&mut self, queue: &str, limit: usize, now: i64) -> Vec<u32> {
        let Some(queue) = self.by_name.get(queue).copied() else { return Vec::new() };
        let next =
            self.upcoming(queue, now, |count, bytes| count < limit && bytes <= ANSWER_BYTES_MAX);
        let mut taken: Vec<_> = next.into_iter().map(|(_, next)| next.at).collect();
        let size =
            |at: &u32| self.messages[*at as usize].size.bytes() + self.failures.response_bytes(*at);
        if taken.len() > 1 && taken.iter().map(size).sum::<usize>() > ANSWER_BYTES_MAX {
            taken.pop();
        }
        taken
    }

    /// Returns what a queue would deliver next, without advancing the lanes' round-robin order.
    pub fn offer(&mut self, queue: &str, limit: usize, now: i64) -> PeekReadyMessagesResponse {
        let mut offer = PeekReadyMessagesResponse::default();
        let Some(queue) = self.by_name.get(queue).copied() else { return offer };
        let lanes = |this: &Self| this.queues[queue as usize].round_robin.len();
        let wanted = if lanes(self) > OFFERED_LANES_MAX { limit } else { limit.max(lanes(self)) };
        let mut next = self.upcoming(queue, now, |count, _| count < wanted.max(1));
        match next.first() {
            None => {}
            Some((lane, _)) if lanes(self) == 1 => {
                offer.fairness_key = Some(self.lanes[*lane as usize].key.to_string());
                next.truncate(limit.max(1));
            }
            Some(_) if wanted >= lanes(self) => {
                let hash = |lane: u32| crc32c::crc32c(self.lanes[lane as usize].key.as_bytes());
                offer.lanes = next.iter().map(|(lane, _)| (*lane, hash(*lane))).collect();
            }
            Some(_) => {}
        }
        offer.ranks = next.iter().map(|(_, next)| next.rank).collect();
        offer
    }

    /// Returns the approximate number of ready messages with the same queue and fairness key as the message at `at`.
    pub fn backlog(&self, at: u32) -> usize {
        self.lanes[self.get(at).lane as usize].ready.len()
    }

    /// Returns the slab index of the next message whose delay, lease or lifetime has expired by `now`, if any.
    pub fn next_due(&self, now: i64) -> Option<u32> {
        self.timers.first().filter(|(due, _)| *due <= now).map(|(_, at)| *at)
    }

    pub fn first_timer(&self) -> Option<i64> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// Returns the name of a message's queue.
    pub fn queue_of(&self, at: u32) -> Arc<str> {
        let lane = &self.lanes[self.messages[at as usize].lane as usize];
        Arc::clone(&self.queues[lane.queue as usize].name)
    }

    fn is_dead(&self, at: u32) -> bool {
        self.queue_of(at).ends_with(DEAD_SUFFIX)
    }

    pub fn status(&self, at: u32) -> MessageStatus {
        let message = self.get(at);
        let ends = |state| (message.state == state).then_some(Timestamp(message.at / 1_000));
        let failure =
            self.failures.get(at).map(|last| Box::new(last.to_client_failure(self.is_dead(at))));
        MessageStatus { lease_ends: ends(State::Leased), delay_ends: ends(State::Delayed), failure }
    }

    /// Returns the size of a message in a response, in bytes.
    pub fn response_bytes(&self, at: u32) -> usize {
        self.get(at).size.bytes() + self.failures.response_bytes(at)
    }

    /// Iterates over the message timers in order, starting at `first`. Each is a due time and a message's slab index.
    pub fn timers_from(&self, first: (i64, u32)) -> impl Iterator<Item = (i64, u32)> {
        self.timers.range(first..).copied()
    }

    /// Builds the header for a message's record from its current in-memory state.
    pub fn head(&self, at: u32, enqueued: i64) -> MessageSchedulingFields {
        let message = &self.messages[at as usize];
        let lane = &self.lanes[message.lane as usize];
        MessageSchedulingFields {
            queue: self.queues[lane.queue as usize].name.to_string(),
            priority: message.priority,
            enqueued,
            at: message.at,
            state: message.state.into(),
            expires: if message.expires() == i64::MAX { 0 } else { message.expires() },
            attempts: message.attempts.into(),
            attempts_max: message.attempts_max.into(),
            unique_key: self.unique.of(at).to_owned(),
            fairness_key: lane.key.to_string(),
            failure: self.failures.get(at).cloned(),
        }
    }

    /// Returns each queue's name with its numbers of ready, delayed and leased messages.
    pub fn queues(&self) -> impl Iterator<Item = (&Arc<str>, [usize; 3])> {
        self.queues.iter().map(|(_, queue)| (&queue.name, queue.counts))
    }

    /// Returns the time since which a queue's next message has been ready.
    pub fn ready_since(&mut self, queue: &str, now: i64) -> Option<i64> {
        let queue = &self.queues[*self.by_name.get(queue)? as usize];
        let next = |number: u32| {
            // A heap can begin with the entries of messages that have gone.
            let lane = &mut self.lanes[number as usize];
            let next = lane.pop(number, &self.messages, now)?;
            lane.ready.push(Reverse(next));
            Some(self.messages[next.at as usize].at)
        };
        queue.round_robin.iter().take(SCANNED_MAX).filter_map(next).min()
    }

    /// Returns, for each queue, the time at which its next delay or lease expires. Only the earliest `SCANNED_MAX`
    /// timers are considered.
    pub fn next_expiry_by_queue(&self) -> HashMap<&Arc<str>, i64> {
        let mut next = HashMap::new();
        for (due, at) in self.timers.iter().take(SCANNED_MAX) {
            let message = &self.messages[*at as usize];
            if message.state != State::Ready {
                let queue = self.lanes[message.lane as usize].queue;
                next.entry(&self.queues[queue as usize].name).or_insert(*due);
            }
        }
        next
    }

    /// Returns an exclusive upper bound on the slab indexes of all messages.
    pub fn index_bound(&self) -> usize {
        self.messages.capacity()
    }

    /// Returns the number of a queue's messages that are in `state`.
    pub fn count(&self, queue: &str, state: State) -> usize {
        self.by_name
            .get(queue)
            .map_or(0, |queue| self.queues[*queue as usize].counts[state as usize])
    }

    pub fn has_queue(&self, queue: &str) -> bool {
        self.by_name.get(queue).is_some()
    }

    /// Returns the ready and delayed messages of `queue` whose slab indexes are within `indexes`.
    pub fn waiting(&self, queue: &str, indexes: Range<usize>) -> impl Iterator<Item = u32> {
        let queue = self.by_name.get(queue).copied();
        let is_waiting = move |message: &InMemoryMessageState| {
            message.state != State::Leased && Some(self.lanes[message.lane as usize].queue) == queue
        };
        indexes.filter(move |at| self.messages.get(*at).is_some_and(is_waiting)).map(|at| at as u32)
    }

    fn lane(&mut self, queue: &str, key: &str) -> u32 {
        let number = match self.by_name.get(queue) {
            Some(number) => *number,
            None => {
                let name: Arc<str> = queue.into();
                let (lanes, turns, counts) = Default::default();
                let queue =
                    NamedQueueState { name: Arc::clone(&name), lanes, round_robin: turns, counts };
                let number = self.queues.insert(queue) as u32;
                self.by_name.insert(name, number);
                number
            }
        };
        let queue = &mut self.queues[number as usize];
        if let Some(lane) = queue.lanes.get(key) {
            return *lane;
        }
        let lane = self.lanes.insert(FairnessKeySubqueue::new(number, key)) as u32;
        queue.lanes.insert(key.into(), lane);
        self.lane_key_bytes += key.len();
        lane
    }

    /// Adds a message to the timers, counters and heap that correspond to its state.
    fn add_to_indexes(&mut self, at: u32) {
        let message = &self.messages[at as usize];
        self.timers.extend(message.due().map(|due| (due, at)));
        let lane = &mut self.lanes[message.lane as usize];
        lane.messages += 1;
        let queue = &mut self.queues[lane.queue as usize];
        queue.counts[message.state as usize] += 1;
        if message.state == State::Ready {
            lane.ready.push(Reverse(ReadyMessageHeapEntry { rank: message.rank(), at }));
            // Prune the stale entries that have piled up behind a message that stays ready.
            if lane.ready.len() > 2 * lane.messages + STALE_MAX {
                let messages = &self.messages;
                let number = message.lane;
                lane.ready.retain(|&Reverse(ReadyMessageHeapEntry { rank, at })| {
                    messages.get(at as usize).is_some_and(|known| known.is_ready(number, rank))
                });
            }
            queue.round_robin.add(message.lane, lane);
        }
    }

    /// Undoes [`QueueShardMessages::add_to_indexes`]. The subqueue of the message's fairness key is kept, even if empty.
    fn remove_from_indexes(&mut self, at: u32) {
        let message = &self.messages[at as usize];
        if let Some(due) = message.due() {
            self.timers.remove(&(due, at));
        }
        let lane = &mut self.lanes[message.lane as usize];
        lane.messages -= 1;
        self.queues[lane.queue as usize].counts[message.state as usize] -= 1;
    }

    /// Removes the lane `number` if it has no messages. If that was its queue's last lane, also removes the queue.
    /// A lane that stays loses some of its stale heap entries.
    fn prune(&mut self, number: u32) {
        if self.lanes[number as usize].messages > 0 {
            self.lanes[number as usize].discard_stale(number, &self.messages);
            return;
        }
        let mut lane = self.lanes.remove(number as usize);
        self.lane_key_bytes -= lane.key.len();
        let queue = &mut self.queues[lane.queue as usize];
        queue.lanes.remove(&lane.key);
        queue.round_robin.remove(&mut lane);
        if queue.lanes.is_empty() {
            let queue = self.queues.remove(lane.queue as usize);
            self.by_name.remove(&queue.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_leaves_no_stale_heap_entries_for_its_first_delivery() {
        let mut messages = QueueShardMessages::default();
        let mut indexes = Vec::new();
        for number in 0..100_u8 {
            let head = MessageSchedulingFields {
                queue: "q".into(),
                at: number.into(),
                state: State::Ready.into(),
                ..MessageSchedulingFields::default()
            };
            indexes.push(messages.add(TimeOrderedUniqueId([number; 12]), &head, 0));
        }
        for at in &indexes[..50] {
            messages.set(*at, State::Leased, 1_000);
        }
        assert_eq!(messages.backlog(indexes[99]), 50);
        for at in &indexes[50..99] {
            messages.remove(*at);
        }
        assert_eq!(messages.backlog(indexes[99]), 1);
    }
}
