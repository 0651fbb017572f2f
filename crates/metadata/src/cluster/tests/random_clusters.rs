//! Runs the planner on random clusters, with failures and operators' requests between its steps.

use super::reporting_cluster::{Failure, MIB, ReportingCluster};
use super::*;
use crate::cluster::overrides::PlacementChange;
use duramen_model::{Chance, Clock, SystemClock};

fn pick<T: Clone>(chance: &mut Chance, items: impl IntoIterator<Item = T>) -> T {
    let items: Vec<T> = items.into_iter().collect();
    items[chance.below(items.len() as u64) as usize].clone()
}

fn join(cluster: &mut ReportingCluster, chance: &mut Chance, zones: &str) {
    cluster.join(pick(chance, zones.chars()), (256 * MIB) << chance.below(7));
}

fn create_topic(cluster: &mut ReportingCluster, chance: &mut Chance) {
    let bytes_max = pick(chance, [1, MIB, 30 * MIB, 300 * MIB]);
    let sizes: Vec<_> = (0..=chance.below(12)).map(|_| chance.below(bytes_max)).collect();
    let name = format!("t{}", cluster.catalogue.last_topic);
    cluster.create(&name, pick(chance, [1, 2, 3, 3, 3, 4, 5, 7]), &sizes);
}

fn cause_event(cluster: &mut ReportingCluster, chance: &mut Chance, zones: &str) {
    let active: Vec<_> = cluster.catalogue.active_nodes().map(|(id, _)| id).collect();
    let node = pick(chance, active.clone());
    match chance.below(12) {
        0..=2 => {
            let kinds = [Failure::Down, Failure::Stalled, Failure::Full, Failure::Unreported];
            cluster.failures.insert(node, pick(chance, kinds));
        }
        3 => {
            let zone = active.iter().filter(|other| cluster.zone(**other) == cluster.zone(node));
            cluster.failures = zone.map(|node| (*node, Failure::Down)).collect();
        }
        4 => cluster.failures.retain(|_, _| chance.coin()),
        5 => {
            let hosted = cluster.catalogue.hosted_by(node).map(|hosted| hosted.replica.id);
            cluster.damaged.extend(hosted.filter(|_| chance.coin()));
        }
        6 | 7 => {
            let name = pick(chance, cluster.catalogue.topics.keys().cloned());
            cluster.set_factor(name.as_str(), pick(chance, 1..=5));
        }
        8 if active.len() > 1 => cluster.apply(&Command::Leave { node }),
        9 if cluster.catalogue.nodes.len() < CLUSTER_NODES_MAX => join(cluster, chance, zones),
        10 => create_topic(cluster, chance),
        _ => {}
    }
}

/// Makes an operator's request, which the catalogue may reject.
fn override_planner(cluster: &mut ReportingCluster, chance: &mut Chance) {
    let active: Vec<_> = cluster.catalogue.active_nodes().map(|(id, _)| id).collect();
    let node = pick(chance, cluster.catalogue.nodes.keys().copied());
    // Few partitions, so that requests interrupt each other.
    let group = pick(chance, cluster.catalogue.partitions().take(5).map(|(it, ..)| it.raw()));
    let change = match chance.below(12) {
        0..=4 => {
            let target = (0..=chance.below(4)).map(|_| pick(chance, active.clone())).collect();
            PlacementChange::Move { group, target }
        }
        5 | 6 => PlacementChange::CancelMove { group },
        7 => PlacementChange::Release { group },
        8 => PlacementChange::CancelLeave { node },
        9 => return cluster.start_maintenance(pick(chance, active)),
        _ => PlacementChange::EndMaintenance { node },
    };
    cluster.request(change);
}

/// Ends all maintenance, asserts that each move reaches its target unless a disk is too small, and releases the pins.
fn finish_overrides(cluster: &mut ReportingCluster) {
    for node in cluster.catalogue.overrides.maintenance().clone().into_keys() {
        cluster.request(PlacementChange::EndMaintenance { node });
    }
    cluster.settle();
    let blocked = BTreeMap::from_iter(cluster.inputs().blocked_partitions(&cluster.catalogue));
    let catalogue = cluster.catalogue.clone();
    for (group, .., placement) in catalogue.partitions() {
        let Some(pin) = cluster.catalogue.overrides.pin(group) else { continue };
        let has_arrived = !pin.is_moving() && pin.missing_nodes(&catalogue, placement).count() == 0;
        let lacks_room = blocked.get(&group).is_some_and(|reason| reason.contains("room"));
        assert!(has_arrived || lacks_room, "{pin:?}: {placement:?}");
        cluster.request(PlacementChange::Release { group: group.raw() });
    }
}

/// Returns the number of replicas in each zone, largest first. A smaller list survives the loss of more zones.
fn zone_counts(cluster: &ReportingCluster, nodes: impl Iterator<Item = NodeId>) -> Vec<usize> {
    let mut counts = BTreeMap::<String, usize>::new();
    for node in nodes {
        *counts.entry(cluster.zone(node)).or_default() += 1;
    }
    let mut counts: Vec<_> = counts.into_values().collect();
    counts.sort_unstable_by(|one, other| other.cmp(one));
    counts
}

/// Asserts that no replica is moving or missing, and that no move would improve a partition's zones, as far as the
/// replicas fit into nine tenths of a disk.
fn assert_nothing_is_left_to_do(cluster: &ReportingCluster) {
    let active = cluster.catalogue.active_nodes().map(|(id, _)| (id, cluster.used_bytes(id)));
    let active: BTreeMap<_, _> = active.collect();
    for (group, _, topic, placement) in cluster.catalogue.partitions() {
        let hosts: Vec<_> = placement.replicas.iter().map(|it| it.id.node()).collect();
        let staying = hosts.iter().filter(|node| active.contains_key(node)).count();
        let goal = active.len().min(topic.replication_factor as usize);
        // While another replica fits nowhere, a learner gets no vote that would give its zone half of them.
        let voters = || placement.voters().map(ReplicaId::node);
        let must_wait = |it: &Replica| {
            it.state == ReplicaState::Joining
                && staying < goal
                && 2 * zone_counts(cluster, voters().chain([it.id.node()]))[0]
                    == voters().count() + 1
        };
        assert!(
            placement.replicas.iter().all(|it| it.state == ReplicaState::Member || must_wait(it)),
            "{placement:?}"
        );
        assert!(staying < goal || hosts.len() == goal, "{group} has a surplus: {placement:?}");
        let now = zone_counts(cluster, hosts.iter().copied());
        for (target, used_bytes) in active.iter().filter(|(node, _)| !hosts.contains(node)) {
            if used_bytes + cluster.size(group) > cluster.capacities[target] / 10 * 9 {
                continue;
            }
            assert_eq!(staying, goal, "{group} lacks a replica that fits on {target}");
            for source in &hosts {
                let moved = hosts.iter().map(|node| if node == source { *target } else { *node });
                assert!(zone_counts(cluster, moved) >= now, "{group} should move to {target}");
            }
        }
    }
}

/// `DURAMEN_PLANNER_SEEDS` sets the number of seeds.
#[test]
fn every_step_is_safe_and_moves_end_with_the_best_zones() {
    let seeds = std::env::var("DURAMEN_PLANNER_SEEDS").map_or(32, |it| it.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let chance = &mut Chance::new(seed);
        // Every other cluster is small, because failures hit a larger share of its partitions.
        let nodes_max = if seed % 2 == 0 { CLUSTER_NODES_MAX as u64 } else { 8 };
        let nodes = nodes_max - seed / 2 * 5 % nodes_max;
        let zones = pick(chance, ["-", "ab", "abc", "aaabc", "abcde"]);
        let mut cluster = ReportingCluster::default();
        for _ in 0..nodes {
            join(&mut cluster, chance, zones);
        }
        create_topic(&mut cluster, chance);
        for _ in 0..40 {
            cause_event(&mut cluster, chance, zones);
            if seed % 4 >= 2 {
                override_planner(&mut cluster, chance);
            }
            cluster.groups_follow(|| chance.coin());
            cluster.step(ClusterBalancingMode::All, chance.below(8) as usize);
        }
        // Moving must end even if the failures last.
        cluster.settle();
        cluster.failures.clear();
        cluster.settle();
        cluster.damaged.clear();
        finish_overrides(&mut cluster);
        cluster.settle();
        assert_eq!(cluster.catalogue.fault(), None);
        assert_nothing_is_left_to_do(&cluster);
    }
}

#[test]
#[ignore = "a measurement, which `.ci/check planner` runs"]
fn time_of_a_step_on_64_nodes() {
    for partitions in [1_000, 10_000] {
        let chance = &mut Chance::new(1);
        let mut cluster = ReportingCluster::of(&"abc".repeat(21), 1 << 40);
        for number in 0..partitions / 100 {
            // The topic `log` has a partition too.
            let count = if number == 0 { 99 } else { 100 };
            let sizes: Vec<_> = (0..count).map(|_| chance.below(1024 * MIB)).collect();
            cluster.create(&format!("t{number}"), 3, &sizes);
        }
        cluster.settle_with(ClusterBalancingMode::Leaders);
        cluster.join('a', 1 << 40);
        let inputs = cluster.inputs();
        for (mode, expected) in [(ClusterBalancingMode::Nothing, 0), (ClusterBalancingMode::All, 1)]
        {
            let times = [(); 5].map(|()| {
                let clock = SystemClock::new();
                let began = clock.monotonic();
                assert_eq!(inputs.plan(&cluster.catalogue, &mode.into(), 1).len(), expected);
                clock.monotonic() - began
            });
            println!("{partitions} partitions, balancing {mode:?}: {times:.1?}");
        }
    }
}
