//! Fair delivery within a queue. Messages with the same fairness key form a *lane*, and the lanes take turns in
//! round-robin order.

use super::state::InMemoryMessageState;
use slab::Slab;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::iter::from_fn;

/// The maximum number of stale heap entries that one change to a message discards. A change makes at most one entry
/// stale, so any higher number catches up.
const DISCARDED_MAX: usize = 4;

/// A lane, which holds the messages of one queue that have the same fairness key.
#[derive(Debug)]
pub(super) struct FairnessKeySubqueue {
    pub queue: u32,
    pub key: Box<str>,
    pub messages: usize,
    /// The lane's ready messages, lowest rank first. An entry is ignored if its message's rank or state has changed
    /// since the entry was added.
    pub ready: BinaryHeap<Reverse<ReadyMessageHeapEntry>>,
    /// The lane's position in [`FairnessKeyRoundRobin`], if it is listed there.
    position: Option<u64>,
}

/// An entry in a lane's heap of ready messages. It is packed into 12 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed(4))]
pub(super) struct ReadyMessageHeapEntry {
    pub rank: i64,
    pub at: u32,
}

impl FairnessKeySubqueue {
    pub fn new(queue: u32, key: &str) -> Self {
        Self { queue, key: key.into(), messages: 0, ready: BinaryHeap::new(), position: None }
    }

    /// Pops the heap entry of the next deliverable message, discarding the entries of messages that have expired or are
    /// no longer ready in this lane. `number` is the lane's own index.
    pub fn pop(
        &mut self,
        number: u32,
        messages: &Slab<InMemoryMessageState>,
        now: i64,
    ) -> Option<ReadyMessageHeapEntry> {
        let next = from_fn(|| self.ready.pop()).map(|Reverse(next)| next).find(|next| {
            let message = messages.get(next.at as usize);
            message.is_some_and(|message| {
                message.is_ready(number, next.rank) && message.expires() > now
            })
        })?;
        // Discard duplicates of the entry. They exist if the same message was read from the log twice.
        while self.ready.peek() == Some(&Reverse(next)) {
            self.ready.pop();
        }
        Some(next)
    }

    /// Discards a few entries from the top of the heap, if their messages are no longer ready in this lane. Otherwise
    /// the first delivery after a failover or a purge would have to pop them all. `number` is the lane's own index.
    pub fn discard_stale(&mut self, number: u32, messages: &Slab<InMemoryMessageState>) {
        for _ in 0..DISCARDED_MAX {
            let Some(&Reverse(top)) = self.ready.peek() else { return };
            if messages.get(top.at as usize).is_some_and(|known| known.is_ready(number, top.rank)) {
                return;
            }
            self.ready.pop();
        }
    }
}

/// The lanes of a queue that may have a message to deliver, in round-robin order.
#[derive(Debug, Default)]
pub(super) struct FairnessKeyRoundRobin {
    lanes: BTreeMap<u64, u32>,
    last: u64,
}

impl FairnessKeyRoundRobin {
    pub fn first(&self) -> Option<u32> {
        self.lanes.first_key_value().map(|(_, lane)| *lane)
    }

    pub fn len(&self) -> usize {
        self.lanes.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> {
        self.lanes.values().copied()
    }

    /// Adds a lane at the end of the round-robin order, unless the lane already has a position in it.
    pub fn add(&mut self, number: u32, lane: &mut FairnessKeySubqueue) {
        if lane.position.is_none() {
            self.last += 1;
            lane.position = Some(self.last);
            self.lanes.insert(self.last, number);
        }
    }

    pub fn remove(&mut self, lane: &mut FairnessKeySubqueue) {
        if let Some(position) = lane.position.take() {
            self.lanes.remove(&position);
        }
    }

    /// Moves a lane to the end after it has had its turn.
    pub fn move_to_end(&mut self, number: u32, lane: &mut FairnessKeySubqueue) {
        if self.lanes.len() > 1 {
            self.remove(lane);
            self.add(number, lane);
        }
    }
}
