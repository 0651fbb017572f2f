//! Random tests with slow, stopping and restarting members, lost responses, delayed requests and failing coordinators.
//! No partition may ever have two owners, and in the end each must have one.

use super::consumer_world::*;
use super::world::*;
use duramen_api::groups::assigned::*;
use duramen_api::groups::{GroupError, GroupState};
use duramen_model::{Chance, TopicId};
use std::time::Duration;

/// A simulated consumer that applies new assignments after a delay. Its heartbeats normally omit unchanged state.
pub struct SlowConsumer {
    pub consumer: SimulatedConsumer,
    /// The assignment that the client has not applied yet.
    pub pending_assignment: Option<TopicIdPartitionSet>,
    /// Whether the next heartbeat carries the client's full state.
    is_full: bool,
    /// Whether the next heartbeat reports the owned partitions.
    has_followed: bool,
    /// A heartbeat that is still in flight.
    late: Option<ConsumerHeartbeat>,
}

impl SlowConsumer {
    pub fn new(id: u64, instance: Option<String>, rng: &mut Chance) -> Self {
        let consumer = SimulatedConsumer::with(&format!("m{id}"), |join| {
            join.instance = instance;
            join.assignor = (rng.below(4) == 0).then(|| "range".into());
        });
        Self { consumer, pending_assignment: None, is_full: true, has_followed: false, late: None }
    }

    pub fn beat(&mut self, is_lost: bool, world: &mut GroupHarness) {
        let consumer = &mut self.consumer;
        let owned = std::mem::take(&mut self.has_followed).then(|| consumer.owned.clone());
        let heartbeat = if self.is_full {
            consumer.full()
        } else {
            ConsumerHeartbeat { owned, ..consumer.bare() }
        };
        if heartbeat.epoch > JOINS && self.late.is_none() {
            self.late =
                Some(ConsumerHeartbeat { owned: heartbeat.owned.clone(), ..consumer.bare() });
        }
        let response = world.heartbeat(heartbeat, &None);
        let response = if is_lost { None } else { response };
        self.is_full = !matches!(response, Some(Ok(_)));
        match response {
            Some(Ok(assigned)) => {
                consumer.epoch = assigned.epoch;
                self.pending_assignment = assigned.partitions.or(self.pending_assignment.take());
            }
            // A member that was killed keeps its instance id until its session expires.
            None | Some(Err(ConsumerGroupError::UnreleasedInstance)) => {}
            Some(Err(error)) => panic!("{error}"),
        }
    }

    pub fn follow(&mut self) {
        if let Some(told) = self.pending_assignment.take() {
            self.consumer.owned = told;
            self.has_followed = true;
        }
    }
}

struct ConsumerGroupSimulation {
    world: GroupHarness,
    clients: Vec<SlowConsumer>,
    chance: Chance,
}

impl ConsumerGroupSimulation {
    fn step(&mut self, number: u64) {
        let Self { world, clients, chance: rng } = self;
        let client = &mut clients[rng.below(5) as usize];
        match rng.below(100) {
            0..45 => client.beat(rng.below(5) == 0, world),
            45..70 => client.follow(),
            70..76 => drop(client.late.take().and_then(|late| world.heartbeat(late, &None))),
            76..82 => {
                world.fate = [CoordinatorCrashPlan::Lost, CoordinatorCrashPlan::Unanswered]
                    [rng.below(2) as usize];
                client.beat(false, world);
                world.load();
            }
            82..86 => {
                let instance = client.consumer.join.instance.clone();
                let epoch = if instance.is_some() { PAUSES } else { LEAVES };
                if rng.below(4) > 0 {
                    let left = client.consumer.stop(epoch, world);
                    let gone = [GroupError::UnknownMember, GroupError::FencedInstance];
                    assert!(left.is_ok() || gone.map(|it| Err(it.into())).contains(&left));
                }
                *client = SlowConsumer::new(number, instance, rng);
            }
            86..90 => {
                let topics: [&[&str]; 3] = [&["t"], &["u"], &["t", "u"]];
                client.consumer.join.names = names(topics[rng.below(3) as usize]);
                client.is_full = true;
            }
            90 => *world.catalogue.lock().partitions.entry(TopicId(1)).or_insert(4) += 1,
            91 => {
                world.catalogue.lock().delete("u");
                world.catalogue.lock().create("u");
            }
            _ => world.pass(Duration::from_millis(200)),
        }
    }

    /// Checks that no partition has two owners, and returns all partitions that clients read or were assigned.
    fn check(&self, seed: u64) -> TopicIdPartitionSet {
        let mut all = TopicIdPartitionSet::new();
        for client in &self.clients {
            let told = client.pending_assignment.clone().unwrap_or_default();
            for at in client.consumer.owned.union(&told) {
                assert!(all.insert(*at), "seed {seed}: {at:?} has two owners");
            }
        }
        all
    }

    /// Runs all clients without faults for `time` seconds.
    fn calm(&mut self, time: u64, seed: u64) {
        for _ in 0..time {
            for number in 0..self.clients.len() {
                self.clients[number].beat(false, &mut self.world);
                self.check(seed);
                self.clients[number].follow();
            }
            self.world.pass(seconds(1));
        }
    }
}

#[test]
fn no_partition_ever_has_two_owners() {
    for seed in 0..60 {
        let mut rng = Chance::new(seed);
        let instance = |id: u64| (id < 2).then(|| format!("i{id}"));
        let clients = (0..5).map(|id| SlowConsumer::new(id, instance(id), &mut rng)).collect();
        let mut scene =
            ConsumerGroupSimulation { world: GroupHarness::new(seed), clients, chance: rng };
        for number in 5..600 {
            scene.step(number);
            scene.check(seed);
            if number % 200 == 0 {
                scene.calm(3, seed);
            }
        }
        scene.calm(55, seed);
        let group = scene.world.details().unwrap();
        assert_eq!((group.state, group.members.len()), (GroupState::Stable, 5), "seed {seed}");
        let is_read =
            |topic| group.members.iter().any(|m| m.names.iter().any(|it| it.as_str() == topic));
        let of_t = scene.world.catalogue.lock().partitions.get(&TopicId(1)).copied().unwrap_or(4);
        let expected = of_t * u32::from(is_read("t")) + 4 * u32::from(is_read("u"));
        assert_eq!(scene.check(seed).len(), expected as usize, "seed {seed}");
        scene.world.change_coordinator();
    }
}
