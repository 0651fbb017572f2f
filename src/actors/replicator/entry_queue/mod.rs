//! The appends and snapshots that wait for one peer. Raft groups take turns, and a large message leaves in parts, so no
//! group waits for another's backlog. The messages of one group stay in order. This module does no I/O.

#[cfg(test)]
mod tests;

use super::outbox::OutboxLimits;
use crate::partition::peers::Outgoing;
use bytes::Bytes;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::{
    PeerWireError, SPLIT_BYTES_MAX, SPLIT_MESSAGES_MAX, message_to_pb, wire_bytes,
};
use duramen_model::memory::{MemoryCharge, MemoryPool};
use duramen_model::{GroupId, PeerKind, PeerMessage, PeerPayload, RaftIndex, ReplicaId, Term};
use prost::Message;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// A group has a backlog once its queue has not been empty for this long.
const BACKLOG_AFTER: Duration = Duration::from_millis(20);
/// A peer may queue this many bytes even if slower peers have filled the memory pool.
const GUARANTEED_BYTES: u64 = 2 << 20;
const COPY_BYTES_MAX: u64 = 2 << 20;
/// Messages up to this size do not wait for the memory that large ones hold.
const SMALL_BYTES_MAX: u64 = 64 << 10;
/// The number of bytes that each class reads from the log ahead of sending them.
const READ_AHEAD_BYTES: u64 = 1 << 20;
/// No further large message is split while the split ones have this size, because both nodes hold them in memory.
const LARGE_SPLITS_BYTES: u64 = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TrafficClass {
    /// Entries for which a commit may be waiting.
    Live,
    /// Entries for a replica that is being copied. They use what live entries leave over.
    Copy,
}

/// Returns whether messages of this kind belong into an [`EntryQueue`]. Empty appends do too, to keep their order.
pub(super) fn carries_entries(kind: PeerKind) -> bool {
    matches!(kind, PeerKind::Append | PeerKind::Snapshot)
}

#[derive(Debug, Clone, Copy)]
pub(super) struct FrameLimits {
    /// The size at which a frame is full, and the size of a part.
    pub bytes: u64,
    /// The size of the largest message that is not split.
    pub whole_bytes_max: u64,
}

/// A frame that is being filled.
#[derive(Debug, Default)]
pub(super) struct FrameDraft {
    pub frame: pb::PeerFrame,
    pub bytes: u64,
    /// The number of messages whose first part is in the frame.
    pub split_messages: usize,
    /// The messages that could not be encoded.
    pub dropped: Vec<(GroupId, PeerWireError)>,
}

#[derive(Debug)]
pub(super) struct EntryQueue {
    limits: OutboxLimits,
    /// Each of these groups is either `loading`, or in exactly one list of its class.
    groups: FxHashMap<GroupId, GroupQueue>,
    classes: [ClassQueue; 2],
    loading: Option<GroupId>,
    copied_groups: BTreeSet<GroupId>,
    splits: BTreeMap<GroupId, SplitMessage>,
    /// Whether the entries wait to change connections, which they can do only while no message is split.
    pub avoids_splits: bool,
    memory: MemoryCharge,
}

#[derive(Debug, Default)]
struct ClassQueue {
    turns: VecDeque<GroupId>,
    /// The groups whose next message must first be read from the log.
    to_load: VecDeque<GroupId>,
    /// The count and size of the queued messages, and how much of that was read from the log.
    messages: usize,
    bytes: u64,
    loaded_bytes: u64,
}

impl ClassQueue {
    fn count(&mut self, message: &QueuedMessage) {
        self.messages += 1;
        self.bytes += message.bytes;
        if message.payloads == PayloadState::Loaded {
            self.loaded_bytes += message.bytes;
        }
    }

    fn discount(&mut self, message: &QueuedMessage) {
        self.messages -= 1;
        self.bytes -= message.bytes;
        if message.payloads == PayloadState::Loaded {
            self.loaded_bytes -= message.bytes;
        }
    }

    /// Copies may wait for a long time, so they get little memory besides their read-ahead.
    fn fits_copy(&self, bytes: u64) -> bool {
        self.bytes - self.loaded_bytes + bytes <= COPY_BYTES_MAX
    }
}

#[derive(Debug)]
struct GroupQueue {
    messages: VecDeque<QueuedMessage>,
    waiting_since: Instant,
}

#[derive(Debug)]
struct QueuedMessage {
    outgoing: Outgoing,
    bytes: u64,
    payloads: PayloadState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PayloadState {
    Attached,
    Stored,
    Loading,
    Loaded,
}

/// A message of which some parts have been sent.
#[derive(Debug)]
struct SplitMessage {
    start: MessageStart,
    /// A message that began as live ends as live, or a rate limit could tie up the places of all split messages.
    class: TrafficClass,
    entries: usize,
    total_bytes: u64,
    unsent: Bytes,
}

/// The fields that a message has in common with a repetition of it.
type MessageStart = (PeerKind, ReplicaId, Term, RaftIndex);

fn start_of(message: &PeerMessage) -> MessageStart {
    (message.kind, message.to, message.term, message.index)
}

impl EntryQueue {
    pub fn new(limits: OutboxLimits, memory: &MemoryPool) -> Self {
        Self {
            limits,
            groups: FxHashMap::default(),
            classes: Default::default(),
            loading: None,
            copied_groups: BTreeSet::new(),
            splits: BTreeMap::new(),
            avoids_splits: false,
            memory: memory.charge(0),
        }
    }

    /// Drops all messages, and returns their number.
    pub fn clear(&mut self) -> usize {
        let empty = Self::new(self.limits, self.memory.pool());
        std::mem::replace(self, empty).depth().0
    }

    /// Returns the count and size of the messages that have not been sent completely.
    pub fn depth(&self) -> (usize, u64) {
        let [live, copies] = &self.classes;
        (
            live.messages + copies.messages + self.splits.len(),
            live.bytes + copies.bytes + self.split_bytes(),
        )
    }

    pub fn has_splits(&self) -> bool {
        !self.splits.is_empty()
    }

    pub fn has_turns(&self, class: TrafficClass) -> bool {
        !self.classes[class as usize].turns.is_empty()
    }

    pub fn has_backlog(&self, group: GroupId, now: Instant) -> bool {
        self.groups.get(&group).is_some_and(|queue| now >= queue.waiting_since + BACKLOG_AFTER)
    }

    /// Sets the class of a group's messages, including the queued ones. Returns whether it has changed.
    pub fn classify(&mut self, group: GroupId, class: TrafficClass) -> bool {
        let before = self.class_of(group);
        if before == class {
            return false;
        }
        match class {
            TrafficClass::Live => self.copied_groups.remove(&group),
            TrafficClass::Copy => self.copied_groups.insert(group),
        };
        if let Some(split) = self.splits.get_mut(&group)
            && class == TrafficClass::Live
        {
            split.class = class;
        }
        if let Some(queue) = self.groups.get_mut(&group) {
            // Raft resends the messages that do not fit their new class.
            let mut fits = true;
            queue.messages.retain(|message| {
                self.classes[before as usize].discount(message);
                let target = &mut self.classes[class as usize];
                fits &= class == TrafficClass::Live || target.fits_copy(message.bytes);
                if fits {
                    target.count(message);
                }
                fits
            });
        }
        self.reschedule(group);
        self.update_charge();
        true
    }

    /// Queues a message in place of those that it supersedes. Returns `false` if there is no room for it.
    pub fn push(&mut self, mut outgoing: Outgoing, now: Instant) -> bool {
        let group = outgoing.message.group;
        let awaited_load = self.awaits_load(group);
        self.drop_superseded(&outgoing.message);
        let is_new = self.trim_repetition(&mut outgoing.message);
        let bytes = wire_bytes(&outgoing.message);
        let is_queued = is_new && self.has_room(group, bytes);
        if is_queued {
            let entries = &outgoing.message.entries;
            let is_stored = entries.iter().any(|entry| entry.payload == PeerPayload::Stored);
            let payloads = if is_stored { PayloadState::Stored } else { PayloadState::Attached };
            let queued = QueuedMessage { outgoing, bytes, payloads };
            self.class_mut(group).count(&queued);
            let is_scheduled = self.groups.contains_key(&group);
            let empty = GroupQueue { messages: VecDeque::new(), waiting_since: now };
            let queue = self.groups.entry(group).or_insert(empty);
            queue.messages.push_back(queued);
            if !is_scheduled {
                self.schedule(group);
            }
        }
        if awaited_load && !self.awaits_load(group) {
            self.reschedule(group);
        }
        self.update_charge();
        is_queued || !is_new
    }

    /// Gives the groups of a class a turn each, until the frame is full.
    pub fn fill(&mut self, class: TrafficClass, limits: FrameLimits, draft: &mut FrameDraft) {
        let mut turns = self.classes[class as usize].turns.len();
        while turns > 0
            && draft.frame.parts.len() < SPLIT_MESSAGES_MAX
            && draft.bytes < limits.bytes
            && let Some(group) = self.classes[class as usize].turns.pop_front()
        {
            turns -= 1;
            // The receiver handles a frame's parts after its whole messages, so a part ends the turn.
            self.add_messages(group, limits, draft);
            self.add_part(group, limits, draft);
            self.schedule(group);
        }
        self.update_charge();
    }

    /// Returns the next message whose payloads should be read. Report the result before calling this again.
    pub fn start_load(&mut self) -> Option<Outgoing> {
        let group = self
            .classes
            .iter_mut()
            .filter(|class| class.loaded_bytes < READ_AHEAD_BYTES)
            .find_map(|class| class.to_load.pop_front())?;
        let next = self.groups.get_mut(&group)?.messages.front_mut()?;
        next.payloads = PayloadState::Loading;
        self.loading = Some(group);
        let Outgoing { message, log } = &next.outgoing;
        Some(Outgoing { message: message.clone(), log: log.clone() })
    }

    /// Replaces the message that was being read, unless it is gone by now. `None` drops it.
    pub fn finish_load(&mut self, loaded: Option<PeerMessage>) {
        let Some(group) = self.loading.take() else { return };
        let class = self.class_of(group);
        let is_loading = |next: &mut QueuedMessage| next.payloads == PayloadState::Loading;
        if let Some(queue) = self.groups.get_mut(&group)
            && let Some(stored) = queue.messages.pop_front_if(is_loading)
        {
            if let Some(message) = loaded {
                let bytes = wire_bytes(&message);
                let outgoing = Outgoing { message, log: None };
                let queued = QueuedMessage { outgoing, bytes, payloads: PayloadState::Loaded };
                self.classes[class as usize].count(&queued);
                queue.messages.push_front(queued);
            }
            self.class_mut(group).discount(&stored);
        }
        self.schedule(group);
        self.update_charge();
    }

    fn class_of(&self, group: GroupId) -> TrafficClass {
        if self.copied_groups.contains(&group) { TrafficClass::Copy } else { TrafficClass::Live }
    }

    fn class_mut(&mut self, group: GroupId) -> &mut ClassQueue {
        let class = self.class_of(group);
        &mut self.classes[class as usize]
    }

    fn next_of(&self, group: GroupId) -> Option<&QueuedMessage> {
        self.groups.get(&group)?.messages.front()
    }

    fn awaits_load(&self, group: GroupId) -> bool {
        self.next_of(group).is_some_and(|next| next.payloads == PayloadState::Stored)
    }

    /// Moves a group to the right list, after its class or its next message has changed.
    fn reschedule(&mut self, group: GroupId) {
        if self.groups.contains_key(&group) && self.loading != Some(group) {
            for class in &mut self.classes {
                class.turns.retain(|other| *other != group);
                class.to_load.retain(|other| *other != group);
            }
            self.schedule(group);
        }
    }

    /// Puts a group that is in no list at the end of the right one, or forgets it if it has nothing to send.
    fn schedule(&mut self, group: GroupId) {
        let class =
            self.splits.get(&group).map_or(self.class_of(group), |split| split.class) as usize;
        let next = self.next_of(group).map(|next| next.payloads);
        match (self.splits.contains_key(&group), next) {
            (false, None) => drop(self.groups.remove(&group)),
            (false, Some(PayloadState::Stored)) => self.classes[class].to_load.push_back(group),
            _ => self.classes[class].turns.push_back(group),
        }
    }

    /// A leader that goes back to an index sends everything after it again. A snapshot's index field is 0.
    fn drop_superseded(&mut self, new: &PeerMessage) {
        let is_superseded = |queued: &mut QueuedMessage| {
            let old = &queued.outgoing.message;
            old.index >= new.index || (old.to, old.term) != (new.to, new.term)
        };
        while let Some(queue) = self.groups.get_mut(&new.group)
            && let Some(old) = queue.messages.pop_back_if(is_superseded)
        {
            self.class_mut(new.group).discount(&old);
        }
    }

    /// Removes the entries that repeat the group's split message. Returns whether anything is left to send.
    fn trim_repetition(&self, message: &mut PeerMessage) -> bool {
        let split = self.splits.get(&message.group);
        let Some(split) = split.filter(|split| split.start == start_of(message)) else {
            return true;
        };
        let repeated = split.entries.min(message.entries.len());
        if let Some(last) = message.entries.drain(..repeated).next_back() {
            message.index = last.index;
            message.log_term = last.term;
        }
        !message.entries.is_empty()
    }

    /// Groups that already have messages waiting leave a quarter of the room to the others.
    fn has_room(&self, group: GroupId, bytes: u64) -> bool {
        let class = self.class_of(group);
        let queued = &self.classes[class as usize];
        if queued.messages == 0 {
            return true;
        }
        let is_first = self.next_of(group).is_none();
        let share = |limit: u64| if is_first { limit } else { limit - limit / 4 };
        let messages_max = match class {
            TrafficClass::Live => self.limits.messages_max,
            TrafficClass::Copy => self.limits.messages_max / 2,
        };
        if queued.messages as u64 >= share(messages_max as u64)
            || queued.bytes + bytes > share(self.limits.bytes_max)
            || class == TrafficClass::Copy && !queued.fits_copy(bytes)
        {
            return false;
        }
        let pool = self.memory.pool();
        let has_memory = queued.bytes < GUARANTEED_BYTES
            || is_first && bytes <= SMALL_BYTES_MAX
            || pool.used_bytes() as u64 + bytes <= share(pool.bytes_max() as u64);
        if !has_memory {
            pool.count_shortage();
        }
        has_memory
    }

    /// Adds a group's messages until the frame is full, or one must be read or split.
    fn add_messages(&mut self, group: GroupId, limits: FrameLimits, draft: &mut FrameDraft) {
        while draft.bytes < limits.bytes
            && let Some(QueuedMessage { outgoing, bytes, .. }) = self.pop_sendable(group, limits)
        {
            let start = start_of(&outgoing.message);
            match message_to_pb(outgoing.message) {
                Ok(message) if bytes <= limits.whole_bytes_max => {
                    draft.bytes += bytes;
                    draft.frame.messages.push(message);
                }
                Ok(message) => {
                    draft.split_messages += 1;
                    let entries = message.entries.len();
                    let frame = pb::PeerFrame { messages: vec![message], ..Default::default() };
                    let unsent = Bytes::from(frame.encode_to_vec());
                    let total_bytes = unsent.len() as u64;
                    let class = self.class_of(group);
                    self.splits
                        .insert(group, SplitMessage { start, class, entries, total_bytes, unsent });
                }
                Err(error) => draft.dropped.push((group, error)),
            }
        }
    }

    fn pop_sendable(&mut self, group: GroupId, limits: FrameLimits) -> Option<QueuedMessage> {
        let next = self.next_of(group)?;
        if next.payloads == PayloadState::Stored
            || self.splits.contains_key(&group)
            || next.bytes > limits.whole_bytes_max && !self.may_split(group, next.bytes)
        {
            return None;
        }
        let next = self.groups.get_mut(&group)?.messages.pop_front()?;
        self.class_mut(group).discount(&next);
        Some(next)
    }

    fn may_split(&self, group: GroupId, bytes: u64) -> bool {
        let bytes_of = |class: TrafficClass| -> u64 {
            let splits = self.splits.values().filter(|split| split.class == class);
            splits.map(|split| split.total_bytes).sum()
        };
        // A rate limit can keep a copy's message here for a long time, so live entries never wait for it.
        let has_copy = bytes_of(TrafficClass::Copy) > 0;
        let class_has_room = match self.class_of(group) {
            TrafficClass::Live if bytes <= SMALL_BYTES_MAX => true,
            TrafficClass::Live if self.avoids_splits && !has_copy => false,
            TrafficClass::Live => bytes_of(TrafficClass::Live) < LARGE_SPLITS_BYTES,
            TrafficClass::Copy => !has_copy && !self.avoids_splits,
        };
        class_has_room
            && self.splits.len() < SPLIT_MESSAGES_MAX
            && (self.splits.is_empty() || self.split_bytes() + bytes <= SPLIT_BYTES_MAX)
    }

    fn add_part(&mut self, group: GroupId, limits: FrameLimits, draft: &mut FrameDraft) {
        let Some(split) = self.splits.get_mut(&group) else { return };
        let bytes = limits.bytes.min(split.unsent.len() as u64);
        let content = split.unsent.split_to(bytes as usize);
        let total_bytes = split.total_bytes;
        draft.bytes += bytes;
        draft.frame.parts.push(pb::MessagePart { group: group.raw(), total_bytes, content });
        if split.unsent.is_empty() {
            self.splits.remove(&group);
        }
    }

    fn split_bytes(&self) -> u64 {
        self.splits.values().map(|split| split.total_bytes).sum()
    }

    fn update_charge(&mut self) {
        let (_, bytes) = self.depth();
        self.memory.resize(bytes as usize);
    }
}
