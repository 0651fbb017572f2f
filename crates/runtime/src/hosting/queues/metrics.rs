//! Per-namespace metrics of the work queue shards that this node leads. The metrics are collected periodically, and a
//! scrape returns the latest values.

use super::backlogs::{STATES, TopQueueBacklogs};
use crate::hosting::queues::WorkQueueService;
use crate::hosting::queues::dead_letters::DeadLetterTracker;
use crate::hosting::queues::failures::JobResultAppendFailures;
use crate::hosting::queues::slow_shards::SlowQueueShards;
use arc_swap::ArcSwap;
use duramen_api::queue::{DEAD_SUFFIX, QueueApi, QueueStatus};
use duramen_model::TopicName;
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue as of;
use duramen_observe::problem::Problem;
use futures_util::future::join_all;
use std::cmp::Reverse;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// The interval at which the metrics are collected.
const GATHER_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of namespaces with metric series. Those with the most messages are chosen, but alerts cover all
/// namespaces.
const NAMESPACES_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub struct QueueMetrics {
    latest: ArcSwap<Vec<QueueNamespaceMetrics>>,
    backlogs: ArcSwap<TopQueueBacklogs>,
    dead_letters: ArcSwap<DeadLetterTracker>,
    /// The time at which the metrics were first collected.
    started_at: OnceLock<Instant>,
    /// The ongoing failures to append job results, which `duramen explain` reports.
    pub failures: Arc<JobResultAppendFailures>,
    pub slow_shards: SlowQueueShards,
}

#[derive(Debug, PartialEq)]
struct QueueNamespaceMetrics {
    namespace: TopicName,
    /// The number of messages in each state, in the order of `STATES`.
    messages: [usize; 4],
    /// The longest time that the message at the head of any queue has been waiting for a worker.
    ready_for: Duration,
}

impl QueueMetrics {
    /// Gathers the metrics for as long as the node runs.
    pub async fn run(&self, queue: &WorkQueueService) {
        loop {
            tokio::time::sleep(GATHER_INTERVAL).await;
            let mut gathered = Vec::new();
            let mut backlogs = TopQueueBacklogs::default();
            let before = self.dead_letters.load_full();
            let mut dead = DeadLetterTracker::default();
            let now = self.started_at.get_or_init(Instant::now).elapsed();
            for namespace in queue.namespaces().into_iter().flatten() {
                let shards =
                    (0..namespace.shards.used).map(|shard| queue.queues_hint(&namespace, shard));
                // No response means that another node leads the shard, or that the shard is still starting.
                let shards = join_all(shards).await;
                dead.add(&before, &namespace.name, &shards, now);
                let led: Vec<_> = shards.into_iter().flatten().collect();
                if !led.is_empty() {
                    backlogs.add(&namespace.name, led.iter().flatten());
                    gathered.push(QueueNamespaceMetrics::of(namespace.name, &led.concat()));
                }
            }
            gathered.sort_by_key(|one: &QueueNamespaceMetrics| Reverse(one.messages));
            gathered.truncate(NAMESPACES_MAX);
            self.backlogs.store(Arc::new(backlogs));
            self.dead_letters.store(Arc::new(dead));
            self.latest.store(Arc::new(gathered));
        }
    }

    /// Returns a problem for each queue with new dead letters.
    pub fn problems(&self) -> Vec<Problem> {
        self.dead_letters.load().problems()
    }

    /// Adds the metrics to a snapshot.
    pub fn add_to_snapshot(&self, snapshot: &mut Snapshot) {
        self.backlogs.load().add_to_snapshot(snapshot);
        for QueueNamespaceMetrics { namespace, messages, ready_for } in &**self.latest.load() {
            for (state, count) in STATES.iter().zip(messages) {
                let labels = [namespace.as_str(), state];
                snapshot.number(&of::QUEUE_MESSAGES, &labels, *count as f64);
            }
            let seconds = ready_for.as_secs_f64();
            snapshot.number(&of::QUEUE_READY_FOR, &[namespace.as_str()], seconds);
        }
    }
}

impl QueueNamespaceMetrics {
    fn of(namespace: TopicName, queues: &[QueueStatus]) -> Self {
        let mut messages = [0; 4];
        let mut ready_for = Duration::ZERO;
        for QueueStatus { queue, ready, delayed, leased, ready_for: since, .. } in queues {
            if queue.ends_with(DEAD_SUFFIX) {
                messages[3] += ready + delayed + leased;
                continue;
            }
            messages[0] += ready;
            messages[1] += delayed;
            messages[2] += leased;
            ready_for = ready_for.max(since.unwrap_or_default());
        }
        Self { namespace, messages, ready_for }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_letters_count_apart_and_the_longest_wait_is_shown() {
        let status = |queue: &str, ready, seconds| QueueStatus {
            queue: queue.into(),
            ready,
            delayed: 1,
            leased: 2,
            waiting_workers: 0,
            ready_for: Some(Duration::from_secs(seconds)),
            next_in: None,
        };
        let queues = [status("a", 5, 1), status("b", 6, 9), status("a.dead", 7, 100)];
        let metrics = QueueNamespaceMetrics::of(TopicName::new("n").unwrap(), &queues);
        assert_eq!((metrics.messages, metrics.ready_for.as_secs()), ([11, 2, 4, 10], 9));
    }
}
