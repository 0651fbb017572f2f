//! Tests of groups whose members change between the classic protocol and KIP-848.

use super::consumer_world::*;
use super::consumers_random::SlowConsumer;
use super::world::*;
use crate::groups::GroupCoordinatorRequest;
use crate::state_machine::PendingRequestId;
use bytes::BufMut;
use duramen_api::groups::assigned::*;
use duramen_api::groups::*;
use duramen_model::{Chance, Payload, TopicId, TopicName};
use std::collections::BTreeSet;
use std::time::Duration;

const PARTITIONS: u32 = 7;
type Partitions = BTreeSet<u32>;

fn topic() -> TopicName {
    TopicName::new("t").unwrap()
}

fn encode(partitions: &Partitions) -> Payload {
    consumer::assignment(&[(topic(), partitions.iter().copied().collect())])
}

fn numbers(partitions: Vec<TopicPartition>) -> Partitions {
    partitions.into_iter().map(|at| at.partition).collect()
}

/// Encodes a subscription of version 1, with user data before the owned partitions.
fn subscription(owned: &Partitions) -> Payload {
    let topics = consumer::subscription(&[topic()]);
    let owned = encode(owned);
    let mut bytes = vec![0, 1];
    bytes.put_slice(&topics[2..topics.len() - 4]);
    bytes.put_slice(&[0, 0, 0, 1, 9]);
    bytes.put_slice(&owned[2..owned.len() - 4]);
    Payload(bytes.into())
}

#[derive(Clone, Copy)]
enum Next {
    Join,
    AwaitJoin(PendingRequestId),
    Sync,
    AwaitSync(PendingRequestId),
    Heartbeat,
}

/// A classic consumer. An eager one stops reading before it joins, and a cooperative one when it is told to.
struct ClassicConsumer {
    is_cooperative: bool,
    by: GroupMemberIdentity,
    next: Next,
    owned: Partitions,
    /// What it has to assign, if it leads.
    members: Vec<JoinedMember>,
    times_fenced: u32,
}

impl ClassicConsumer {
    fn new(is_cooperative: bool, instance: Option<String>) -> Self {
        let by = GroupMemberIdentity { generation: -1, member: String::new(), instance };
        Self {
            is_cooperative,
            by,
            next: Next::Join,
            owned: Partitions::new(),
            members: Vec::new(),
            times_fenced: 0,
        }
    }

    fn step(&mut self, world: &mut GroupHarness) {
        let response = match self.next {
            Next::Join => {
                if !self.is_cooperative {
                    self.owned.clear();
                }
                let protocol = AssignmentProtocol {
                    name: "range".into(),
                    metadata: subscription(&self.owned),
                };
                self.next = Next::AwaitJoin(world.begin(join(JoinGroupParams {
                    member: self.by.member.clone(),
                    instance: self.by.instance.clone(),
                    protocols: vec![protocol],
                    session_timeout: seconds(45),
                    needs_id_first: true,
                    ..client("c")
                })));
                return;
            }
            Next::Sync => {
                let sync = SyncGroupParams {
                    by: self.by.clone(),
                    protocol_type: None,
                    protocol: None,
                    assignments: self.assign(),
                };
                self.next = Next::AwaitSync(world.begin(GroupRequest::Sync(sync)));
                return;
            }
            Next::AwaitJoin(ticket) | Next::AwaitSync(ticket)
                if world.waiting.contains(&ticket) =>
            {
                return;
            }
            Next::AwaitJoin(ticket) | Next::AwaitSync(ticket) => {
                world.answer(ticket).unwrap_or(Err(GroupError::RebalanceInProgress))
            }
            Next::Heartbeat => {
                let ticket = world.begin(GroupRequest::Heartbeat(self.by.clone()));
                world.answer(ticket).unwrap_or(Ok(GroupResponse::Done))
            }
        };
        self.next = self.follow(response);
    }

    fn follow(&mut self, response: GroupTestResult) -> Next {
        match response {
            Ok(GroupResponse::Joined(joined)) => {
                (self.by.member, self.by.generation) = (joined.member, joined.generation);
                self.members = joined.members;
                return Next::Sync;
            }
            Ok(GroupResponse::Synced(synced)) => {
                let before = std::mem::replace(
                    &mut self.owned,
                    numbers(consumer::partitions(&synced.assignment)),
                );
                if before.is_subset(&self.owned) {
                    return Next::Heartbeat;
                }
            }
            Ok(_) => return Next::Heartbeat,
            Err(GroupError::RebalanceInProgress) => {}
            Err(GroupError::MemberIdRequired { member }) => self.by.member = member,
            Err(
                error @ (GroupError::IllegalGeneration
                | GroupError::UnknownMember
                | GroupError::FencedInstance),
            ) => {
                self.times_fenced += u32::from(!self.owned.is_empty());
                self.owned.clear();
                if error != GroupError::IllegalGeneration {
                    self.by.member.clear();
                }
            }
            Err(error) => panic!("{error}"),
        }
        Next::Join
    }

    /// Deals the partitions out, but withholds those that another member still reads.
    fn assign(&self) -> Vec<(String, Payload)> {
        let claims: Vec<_> = self
            .members
            .iter()
            .map(|it| numbers(consumer::owned_partitions(&it.metadata)))
            .collect();
        let shares = self.members.iter().enumerate().map(|(place, member)| {
            let is_free =
                |at: &u32| claims[place].contains(at) || claims.iter().all(|it| !it.contains(at));
            let share = (place as u32..PARTITIONS).step_by(self.members.len()).filter(is_free);
            (member.member.clone(), encode(&share.collect()))
        });
        shares.collect()
    }
}

enum Member {
    Classic(ClassicConsumer),
    Consumer(Box<SlowConsumer>),
}

impl Member {
    fn step(&mut self, world: &mut GroupHarness) {
        match self {
            Self::Classic(client) => client.step(world),
            Self::Consumer(client) => {
                client.follow();
                client.beat(false, world);
            }
        }
    }

    fn reads(&self) -> Partitions {
        match self {
            Self::Classic(client) => client.owned.clone(),
            Self::Consumer(client) => {
                let told = client.pending_assignment.iter().flatten();
                client.consumer.owned.iter().chain(told).map(|at| at.1).collect()
            }
        }
    }

    fn stop(&mut self, world: &mut GroupHarness) {
        match self {
            Self::Classic(client) if client.by.instance.is_some() => {}
            Self::Classic(client) => drop(world.ask(leave(&client.by.member, None))),
            Self::Consumer(client) => {
                let epoch = if client.consumer.join.instance.is_some() { PAUSES } else { LEAVES };
                drop(client.consumer.stop(epoch, world));
            }
        }
    }
}

struct Deployment {
    seed: u64,
    world: GroupHarness,
    chance: Chance,
    members: Vec<Member>,
    started: u64,
}

impl Deployment {
    fn new(seed: u64) -> Self {
        let mut world = GroupHarness::new(seed);
        world.catalogue.lock().partitions.insert(TopicId(1), PARTITIONS);
        world.send(GroupCoordinatorRequest::CleanUp);
        let mut new =
            Self { seed, world, chance: Chance::new(seed), members: Vec::new(), started: 0 };
        new.members = (0..4).map(|place| new.start(place, true)).collect();
        new
    }

    fn start(&mut self, place: usize, is_classic: bool) -> Member {
        self.started += 1;
        let instance = (place as u64 % 4 < self.seed % 5).then(|| format!("i{place}"));
        if is_classic {
            Member::Classic(ClassicConsumer::new(self.seed.is_multiple_of(2), instance))
        } else {
            Member::Consumer(Box::new(SlowConsumer::new(self.started, instance, &mut self.chance)))
        }
    }

    fn restart(&mut self, place: usize, is_classic: bool) {
        self.members[place].stop(&mut self.world);
        self.members[place] = self.start(place, is_classic);
    }

    /// Lets one member act, and checks that no partition has two readers. Returns the number that have one.
    fn step(&mut self, place: usize) -> usize {
        self.members[place].step(&mut self.world);
        let mut all = Partitions::new();
        for at in self.members.iter().flat_map(Member::reads) {
            assert!(all.insert(at), "seed {}: partition {at} has two readers", self.seed);
        }
        all.len()
    }

    fn step_at_random(&mut self) {
        let place = self.chance.below(4) as usize;
        self.step(place);
        self.world.pass(Duration::from_millis(self.chance.below(40)));
    }

    /// Runs for longer than all timeouts, and checks that the group has settled.
    fn settle(&mut self, is_classic: bool) {
        let mut read = 0;
        for round in 0..800 {
            read = self.step(round % 4);
            self.world.pass(Duration::from_millis(200));
        }
        let group = self.world.described();
        let found = (read, group.state, group.members.len(), self.world.details().is_none());
        assert_eq!(
            found,
            (PARTITIONS as usize, GroupState::Stable, 4, is_classic),
            "seed {}",
            self.seed
        );
    }
}

#[test]
fn a_rolling_deploy_in_either_direction_fences_no_member_and_no_commit() {
    for seed in 0..40 {
        let mut scene = Deployment::new(seed);
        scene.settle(true);
        for is_classic in [false, true] {
            // The first member restarts twice, which converts the group back and forth.
            for place in [0, 0, 1, 2, 3] {
                scene.restart(place, is_classic);
                for _ in 0..scene.chance.below(120) {
                    scene.step_at_random();
                    for member in &scene.members {
                        let Member::Classic(client) = member else { continue };
                        assert_eq!(client.times_fenced, 0, "seed {seed}");
                        if matches!(client.next, Next::Heartbeat) && client.owned.contains(&0) {
                            let committed =
                                scene.world.ask(commit(Some(client.by.clone()), "t", 1));
                            assert_eq!(committed, Ok(GroupResponse::Done), "seed {seed}");
                        }
                    }
                }
            }
            scene.settle(is_classic);
            scene.world.change_coordinator();
            scene.world.send(GroupCoordinatorRequest::CleanUp);
        }
    }
}

#[test]
fn no_partition_has_two_readers_while_protocols_change_and_coordinators_fail() {
    for seed in 0..200 {
        let mut scene = Deployment::new(seed);
        for _ in 0..600 {
            let place = scene.chance.below(4) as usize;
            match scene.chance.below(100) {
                0..4 => {
                    let is_classic = scene.chance.below(3) > 0;
                    scene.restart(place, is_classic);
                }
                4..7 => {
                    let fates = [CoordinatorCrashPlan::Lost, CoordinatorCrashPlan::Unanswered];
                    scene.world.fate = fates[scene.chance.below(2) as usize];
                    scene.step(place);
                    scene.world.load();
                    scene.world.send(GroupCoordinatorRequest::CleanUp);
                }
                _ => scene.step_at_random(),
            }
        }
        let is_classic = scene.members.iter().all(|member| matches!(member, Member::Classic(_)));
        scene.settle(is_classic);
    }
}

#[test]
fn the_partitions_that_a_static_member_was_releasing_are_assigned_when_it_restarts() {
    let mut world = GroupHarness::new(1);
    let with = |owned: Partitions| JoinGroupParams {
        instance: Some("i".into()),
        protocols: vec![AssignmentProtocol {
            name: "range".into(),
            metadata: subscription(&owned),
        }],
        ..client("a")
    };
    for (kept, rebalances) in [([0, 1].into(), false), ([0].into(), true)] {
        let first = world.joined(with([0, 1].into()));
        let assignments = vec![(first.member.clone(), encode(&kept))];
        let sync =
            SyncGroupParams { by: by(&first), protocol_type: None, protocol: None, assignments };
        world.ask(GroupRequest::Sync(sync)).unwrap();
        let second = world.joined(with(Partitions::new()));
        assert_eq!(second.generation > first.generation, rebalances);
        world.ask(leave(&second.member, None)).unwrap();
    }
}

#[test]
fn a_classic_member_that_does_not_rejoin_is_removed_and_its_commits_are_refused() {
    let mut world = GroupHarness::new(1);
    let mut old = ClassicConsumer::new(false, None);
    let mut new = SimulatedConsumer::new("new");
    for _ in 0..8 {
        old.step(&mut world);
        world.pass(seconds(1));
    }
    assert_eq!(new.beat(&mut world), Err(GroupError::Loading.into()), "the topics may be outdated");
    world.send(GroupCoordinatorRequest::CleanUp);
    for _ in 0..5 {
        assert_eq!(world.settle([&mut new]), [0]);
        let beat = world.ask(GroupRequest::Heartbeat(old.by.clone()));
        assert_eq!(beat, Err(GroupError::RebalanceInProgress));
        world.pass(seconds(11));
    }
    assert_eq!(world.settle([&mut new]), [4]);
    assert_eq!(world.ask(commit(Some(old.by), "t", 1)), Err(GroupError::UnknownMember));
}

#[test]
fn only_plain_assignments_are_converted() {
    let plain = encode(&[0].into());
    let with_data = Payload([&plain[..plain.len() - 4], &[0, 0, 0, 1, 9]].concat().into());
    for (name, assignment, is_converted) in [
        ("custom", &plain, true),
        ("custom", &with_data, false),
        ("cooperative-sticky", &with_data, true),
        ("stream", &plain, false),
    ] {
        let mut world = GroupHarness::new(1);
        world.send(GroupCoordinatorRequest::CleanUp);
        let mut params = reader(&["t"]);
        params.protocols[0].name = name.into();
        let joined = world.joined(params);
        let assignments = vec![(joined.member.clone(), assignment.clone())];
        let sync =
            SyncGroupParams { by: by(&joined), protocol_type: None, protocol: None, assignments };
        world.ask(GroupRequest::Sync(sync)).unwrap();
        let expected = if is_converted { Ok(()) } else { Err(ConsumerGroupError::Classic) };
        assert_eq!(SimulatedConsumer::new("new").beat(&mut world), expected, "{name}");
        assert_eq!(world.details().is_some(), is_converted);
    }
}

#[test]
fn a_cut_subscription_yields_a_part_of_its_partitions() {
    for seed in 0..50 {
        let mut chance = Chance::new(seed);
        let owned: Partitions = (0..chance.below(9)).map(|_| chance.below(1000) as u32).collect();
        let whole = subscription(&owned);
        assert_eq!(numbers(consumer::owned_partitions(&whole)), owned);
        for length in 0..whole.len() {
            let cut = Payload(whole.0.slice(..length));
            assert!(numbers(consumer::owned_partitions(&cut)).is_subset(&owned));
        }
    }
}
