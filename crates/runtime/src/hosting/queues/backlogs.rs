//! Per-queue metrics. Clients choose the queue names, so only a bounded number of queues get their own series.

use duramen_api::queue::{DEAD_SUFFIX, QueueStatus};
use duramen_model::{TopicName, escape};
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue as of;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// The maximum number of queues for which one node exports separate metric series.
const QUEUES_MAX: usize = 200;
/// The maximum number of queues that are selected for metrics by their dead-letter count. Dead letters are kept for a
/// long time, so without this limit such queues could displace all others.
const BY_DEAD_LETTERS_MAX: usize = QUEUES_MAX / 2;
pub(super) const STATES: [&str; 4] = ["ready", "delayed", "leased", "dead"];

/// The queues that get their own metric series: those with the most dead letters or the most unprocessed messages.
#[derive(Debug, Default)]
pub(super) struct TopQueueBacklogs {
    queues: Vec<(TopicName, String, QueueBacklogMetrics)>,
    omitted: usize,
}

/// The metrics of one queue, including its dead-letter queue.
#[derive(Debug, Default)]
struct QueueBacklogMetrics {
    /// The number of the queue's messages in each state, in the order of [`STATES`].
    messages: [usize; 4],
    ready_for: Duration,
}

impl TopQueueBacklogs {
    /// Adds the queues of a namespace. A queue that spans several shards has one status per shard.
    pub fn add<'s>(
        &mut self,
        namespace: &TopicName,
        statuses: impl IntoIterator<Item = &'s QueueStatus>,
    ) {
        let mut by_name: BTreeMap<String, QueueBacklogMetrics> = BTreeMap::new();
        for QueueStatus { queue, ready, delayed, leased, ready_for, .. } in statuses {
            let source = queue.strip_suffix(DEAD_SUFFIX);
            let name = escape::one_line(source.unwrap_or(queue)).into_owned();
            let backlog = by_name.entry(name).or_default();
            if source.is_some() {
                backlog.messages[3] += ready + delayed + leased;
                continue;
            }
            for (sum, count) in backlog.messages.iter_mut().zip([ready, delayed, leased]) {
                *sum += count;
            }
            backlog.ready_for = backlog.ready_for.max(ready_for.unwrap_or_default());
        }
        self.queues
            .extend(by_name.into_iter().map(|(name, backlog)| (namespace.clone(), name, backlog)));
        if self.queues.len() > QUEUES_MAX {
            self.queues.sort_by_key(|(.., QueueBacklogMetrics { messages, .. })| {
                Reverse((messages[3], messages.iter().sum::<usize>()))
            });
            let by_dead_letters = self.queues[..BY_DEAD_LETTERS_MAX]
                .partition_point(|(.., backlog)| backlog.messages[3] > 0);
            self.queues[by_dead_letters..].sort_by_key(
                |(.., QueueBacklogMetrics { messages, .. })| {
                    Reverse(messages[..3].iter().sum::<usize>())
                },
            );
            self.omitted += self.queues.len() - QUEUES_MAX;
            self.queues.truncate(QUEUES_MAX);
        }
    }

    /// Adds the metrics to a snapshot.
    pub fn add_to_snapshot(&self, snapshot: &mut Snapshot) {
        for (namespace, queue, QueueBacklogMetrics { messages, ready_for }) in &self.queues {
            let namespace = namespace.as_str();
            let queue = queue.as_str();
            for (state, count) in STATES.into_iter().zip(messages) {
                snapshot.number(&of::QUEUE_BACKLOG, &[namespace, queue, state], *count as f64);
            }
            snapshot.number(
                &of::QUEUE_BACKLOG_READY_FOR,
                &[namespace, queue],
                ready_for.as_secs_f64(),
            );
        }
        snapshot.number(&of::QUEUE_BACKLOG_OMITTED, &[], self.omitted as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(queue: String, ready: usize) -> QueueStatus {
        QueueStatus {
            queue,
            ready,
            delayed: 0,
            leased: 0,
            waiting_workers: 0,
            ready_for: None,
            next_in: None,
        }
    }

    #[test]
    fn old_dead_letters_do_not_displace_a_queue_with_a_backlog() {
        let dead = (0..2 * QUEUES_MAX).map(|number| status(format!("q{number}.dead"), 50));
        let statuses: Vec<_> = dead.chain([status("work".into(), 3)]).collect();
        let mut backlogs = TopQueueBacklogs::default();
        backlogs.add(&TopicName::new("n").unwrap(), &statuses);
        assert!(backlogs.queues.iter().any(|(_, queue, _)| queue == "work"));
    }

    #[test]
    fn the_queues_with_dead_letters_and_the_fullest_are_named() {
        let mut statuses: Vec<_> =
            (1..=QUEUES_MAX + 5).map(|n| status(format!("q{n}"), n)).collect();
        statuses.extend([status("q1.dead".into(), 1), status("q1.dead".into(), 2)]);
        let mut backlogs = TopQueueBacklogs::default();
        backlogs.add(&TopicName::new("n").unwrap(), &statuses);
        assert_eq!((backlogs.queues.len(), backlogs.omitted), (QUEUES_MAX, 5));
        assert_eq!((&*backlogs.queues[0].1, backlogs.queues[0].2.messages), ("q1", [1, 0, 0, 3]));
        assert_eq!(backlogs.queues[QUEUES_MAX - 1].1, "q7");
    }
}
