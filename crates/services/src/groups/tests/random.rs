//! Random tests with clients that join, read, commit, leave, crash and restart, while coordinators change. The
//! responses that the clients get must always be consistent.

use super::world::*;
use crate::state_machine::{PendingRequestId, ServiceStateMachine};
use duramen_api::groups::*;
use duramen_model::Chance;
use std::collections::BTreeMap;
use std::time::Duration;

const CLIENTS: usize = 6;
const PARTITIONS: u32 = 4;

/// A simulated consumer. Clients with an even number are static members.
#[derive(Default)]
struct SimulatedGroupMember {
    number: usize,
    member: String,
    place: Option<JoinGroupOutcome>,
    /// The client's assignment in this generation.
    assigned: Option<String>,
    pending_request: Option<(PendingRequestId, GroupRequest)>,
}

/// Records the responses that the clients receive, in order to detect responses that contradict each other.
#[derive(Default)]
struct ResponseConsistencyChecker {
    /// The group leader, keyed by coordinator and generation. The key includes the coordinator because a new
    /// coordinator may reuse a generation number that its predecessor did not store.
    leaders: BTreeMap<(u32, i32), usize>,
    /// The assignment plan that is in effect in each generation.
    plans: BTreeMap<i32, String>,
    coordinator: u32,
    plan: u32,
    /// The latest committed offset that the coordinator has acknowledged for each partition.
    committed: [i64; PARTITIONS as usize],
    offset: i64,
    syncs: u32,
}

impl SimulatedGroupMember {
    fn join(&self) -> JoinGroupParams {
        let is_static = self.number.is_multiple_of(2);
        let name = format!("{}c", self.number);
        JoinGroupParams {
            member: self.member.clone(),
            instance: is_static.then(|| name.clone()),
            needs_id_first: !is_static,
            ..client(&name)
        }
    }

    fn by(&self, place: &JoinGroupOutcome) -> GroupMemberIdentity {
        GroupMemberIdentity { instance: self.join().instance, ..by(place) }
    }

    /// Returns the consumer's next request: it joins, fetches its assignment, and then reads and commits.
    fn next(&mut self, checker: &mut ResponseConsistencyChecker, rng: &mut Chance) -> GroupRequest {
        let Some(place) = &self.place else { return join(self.join()) };
        if self.assigned.is_none() {
            checker.plan += 1;
            let plan = |member: &JoinedMember| {
                let text = format!("{} {}", checker.plan, &member.member[..1]);
                (member.member.clone(), text.into_bytes().into())
            };
            let assignments = if place.skips_assignment {
                Vec::new()
            } else {
                place.members.iter().map(plan).collect()
            };
            let protocol_type = None;
            let protocol = None;
            let by = self.by(place);
            return GroupRequest::Sync(SyncGroupParams {
                by,
                protocol_type,
                protocol,
                assignments,
            });
        }
        match rng.below(10) {
            0..5 => GroupRequest::Heartbeat(self.by(place)),
            5..9 => {
                checker.offset += 1;
                let partition =
                    partition("t", u32::try_from(rng.below(PARTITIONS.into())).unwrap());
                let offset = checker.offset;
                let leader_epoch = -1;
                let position = CommittedOffset { offset, leader_epoch, text: String::new() };
                let offsets = vec![(partition, position)];
                GroupRequest::Commit(CommitGroupOffsetsRequest {
                    by: Some(self.by(place)),
                    offsets,
                })
            }
            _ => leave(&self.member, None),
        }
    }

    fn take(
        &mut self,
        request: GroupRequest,
        response: GroupTestResult,
        checker: &mut ResponseConsistencyChecker,
    ) {
        match (request, response) {
            (_, Ok(GroupResponse::Joined(joined))) => {
                if joined.leader == joined.member {
                    let key = (checker.coordinator, joined.generation);
                    let leader = *checker.leaders.entry(key).or_insert(self.number);
                    assert_eq!(leader, self.number, "one leader in {key:?}");
                } else {
                    assert!(joined.members.is_empty());
                }
                self.member.clone_from(&joined.member);
                self.place = Some(joined);
            }
            (_, Ok(GroupResponse::Synced(synced))) => {
                let text = String::from_utf8(synced.assignment.to_vec()).unwrap();
                let (plan, number) = text.split_once(' ').expect("everybody is assigned something");
                assert_eq!(number, self.number.to_string());
                let generation = self.place.as_ref().unwrap().generation;
                let holds = checker.plans.entry(generation).or_insert_with(|| plan.to_owned());
                assert_eq!(holds, plan, "one leader assigns in generation {generation}");
                self.assigned = Some(text);
                checker.syncs += 1;
            }
            (GroupRequest::Commit(commit), Ok(_)) => {
                let (partition, position) = &commit.offsets[0];
                checker.committed[partition.partition as usize] = position.offset;
            }
            (GroupRequest::Leave(_), Ok(_)) => {
                *self = Self { number: self.number, ..Self::default() }
            }
            (_, Ok(_)) => {}
            (_, Err(GroupError::MemberIdRequired { member })) => self.member = member,
            (_, Err(GroupError::IllegalGeneration | GroupError::RebalanceInProgress)) => {
                self.place = None;
                self.assigned = None;
            }
            (_, Err(GroupError::UnknownMember | GroupError::FencedInstance)) => {
                *self = Self { number: self.number, ..Self::default() };
            }
            (request, Err(error)) => panic!("{request:?}: {error}"),
        }
    }

    fn act(
        &mut self,
        world: &mut GroupHarness,
        checker: &mut ResponseConsistencyChecker,
        rng: &mut Chance,
    ) {
        if self.pending_request.is_none() {
            let request = self.next(checker, rng);
            self.pending_request = Some((world.begin(request.clone()), request));
        }
        if let Some((ticket, request)) = self.pending_request.take() {
            match world.answer(ticket) {
                Some(response) => self.take(request, response, checker),
                None => self.pending_request = Some((ticket, request)),
            }
        }
    }
}

fn check_positions(world: &mut GroupHarness, checker: &ResponseConsistencyChecker) {
    let found: BTreeMap<u32, i64> =
        world.positions().into_iter().map(|(_, p, at)| (p, at)).collect();
    for (partition, committed) in (0..).zip(checker.committed) {
        let found = found.get(&partition).copied().unwrap_or_default();
        assert!(
            found >= committed,
            "partition {partition}: {found}, but {committed} was committed"
        );
    }
}

fn run(seed: u64) -> u32 {
    let mut world = GroupHarness::new(seed);
    let mut checker = ResponseConsistencyChecker::default();
    let mut rng = Chance::new(seed);
    let mut clients: Vec<SimulatedGroupMember> = (0..CLIENTS)
        .map(|number| SimulatedGroupMember { number, ..SimulatedGroupMember::default() })
        .collect();
    for _ in 0..2_000 {
        let client = &mut clients[usize::try_from(rng.below(CLIENTS as u64)).unwrap()];
        match rng.below(200) {
            0 => {
                *client = SimulatedGroupMember {
                    number: client.number,
                    ..SimulatedGroupMember::default()
                }
            }
            event @ 1..4 => {
                if event == 1 {
                    world.change_coordinator();
                } else {
                    world.fate = if event == 2 {
                        CoordinatorCrashPlan::Unanswered
                    } else {
                        CoordinatorCrashPlan::Lost
                    };
                    client.act(&mut world, &mut checker, &mut rng);
                    world.load();
                }
                checker.coordinator += 1;
                // The old coordinator will never respond to the pending requests, so let the clients retry.
                clients.iter_mut().for_each(|client| client.pending_request = None);
                check_positions(&mut world, &checker);
            }
            4 => world.pass(Duration::from_millis(rng.below(20_000))),
            _ => client.act(&mut world, &mut checker, &mut rng),
        }
        world.pass(Duration::from_millis(rng.below(200)));
    }
    settle(&mut world, &mut clients, &mut checker, &mut rng);
    check_positions(&mut world, &checker);
    checker.syncs
}

/// Checks that without further faults all clients reach the same generation, and every request gets a response.
fn settle(
    world: &mut GroupHarness,
    clients: &mut [SimulatedGroupMember],
    checker: &mut ResponseConsistencyChecker,
    rng: &mut Chance,
) {
    for _ in 0..400 {
        for client in &mut *clients {
            // A client that has its assignment sends only heartbeats from now on.
            if let (Some(place), Some(_), None) =
                (&client.place, &client.assigned, &client.pending_request)
            {
                let request = GroupRequest::Heartbeat(client.by(place));
                client.pending_request = Some((world.begin(request.clone()), request));
            }
            client.act(world, checker, rng);
        }
        world.pass(Duration::from_secs(1));
    }
    assert!(world.waiting.is_empty(), "{:?} are never answered", world.waiting);
    let generations = clients.iter().map(|client| client.place.as_ref().unwrap().generation);
    let mut generations: Vec<i32> = generations.collect();
    generations.dedup();
    assert_eq!(generations.len(), 1, "{generations:?}");
    assert!(clients.iter().all(|client| client.assigned.is_some()));
    assert_eq!((world.state(), world.described().members.len()), (GroupState::Stable, CLIENTS));
    assert!(world.groups.next_tick().unwrap() > world.now);
}

#[test]
fn a_random_schedule_never_gives_clients_contradicting_answers() {
    let mut syncs = 0;
    for seed in 0..40 {
        println!("seed {seed}");
        syncs += run(seed);
    }
    assert!(syncs > 1_000, "the worlds were idle: {syncs}");
}
