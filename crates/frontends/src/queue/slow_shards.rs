//! Decides which shards a dequeue queries and waits for when some shards respond slowly.
//!
//! An unresponsive queue shard must not delay deliveries from the others, so it is skipped. The messages of a shard
//! that is merely slow must still be delivered. A dequeue therefore waits for a slow shard in two cases: at regular
//! intervals for each queue, and whenever the other shards have no messages.

use std::collections::BTreeMap;
use std::time::Duration;

/// A dequeue stops waiting for a queue shard whose response is this much later than those of the other shards.
pub(super) const LATE_AFTER: Duration = Duration::from_millis(250);
/// The maximum time to wait for a queue shard's response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a slow shard's response, as a multiple of its last response time.
const SLOW_TIMEOUT_FACTOR: u32 = 2;
/// How often a dequeue waits for a slow queue shard: once per this many of the shard's response times. Such a dequeue
/// itself takes two response times, one to query the shard's next messages and one to lease them.
const SLOW_WAIT_INTERVAL_FACTOR: u32 = 4;
/// The maximum number of queues in a slow shard's `turns`, the schedule of when each queue next waits for that shard.
/// If the limit is exceeded, the schedule is cleared, and the next dequeue of every queue waits for the shard.
const SCHEDULED_QUEUES_MAX: usize = 1024;
/// The tracker forgets a slow shard that has not been queried for this long, for example because its namespace was
/// deleted.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// A queue namespace's id, and the number of one of its shards.
type NamespaceShardId = (u32, u32);

#[derive(Debug)]
enum SlowShardStatus {
    /// A request stopped waiting for this queue shard, and the shard's response has still not arrived.
    Overdue,
    /// The shard's last response was late.
    Slow {
        response_time: Duration,
        /// The time until which new messages go to other shards.
        avoided_until: Duration,
        /// For each queue, the time at which a dequeue next waits for this slow shard. If a queue has no entry, its
        /// next dequeue waits. With a single time for all queues, polls of an idle queue could keep a busy queue from
        /// ever reading the shard.
        next_wait_by_queue: BTreeMap<String, Duration>,
    },
}

/// Tracks the queue shards that respond late. All times are monotonic.
#[derive(Debug, Default)]
pub(super) struct SlowShardTracker(BTreeMap<NamespaceShardId, SlowShardStatus>);

/// The reason the shards of a queue are asked which messages they would deliver next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DequeueOrPeek {
    /// A dequeue, which only waits for a slow shard at scheduled intervals.
    Dequeue,
    /// A peek, which always waits for slow shards. Because a peek delivers no messages, it leaves the schedule on which
    /// dequeues wait for those shards unchanged.
    Peek,
}

/// The queue shards that one request queries for the messages they would deliver next. Each slow shard comes with its
/// timeout.
#[derive(Debug, Default)]
pub(super) struct QueueShardsToQuery {
    /// The shards that are queried immediately, and skipped if they are late.
    pub responsive: Vec<u32>,
    /// Slow shards that the request waits for.
    pub due: Vec<(u32, Duration)>,
    /// Slow shards that are queried only if those in `responsive` and `due` have no message ready.
    pub fallback: Vec<(u32, Duration)>,
}

impl SlowShardTracker {
    /// Decides which shards a request to a queue queries, and which slow shards it waits for.
    pub fn plan(
        &mut self,
        purpose: DequeueOrPeek,
        namespace: u32,
        shards: u32,
        queue: &str,
        now: Duration,
    ) -> QueueShardsToQuery {
        let mut plan = QueueShardsToQuery::default();
        for shard in 0..shards {
            match self.0.get_mut(&(namespace, shard)) {
                None => plan.responsive.push(shard),
                Some(SlowShardStatus::Overdue) => {}
                Some(SlowShardStatus::Slow {
                    response_time: took,
                    next_wait_by_queue: turns,
                    ..
                }) => {
                    let wait = (shard, RESPONSE_TIMEOUT.min(SLOW_TIMEOUT_FACTOR * *took));
                    if purpose == DequeueOrPeek::Peek {
                        plan.due.push(wait);
                    } else if turns.get(queue).is_some_and(|next_wait| now < *next_wait) {
                        plan.fallback.push(wait);
                    } else {
                        if turns.len() == SCHEDULED_QUEUES_MAX {
                            turns.clear();
                        }
                        turns.insert(queue.into(), now + *took + SLOW_WAIT_INTERVAL_FACTOR * *took);
                        plan.due.push(wait);
                    }
                }
            }
        }
        plan
    }

    /// Returns whether a queue shard is overdue or was recently slow, so that new messages should go to another shard.
    pub fn is_late(&self, shard: NamespaceShardId, now: Duration) -> bool {
        self.0.get(&shard).is_some_and(|late| match late {
            SlowShardStatus::Overdue => true,
            SlowShardStatus::Slow { avoided_until, .. } => now < *avoided_until,
        })
    }

    /// Records that a request has continued without this shard's response.
    pub fn record_skipped(&mut self, shard: NamespaceShardId, now: Duration) {
        self.0.retain(|_, late| match late {
            SlowShardStatus::Overdue => true,
            SlowShardStatus::Slow { avoided_until, .. } => now < *avoided_until + FORGET_AFTER,
        });
        self.0.insert(shard, SlowShardStatus::Overdue);
    }

    /// Records that a skipped or slow shard has responded to the request sent at time `sent_at`.
    pub fn record_response(&mut self, shard: NamespaceShardId, sent_at: Duration, now: Duration) {
        let took = now.saturating_sub(sent_at);
        let turns = match self.0.remove(&shard) {
            Some(SlowShardStatus::Slow { next_wait_by_queue: turns, .. }) => turns,
            Some(SlowShardStatus::Overdue) | None => BTreeMap::new(),
        };
        if took >= LATE_AFTER {
            let avoided_until = now + SLOW_WAIT_INTERVAL_FACTOR * took;
            self.0.insert(
                shard,
                SlowShardStatus::Slow {
                    response_time: took,
                    avoided_until,
                    next_wait_by_queue: turns,
                },
            );
        }
    }

    /// Forgets that a shard was skipped or slow, after a request to it has failed. The next request then queries the
    /// shard normally, because it may have a new leader.
    pub fn record_failure(&mut self, shard: NamespaceShardId) {
        self.0.remove(&shard);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: NamespaceShardId = (7, 1);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Describes how a dequeue treats the shard.
    fn part(lateness: &mut SlowShardTracker, queue: &str, millis: u64) -> String {
        let QueueShardsToQuery { responsive: prompt, due, fallback: last } =
            lateness.plan(DequeueOrPeek::Dequeue, 7, 2, queue, ms(millis));
        match (&prompt[..], &due[..], &last[..]) {
            ([0, 1], [], []) => "prompt".into(),
            ([0], [], []) => "left out".into(),
            ([0], [(1, wait)], []) => format!("due, {wait:?}"),
            ([0], [], [(1, wait)]) => format!("last, {wait:?}"),
            other => panic!("{other:?}"),
        }
    }

    fn slow_by(millis: u64) -> SlowShardTracker {
        let mut lateness = SlowShardTracker::default();
        lateness.record_skipped(SHARD, ms(250));
        lateness.record_response(SHARD, ms(0), ms(millis));
        lateness
    }

    #[test]
    fn a_shard_that_does_not_answer_is_left_out() {
        let mut lateness = SlowShardTracker::default();
        lateness.record_skipped(SHARD, ms(250));
        assert_eq!(part(&mut lateness, "q", 4000), "left out");
        assert!(lateness.is_late(SHARD, ms(4000)));
        assert_eq!(
            lateness.plan(DequeueOrPeek::Dequeue, 8, 2, "q", ms(4000)).responsive,
            [0, 1],
            "another namespace"
        );
        lateness.record_failure(SHARD);
        assert_eq!(part(&mut lateness, "q", 5000), "prompt");
    }

    #[test]
    fn one_request_in_a_while_takes_the_turn_of_a_slow_shard() {
        let mut lateness = slow_by(300);
        assert_eq!(part(&mut lateness, "q", 300), "due, 600ms");
        assert_eq!(part(&mut lateness, "q", 301), "last, 600ms");
        lateness.record_response(SHARD, ms(300), ms(700));
        assert_eq!(part(&mut lateness, "q", 1799), "last, 800ms");
        assert_eq!(part(&mut lateness, "q", 1800), "due, 800ms");
        assert!(lateness.is_late(SHARD, ms(2299)) && !lateness.is_late(SHARD, ms(2300)));
        assert_eq!(part(&mut slow_by(4000), "q", 4000), "due, 5s");
    }

    #[test]
    fn an_idle_queue_neither_takes_nor_postpones_the_turn_of_another() {
        let mut lateness = slow_by(300);
        assert_eq!(part(&mut lateness, "busy", 300), "due, 600ms");
        for asked in [300, 900, 1500] {
            part(&mut lateness, "idle", asked);
            lateness.record_response(SHARD, ms(asked), ms(asked + 300));
        }
        assert_eq!(part(&mut lateness, "idle", 1800), "due, 600ms");
        assert_eq!(part(&mut lateness, "busy", 1800), "due, 600ms");
    }

    #[test]
    fn a_peek_waits_for_a_slow_shard_and_leaves_the_turn_to_a_dequeue() {
        let mut lateness = slow_by(300);
        for (millis, dequeue) in [(300, "due, 600ms"), (301, "last, 600ms"), (1800, "due, 600ms")] {
            assert_eq!(
                lateness.plan(DequeueOrPeek::Peek, 7, 2, "q", ms(millis)).due,
                [(1, ms(600))]
            );
            assert_eq!(part(&mut lateness, "q", millis), dequeue);
        }
    }

    #[test]
    fn an_answer_in_time_ends_the_lateness() {
        let mut lateness = slow_by(300);
        lateness.record_response(SHARD, ms(300), ms(310));
        assert_eq!(part(&mut lateness, "q", 310), "prompt");
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let mut lateness = slow_by(300);
        for queue in 0..=SCHEDULED_QUEUES_MAX {
            assert_eq!(part(&mut lateness, &queue.to_string(), 300), "due, 600ms");
        }
        assert!(
            matches!(&lateness.0[&SHARD], SlowShardStatus::Slow { next_wait_by_queue: turns, .. } if turns.len() == 1)
        );
        lateness.record_skipped((8, 0), FORGET_AFTER);
        assert_eq!(lateness.0.len(), 2);
        lateness.record_skipped((8, 0), 2 * FORGET_AFTER);
        assert_eq!(Vec::from_iter(lateness.0.into_keys()), [(8, 0)]);
    }
}
