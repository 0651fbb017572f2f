//! The metrics that a node updates as events happen. All other metrics are collected on request, from recorders, the
//! supervision tree and the published state of partitions. Start reading at `catalogue`, which lists every metric.

pub mod catalogue;
mod fetches;
mod primitives;
mod protocol;
mod snapshot;

pub use fetches::FetchMetrics;
pub use primitives::{Counter, Distribution, Histogram};
pub use protocol::{LabeledCounters, Outcome, Protocol, ProtocolMetrics};
pub use snapshot::{Sample, Snapshot, TEXT_CONTENT_TYPE, Value};

use catalogue as of;
use parking_lot::{Mutex, MutexGuard};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The reason that a partition refused an append request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedFor {
    /// Too many requests are in progress.
    Messages,
    /// The total size of the requests in progress is too large.
    Bytes,
    /// The mailbox is full.
    Mailbox,
    /// The partition is restarting.
    Restarting,
    /// The partition is quarantined.
    Quarantined,
    /// The partition has stopped.
    Stopped,
}

impl RefusedFor {
    /// All variants.
    pub const ALL: [Self; 6] = [
        Self::Messages,
        Self::Bytes,
        Self::Mailbox,
        Self::Restarting,
        Self::Quarantined,
        Self::Stopped,
    ];

    /// Returns the value of the metric's `reason` label.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Messages => "messages",
            Self::Bytes => "bytes",
            Self::Mailbox => "mailbox",
            Self::Restarting => "restarting",
            Self::Quarantined => "quarantined",
            Self::Stopped => "stopped",
        }
    }
}

/// The reason that a gossip message was refused or got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GossipRefused {
    /// Too many messages or connections in a second.
    Rate,
    /// The message is longer than any that a node sends.
    Size,
    /// The message is damaged, not encrypted with the key, or from another program.
    Unreadable,
    /// The message can be decoded, but is not one that a duramen node would send.
    Message,
    /// The connection was refused, or closed in favour of a newer connection, because too many are open.
    Crowded,
    /// The message took too long to arrive.
    Late,
    /// The limit on the number of nodes that gossip tracks has been reached.
    Nodes,
    /// The response to an unknown sender would have been much longer than its request, which would allow traffic
    /// amplification.
    Answer,
}

impl GossipRefused {
    /// All variants.
    pub const ALL: [Self; 8] = [
        Self::Rate,
        Self::Size,
        Self::Unreadable,
        Self::Message,
        Self::Crowded,
        Self::Late,
        Self::Nodes,
        Self::Answer,
    ];

    /// Returns the value of the metric's `reason` label.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rate => "rate",
            Self::Size => "size",
            Self::Unreadable => "unreadable",
            Self::Message => "message",
            Self::Crowded => "crowded",
            Self::Late => "late",
            Self::Nodes => "nodes",
            Self::Answer => "answer",
        }
    }
}

/// The metrics of a partition's log.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "the catalogue says what each is")]
pub struct LogMetrics {
    pub appended_records: Counter,
    pub appended_bytes: Counter,
    pub retired_segments: Counter,
    pub retired_bytes: Counter,
    pub producer_duplicates: Counter,
    pub producer_refused: Counter,
    pub raft_dropped: Counter,
    pub flush_failures: Counter,
    // The histograms take half a kilobyte. They are allocated lazily, because most partitions of a large node never
    // need them.
    flushes: OnceLock<Box<FlushHistograms>>,
}

/// The histograms of flush duration, bytes and records.
#[derive(Debug)]
#[allow(missing_docs, reason = "the catalogue says what each is")]
pub struct FlushHistograms {
    pub duration: Histogram,
    pub bytes: Histogram,
    pub records: Histogram,
}

impl Default for FlushHistograms {
    fn default() -> Self {
        Self {
            duration: Histogram::of_durations(),
            bytes: Histogram::of_bytes(),
            records: Histogram::of_counts(),
        }
    }
}

impl LogMetrics {
    /// Returns the flush histograms, which are allocated on first use.
    pub fn flushes(&self) -> &FlushHistograms {
        self.flushes.get_or_init(Box::default)
    }

    /// Returns the number of flushes and their total duration.
    pub fn flush_totals(&self) -> (u64, Duration) {
        let (count, ns) = self.flushes.get().map(|all| all.duration.totals()).unwrap_or_default();
        (count, Duration::from_nanos(ns))
    }

    /// Adds the metrics of a log, or the sums of several logs, to a snapshot. Empty histograms would take about 60
    /// lines of output, so they are omitted unless `all` is set.
    pub fn read(logs: &[&Self], snapshot: &mut Snapshot, place: [&str; 2], all: bool) {
        for (family, of) in [
            (&of::APPENDED_RECORDS, (|log| &log.appended_records) as fn(&Self) -> &Counter),
            (&of::APPENDED_BYTES, |log| &log.appended_bytes),
            (&of::RETIRED_SEGMENTS, |log| &log.retired_segments),
            (&of::RETIRED_BYTES, |log| &log.retired_bytes),
            (&of::PRODUCER_DUPLICATES, |log| &log.producer_duplicates),
            (&of::PRODUCER_REFUSED, |log| &log.producer_refused),
            (&of::RAFT_DROPPED, |log| &log.raft_dropped),
            (&of::FLUSH_FAILURES, |log| &log.flush_failures),
        ] {
            let sum: u64 = logs.iter().map(|log| of(log).get()).sum();
            snapshot.number(family, &place, sum as f64);
        }
        let none = FlushHistograms::default();
        for (family, of) in [
            (&of::FLUSH_DURATION, (|all| &all.duration) as fn(&FlushHistograms) -> &Histogram),
            (&of::FLUSH_BYTES, |all| &all.bytes),
            (&of::FLUSH_RECORDS, |all| &all.records),
        ] {
            let flushes = logs.iter().map(|log| log.flushes.get().map_or(&none, |all| all));
            let sum = flushes.map(|all| of(all).read()).reduce(Distribution::plus);
            if let Some(sum) = sum.filter(|sum| all || sum.count() > 0) {
                snapshot.distribution(family, &place, sum);
            }
        }
    }
}

/// The node's metrics that are updated with each event, as opposed to those that are collected on request.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "the catalogue says what each is")]
pub struct Metrics {
    protocols: Mutex<Vec<Arc<ProtocolMetrics>>>,
    refused: [Counter; RefusedFor::ALL.len()],
    gossip_refused: [Counter; GossipRefused::ALL.len()],
    pub fetches: FetchMetrics,
    pub spans_exported: Counter,
    pub spans_dropped: Counter,
    pub export_failures: Counter,
}

/// A source of all of a node's metrics. It can be read from any thread, without sending a message to an actor.
pub trait MetricsSource: Send + Sync + 'static {
    /// Returns the current values of all metrics.
    fn snapshot(&self) -> Snapshot;
}

/// Lets a front end serve metrics without a node.
impl MetricsSource for Metrics {
    fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        self.read(&mut snapshot);
        snapshot
    }
}

impl Metrics {
    /// Registers a protocol and returns its metrics, which are exposed from then on. A front end calls this when it is
    /// built, and gets the same metrics again after a restart.
    pub fn protocol(&self, protocol: &'static Protocol) -> Arc<ProtocolMetrics> {
        let mut known = self.lock_protocols();
        if let Some(known) = known.iter().find(|known| known.protocol.name == protocol.name) {
            return Arc::clone(known);
        }
        let new = Arc::new(ProtocolMetrics::new(protocol));
        known.push(Arc::clone(&new));
        new
    }

    /// Returns all protocols, in the order of their registration.
    pub fn protocols(&self) -> Vec<&'static Protocol> {
        self.lock_protocols().iter().map(|known| known.protocol).collect()
    }

    fn lock_protocols(&self) -> MutexGuard<'_, Vec<Arc<ProtocolMetrics>>> {
        self.protocols.lock()
    }

    /// Returns the counter of append requests that partitions refused for this reason.
    pub fn refused(&self, reason: RefusedFor) -> &Counter {
        &self.refused[reason as usize]
    }

    /// Returns the counter of gossip messages that were refused for this reason.
    pub fn gossip_refused(&self, reason: GossipRefused) -> &Counter {
        &self.gossip_refused[reason as usize]
    }

    /// Adds these metrics to a snapshot.
    pub fn read(&self, snapshot: &mut Snapshot) {
        for (at, protocol) in self.lock_protocols().iter().enumerate() {
            protocol.read(snapshot, at == 0);
        }
        for reason in RefusedFor::ALL {
            snapshot.counter(&of::REFUSALS, &[reason.name()], self.refused(reason));
        }
        for reason in GossipRefused::ALL {
            snapshot.counter(&of::GOSSIP_REFUSED, &[reason.name()], self.gossip_refused(reason));
        }
        self.fetches.read(snapshot);
        snapshot.counter(&of::SPANS_EXPORTED, &[], &self.spans_exported);
        snapshot.counter(&of::SPANS_DROPPED, &[], &self.spans_dropped);
        snapshot.counter(&of::EXPORT_FAILURES, &[], &self.export_failures);
    }
}
