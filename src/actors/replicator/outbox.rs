//! The queue of messages for one peer. It is bounded in count and bytes, and is emptied when the connection is lost.
//!
//! Entries wait in a queue of their own, so that they cannot take the room of heartbeats and votes.

use super::calls::{FrameCalls, ResponseSender};
use super::entry_queue::{EntryQueue, TrafficClass, carries_entries};
use crate::partition::peers::Outgoing;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::wire_bytes;
use duramen_model::memory::MemoryPool;
use duramen_model::{CommitNotice, GroupId, NodeHeartbeat, PeerKind};
use duramen_observe::metrics::Counter;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

/// The maximum time that commit notices wait to piggyback on other messages before they are sent on their own.
const COMMITS_WAIT: Duration = Duration::from_millis(1);

/// The limits on the Raft messages that are queued for sending to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutboxLimits {
    pub messages_max: usize,
    /// The maximum total encoded size of the messages. An empty outbox accepts a message of any size.
    pub bytes_max: u64,
}

/// The metric counters for the traffic to one peer. `docs/reference/metrics.md` describes them.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "the catalogue of metrics says what each is")]
pub struct PeerCounters {
    pub frames: Counter,
    pub messages: Counter,
    pub bytes: Counter,
    pub dropped: Counter,
    pub connections: Counter,
}

/// The queue of messages for one peer, shared by the senders, the actor and its connection.
#[derive(Debug)]
pub struct Outbox {
    limits: OutboxLimits,
    state: Mutex<PeerOutboxState>,
    not_empty: Notify,
    entries: Mutex<EntryQueue>,
    /// Whether `entries` has changed since the connection last looked at it.
    has_unseen_entries: AtomicBool,
    has_lost_peer: AtomicBool,
    entries_changed: Notify,
    /// Ids are not reused after a reconnect, because a thread that hung may still deliver old replies.
    next_call_id: AtomicU64,
    connection_changes: watch::Sender<()>,
    pub counters: PeerCounters,
}

#[derive(Debug, Default)]
struct PeerOutboxState {
    /// Whether a connection exists or is being established. While this is `false`, the outbox rejects messages, because
    /// they would be stale by the time they could be sent.
    open: bool,
    /// Whether the peer has accepted the connection.
    connected: bool,
    queue: MessageQueue,
    /// The newest commit notice of each Raft group. These notices must be sent by `commits_due`.
    commits: BTreeMap<GroupId, CommitNotice>,
    commits_due: Option<Instant>,
    heartbeat: Option<NodeHeartbeat>,
    calls: FrameCalls,
    /// The count and size of all unsent messages, whether reserved, queued, or already taken by the connection.
    usage: OutboxUsage,
    /// A generation number that is incremented each time the outbox is closed, which invalidates earlier reservations.
    generation: u64,
}

/// Messages in their order, from which heartbeats can be removed in amortised constant time. An outbox fills when its
/// thread is overloaded, so a scan for each further message would keep that thread from ever catching up.
#[derive(Debug, Default)]
struct MessageQueue {
    /// The oldest messages, which are known to include no heartbeat.
    searched: VecDeque<Outgoing>,
    newer: VecDeque<Outgoing>,
}

impl MessageQueue {
    fn is_empty(&self) -> bool {
        self.searched.is_empty() && self.newer.is_empty()
    }

    fn remove_oldest_heartbeat(&mut self) -> Option<Outgoing> {
        while let Some(oldest) = self.newer.pop_front() {
            if is_heartbeat(&oldest) {
                return Some(oldest);
            }
            self.searched.push_back(oldest);
        }
        None
    }

    fn take(&mut self) -> VecDeque<Outgoing> {
        let Self { searched, newer: mut all } = std::mem::take(self);
        for outgoing in searched.into_iter().rev() {
            all.push_front(outgoing);
        }
        all
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct OutboxUsage {
    messages: usize,
    bytes: u64,
}

impl OutboxUsage {
    fn of(outgoing: &Outgoing) -> Self {
        Self { messages: 1, bytes: wire_bytes(&outgoing.message) }
    }

    fn plus(self, other: Self) -> Self {
        Self { messages: self.messages + other.messages, bytes: self.bytes + other.bytes }
    }

    fn minus(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_sub(other.messages),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

/// Space reserved in an outbox. Dropping the reservation releases the space.
#[derive(Debug)]
pub struct OutboxReservation {
    outbox: Arc<Outbox>,
    usage: OutboxUsage,
    generation: u64,
}

impl Drop for OutboxReservation {
    fn drop(&mut self) {
        let mut state = self.outbox.lock_state();
        if state.generation == self.generation {
            state.usage = state.usage.minus(self.usage);
        }
    }
}

/// Whether the message is a heartbeat or a heartbeat response. A full outbox may drop those, because the next heartbeat
/// follows soon.
fn is_heartbeat(outgoing: &Outgoing) -> bool {
    matches!(outgoing.message.kind, PeerKind::Heartbeat | PeerKind::HeartbeatAnswer)
}

impl Outbox {
    /// Creates an empty outbox, which accepts no messages until `open` is called.
    pub fn new(limits: OutboxLimits) -> Arc<Self> {
        Self::with_shared(limits, &MemoryPool::default(), watch::Sender::default())
    }

    /// Like [`Outbox::new`], but charges the queued entries to `memory`, and signals `connection_changes` whenever
    /// [`Outbox::is_connected`] changes.
    pub(super) fn with_shared(
        limits: OutboxLimits,
        memory: &MemoryPool,
        connection_changes: watch::Sender<()>,
    ) -> Arc<Self> {
        Arc::new(Self {
            limits,
            state: Mutex::default(),
            not_empty: Notify::new(),
            entries: Mutex::new(EntryQueue::new(limits, memory)),
            has_unseen_entries: AtomicBool::new(false),
            has_lost_peer: AtomicBool::new(false),
            entries_changed: Notify::new(),
            next_call_id: AtomicU64::new(0),
            connection_changes,
            counters: PeerCounters::default(),
        })
    }

    fn lock_state(&self) -> MutexGuard<'_, PeerOutboxState> {
        self.state.lock()
    }

    /// Adds `wanted` to the outbox's usage, and returns `false` if it does not fit. To make room, the oldest queued
    /// heartbeats are dropped.
    fn admit(&self, state: &mut PeerOutboxState, wanted: OutboxUsage) -> bool {
        let OutboxLimits { messages_max, bytes_max } = self.limits;
        let fits = |load: OutboxUsage| {
            load.messages + wanted.messages <= messages_max
                && (load.messages == 0 || load.bytes + wanted.bytes <= bytes_max)
        };
        while !fits(state.usage)
            && let Some(evicted) = state.queue.remove_oldest_heartbeat()
        {
            state.usage = state.usage.minus(OutboxUsage::of(&evicted));
            self.counters.dropped.one();
        }
        let is_admitted = state.open && fits(state.usage);
        if is_admitted {
            state.usage = state.usage.plus(wanted);
        } else {
            self.counters.dropped.add(wanted.messages as u64)
        }
        is_admitted
    }

    /// Reserves space in the outbox for all of these messages. Returns `None` if it cannot accept them all.
    pub fn room(self: &Arc<Self>, messages: &[Outgoing]) -> Option<OutboxReservation> {
        let load =
            messages.iter().map(OutboxUsage::of).fold(OutboxUsage::default(), OutboxUsage::plus);
        let mut state = self.lock_state();
        let generation = self.admit(&mut state, load).then_some(state.generation)?;
        Some(OutboxReservation { outbox: Arc::clone(self), usage: load, generation })
    }

    /// Queues a message if the outbox has space for it. Returns whether the message was queued.
    pub(super) fn push(&self, outgoing: Outgoing) -> bool {
        let mut state = self.lock_state();
        if state.open && carries_entries(outgoing.message.kind) {
            // The append carries the commit index, so the Raft group's pending commit notice is redundant.
            state.commits.remove(&outgoing.message.group);
            drop(state);
            return self.push_entries(outgoing);
        }
        if !self.admit(&mut state, OutboxUsage::of(&outgoing)) {
            return false;
        }
        let is_first = state.queue.is_empty();
        state.queue.newer.push_back(outgoing);
        drop(state);
        if is_first {
            self.not_empty.notify_one();
        }
        true
    }

    pub(super) fn entries(&self) -> MutexGuard<'_, EntryQueue> {
        self.entries.lock()
    }

    /// Queues an append or a snapshot. Returns whether there was space for it.
    pub(super) fn push_entries(&self, outgoing: Outgoing) -> bool {
        let is_queued = self.entries().push(outgoing, Instant::now());
        if !is_queued {
            self.counters.dropped.one();
        }
        self.signal_entries();
        is_queued
    }

    /// Sets the class of a Raft group's entries, including the queued ones.
    pub(super) fn classify(&self, group: GroupId, class: TrafficClass) {
        if self.entries().classify(group, class) {
            self.signal_entries();
        }
    }

    pub(super) fn drop_entries(&self) {
        let dropped = self.entries().clear();
        self.counters.dropped.add(dropped as u64);
    }

    fn signal_entries(&self) {
        if !self.has_unseen_entries.swap(true, Ordering::SeqCst) {
            self.entries_changed.notify_one();
        }
    }

    /// Waits until the entries have changed since the last call of [`Outbox::mark_entries_seen`].
    pub(super) async fn entries_changed(&self) {
        while !self.has_unseen_entries.load(Ordering::SeqCst) {
            self.entries_changed.notified().await;
        }
    }

    pub(super) fn mark_entries_seen(&self) {
        self.has_unseen_entries.store(false, Ordering::SeqCst);
    }

    /// Stores a Raft group's new commit index, to be sent to the peer with the next frame.
    pub(super) fn announce(&self, notice: CommitNotice) {
        let mut state = self.lock_state();
        if !state.open {
            return;
        }
        state.commits.insert(notice.group, notice);
        if state.commits_due.is_none() {
            state.commits_due = Some(Instant::now() + COMMITS_WAIT);
            drop(state);
            self.not_empty.notify_one();
        }
    }

    /// Stores this node's heartbeat in place of any unsent one.
    pub(super) fn set_heartbeat(&self, heartbeat: NodeHeartbeat) {
        let mut state = self.lock_state();
        if state.connected {
            state.heartbeat = Some(heartbeat);
            drop(state);
            self.not_empty.notify_one();
        }
    }

    pub(super) fn take_heartbeat(&self) -> Option<NodeHeartbeat> {
        self.lock_state().heartbeat.take()
    }

    /// Queues a call for the next frame. `sender` is dropped if there will be no response.
    pub(super) fn call(&self, request: pb::frame_call::Request, sender: ResponseSender) {
        let id = self.next_call_id.fetch_add(1, Ordering::Relaxed);
        let mut state = self.lock_state();
        if state.connected {
            state.calls.push(pb::FrameCall { id, request: Some(request) }, sender);
            drop(state);
            self.not_empty.notify_one();
        }
    }

    pub(super) fn take_calls(&self) -> Vec<pb::FrameCall> {
        self.lock_state().calls.take_unsent()
    }

    pub(super) fn receive_replies(&self, notice: pb::PeerNotice) {
        self.lock_state().calls.receive(notice);
    }

    /// Takes all pending commit notices.
    pub(super) fn take_commits(&self) -> BTreeMap<GroupId, CommitNotice> {
        let mut state = self.lock_state();
        state.commits_due = None;
        std::mem::take(&mut state.commits)
    }

    /// Queues messages for which room was reserved.
    pub fn put(&self, messages: Vec<Outgoing>, room: OutboxReservation) {
        let mut state = self.lock_state();
        if room.generation == state.generation {
            let load = messages
                .iter()
                .map(OutboxUsage::of)
                .fold(OutboxUsage::default(), OutboxUsage::plus);
            // The messages are counted here, because dropping the reservation below releases the space that was
            // reserved for them.
            state.usage = state.usage.plus(load);
            state.queue.newer.extend(messages);
        } else {
            self.counters.dropped.add(messages.len() as u64);
        }
        drop(state);
        drop(room);
        self.not_empty.notify_one();
    }

    /// Takes all queued messages. They count against the outbox's limits until [`Outbox::gone`] is called.
    pub fn take(&self) -> VecDeque<Outgoing> {
        self.lock_state().queue.take()
    }

    /// Releases the outbox space of messages that were taken and have now been sent or dropped. `bytes` must be the
    /// size that they had when they were queued.
    pub fn gone(&self, messages: usize, bytes: u64) {
        let mut state = self.lock_state();
        state.usage = state.usage.minus(OutboxUsage { messages, bytes });
    }

    /// Waits until a message or a call is queued, or commit notices are due to be sent.
    pub async fn filled(&self) {
        loop {
            let due = match &*self.lock_state() {
                state if state.heartbeat.is_some() || state.calls.has_unsent() => return,
                state if state.queue.is_empty() => state.commits_due,
                _ => return,
            };
            match due {
                None => self.not_empty.notified().await,
                Some(due) if timeout_at(due, self.not_empty.notified()).await.is_err() => return,
                Some(_) => {}
            }
        }
    }

    /// Opens the outbox, so that it accepts messages.
    pub fn open(&self) {
        self.lock_state().open = true;
    }

    /// Closes the outbox, so that it rejects new messages, and drops the queued ones.
    pub fn close(&self) {
        let mut state = self.lock_state();
        let dropped = state.usage.messages as u64;
        let generation = state.generation + 1;
        let before = std::mem::replace(
            &mut *state,
            PeerOutboxState { generation, ..PeerOutboxState::default() },
        );
        drop(state);
        self.counters.dropped.add(dropped);
        if before.connected {
            self.connection_changes.send_replace(());
        }
        drop(before);
        self.drop_entries();
    }

    /// Records that the peer has accepted the connection.
    pub fn connected(&self) {
        self.lock_state().connected = true;
        self.has_lost_peer.store(false, Ordering::Release);
        self.connection_changes.send_replace(());
    }

    /// Records that the connection has broken, or that an attempt to open it has failed.
    pub(super) fn lose_peer(&self) {
        if !self.has_lost_peer.swap(true, Ordering::AcqRel) {
            self.connection_changes.send_replace(());
        }
    }

    /// Whether [`Outbox::lose_peer`] was called since the peer last accepted a connection.
    pub(super) fn has_lost_peer(&self) -> bool {
        self.has_lost_peer.load(Ordering::Acquire)
    }

    /// Whether there is a connection that the peer has accepted.
    pub fn is_connected(&self) -> bool {
        self.lock_state().connected
    }

    /// Whether the outbox accepts messages.
    pub fn is_open(&self) -> bool {
        self.lock_state().open
    }

    /// Returns the number and total size of the waiting messages.
    pub fn depth(&self) -> (usize, u64) {
        let (messages, bytes) = self.entries().depth();
        let state = self.lock_state();
        (state.usage.messages + messages, state.usage.bytes + bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{NodeId, PeerEntry, PeerMessage, PeerPayload};
    use duramen_model::{RaftIndex, ReplicaId, Term};

    fn message(kind: PeerKind, bytes: usize) -> Outgoing {
        let from = ReplicaId::FIRST;
        let to = ReplicaId::new(NodeId(2), 2);
        let mut message = PeerMessage::new(GroupId::LOG, kind, from, to, Term(1));
        if bytes > 0 {
            let payload = PeerPayload::Data(vec![vec![7; bytes].into()]);
            message.entries = vec![PeerEntry { term: Term(1), index: RaftIndex(1), payload }];
        }
        Outgoing { message, log: None }
    }

    fn open(messages_max: usize, bytes_max: u64) -> Arc<Outbox> {
        let outbox = Outbox::new(OutboxLimits { messages_max, bytes_max });
        outbox.open();
        outbox
    }

    fn put(outbox: &Arc<Outbox>, messages: Vec<Outgoing>) -> bool {
        let room = outbox.room(&messages);
        room.map(|room| outbox.put(messages, room)).is_some()
    }

    fn kinds(outbox: &Outbox) -> Vec<PeerKind> {
        outbox.take().iter().map(|outgoing| outgoing.message.kind).collect()
    }

    #[test]
    fn when_it_is_full_the_oldest_heartbeats_go_and_then_nothing_more_is_taken() {
        let outbox = open(3, 1 << 20);
        let beat = || message(PeerKind::Heartbeat, 0);
        assert!(put(&outbox, vec![beat(), message(PeerKind::Vote, 0), beat()]));
        assert!(put(&outbox, vec![message(PeerKind::Append, 10)]), "a heartbeat makes room");
        assert!(put(&outbox, vec![message(PeerKind::Append, 10)]));
        assert!(!put(&outbox, vec![message(PeerKind::Append, 10)]), "no heartbeat is left");
        assert_eq!(outbox.counters.dropped.get(), 3);
        assert_eq!(kinds(&outbox), [PeerKind::Vote, PeerKind::Append, PeerKind::Append]);
        assert!(!put(&outbox, vec![beat()]), "what was taken counts until it is gone");
        outbox.gone(3, u64::MAX);
        assert!(put(&outbox, vec![beat()]));
    }

    /// A scan for each message would take five billion steps.
    #[test]
    fn a_full_outbox_is_not_scanned_for_each_message() {
        const MESSAGES: usize = 50_000;
        let outbox = open(MESSAGES + 1, u64::MAX);
        for _ in 0..MESSAGES {
            assert!(outbox.push(message(PeerKind::Vote, 0)));
        }
        let deadline = Instant::now() + Duration::from_secs(20);
        for _ in 0..2 * MESSAGES {
            assert!(outbox.push(message(PeerKind::HeartbeatAnswer, 0)));
            assert!(Instant::now() < deadline);
        }
        assert_eq!(kinds(&outbox)[MESSAGES - 1..], [PeerKind::Vote, PeerKind::HeartbeatAnswer]);
    }

    #[test]
    fn bytes_are_bounded_and_one_large_message_passes_alone() {
        let outbox = open(100, 4000);
        assert!(put(&outbox, vec![message(PeerKind::Append, 9000)]));
        assert!(!put(&outbox, vec![message(PeerKind::Append, 1)]));
        let bytes: u64 = outbox.take().iter().map(|o| OutboxUsage::of(o).bytes).sum();
        outbox.gone(1, bytes);
        assert_eq!(outbox.depth(), (0, 0));
        assert!(put(&outbox, vec![message(PeerKind::Append, 1)]));
    }

    #[test]
    fn messages_queued_before_a_connection_was_lost_are_not_sent_after_it() {
        let outbox = open(10, 1 << 20);
        assert!(put(&outbox, vec![message(PeerKind::Vote, 0)]));
        let late = vec![message(PeerKind::Vote, 0)];
        let room = outbox.room(&late).unwrap();
        outbox.close();
        assert!(!put(&outbox, vec![message(PeerKind::Vote, 0)]), "no way, no queue");
        outbox.open();
        outbox.put(late, room);
        assert_eq!(outbox.depth(), (0, 0));
        assert!(outbox.take().is_empty());
    }

    #[test]
    fn room_that_was_not_used_is_given_back() {
        let outbox = open(1, 1 << 20);
        drop(outbox.room(&[message(PeerKind::Vote, 0)]));
        assert_eq!(outbox.depth(), (0, 0));
        assert!(put(&outbox, vec![message(PeerKind::Vote, 0)]));
    }
}
