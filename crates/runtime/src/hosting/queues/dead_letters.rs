//! Finds queues with new dead letters by comparing their counts between consecutive checks. This module does no I/O.

use duramen_api::lag::quoted;
use duramen_api::queue::{DEAD_SUFFIX, QueueStatus};
use duramen_model::TopicName;
use duramen_observe::problem::{Problem, ProblemSubject, Reason};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for which a dead letter counts as new.
const NEW_FOR: Duration = Duration::from_secs(300);

/// The dead-letter count of each queue in the queue shards that this node leads, as of one check.
///
/// The map has no size limit, because queues with old dead letters could fill it and hide new ones. Its size is bounded
/// by the number of queues, which the shards keep in memory anyway.
#[derive(Debug, Default)]
pub(crate) struct DeadLetterTracker(BTreeMap<(String, usize), DeadLetterCount>);

#[derive(Debug)]
struct DeadLetterCount {
    count: usize,
    /// The time at which the queue's number of dead letters was last seen to increase, if any.
    increased_at: Option<Duration>,
}

impl DeadLetterTracker {
    /// Records the dead-letter counts of a namespace, and notes which have grown since the check `before`. An element
    /// of `shards` is `None` if another node leads that queue shard.
    pub fn add(
        &mut self,
        before: &Self,
        namespace: &TopicName,
        shards: &[Option<Vec<QueueStatus>>],
        now: Duration,
    ) {
        for (shard, queues) in shards.iter().enumerate() {
            for status in queues.iter().flatten() {
                let Some(queue) = status.queue.strip_suffix(DEAD_SUFFIX) else { continue };
                let count = status.ready + status.delayed + status.leased;
                if count == 0 {
                    continue;
                }
                let key = (format!("{namespace}/{queue}"), shard);
                let grew = match before.0.get(&key) {
                    Some(known) if count <= known.count => known.increased_at,
                    // Do not report old dead letters as new after a restart or a failover.
                    None if status.ready_for.is_some_and(|age| age >= NEW_FOR) => None,
                    _ => Some(now),
                };
                let grew = grew.filter(|at| now.saturating_sub(*at) < NEW_FOR);
                self.0.insert(key, DeadLetterCount { count, increased_at: grew });
            }
        }
    }

    /// Returns a problem for each queue with new dead letters.
    pub fn problems(&self) -> Vec<Problem> {
        let mut queues = BTreeMap::<&str, (usize, bool)>::new();
        for ((queue, _), watched) in &self.0 {
            let (count, has_new) = queues.entry(queue).or_default();
            *count += watched.count;
            *has_new |= watched.increased_at.is_some();
        }
        let with_new = queues.into_iter().filter(|(_, (_, has_new))| *has_new);
        let problems = with_new.map(|(queue, (count, _))| Problem {
            reason: Reason::DeadLetters,
            subject: ProblemSubject::Queue(queue.into()),
            since: None,
            sentence: format!(
                "{queue} has new dead letters; the shards that the reporting node leads hold {count}"
            ),
            advice: format!("duramen explain queue {}", quoted(queue)),
        });
        problems.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_letters_are_new_for_a_while_after_their_number_has_grown() {
        let mut known = DeadLetterTracker::default();
        let mut look = |second, ready, age| {
            let status = |queue: &str| QueueStatus {
                queue: queue.into(),
                ready,
                delayed: 0,
                leased: 0,
                waiting_workers: 0,
                ready_for: Some(Duration::from_secs(age)),
                next_in: None,
            };
            let shards = [None, Some(vec![status("mail"), status("mail.dead")])];
            let before = std::mem::take(&mut known);
            let namespace = TopicName::new("n").unwrap();
            known.add(&before, &namespace, &shards, Duration::from_secs(second));
            known.problems().into_iter().map(|one| one.subject.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(look(0, 3, 900), [""; 0], "they were there before");
        assert_eq!(look(5, 4, 905), ["queue/n/mail"]);
        assert_eq!(look(300, 2, 1_200), ["queue/n/mail"]);
        assert_eq!(look(305, 2, 1_205), [""; 0]);
        assert_eq!(look(310, 0, 0), [""; 0]);
        assert_eq!(look(315, 1, 2), ["queue/n/mail"]);
        assert_eq!(look(320, 0, 0), [""; 0], "they were sent back");
    }

    #[test]
    fn old_dead_letters_in_many_queues_do_not_hide_a_new_one() {
        let status = |queue: String, age| QueueStatus {
            queue,
            ready: 1,
            delayed: 0,
            leased: 0,
            waiting_workers: 0,
            ready_for: Some(age),
            next_in: None,
        };
        let old = (0..12_000).map(|number| status(format!("old{number}.dead"), 2 * NEW_FOR));
        let queues = old.chain([status("young.dead".into(), Duration::ZERO)]).collect();
        let namespace = TopicName::new("n").unwrap();
        let mut known = DeadLetterTracker::default();
        known.add(&DeadLetterTracker::default(), &namespace, &[Some(queues)], Duration::ZERO);
        let subjects: Vec<_> = known.problems().into_iter().map(|one| one.subject).collect();
        assert_eq!(subjects, [ProblemSubject::Queue("n/young".into())]);
    }
}
