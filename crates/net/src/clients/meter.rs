//! Counts one client's traffic, and finds its busiest topics in bounded memory. Counting reads no clock.

use std::ops::{AddAssign, Sub};
use std::time::Duration;

/// The number of topics that are tracked for a client.
const TOPICS_MAX: usize = 16;
/// The number of topics that are reported for a client.
const REPORTED_TOPICS_MAX: usize = 5;
/// The length to which a topic's name is cut. No topic has a longer one, but a request can name anything.
const TOPIC_BYTES_MAX: usize = 255;

/// Amounts of traffic: counts, or rates per second.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Traffic<N> {
    /// The bytes of records that were written.
    pub written: N,
    /// The bytes of records that were read.
    pub read: N,
    pub requests: N,
    pub errors: N,
    /// The times that a quota rejected or delayed the client.
    pub throttled: N,
}

impl<N: AddAssign> AddAssign for Traffic<N> {
    fn add_assign(&mut self, other: Self) {
        self.written += other.written;
        self.read += other.read;
        self.requests += other.requests;
        self.errors += other.errors;
        self.throttled += other.throttled;
    }
}

impl Sub for Traffic<u64> {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            written: self.written - earlier.written,
            read: self.read - earlier.read,
            requests: self.requests - earlier.requests,
            errors: self.errors - earlier.errors,
            throttled: self.throttled - earlier.throttled,
        }
    }
}

/// The bytes per second that a client writes to a topic, and reads from it.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicTraffic {
    pub name: String,
    pub written: f64,
    pub read: f64,
}

/// A client's counts. Rates cover the previous period and the current one.
#[derive(Debug, Default)]
pub struct Meter {
    pub total: Traffic<u64>,
    /// The time and the total at the start of the previous period, and of the current one.
    starts: [(Duration, Traffic<u64>); 2],
    /// The part of the total that the metrics already have.
    exported: Traffic<u64>,
    topics: Vec<TopicCounts>,
}

#[derive(Debug, Default)]
struct TopicCounts {
    name: String,
    /// The bytes written and read in the previous period, and in the current one.
    bytes: [(u64, u64); 2],
    /// Decides which topic gives way. A new topic inherits the weight of the one that it replaces, as in the Space-Saving
    /// algorithm, so many light topics cannot keep a heavy one out.
    weight: u64,
}

impl Meter {
    pub(super) fn new(now: Duration) -> Self {
        Self { starts: [(now, Traffic::default()); 2], ..Self::default() }
    }

    pub fn add_bytes(&mut self, topic: &str, written: u64, read: u64) {
        if written + read == 0 {
            return;
        }
        self.total.written += written;
        self.total.read += read;
        let topic = &topic[..topic.floor_char_boundary(TOPIC_BYTES_MAX)];
        let place = self.topics.iter().position(|known| known.name == topic);
        let place = place.unwrap_or_else(|| self.track(topic));
        let counts = &mut self.topics[place];
        counts.bytes[1].0 += written;
        counts.bytes[1].1 += read;
        counts.weight += written + read;
    }

    fn track(&mut self, topic: &str) -> usize {
        if self.topics.len() < TOPICS_MAX {
            self.topics.push(TopicCounts::default());
        }
        let places = 0..self.topics.len();
        let lightest = places.rev().min_by_key(|at| self.topics[*at].weight).unwrap_or_default();
        topic.clone_into(&mut self.topics[lightest].name);
        self.topics[lightest].bytes = Default::default();
        lightest
    }

    pub(super) fn begin_period(&mut self, now: Duration) {
        self.starts = [self.starts[1], (now, self.total)];
        self.topics.retain_mut(|topic| {
            topic.bytes = [topic.bytes[1], (0, 0)];
            topic.weight /= 2;
            topic.bytes[0] != (0, 0)
        });
    }

    pub(super) fn is_idle(&self) -> bool {
        self.total == self.starts[0].1
    }

    /// Returns what was counted since the last call.
    pub(super) fn export(&mut self) -> Traffic<u64> {
        self.total - std::mem::replace(&mut self.exported, self.total)
    }

    /// A client's first requests count as spread over at least a second.
    fn per_second(&self, count: u64, now: Duration) -> f64 {
        count as f64 / now.saturating_sub(self.starts[0].0).as_secs_f64().max(1.0)
    }

    pub(super) fn rates(&self, now: Duration) -> Traffic<f64> {
        let recent = self.total - self.starts[0].1;
        Traffic {
            written: self.per_second(recent.written, now),
            read: self.per_second(recent.read, now),
            requests: self.per_second(recent.requests, now),
            errors: self.per_second(recent.errors, now),
            throttled: self.per_second(recent.throttled, now),
        }
    }

    /// Returns the busiest topics, the busiest first.
    pub(super) fn busiest_topics(&self, now: Duration) -> Vec<TopicTraffic> {
        let topics =
            self.topics.iter().map(|TopicCounts { name, bytes: [before, since], .. }| {
                TopicTraffic {
                    name: name.clone(),
                    written: self.per_second(before.0 + since.0, now),
                    read: self.per_second(before.1 + since.1, now),
                }
            });
        let mut topics: Vec<_> = topics.collect();
        topics.sort_by(|a, b| (b.written + b.read).total_cmp(&(a.written + a.read)));
        topics.truncate(REPORTED_TOPICS_MAX);
        topics
    }
}
