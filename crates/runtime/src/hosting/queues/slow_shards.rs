//! Tracks the work queue shards that respond late to this node's requests, so that an alert can report them. Clients
//! would not notice: a dequeue skips a slow shard and still succeeds, while that shard's messages stay undelivered.

use duramen_model::TopicName;
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for which a queue shard counts as slow after a late response. The node probes a slow shard several times
/// within this period.
const SLOW_PERIOD: Duration = Duration::from_secs(30);

/// The monotonic time of each queue shard's most recent late response, keyed by namespace and shard number.
#[derive(Debug, Default)]
pub struct SlowQueueShards(Mutex<BTreeMap<(TopicName, u32), Duration>>);

impl SlowQueueShards {
    /// Records whether a shard's latest response was late.
    pub fn record_response(&self, namespace: &TopicName, shard: u32, is_late: bool, now: Duration) {
        let key = (namespace.clone(), shard);
        if is_late {
            self.0.lock().insert(key, now);
        } else {
            self.0.lock().remove(&key);
        }
    }

    /// Returns a problem for each queue shard that responded late recently, and removes all older entries.
    pub fn problems(&self, now: Duration) -> Vec<Problem> {
        let mut shards = self.0.lock();
        shards.retain(|_, late_at| now.saturating_sub(*late_at) < SLOW_PERIOD);
        let problems = shards.keys().map(|(namespace, shard)| Problem {
            reason: Reason::SlowQueueShard,
            since: None,
            subject: ProblemSubject::Partition(format!("{namespace}/{shard}")),
            sentence: format!(
                "shard {shard} of the namespace {namespace} responds so late that most dequeues \
                 leave out its messages"
            ),
            advice: format!(
                "`duramen topic describe {namespace}` names its leader; there: duramen explain node"
            ),
        });
        problems.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_is_slow_until_it_responds_in_time_or_is_no_longer_asked() {
        let namespace = TopicName::new("mail").unwrap();
        let shards = SlowQueueShards::default();
        let slow_at = |seconds| {
            let problems = shards.problems(Duration::from_secs(seconds));
            problems.into_iter().map(|problem| problem.subject).collect::<Vec<_>>()
        };
        shards.record_response(&namespace, 1, true, Duration::ZERO);
        shards.record_response(&namespace, 2, true, Duration::ZERO);
        shards.record_response(&namespace, 2, false, Duration::from_secs(1));
        assert_eq!(slow_at(29), [ProblemSubject::Partition("mail/1".into())]);
        assert_eq!(slow_at(30), []);
    }
}
