//! Tests of when the controller rebalances partitions across nodes, and of which partitions it moves.

use super::*;
use std::time::Duration;

/// A simulated leader of the controller, with its own clock.
struct SimulatedController {
    world: CatalogueHarness,
    balancer: Balancer,
    usage: BTreeMap<GroupId, Usage>,
    now: Duration,
}

impl SimulatedController {
    fn of(nodes: u32, topics: &[Command]) -> Self {
        let (balancer, usage, now) = Default::default();
        let mut controller = Self { world: CatalogueHarness::of(nodes), balancer, usage, now };
        for topic in topics {
            controller.world.catalogue.apply(topic).unwrap();
        }
        controller.settle();
        controller
    }

    fn apply(&mut self, command: &Command) -> Vec<Command> {
        self.world.catalogue.apply(command).unwrap();
        self.settle()
    }

    /// Applies all placement steps that are due now, and returns their commands.
    fn settle(&mut self) -> Vec<Command> {
        let mut taken = Vec::new();
        while taken.len() < 5_000 {
            self.world.groups_follow();
            let CatalogueHarness { catalogue, liveness, .. } = &mut self.world;
            let inputs = PlannerInputs::from_liveness(catalogue, liveness, &BTreeSet::new());
            let scope = self.balancer.update(catalogue, &inputs, self.now);
            let balance = BalanceParameters { scope, usage: self.usage.clone() };
            let Some(step) = plan_with(catalogue, liveness, &BTreeSet::new(), &balance, 1).pop()
            else {
                return taken;
            };
            catalogue.apply(&step).unwrap();
            taken.push(step);
        }
        panic!("there is no end: {:?}", taken.last());
    }

    fn uses(&mut self, name: &str, bytes: u64, is_idle: bool) {
        let own = self.world.catalogue.partitions().filter(|(_, of, ..)| of.as_str() == name);
        self.usage.extend(own.map(|(group, ..)| (group, Usage { bytes, is_idle })));
    }

    /// Returns the topics that these steps affect, in order and without consecutive duplicates.
    fn topics(&self, steps: &[Command]) -> Vec<String> {
        let names = steps.iter().filter_map(|step| match step {
            Command::AddReplica { group, .. } | Command::PreferLeader { group, .. } => {
                let name = self.world.catalogue.name_of(GroupId::from_raw(*group)?);
                Some(name.split_once('/')?.0.to_owned())
            }
            _ => None,
        });
        let mut names: Vec<_> = names.collect();
        names.dedup();
        names
    }

    /// Makes `node` the preferred leader of all partitions of the topic `name`, as `duramen topic transfer` does.
    fn transfer_all(&mut self, name: &str, node: u32) {
        let own = self.world.catalogue.partitions().filter(|(_, of, ..)| of.as_str() == name);
        let steps = own.map(|(group, .., placement)| Command::PreferLeader {
            group: group.raw(),
            replica: placement.on(NodeId(node)).unwrap().id,
        });
        for step in steps.collect::<Vec<_>>() {
            assert_eq!(self.apply(&step), []);
        }
    }
}

fn coordinators(partitions: u32) -> Command {
    let settings = TopicSettings([(INTERNAL.to_owned(), "groups".to_owned())].into());
    Command::CreateTopic { name: topic("__groups"), partitions, replication_factor: 3, settings }
}

#[test]
fn topics_that_come_and_go_move_no_other_partition() {
    let mut controller = SimulatedController::of(4, &[coordinators(8), create("old", 4, 3)]);
    for number in 0..16 {
        assert_eq!(controller.apply(&create(&format!("t{number}"), 1, 3)), []);
    }
    // Every fourth topic is placed on the same nodes, so deleting those topics together causes the largest imbalance.
    for number in (0..16).map(|step| step % 4 * 4 + step / 4) {
        controller.now += Duration::from_secs(10);
        let name = topic(&format!("t{number}"));
        assert_eq!(controller.apply(&Command::DeleteTopic { name }), []);
    }
    controller.now += BALANCE_AFTER;
    assert_eq!(controller.settle(), []);
}

#[test]
fn a_difference_is_evened_out_only_beyond_the_margin_and_after_the_wait() {
    let mut controller = SimulatedController::of(3, &[create("few", 2, 3)]);
    controller.transfer_all("few", 2);
    controller.now += 10 * BALANCE_AFTER;
    assert_eq!(controller.settle(), [], "within the margin");

    controller.apply(&create("many", 9, 3));
    controller.transfer_all("many", 2);
    controller.now += BALANCE_AFTER - Duration::from_secs(1);
    assert!(!controller.balancer.is_due(controller.now));
    assert_eq!(controller.settle(), []);
    controller.now += Duration::from_secs(1);
    assert!(controller.balancer.is_due(controller.now));
    assert_ne!(controller.settle(), []);
    controller.world.assert_balanced();
    assert!(!controller.balancer.is_due(controller.now + BALANCE_AFTER));
}

#[test]
fn a_new_node_gets_its_share_at_once_from_small_and_idle_partitions() {
    let topics =
        [coordinators(8), create("busy", 6, 3), create("large", 9, 3), create("small", 12, 3)];
    let mut controller = SimulatedController::of(3, &topics);
    controller.uses("__groups", 0, true);
    controller.uses("busy", 1, false);
    controller.uses("large", 1 << 30, true);
    controller.uses("small", 1 << 10, true);
    controller.world.join(4, None);
    let mut steps = controller.settle();
    controller.world.assert_whole();
    controller.world.assert_balanced();
    assert!(!controller.topics(&steps).contains(&"__groups".to_owned()));
    steps.retain(|step| matches!(step, Command::AddReplica { .. }));
    assert_eq!(controller.topics(&steps)[..3], ["small", "large", "busy"]);
    let busy =
        controller.world.catalogue.hosted_by(NodeId(4)).filter(|it| it.topic.as_str() == "busy");
    assert!(busy.count() >= 4, "the node also gets its share of each topic");
}

#[test]
fn a_node_that_returns_leads_its_share_of_busy_partitions_and_nothing_is_copied() {
    let mut controller = SimulatedController::of(3, &[coordinators(12), create("busy", 5, 3)]);
    controller.world.liveness.alive.remove(&NodeId(3));
    controller.settle();
    controller.world.liveness.alive.insert(NodeId(3));
    let steps = controller.settle();
    controller.world.assert_balanced();
    assert!(steps.iter().all(|step| matches!(step, Command::PreferLeader { .. })));
    assert_eq!(controller.topics(&steps).last().unwrap(), "__groups");
    let users =
        controller.world.catalogue.partitions().filter(|(_, _, it, _)| it.internal().is_none());
    let led = users.filter(|(.., placement)| placement.replicas[0].id.node() == NodeId(3)).count();
    assert!((2..=3).contains(&led), "{led} of 6");
}

#[test]
fn a_new_leader_of_the_controller_fills_a_node_that_is_still_empty() {
    let mut controller = SimulatedController::of(3, &[create("orders", 7, 3)]);
    controller.world.join(4, None);
    controller.balancer = Balancer::default();
    controller.settle();
    controller.world.assert_balanced();
}
