//! Request metrics for each client protocol. Each front end declares its protocol as a `static`, with all its methods,
//! and registers it with [`super::Metrics::protocol`].

use super::catalogue::{self as of, Family};
use super::primitives::{Counter, Histogram};
use super::snapshot::Snapshot;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;

/// The name and the methods of a client protocol, as they appear in metrics and spans.
#[derive(Debug)]
pub struct Protocol {
    /// The protocol's name, used for the metric label `protocol` and the span attribute `rpc.system`.
    pub name: &'static str,
    /// The protocol's methods, each with its `method` label and its span name. Requests refer to a method by its index.
    /// The last entry covers all unlisted methods.
    pub methods: &'static [(&'static str, &'static str)],
}

impl Protocol {
    /// Returns the index of the method whose metric label is `label`, or of the final catch-all entry if there is none.
    pub fn method(&self, label: &str) -> usize {
        self.index(|(name, _)| *name == label)
    }

    /// Returns the index of the first method that matches `is_it`, or of the last method if none does.
    pub fn index(&self, is_it: impl Fn(&(&'static str, &'static str)) -> bool) -> usize {
        self.methods.iter().position(is_it).unwrap_or(self.methods.len().saturating_sub(1))
    }
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded.
    Ok,
    /// The request is invalid, or names something that does not exist.
    Invalid,
    /// The request was refused for a temporary reason, and had no effect.
    Refused,
    /// An error occurred, or it is unknown whether the request took effect.
    Failed,
    /// The client disconnected, or its stream ended, before the response. The request may have taken effect.
    Cancelled,
}

impl Outcome {
    /// All variants.
    pub const ALL: [Self; 5] =
        [Self::Ok, Self::Invalid, Self::Refused, Self::Failed, Self::Cancelled];

    /// Returns the value of the metric's `outcome` label.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Invalid => "invalid",
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// The metrics of one protocol.
#[derive(Debug)]
pub struct ProtocolMetrics {
    pub protocol: &'static Protocol,
    /// Bytes read from connections.
    pub received: Counter,
    /// Bytes written to connections.
    pub sent: Counter,
    /// One entry for each method of the protocol.
    methods: Box<[MethodMetrics]>,
}

#[derive(Debug)]
struct MethodMetrics {
    requests: [Counter; Outcome::ALL.len()],
    duration: Histogram,
}

impl ProtocolMetrics {
    pub(super) fn new(protocol: &'static Protocol) -> Self {
        let methods = protocol.methods.iter().map(|_| MethodMetrics {
            requests: Default::default(),
            duration: Histogram::of_durations(),
        });
        let received = Counter::default();
        let sent = Counter::default();
        Self { protocol, received, sent, methods: methods.collect() }
    }

    /// Returns the counter of requests with this method index and outcome.
    pub fn requests(&self, method: usize, outcome: Outcome) -> &Counter {
        &self.methods[method].requests[outcome as usize]
    }

    /// Returns the histogram of request durations for this method index.
    pub fn request_duration(&self, method: usize) -> &Histogram {
        &self.methods[method].duration
    }

    /// Adds these metrics to a snapshot. The duration histogram of an unused method is omitted, because it would take
    /// about 20 lines of output. If `is_first` is set, the first method's histogram is included even if it is empty.
    pub(super) fn read(&self, snapshot: &mut Snapshot, is_first: bool) {
        let protocol = self.protocol.name;
        for (at, (method, _)) in self.protocol.methods.iter().enumerate() {
            for outcome in Outcome::ALL {
                let labels = [protocol, method, outcome.name()];
                snapshot.counter(&of::REQUESTS, &labels, self.requests(at, outcome));
            }
            let duration = self.request_duration(at).read();
            if (is_first && at == 0) || duration.count() > 0 {
                snapshot.distribution(&of::REQUEST_DURATION, &[protocol, method], duration);
            }
        }
        snapshot.counter(&of::RECEIVED, &[protocol], &self.received);
        snapshot.counter(&of::SENT, &[protocol], &self.sent);
    }
}

/// Counts rare events, such as rejections, by protocol and one more label. The counts are kept in a map so that the
/// protocols need not be known in advance, at the cost of a lock for each update.
#[derive(Debug, Default)]
pub struct LabeledCounters(Mutex<BTreeMap<[&'static str; 3], u64>>);

impl LabeledCounters {
    /// Increments the counter for this metric, protocol and label value. Pass an empty `label` if the metric has no
    /// label besides `protocol`.
    pub fn increment(&self, family: &'static Family, protocol: &Protocol, label: &'static str) {
        *self.counts().entry([family.name, protocol.name, label]).or_default() += 1;
    }

    /// Returns the current count for this metric, protocol and label.
    pub fn get(&self, family: &'static Family, protocol: &Protocol, label: &'static str) -> u64 {
        self.counts().get(&[family.name, protocol.name, label]).copied().unwrap_or(0)
    }

    /// Adds a metric to a snapshot, with a series for each of these protocols and labels.
    pub fn read(
        &self,
        snapshot: &mut Snapshot,
        family: &'static Family,
        protocols: &[&'static Protocol],
        labels: &[&'static str],
    ) {
        for protocol in protocols {
            for label in labels {
                let count = self.get(family, protocol, label);
                let labels = &[protocol.name, label][..family.labels.len()];
                snapshot.number(family, labels, count as f64);
            }
        }
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<[&'static str; 3], u64>> {
        self.0.lock()
    }
}
