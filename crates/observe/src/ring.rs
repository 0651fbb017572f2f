//! The state of an actor's flight recorder: a ring buffer of the latest messages, and statistics over all messages.

use super::recorder::{Answer, Entry, KindStats, Outcome};
use super::tap::{Hub, MessageSubscriberMask};
use super::{MessageId, PathId};

/// The window over which messages per second are counted.
const RATE_WINDOW_NS: u64 = 1_000_000_000;
/// The length of the windows in which the slowest message is tracked. A recorder reports the slowest message of the
/// current and the previous window.
const SLOWEST_WINDOW_NS: u64 = 60_000_000_000;

#[derive(Debug)]
pub(super) struct MessageStatsAndSubscribers {
    pub stats: KindStats,
    /// The cached set of outputs (taps and the log) that want messages of this name. The cache is valid while the hub's
    /// epoch equals `epoch`.
    pub interest: MessageSubscriberMask,
    pub epoch: u64,
}

#[derive(Debug, Default)]
pub(super) struct MessageRateWindow {
    pub since_ns: u64,
    pub handled: u64,
    pub per_second: u64,
}

impl MessageRateWindow {
    pub fn count(&mut self, now_ns: u64) {
        let passed = now_ns.saturating_sub(self.since_ns);
        if passed >= RATE_WINDOW_NS {
            self.per_second = self.rate(passed);
            self.since_ns = now_ns;
            self.handled = 0;
        }
        self.handled += 1;
    }

    pub fn rate(&self, passed_ns: u64) -> u64 {
        (u128::from(self.handled) * 1_000_000_000 / u128::from(passed_ns.max(1))) as u64
    }

    pub fn read(&self, now_ns: u64) -> u64 {
        let passed = now_ns.saturating_sub(self.since_ns);
        if passed >= RATE_WINDOW_NS { self.rate(passed) } else { self.per_second }
    }
}

#[derive(Debug, Default)]
pub(super) struct SlowestMessageTracker {
    pub since_ns: u64,
    pub current: Option<(&'static str, u64)>,
    pub previous: Option<(&'static str, u64)>,
}

impl SlowestMessageTracker {
    pub fn note(&mut self, message: &'static str, took_ns: u64, now_ns: u64) {
        if now_ns.saturating_sub(self.since_ns) >= SLOWEST_WINDOW_NS {
            self.since_ns = now_ns;
            self.previous = self.current.take();
        }
        if self.current.is_none_or(|(_, slowest)| took_ns > slowest) {
            self.current = Some((message, took_ns));
        }
    }

    pub fn read(&self) -> Option<(&'static str, u64)> {
        self.current.into_iter().chain(self.previous).max_by_key(|(_, took_ns)| *took_ns)
    }
}

/// A compact form of [`Entry`]. It saves memory, because a node can have thousands of recorders.
#[derive(Debug, Clone, Copy)]
pub(super) struct PackedFlightRecorderEntry {
    pub id: MessageId,
    pub cause: MessageId,
    pub request: u64,
    pub sent_ns: u64,
    pub taken_ns: u64,
    pub handled_ns: u64,
    pub responded_ns: u64,
    pub sender: PathId,
    /// The payload size in bytes. A `u32` suffices, because no message reaches 4 GiB.
    pub bytes: u32,
    pub items: u32,
    /// The message's index in [`MessageRecorderState::kinds`].
    pub kind: u16,
    pub outcome: Outcome,
    pub response: Option<Answer>,
}

#[derive(Debug, Default)]
pub(super) struct MessageRecorderState {
    pub ring: Vec<PackedFlightRecorderEntry>,
    pub next: usize,
    pub handled: u64,
    pub kinds: Vec<MessageStatsAndSubscribers>,
    pub handling: Option<(&'static str, MessageId, u64)>,
    pub window: MessageRateWindow,
    pub slowest: SlowestMessageTracker,
}

impl MessageRecorderState {
    pub fn entry(&self, packed: &PackedFlightRecorderEntry) -> Entry {
        Entry {
            id: packed.id,
            cause: packed.cause,
            sender: packed.sender,
            message: self.kinds[usize::from(packed.kind)].stats.message,
            request: packed.request,
            sent_ns: packed.sent_ns,
            taken_ns: packed.taken_ns,
            handled_ns: packed.handled_ns,
            outcome: packed.outcome,
            answer: packed.response.map(|response| (response, packed.responded_ns)),
            items: packed.items,
            bytes: u64::from(packed.bytes),
        }
    }

    pub fn keep(&mut self, entry: PackedFlightRecorderEntry, entries_max: usize) -> usize {
        if self.ring.len() != entries_max && self.next > 0 || self.ring.len() > entries_max {
            // The ring's size limit has changed, so reorder the entries oldest first and drop those that no longer fit.
            self.ring.rotate_left(self.next);
            self.ring.drain(..self.ring.len().saturating_sub(entries_max));
            self.ring.shrink_to(entries_max);
            self.next = 0;
        }
        if self.ring.len() < entries_max {
            if self.ring.len() == self.ring.capacity() {
                // Grow the ring in small steps to save memory. Most recorders see few messages, and on a node with
                // thousands of recorders, each may keep only a few.
                let len = self.ring.len();
                self.ring.reserve_exact((len / 2).clamp(1, entries_max - len));
            }
            self.ring.push(entry);
            self.next = 0;
            return self.ring.len() - 1;
        }
        let slot = self.next;
        self.ring[slot] = entry;
        self.next = (slot + 1) % entries_max;
        slot
    }

    pub fn kind(
        &mut self,
        message: &'static str,
        hub: &Hub,
        path: &str,
    ) -> (usize, MessageSubscriberMask) {
        // The messages of an actor's start come first, and are rare.
        let known = self.kinds.iter().rposition(|kind| kind.stats.message == message);
        let known = known.unwrap_or_else(|| {
            let stats = KindStats { message, handled: 0, busy_ns: 0, slowest_ns: 0 };
            self.kinds.reserve_exact(1); // there are few, and thousands of recorders
            self.kinds.push(MessageStatsAndSubscribers {
                stats,
                interest: MessageSubscriberMask::default(),
                epoch: u64::MAX,
            });
            self.kinds.len() - 1
        });
        (known, self.interest(known, hub, path))
    }

    /// Returns the outputs that want the messages of a kind, which is an index into `kinds`.
    pub fn interest(&mut self, kind: usize, hub: &Hub, path: &str) -> MessageSubscriberMask {
        let epoch = hub.epoch();
        let kind = &mut self.kinds[kind];
        if kind.epoch != epoch {
            kind.epoch = epoch;
            kind.interest = hub.interest(path, kind.stats.message);
        }
        kind.interest
    }
}
