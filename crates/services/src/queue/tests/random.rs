//! Random operations, checked against a simple model: no acknowledged message is redelivered, none is lost, none is
//! leased to two workers, and within each fairness key the best priority comes first.

use super::world::*;
use crate::queue::QueueShardResponse;
use crate::queue::state::InMemoryMessageState;
use crate::state_machine::{PendingRequestId, ServiceStateMachine};
use duramen_api::queue::*;
use duramen_model::Chance;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug, Clone)]
struct ExpectedMessageState {
    queue: &'static str,
    key: &'static str,
    priority: i32,
    /// The time at which the message can be delivered. For a leased message, this is its lease expiry.
    from: Duration,
    expires: Option<Duration>,
    is_leased: bool,
}

const QUEUES: [&str; 3] = ["a", "b", "c"];
const KEYS: [&str; 2] = ["", "tenant"];
/// The tolerance for comparing times with the model. The wall clock and the monotonic clock have millisecond
/// resolution, and a timer may fire one millisecond late.
const SLACK: Duration = Duration::from_millis(2);

struct RandomizedQueueTest {
    world: QueueShardHarness,
    chance: Chance,
    known: BTreeMap<MessageId, ExpectedMessageState>,
    done: BTreeSet<MessageId>,
    waiting: BTreeMap<PendingRequestId, &'static str>,
}

impl RandomizedQueueTest {
    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.chance.below(from.len() as u64) as usize]
    }

    fn enqueue(&mut self) {
        let mut added = Vec::new();
        for _ in 0..=self.chance.below(5) {
            let queue = self.pick(&QUEUES);
            let key = self.pick(&KEYS);
            // The priorities are so far apart that waiting time cannot outweigh them.
            let priority = self.pick(&[-1_000_000, 0, 1_000_000]);
            let delay = seconds(self.pick(&[0, 0, 0, 5, 100]));
            let lifetime = self.pick(&[None, None, Some(seconds(20))]);
            let expires = lifetime.map(|lifetime| self.world.now + lifetime);
            let from = self.world.now + delay;
            added.push(ExpectedMessageState {
                queue,
                key,
                priority,
                from,
                expires,
                is_leased: false,
            });
            let message = NewMessage {
                priority,
                delay,
                lifetime,
                attempts_max: u16::MAX,
                fairness_key: key.into(),
                ..message(queue, "x")
            };
            let id = self.world.add(message);
            self.known.insert(id, added.pop().unwrap());
            self.look();
        }
    }

    /// Checks the messages that were delivered to long-polling workers against the model.
    fn look(&mut self) {
        for (ticket, response) in std::mem::take(&mut self.world.responses) {
            let queue = self.waiting.remove(&ticket).expect("somebody asked");
            let QueueShardResponse::Leased(leased) = response else { panic!("{response:?}") };
            self.delivered(queue, &leased.iter().map(|leased| leased.id).collect::<Vec<_>>());
        }
    }

    fn delivered(&mut self, queue: &str, ids: &[MessageId]) {
        let now = self.world.now;
        for id in ids {
            assert!(!self.done.contains(id), "a message that was done came back");
            let known = self.known.get_mut(id).expect("a message that nobody enqueued");
            assert_eq!(known.queue, queue);
            assert!(known.from <= now + SLACK, "too early, or to a second worker: {known:?}");
            assert!(known.expires.is_none_or(|expires| now < expires + SLACK), "too late");
            known.is_leased = true;
            known.from = now + LEASE_DEFAULT;
        }
        for id in ids {
            let taken = self.known[id].clone();
            let is_better = |other: &&ExpectedMessageState| {
                let is_ready = !other.is_leased && other.from + SLACK <= now;
                let is_alive = other.expires.is_none_or(|expires| now + SLACK < expires);
                let is_same = (other.queue, other.key) == (taken.queue, taken.key);
                is_ready && is_alive && is_same && other.priority < taken.priority
            };
            let passed_over = self.known.values().find(is_better);
            assert!(passed_over.is_none(), "{passed_over:?} was passed over for {taken:?}");
        }
    }

    fn settle(&mut self) {
        let leased = self.known.iter().filter(|(_, known)| known.is_leased);
        let leased: Vec<MessageId> = leased.map(|(id, _)| *id).collect();
        if leased.is_empty() {
            return;
        }
        let id = self.pick(&leased);
        let delay = seconds(self.pick(&[0, 7]));
        let now = self.world.now;
        let is_done = self.chance.below(3) > 0;
        let is_held = self.known[&id].from > now + SLACK;
        let verdict =
            if is_done { LeasedMessageAction::Done } else { LeasedMessageAction::Return(delay) };
        // Update the model first, because the message may be delivered to a waiting worker immediately.
        if !is_done && is_held {
            let known = self.known.get_mut(&id).unwrap();
            known.is_leased = false;
            known.from = now + delay;
        }
        let had_effect = self.world.settle(id, verdict);
        assert!(had_effect || !is_held, "{id} {verdict:?}");
        if is_done {
            self.known.remove(&id);
            self.done.insert(id);
        }
        self.look();
    }

    fn step(&mut self) {
        match self.chance.below(20) {
            0..6 => self.enqueue(),
            6..9 => {
                let queue = self.pick(&QUEUES);
                let limit = self.pick(&[1, 1, 3]);
                let leased = self.world.lease(queue, limit);
                self.look();
                self.delivered(queue, &leased.iter().map(|leased| leased.id).collect::<Vec<_>>());
            }
            9 => {
                let queue = self.pick(&QUEUES);
                let ticket = self.world.begin(dequeue(queue, 2, seconds(3)));
                self.waiting.insert(ticket, queue);
                self.look();
            }
            10..17 => self.settle(),
            17..19 => {
                let time = Duration::from_millis(self.chance.below(4_000));
                let end = self.world.now + time;
                while self.world.now < end {
                    let next = self.world.shard.next_tick().unwrap_or(end).min(end);
                    self.world.pass(next.saturating_sub(self.world.now));
                    self.free_ended();
                    self.look();
                }
            }
            _ => {
                self.world.change_leader();
                self.waiting.clear();
            }
        }
    }

    /// Releases the model's expired leases.
    fn free_ended(&mut self) {
        for known in self.known.values_mut().filter(|known| known.from <= self.world.now) {
            known.is_leased = false;
        }
    }
}

#[test]
fn random_work_loses_repeats_and_doubles_nothing() {
    for seed in 0..20 {
        let (known, done, waiting) = Default::default();
        let world = QueueShardHarness::new();
        let mut play =
            RandomizedQueueTest { world, chance: Chance::new(seed), known, done, waiting };
        (0..1_500).for_each(|_| play.step());
        // Finally, check that every message that has not expired can still be delivered.
        play.world.change_leader();
        play.waiting.clear();
        play.world.pass(seconds(1_000));
        play.free_ended();
        for queue in QUEUES {
            for leased in play.world.lease(queue, usize::MAX) {
                assert!(play.known.remove(&leased.id).is_some(), "{:?}", leased.id);
            }
        }
        play.known.retain(|_, known| known.expires.is_none());
        assert!(play.known.is_empty(), "seed {seed}: lost {:?}", play.known);
    }
}

#[test]
fn a_shard_needs_little_memory_for_a_message_beside_its_key() {
    // This size excludes the message's entries in hash tables and heaps. See also `just bench queue`.
    assert!(size_of::<InMemoryMessageState>() <= 40);
}
