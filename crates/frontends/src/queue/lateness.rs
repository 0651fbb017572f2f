//! Which shards a dequeue asks and waits for, when some have answered late.
//!
//! A shard that does not answer must not delay the others, so it is left out. One that answers late must still deliver:
//! of each queue's dequeues, one in a while waits for it, and so does each for which the others have nothing.

use std::collections::BTreeMap;
use std::time::Duration;

/// A shard that answers this much later than the others is left out.
pub(super) const LATE_AFTER: Duration = Duration::from_millis(250);
/// How long a shard may take to answer.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(5);
/// A request waits for a slow shard this many times as long as its last answer took.
const PATIENCE: u32 = 2;
/// A slow shard's next turn comes after this multiple of its answer's time. A turn takes two answers: offer and lease.
const TURN_AFTER: u32 = 4;
/// For how many queues a slow shard's turns are kept. With one more, it has a turn in all of them again.
const TURNS_MAX: usize = 1024;
/// A slow shard is forgotten if nobody asks it for this long, as in a deleted namespace.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// A namespace's id and one of its shards.
type Shard = (u32, u32);

#[derive(Debug)]
enum Late {
    /// It was left out, and its answer has not come yet.
    Overdue,
    /// Its last answer came late.
    Slow {
        took: Duration,
        /// Until then new messages go to other shards.
        avoided_until: Duration,
        /// When its next turn is, by queue, so that an idle queue takes none from a busy one. No entry: at once.
        turns: BTreeMap<String, Duration>,
    },
}

/// The shards that are late. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Lateness(BTreeMap<Shard, Late>);

/// Why the shards are asked for their offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Takes the turns that are due.
    Dequeue,
    /// Waits for every slow shard, and takes no turn: it delivers nothing.
    Peek,
}

/// The shards that one request asks for their offers; the slow ones with the longest wait for each.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Asked, and left out if they are late.
    pub prompt: Vec<u32>,
    /// Slow shards that the request waits for.
    pub due: Vec<(u32, Duration)>,
    /// The other slow shards, which are asked if no shard offers anything.
    pub last: Vec<(u32, Duration)>,
}

impl Lateness {
    /// Plans a request to a queue.
    pub fn plan(
        &mut self,
        purpose: Purpose,
        namespace: u32,
        shards: u32,
        queue: &str,
        now: Duration,
    ) -> Plan {
        let mut plan = Plan::default();
        for shard in 0..shards {
            match self.0.get_mut(&(namespace, shard)) {
                None => plan.prompt.push(shard),
                Some(Late::Overdue) => {}
                Some(Late::Slow { took, turns, .. }) => {
                    let wait = (shard, ANSWER_MAX.min(PATIENCE * *took));
                    if purpose == Purpose::Peek {
                        plan.due.push(wait);
                    } else if turns.get(queue).is_some_and(|turn| now < *turn) {
                        plan.last.push(wait);
                    } else {
                        if turns.len() == TURNS_MAX {
                            turns.clear();
                        }
                        turns.insert(queue.into(), now + *took + TURN_AFTER * *took);
                        plan.due.push(wait);
                    }
                }
            }
        }
        plan
    }

    /// Whether new messages should rather go to another shard.
    pub fn is_late(&self, shard: Shard, now: Duration) -> bool {
        self.0.get(&shard).is_some_and(|late| match late {
            Late::Overdue => true,
            Late::Slow { avoided_until, .. } => now < *avoided_until,
        })
    }

    /// A request has gone on without this shard's answer.
    pub fn left_out(&mut self, shard: Shard, now: Duration) {
        self.0.retain(|_, late| match late {
            Late::Overdue => true,
            Late::Slow { avoided_until, .. } => now < *avoided_until + FORGET_AFTER,
        });
        self.0.insert(shard, Late::Overdue);
    }

    /// A shard that was left out or slow has answered the question from the time `asked`.
    pub fn answered(&mut self, shard: Shard, asked: Duration, now: Duration) {
        let took = now.saturating_sub(asked);
        let turns = match self.0.remove(&shard) {
            Some(Late::Slow { turns, .. }) => turns,
            Some(Late::Overdue) | None => BTreeMap::new(),
        };
        if took >= LATE_AFTER {
            let avoided_until = now + TURN_AFTER * took;
            self.0.insert(shard, Late::Slow { took, avoided_until, turns });
        }
    }

    /// A shard that was left out or slow has not answered. The next request asks it like any other, and may find
    /// another leader.
    pub fn failed(&mut self, shard: Shard) {
        self.0.remove(&shard);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: Shard = (7, 1);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// What a dequeue does with the shard.
    fn part(lateness: &mut Lateness, queue: &str, millis: u64) -> String {
        let Plan { prompt, due, last } = lateness.plan(Purpose::Dequeue, 7, 2, queue, ms(millis));
        match (&prompt[..], &due[..], &last[..]) {
            ([0, 1], [], []) => "prompt".into(),
            ([0], [], []) => "left out".into(),
            ([0], [(1, wait)], []) => format!("due, {wait:?}"),
            ([0], [], [(1, wait)]) => format!("last, {wait:?}"),
            other => panic!("{other:?}"),
        }
    }

    fn slow_by(millis: u64) -> Lateness {
        let mut lateness = Lateness::default();
        lateness.left_out(SHARD, ms(250));
        lateness.answered(SHARD, ms(0), ms(millis));
        lateness
    }

    #[test]
    fn a_shard_that_does_not_answer_is_left_out() {
        let mut lateness = Lateness::default();
        lateness.left_out(SHARD, ms(250));
        assert_eq!(part(&mut lateness, "q", 4000), "left out");
        assert!(lateness.is_late(SHARD, ms(4000)));
        assert_eq!(
            lateness.plan(Purpose::Dequeue, 8, 2, "q", ms(4000)).prompt,
            [0, 1],
            "another namespace"
        );
        lateness.failed(SHARD);
        assert_eq!(part(&mut lateness, "q", 5000), "prompt");
    }

    #[test]
    fn one_request_in_a_while_takes_the_turn_of_a_slow_shard() {
        let mut lateness = slow_by(300);
        assert_eq!(part(&mut lateness, "q", 300), "due, 600ms");
        assert_eq!(part(&mut lateness, "q", 301), "last, 600ms");
        lateness.answered(SHARD, ms(300), ms(700));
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
            lateness.answered(SHARD, ms(asked), ms(asked + 300));
        }
        assert_eq!(part(&mut lateness, "idle", 1800), "due, 600ms");
        assert_eq!(part(&mut lateness, "busy", 1800), "due, 600ms");
    }

    #[test]
    fn a_peek_waits_for_a_slow_shard_and_leaves_the_turn_to_a_dequeue() {
        let mut lateness = slow_by(300);
        for (millis, dequeue) in [(300, "due, 600ms"), (301, "last, 600ms"), (1800, "due, 600ms")] {
            assert_eq!(lateness.plan(Purpose::Peek, 7, 2, "q", ms(millis)).due, [(1, ms(600))]);
            assert_eq!(part(&mut lateness, "q", millis), dequeue);
        }
    }

    #[test]
    fn an_answer_in_time_ends_the_lateness() {
        let mut lateness = slow_by(300);
        lateness.answered(SHARD, ms(300), ms(310));
        assert_eq!(part(&mut lateness, "q", 310), "prompt");
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let mut lateness = slow_by(300);
        for queue in 0..=TURNS_MAX {
            assert_eq!(part(&mut lateness, &queue.to_string(), 300), "due, 600ms");
        }
        assert!(matches!(&lateness.0[&SHARD], Late::Slow { turns, .. } if turns.len() == 1));
        lateness.left_out((8, 0), FORGET_AFTER);
        assert_eq!(lateness.0.len(), 2);
        lateness.left_out((8, 0), 2 * FORGET_AFTER);
        assert_eq!(Vec::from_iter(lateness.0.into_keys()), [(8, 0)]);
    }
}
