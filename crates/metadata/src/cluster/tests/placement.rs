//! Tests of replica placement as nodes join, fail and leave.

use super::*;
use proptest::prelude::*;

fn nodes_of(placement: &Placement) -> BTreeSet<u32> {
    placement.replicas.iter().map(|replica| replica.id.node().0).collect()
}

#[test]
fn the_first_topic_of_a_lone_node_is_spread_as_others_join() {
    let mut world = CatalogueHarness::of(1);
    assert_eq!(world.converge(), 0, "there is nobody to share with");
    world.join(2, None);
    world.join(3, None);
    world.converge();
    world.assert_whole();
    assert_eq!(nodes_of(world.catalogue.placement(GroupId::LOG).unwrap()), [1, 2, 3].into());
}

#[test]
fn replicas_and_leaders_are_balanced_and_stay_so_as_nodes_join() {
    let mut world = CatalogueHarness::of(3);
    world.catalogue.apply(&create("orders", 30, 3)).unwrap();
    world.converge();
    world.assert_whole();
    world.assert_balanced();
    for number in 4..=6 {
        world.join(number, None);
        world.converge();
        world.assert_whole();
        world.assert_balanced();
    }
    assert_eq!(world.converge(), 0, "what is done stays done");
}

#[test]
fn a_node_with_a_slow_disk_leads_nothing_unless_all_disks_are_slow() {
    let mut world = CatalogueHarness::of(3);
    world.catalogue.apply(&create("orders", 11, 3)).unwrap();
    let mut led_by_1 = |slow: &[u32]| {
        for number in 1..=3 {
            let mut node = node_self(number, None);
            if slow.contains(&number) {
                node.labels.insert(SLOW_DISK_LABEL.into(), "true".into());
            }
            world.catalogue.apply(&Command::Register(node)).unwrap();
        }
        world.converge();
        world.assert_whole();
        let placements = world.catalogue.partitions().map(|(.., placement)| placement);
        placements.filter(|placement| placement.replicas[0].id.node().0 == 1).count()
    };
    assert_eq!([&[][..], &[1], &[], &[1, 2, 3], &[2, 3]].map(&mut led_by_1), [4, 0, 4, 4, 12]);
}

#[test]
fn replicas_move_to_a_node_with_a_slow_disk_without_going_round_in_circles() {
    let mut world = CatalogueHarness::of(1);
    world.catalogue.apply(&create("single", 6, 1)).unwrap();
    world.join(2, None);
    let mut node = node_self(2, None);
    node.labels.insert(SLOW_DISK_LABEL.into(), "true".into());
    world.catalogue.apply(&Command::Register(node)).unwrap();
    world.converge();
    world.assert_whole();
}

fn set_replication_factor(world: &mut CatalogueHarness, name: &str, factor: u32) {
    let alter = Command::AlterTopic {
        name: topic(name),
        partitions: None,
        replication_factor: Some(factor),
        settings: TopicSettings::default(),
    };
    world.catalogue.apply(&alter).unwrap();
}

#[test]
fn a_lower_replication_factor_drops_the_replicas_on_full_disks() {
    for factor in [3, 1] {
        let mut world = CatalogueHarness::of(5);
        world.catalogue.apply(&create("orders", 10, 5)).unwrap();
        world.converge();
        set_replication_factor(&mut world, "orders", factor);
        world.converge_with_full_disks(&[1, 2]);
        world.assert_whole();
        let orders = world.catalogue.partitions().filter(|(group, ..)| *group != GroupId::LOG);
        for (.., placement) in orders {
            assert!(nodes_of(placement).is_subset(&[3, 4, 5].into()), "{placement:?}");
        }
    }
}

#[test]
fn a_new_replica_goes_to_a_full_disk_only_if_no_other_node_is_free() {
    let nodes =
        |world: &CatalogueHarness| nodes_of(world.catalogue.placement(GroupId::LOG).unwrap());
    let mut world = CatalogueHarness::of(5);
    world.converge_with_full_disks(&[2]);
    assert_eq!(nodes(&world), [1, 3, 4].into());

    world.catalogue.apply(&Command::Leave { node: NodeId(4) }).unwrap();
    world.converge_with_full_disks(&[2]);
    assert_eq!(nodes(&world), [1, 3, 5].into());

    set_replication_factor(&mut world, "log", 4);
    world.converge_with_full_disks(&[2]);
    assert_eq!(nodes(&world), [1, 2, 3, 5].into());
}

#[test]
fn a_leaving_node_keeps_a_replica_that_is_needed_for_writes() {
    let mut world = CatalogueHarness::of(3);
    world.converge();
    world.catalogue.apply(&Command::Leave { node: NodeId(3) }).unwrap();
    world.converge_with_full_disks(&[1]);
    assert_eq!(nodes_of(world.catalogue.placement(GroupId::LOG).unwrap()), [1, 2, 3].into());
    world.converge();
    world.assert_whole();
}

#[test]
fn a_node_leaves_and_a_topic_shrinks_whether_some_or_all_disks_are_full() {
    for full in [&[1, 2][..], &[1, 2, 3, 4, 5]] {
        let mut world = CatalogueHarness::of(5);
        set_replication_factor(&mut world, "log", 5);
        world.converge();
        world.catalogue.apply(&Command::Leave { node: NodeId(5) }).unwrap();
        set_replication_factor(&mut world, "log", 3);
        world.converge_with_full_disks(full);
        world.assert_whole();
        assert_eq!(world.catalogue.nodes[&NodeId(5)].state, NodeState::Removed);
    }
}

#[test]
fn replicas_are_on_different_racks_where_there_are_enough() {
    let mut world = CatalogueHarness::of(0);
    world.catalogue = Catalogue::default();
    let node = node_self(1, Some("a"));
    world.catalogue.apply(&Command::Found { cluster_id: "c1".into(), node }).unwrap();
    for (number, rack) in [(2, "a"), (3, "b"), (4, "b"), (5, "c"), (6, "c")] {
        world.join(number, Some(rack));
    }
    world.catalogue.apply(&create("orders", 24, 3)).unwrap();
    world.converge();
    for (_, name, _, placement) in world.catalogue.partitions() {
        let rack =
            |replica: &Replica| world.catalogue.nodes[&replica.id.node()].labels["rack"].clone();
        let racks: BTreeSet<_> = placement.replicas.iter().map(rack).collect();
        assert_eq!(racks.len(), 3, "{name} {placement:?}");
    }
    world.assert_balanced();
    world.catalogue.apply(&Command::Leave { node: NodeId(5) }).unwrap();
    world.converge();
    world.assert_whole();
    let on_six = world.loads()[&NodeId(6)].0;
    assert_eq!(on_six, 25, "the last node of its rack takes one of each partition");
}

#[test]
fn new_nodes_share_the_load_of_their_racks_while_another_rack_has_one_node() {
    let mut world = CatalogueHarness::of(1);
    world.join(2, Some("b"));
    world.join(3, Some("c"));
    world.catalogue.apply(&Command::Register(node_self(1, Some("a")))).unwrap();
    world.catalogue.apply(&create("orders", 11, 3)).unwrap();
    world.converge();
    world.join(4, Some("a"));
    world.join(5, Some("b"));
    world.converge();
    world.assert_whole();
    assert_eq!([1, 2, 3, 4, 5].map(|node| world.loads()[&NodeId(node)].0), [6, 6, 12, 6, 6]);
}

#[test]
fn a_leaving_node_hands_over_everything_and_is_taken_out() {
    let mut world = CatalogueHarness::of(4);
    world.catalogue.apply(&create("orders", 8, 3)).unwrap();
    world.converge();
    world.catalogue.apply(&Command::Leave { node: NodeId(1) }).unwrap();
    world.converge();
    world.assert_whole();
    assert_eq!(world.catalogue.nodes[&NodeId(1)].state, NodeState::Removed);
    assert!(!controller_group(&world.catalogue).iter().any(|r| r.node() == NodeId(1)));
}

#[test]
fn a_node_leaves_even_if_no_other_can_take_its_replicas() {
    let mut world = CatalogueHarness::of(3);
    world.converge();
    world.catalogue.apply(&Command::Leave { node: NodeId(1) }).unwrap();
    world.converge();
    assert_eq!(nodes_of(world.catalogue.placement(GroupId::LOG).unwrap()), [2, 3].into());
    assert_eq!(world.catalogue.nodes[&NodeId(1)].state, NodeState::Removed);
}

#[test]
fn a_dead_node_is_not_taken_out_because_it_is_silent() {
    let mut world = CatalogueHarness::of(3);
    world.catalogue.apply(&create("orders", 6, 3)).unwrap();
    world.converge();
    world.liveness.alive.remove(&NodeId(3));
    world.converge();
    world.assert_whole();
    let leads = world.loads()[&NodeId(3)].1;
    assert_eq!(leads, 0, "it is preferred nowhere while it is away");
    world.liveness.alive.insert(NodeId(3));
    world.converge();
    world.assert_balanced();
}

#[test]
fn a_short_silence_changes_nothing() {
    let mut world = CatalogueHarness::of(3);
    world.catalogue.apply(&create("orders", 6, 3)).unwrap();
    world.converge();
    world.liveness.alive.remove(&NodeId(3));
    world.liveness.doubtful.insert(NodeId(3));
    assert_eq!(world.converge(), 0, "it leads on, as far as is known");
    world.liveness.doubtful.clear();
    assert!(world.converge() > 0, "a long one does");
}

#[test]
fn a_replica_that_never_came_up_does_not_hold_up_a_leave() {
    let mut world = CatalogueHarness::of(2);
    let added = next_step(&world.catalogue, &world.liveness).unwrap();
    world.catalogue.apply(&added).unwrap();
    world.catalogue.apply(&Command::Leave { node: NodeId(2) }).unwrap();
    let placement = world.catalogue.placement(GroupId::LOG).unwrap();
    let joining = placement.replicas[1];
    assert_eq!(joining.state, ReplicaState::Joining);
    let drop = Command::DropReplica { group: GroupId::LOG.raw(), replica: joining.id };
    assert_eq!(next_step(&world.catalogue, &world.liveness), Some(drop));
}

#[test]
fn a_dead_node_is_given_up_only_where_each_of_its_groups_goes_on() {
    let mut world = CatalogueHarness::of(4);
    world.catalogue.apply(&create("orders", 4, 3)).unwrap();
    world.converge();
    world.liveness.alive.remove(&NodeId(4));
    world.liveness.given_up.insert(NodeId(4));
    world.converge();
    world.assert_whole();
    assert_eq!(world.catalogue.nodes[&NodeId(4)].state, NodeState::Removed);
    world.liveness.alive.remove(&NodeId(3));
    world.liveness.alive.remove(&NodeId(2));
    world.liveness.given_up.extend([NodeId(2), NodeId(3)]);
    assert_eq!(world.converge(), 0, "one of three is no majority");
    assert_eq!(world.catalogue.nodes[&NodeId(3)].state, NodeState::Active);
    let lost = lost_without(&world.catalogue, NodeId(3), &world.liveness.alive);
    assert_eq!(lost.len(), 6, "five partitions and the controller: {lost:?}");
}

#[test]
fn a_living_replica_stays_in_a_group_that_needs_it() {
    let mut world = CatalogueHarness::of(3);
    world.converge();
    world.catalogue.apply(&Command::Leave { node: NodeId(2) }).unwrap();
    world.liveness.alive.remove(&NodeId(3));
    world.converge();
    let placement = world.catalogue.placement(GroupId::LOG).unwrap();
    assert_eq!(nodes_of(placement), [1, 2, 3].into(), "1 alone is no majority of 1 and 3");
    world.liveness.alive.insert(NodeId(3));
    world.converge();
    assert_eq!(world.catalogue.nodes[&NodeId(2)].state, NodeState::Removed);
}

#[test]
fn a_smaller_replication_factor_takes_replicas_away_one_by_one() {
    let mut world = CatalogueHarness::of(5);
    world.catalogue.apply(&create("orders", 10, 5)).unwrap();
    world.converge();
    let settings = TopicSettings::default();
    let alter = Command::AlterTopic {
        name: topic("orders"),
        partitions: None,
        replication_factor: Some(1),
        settings,
    };
    world.catalogue.apply(&alter).unwrap();
    world.converge();
    world.assert_whole();
    world.assert_balanced();
}

#[test]
fn what_is_planned_ahead_is_taken_step_by_step() {
    let mut world = CatalogueHarness::of(3);
    world.catalogue.apply(&create("orders", 40, 1)).unwrap();
    let settings = TopicSettings::default();
    let name = topic("orders");
    let partitions = None;
    let replication_factor = Some(3);
    let alter = Command::AlterTopic { name, partitions, replication_factor, settings };
    world.catalogue.apply(&alter).unwrap();
    let steps = plan(&world.catalogue, &world.liveness, 1_000);
    assert_eq!(steps.len(), 64, "no more replicas are brought up at a time: {steps:?}");
    for step in &steps {
        world.catalogue.apply(step).unwrap();
    }
    world.converge();
    world.assert_whole();
}

#[derive(Debug, Clone)]
enum PlacementTestEvent {
    Join(Option<&'static str>),
    Die(u32),
    Return(u32),
    Leave(u32),
    GiveUp(u32),
    Create(u32, u32),
    Steps(usize),
}

fn events() -> impl Strategy<Value = Vec<PlacementTestEvent>> {
    let event = prop_oneof![
        3 => prop::sample::select(vec![None, Some("a"), Some("b"), Some("c")]).prop_map(PlacementTestEvent::Join),
        2 => (1..9u32).prop_map(PlacementTestEvent::Die),
        3 => (1..9u32).prop_map(PlacementTestEvent::Return),
        1 => (1..9u32).prop_map(PlacementTestEvent::Leave),
        1 => (1..9u32).prop_map(PlacementTestEvent::GiveUp),
        2 => (1..6u32, 1..5u32).prop_map(|(partitions, factor)| PlacementTestEvent::Create(partitions, factor)),
        3 => (0..20usize).prop_map(PlacementTestEvent::Steps),
    ];
    prop::collection::vec(event, 1..30)
}

fn happen(world: &mut CatalogueHarness, number: u32, event: PlacementTestEvent) {
    match event {
        PlacementTestEvent::Join(rack) => world.join(100 + number, rack),
        PlacementTestEvent::Die(node) => drop(world.liveness.alive.remove(&NodeId(node))),
        PlacementTestEvent::Return(node) => {
            let state = world.catalogue.nodes.get(&NodeId(node)).map(|node| node.state);
            if state.is_some_and(|state| state != NodeState::Removed) {
                world.liveness.alive.insert(NodeId(node));
            }
        }
        // Ignore the result, because the catalogue rightly rejects `Leave` for the last active node.
        PlacementTestEvent::Leave(node) => {
            drop(world.catalogue.apply(&Command::Leave { node: NodeId(node) }))
        }
        PlacementTestEvent::GiveUp(node) => drop(world.liveness.given_up.insert(NodeId(node))),
        PlacementTestEvent::Create(partitions, factor) => {
            let absent: Vec<_> = world.catalogue.nodes.keys().copied().collect();
            let absent: Vec<_> =
                absent.into_iter().filter(|id| !world.liveness.alive.contains(id)).collect();
            let command = create(&format!("t{number}"), partitions, factor);
            world.catalogue.apply_avoiding(&command, &absent).unwrap();
        }
        PlacementTestEvent::Steps(steps) => {
            for step in plan(&world.catalogue, &world.liveness, steps) {
                world.catalogue.apply(&step).unwrap();
            }
            world.groups_follow();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn whatever_happens_groups_keep_their_majorities_and_everything_is_whole_in_the_end(
        events in events(),
    ) {
        let mut world = CatalogueHarness::of(2);
        world.converge();
        for (number, event) in (0..).zip(events) {
            happen(&mut world, number, event);
            prop_assert_eq!(world.catalogue.fault(), None);
            world.groups_begin();
            let able = world.able_groups();
            let mut still = world.clone();
            still.converge();
            let after = still.able_groups();
            prop_assert!(able.iter().all(|group| after.contains(group)));
        }
        let back = world.catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        world.liveness.alive = back.map(|(id, _)| *id).collect();
        world.converge();
        world.assert_whole();
        prop_assert_eq!(world.converge(), 0);
    }
}
