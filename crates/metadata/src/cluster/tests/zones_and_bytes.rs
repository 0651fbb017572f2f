//! Tests of placement by the nodes' reports: damage, zones and disk space.

use super::reporting_cluster::{Failure, MIB, ReportingCluster};
use super::*;
use std::time::Duration;

const DISK: u64 = 1024 * MIB;

fn hosts(cluster: &ReportingCluster, name: &str) -> Vec<BTreeSet<u32>> {
    let nodes =
        |placement: &Placement| placement.replicas.iter().map(|it| it.id.node().0).collect();
    cluster.catalogue.topics[name].partitions.iter().map(nodes).collect()
}

fn count_on(cluster: &ReportingCluster, name: &str, node: u32) -> usize {
    hosts(cluster, name).iter().filter(|nodes| nodes.contains(&node)).count()
}

fn damage(cluster: &mut ReportingCluster, node: u32) {
    let replica = cluster.catalogue.topics["log"].partitions[0].on(NodeId(node)).unwrap().id;
    cluster.damaged.insert(replica);
}

#[test]
fn a_lower_replication_factor_keeps_the_intact_replica() {
    for intact in 1..=3 {
        let mut cluster = ReportingCluster::of("---", DISK);
        (1..=3).filter(|node| *node != intact).for_each(|node| damage(&mut cluster, node));
        cluster.set_factor("log", 1);
        cluster.settle();
        assert_eq!(hosts(&cluster, "log"), [[intact].into()]);
    }
}

#[test]
fn nothing_is_dropped_while_all_replicas_are_damaged() {
    let mut cluster = ReportingCluster::of("---", DISK);
    (1..=3).for_each(|node| damage(&mut cluster, node));
    cluster.set_factor("log", 1);
    assert_eq!(cluster.settle(), []);
    let blocked = cluster.inputs().blocked_partitions(&cluster.catalogue);
    assert!(blocked[0].1.contains("intact"), "{blocked:?}");
}

#[test]
fn a_dead_node_with_the_only_intact_copy_is_not_given_up() {
    let mut cluster = ReportingCluster::of("---", DISK);
    (1..=2).for_each(|node| damage(&mut cluster, node));
    cluster.failures.insert(NodeId(3), Failure::Down);
    let inputs = PlannerInputs { given_up: [NodeId(3)].into(), ..cluster.inputs() };
    assert_eq!(inputs.plan(&cluster.catalogue, &ClusterBalancingMode::All.into(), 9), []);
}

#[test]
fn a_drop_is_revised_when_another_node_turns_out_to_be_dead() {
    let mut cluster = ReportingCluster::of("---", DISK);
    cluster.set_factor("log", 2);
    let steps = cluster.step(ClusterBalancingMode::Nothing, 1);
    assert!(matches!(steps[0], Command::DropReplica { replica, .. } if replica.node().0 == 3));
    let again = Command::AddReplica { group: GroupId::LOG.raw(), node: NodeId(3) };
    let mut replayed = cluster.catalogue.clone();
    replayed.protocol = 16;
    assert!(replayed.apply(&again).is_err(), "a stored rejection stays one");
    cluster.failures.insert(NodeId(2), Failure::Down);
    cluster.settle();
    assert_eq!(hosts(&cluster, "log"), [BTreeSet::from([1, 3])]);
}

#[test]
fn no_zone_holds_half_of_the_controllers_voters_if_that_is_possible() {
    for (zones, expected) in [
        ("----", &[1, 2, 3, 4][..]),
        ("aabb", &[1, 2, 3, 4]),
        ("abca", &[1, 2, 3]),
        ("abcd", &[1, 2, 3, 4]),
        ("abcab", &[1, 2, 3, 4, 5]),
        ("aaabc", &[1, 4, 5]),
        ("abcabc", &[1, 2, 3, 4, 5, 6]),
        ("aaabbc", &[1, 2, 4, 5, 6]),
        ("aaaabbbbc", &[1, 2, 3, 5, 6, 7, 9]),
    ] {
        let catalogue = ReportingCluster::of(zones, DISK).catalogue;
        let voters: Vec<_> = controller_group(&catalogue).iter().map(|it| it.node().0).collect();
        assert_eq!(voters, expected, "{zones}");
        assert_eq!(controller_members(&catalogue).len(), zones.len());
    }
}

#[test]
fn the_controller_gives_up_no_voter_while_another_is_down() {
    let mut cluster = ReportingCluster::of("aaabc", DISK);
    cluster.catalogue.controller.voters = controller_members(&cluster.catalogue);
    let voters = |it: &ReportingCluster| {
        planner::ControllerTargets::now(&it.catalogue, &it.inputs().snapshot).voters.len()
    };
    assert_eq!(voters(&cluster), 3);
    cluster.failures.insert(NodeId(5), Failure::Down);
    assert_eq!(voters(&cluster), 5);
}

#[test]
fn a_fourth_node_does_not_give_one_zone_half_of_the_schemas_replicas() {
    let mut cluster = ReportingCluster::of("abca", DISK);
    let settings = TopicSettings([(INTERNAL.into(), "schemas".into())].into());
    cluster.apply(&Command::CreateTopic {
        name: topic("schemas"),
        partitions: 1,
        replication_factor: 7,
        settings,
    });
    cluster.settle();
    let nodes = &hosts(&cluster, "schemas")[0];
    assert!(nodes.len() == 3 && nodes.is_superset(&[2, 3].into()), "{nodes:?}");
}

#[test]
fn a_zone_that_is_down_moves_nothing_and_gets_its_share_of_new_topics_when_it_returns() {
    let mut cluster = ReportingCluster::of("abcab", DISK);
    cluster.create("old", 3, &[MIB; 7]);
    cluster.settle();
    cluster.failures.insert(NodeId(3), Failure::Down);
    assert!(cluster.settle().iter().all(|step| matches!(step, Command::PreferLeader { .. })));
    cluster.create("new", 3, &[MIB; 12]);
    assert_eq!(count_on(&cluster, "new", 3), 0);
    cluster.failures.clear();
    cluster.settle_with(ClusterBalancingMode::Nothing);
    assert_eq!(count_on(&cluster, "new", 3), 12);
}

#[test]
fn doubling_a_cluster_moves_half_of_the_bytes_and_half_of_each_topic() {
    for capacity in [256 * MIB, 1 << 40, u64::MAX] {
        let mut cluster = ReportingCluster::of("abc", capacity);
        cluster.create("orders", 3, &[28 * MIB; 6]);
        cluster.create("small", 3, &[0; 12]);
        cluster.create("other", 3, &[0; 12]);
        for zone in "abc".chars() {
            cluster.join(zone, capacity);
        }
        cluster.settle();
        for node in 1..=6 {
            assert_eq!(
                ["orders", "small", "other"].map(|name| count_on(&cluster, name, node)),
                [3, 6, 6]
            );
        }
    }
}

#[test]
fn unequal_disks_of_a_zone_end_within_ten_points_of_each_other() {
    let mut cluster = ReportingCluster::of("abc", 4 * DISK);
    let sizes: Vec<_> = (0..80).map(|number| number * MIB).collect();
    cluster.create("orders", 3, &sizes);
    let nodes = [NodeId(1), cluster.join('a', DISK / 2), cluster.join('a', DISK)];
    cluster.settle();
    let fills = nodes.map(|node| cluster.fill(node));
    println!("fills: {fills:.3?}");
    assert!(fills.iter().all(|one| fills.iter().all(|other| one - other < 0.1)), "{fills:?}");
}

#[test]
fn a_leaving_node_waits_for_a_disk_with_room() {
    let mut cluster = ReportingCluster::of("abc", DISK);
    cluster.create("orders", 3, &[40 * MIB; 6]);
    let small = cluster.join('a', 60 * MIB);
    cluster.apply(&Command::Leave { node: NodeId(1) });
    cluster.settle();
    assert_eq!([1, small.0].map(|node| count_on(&cluster, "orders", node)), [5, 1]);
    assert_eq!(cluster.inputs().blocked_partitions(&cluster.catalogue).len(), 5);
    cluster.join('a', DISK);
    cluster.settle();
    assert_eq!(cluster.catalogue.nodes[&NodeId(1)].state, NodeState::Removed);
}

#[test]
fn a_copy_to_a_node_that_fails_goes_to_another_node() {
    for failure in [Failure::Down, Failure::Full, Failure::Stalled, Failure::Quarantined] {
        let mut cluster = ReportingCluster::of("-----", DISK);
        cluster.set_factor("log", 4);
        cluster.step(ClusterBalancingMode::Nothing, 1);
        assert_eq!(hosts(&cluster, "log"), [[1, 2, 3, 4].into()]);
        cluster.failures.insert(NodeId(4), failure);
        cluster.settle();
        assert_eq!(hosts(&cluster, "log"), [[1, 2, 3, 5].into()]);
    }
}

#[test]
fn a_move_whose_new_replica_is_quarantined_is_cancelled() {
    let mut cluster = ReportingCluster::of("aab", DISK);
    let target = cluster.join('c', DISK);
    cluster.step(ClusterBalancingMode::Nothing, 1);
    assert_eq!(hosts(&cluster, "log"), [[1, 2, 3, 4].into()]);
    cluster.failures.insert(target, Failure::Quarantined);
    let steps = cluster.step(ClusterBalancingMode::Nothing, 1);
    assert!(
        matches!(steps[..], [Command::DropReplica { replica, .. }] if replica.node() == target)
    );
    assert_eq!(cluster.settle_with(ClusterBalancingMode::Nothing), []);
    assert_eq!(hosts(&cluster, "log"), [[1, 2, 3].into()]);
}

#[test]
fn a_new_topic_uses_a_full_or_unknown_node_only_if_it_needs_it() {
    for failure in [Failure::Full, Failure::Unreported] {
        let mut cluster = ReportingCluster::of("----", DISK);
        cluster.failures.insert(NodeId(4), failure);
        cluster.create("three", 3, &[0; 8]);
        cluster.create("four", 4, &[0; 8]);
        assert_eq!(["three", "four"].map(|name| count_on(&cluster, name, 4)), [0, 8]);
    }
}

#[test]
fn a_new_topic_avoids_a_nearly_full_disk_unless_that_costs_a_zone() {
    let mut cluster = ReportingCluster::of("abc", DISK);
    cluster.create("old", 3, &[1000 * MIB]);
    cluster.join('a', DISK);
    cluster.create("new", 3, &[0; 8]);
    assert_eq!([1, 2, 3, 4].map(|node| count_on(&cluster, "new", node)), [0, 8, 8, 8]);
}

#[test]
fn a_cluster_that_was_placed_by_counts_and_is_even_moves_nothing() {
    for zones in ["---", "-----", "abc", "abca", "abcabc"] {
        let mut cluster = ReportingCluster::of(zones, 100 * DISK);
        let sizes: Vec<_> = (0..60).map(|number| (500 + number % 7) * MIB).collect();
        cluster.create("orders", 3, &sizes);
        cluster.create("small", 3, &[0; 29]);
        cluster.settle_with(ClusterBalancingMode::Leaders);
        let mut balancer = Balancer::default();
        for now in [Duration::ZERO, 2 * BALANCE_AFTER] {
            let mode = balancer.update(&cluster.catalogue, &cluster.inputs(), now);
            assert_eq!(cluster.settle_with(mode), [], "{zones}");
        }
    }
}

#[test]
fn a_learner_stands_in_for_a_voter_of_its_zone_that_is_down() {
    for (down, expected) in [(1, [4, 2, 3]), (2, [1, 2, 3])] {
        let mut cluster = ReportingCluster::of("abca", DISK);
        cluster.failures.insert(NodeId(down), Failure::Down);
        let targets =
            planner::ControllerTargets::now(&cluster.catalogue, &cluster.inputs().snapshot);
        assert_eq!(targets.voters, expected.map(|node| ReplicaId::new(NodeId(node), 1)));
    }
}

#[test]
fn a_leaving_node_keeps_its_replica_while_the_successor_is_down() {
    for steps_before_failure in [0, 1] {
        let mut cluster = ReportingCluster::of("abca", DISK);
        cluster.apply(&Command::Leave { node: NodeId(1) });
        cluster.step(ClusterBalancingMode::Nothing, steps_before_failure);
        cluster.failures.insert(NodeId(4), Failure::Down);
        assert!(!cluster.settle().iter().any(|step| matches!(step, Command::DropReplica { .. })));
        assert_eq!(cluster.inputs().blocked_partitions(&cluster.catalogue).len(), 1);
        cluster.join('a', DISK);
        cluster.settle();
        assert_eq!(hosts(&cluster, "log"), [[2, 3, 5].into()]);
    }
}

#[test]
fn a_node_gets_only_the_queue_shards_that_fit_into_its_memory() {
    let mut cluster = ReportingCluster::of("-", DISK);
    cluster.apply(&Command::CreateTopic {
        name: topic("jobs"),
        partitions: 4,
        replication_factor: 3,
        settings: TopicSettings([(INTERNAL.to_owned(), QUEUE_SERVICE.to_owned())].into()),
    });
    let equal = cluster.join('-', DISK);
    let small = cluster.join('-', DISK);
    cluster.queue_pool_bytes =
        [(NodeId(1), 100 * MIB), (equal, 100 * MIB), (small, 30 * MIB)].into();
    cluster.state_bytes = 26 * MIB;

    cluster.is_loading_state = true;
    let steps = cluster.inputs().plan(&cluster.catalogue, &ClusterBalancingMode::All.into(), 64);
    let copies_to = |target: NodeId| {
        let of_queue = steps.iter().filter(|step| step.group() != Some(GroupId::LOG));
        of_queue
            .filter(|step| matches!(step, Command::AddReplica { node, .. } if *node == target))
            .count()
    };
    assert_eq!([equal, small].map(copies_to), [4, 0]);

    cluster.is_loading_state = false;
    cluster.settle();
    assert_eq!([equal, small].map(|node| count_on(&cluster, "jobs", node.0)), [4, 1]);
    let blocked = cluster.inputs().blocked_partitions(&cluster.catalogue);
    assert!(blocked[0].1.contains("node.memory_bytes"), "{blocked:?}");

    cluster.state_bytes = MIB;
    cluster.settle();
    assert_eq!(count_on(&cluster, "jobs", small.0), 4);
}
