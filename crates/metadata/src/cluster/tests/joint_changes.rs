//! Tests that a partition can lose any zone at every step between two placements that can.

use super::reporting_cluster::{Failure, MIB, ReportingCluster};
use super::*;
use crate::cluster::overrides::PlacementChange;
use crate::cluster::zone_tolerance::VoterChange;

const DISK: u64 = 1024 * MIB;
const REPAIRS: ClusterBalancingMode = ClusterBalancingMode::Nothing;

fn nodes_in(cluster: &ReportingCluster, state: ReplicaState) -> Vec<u32> {
    let nodes = cluster.catalogue.placement(GroupId::LOG).unwrap().nodes_in(state);
    let mut nodes: Vec<_> = nodes.map(|node| node.0).collect();
    nodes.sort_unstable();
    nodes
}

fn assert_rests_on(cluster: &ReportingCluster, nodes: &[u32]) {
    assert_eq!(nodes_in(cluster, ReplicaState::Member), nodes);
    assert_eq!(cluster.catalogue.placement(GroupId::LOG).unwrap().replicas.len(), nodes.len());
}

fn start_move(cluster: &mut ReportingCluster, nodes: &[u32]) {
    let target = nodes.iter().copied().map(NodeId).collect();
    assert_eq!(cluster.request(PlacementChange::Move { group: GroupId::LOG.raw(), target }), None);
}

/// Lets the Raft groups follow each smallest batch of steps, and asserts that no zone ever has half of the voters.
fn settle_in_zones(cluster: &mut ReportingCluster) {
    for _ in 0..1_000 {
        let steps = cluster.step(ClusterBalancingMode::All, 1);
        if !cluster.groups_follow(|| true) && steps.is_empty() {
            return;
        }
        for (.., placement) in cluster.catalogue.partitions() {
            let zones: String = placement.voters().map(|id| cluster.zone(id.node())).collect();
            let is_minority = |zone: char| 2 * zones.matches(zone).count() < zones.len();
            assert!(zones.chars().all(is_minority), "after {steps:?}: {placement:?}");
        }
    }
    panic!("there is no end");
}

/// Returns a cluster whose planner has dropped the replica on node 1, while that on node 4 is still a learner.
fn about_to_replace() -> ReportingCluster {
    let mut cluster = ReportingCluster::of("abca", DISK);
    start_move(&mut cluster, &[2, 3, 4]);
    cluster.step(REPAIRS, 9);
    assert_eq!(nodes_in(&cluster, ReplicaState::Member), [1, 2, 3], "the copy has not ended");
    cluster.groups_follow(|| true);
    cluster.step(REPAIRS, 9);
    assert_eq!(nodes_in(&cluster, ReplicaState::Leaving), [1]);
    assert_eq!(nodes_in(&cluster, ReplicaState::Joining), [4]);
    cluster
}

#[test]
fn no_move_gives_a_zone_half_of_the_voters() {
    let placements: [&[u32]; 7] = [
        &[1, 2, 3],
        &[2, 3, 4],
        &[3, 4, 5],
        &[4, 5, 6],
        &[1, 2, 3, 4, 5],
        &[2, 3, 4, 5, 6],
        &[1, 2, 3, 4, 5, 6],
    ];
    let mut cluster = ReportingCluster::of("abcabc", DISK);
    for source in placements {
        for nodes in placements.into_iter().flat_map(|target| [source, target]) {
            start_move(&mut cluster, nodes);
            settle_in_zones(&mut cluster);
            assert_rests_on(&cluster, nodes);
        }
    }
}

#[test]
fn no_change_of_the_replication_factor_gives_a_zone_half_of_the_voters() {
    let mut cluster = ReportingCluster::of("abcabca", DISK);
    for factor in [5, 3, 7, 5, 6, 3] {
        cluster.set_factor("log", factor);
        settle_in_zones(&mut cluster);
        assert_eq!(nodes_in(&cluster, ReplicaState::Member).len(), factor as usize);
    }
}

#[test]
fn neither_balancing_nor_leaving_gives_a_zone_half_of_the_voters() {
    let mut cluster = ReportingCluster::of("abc", DISK);
    cluster.create("orders", 3, &[0; 5]);
    let added = cluster.join('a', DISK);
    settle_in_zones(&mut cluster);
    assert_eq!(cluster.catalogue.hosted_by(added).count(), 3);
    cluster.apply(&Command::Leave { node: NodeId(1) });
    settle_in_zones(&mut cluster);
    assert_eq!(cluster.catalogue.node_state(NodeId(1)), NodeState::Removed);
}

#[test]
fn a_placement_that_cannot_lose_a_zone_is_still_reached() {
    let mut cluster = ReportingCluster::of("abcaaa", DISK);
    cluster.set_factor("log", 4);
    cluster.settle();
    assert_rests_on(&cluster, &[1, 2, 3, 4]);
    for leader in 1..=3 {
        let mut cluster = ReportingCluster::of("abcaaa", DISK);
        let replica =
            cluster.catalogue.placement(GroupId::LOG).unwrap().on(NodeId(leader)).unwrap().id;
        cluster.apply(&Command::PreferLeader { group: GroupId::LOG.raw(), replica });
        (1..=3).for_each(|node| cluster.apply(&Command::Leave { node: NodeId(node) }));
        cluster.settle();
        assert_rests_on(&cluster, &[4, 5, 6]);
    }
}

#[test]
fn a_finished_copy_gets_no_vote_while_another_target_is_down() {
    let mut cluster = ReportingCluster::of("abcabc", DISK);
    cluster.failures.insert(NodeId(5), Failure::Down);
    start_move(&mut cluster, &[3, 4, 5]);
    settle_in_zones(&mut cluster);
    assert_eq!(nodes_in(&cluster, ReplicaState::Joining), [4]);
    cluster.failures.clear();
    settle_in_zones(&mut cluster);
    assert_rests_on(&cluster, &[3, 4, 5]);
}

#[test]
fn waiting_learners_do_not_count_as_copies() {
    let mut cluster = ReportingCluster::of("abc", DISK);
    cluster.create("many", 5, &[0; 70]);
    let first = cluster.join('a', DISK);
    let second = cluster.join('b', DISK);
    cluster.failures.insert(second, Failure::Down);
    cluster.settle_with(REPAIRS);
    assert_eq!(cluster.catalogue.hosted_by(first).count(), 70);
}

#[test]
fn a_dropped_replica_stays_if_its_move_is_cancelled_before_the_joint_change() {
    let mut cluster = about_to_replace();
    cluster.request(PlacementChange::CancelMove { group: GroupId::LOG.raw() });
    let last_incarnation = cluster.catalogue.last_incarnation;
    cluster.settle();
    assert_rests_on(&cluster, &[1, 2, 3]);
    assert_eq!(cluster.catalogue.last_incarnation, last_incarnation, "nothing is copied back");
}

#[test]
fn a_dropped_replica_stays_if_its_replacement_dies_before_the_joint_change() {
    let mut cluster = about_to_replace();
    cluster.request(PlacementChange::Release { group: GroupId::LOG.raw() });
    cluster.failures.insert(NodeId(4), Failure::Down);
    cluster.settle();
    assert_rests_on(&cluster, &[1, 2, 3]);
}

#[test]
fn a_dropped_replica_stays_if_its_replacement_leaves_before_the_joint_change() {
    let mut cluster = about_to_replace();
    cluster.request(PlacementChange::Release { group: GroupId::LOG.raw() });
    cluster.apply(&Command::Leave { node: NodeId(4) });
    cluster.step(REPAIRS, 9);
    assert_eq!(nodes_in(&cluster, ReplicaState::Member), [1, 2, 3]);
}

#[test]
fn a_dropped_replica_outside_the_pin_stays_until_the_failed_target_is_back() {
    for failure in [Failure::Down, Failure::Full] {
        let mut cluster = about_to_replace();
        cluster.failures.insert(NodeId(4), failure);
        cluster.settle();
        assert_rests_on(&cluster, &[1, 2, 3]);
        cluster.failures.clear();
        settle_in_zones(&mut cluster);
        assert_rests_on(&cluster, &[2, 3, 4]);
    }
}

#[test]
fn a_dropped_replica_outside_the_pin_stays_if_the_target_leaves() {
    let mut cluster = about_to_replace();
    cluster.apply(&Command::Leave { node: NodeId(4) });
    cluster.step(REPAIRS, 9);
    assert_eq!(nodes_in(&cluster, ReplicaState::Member), [1, 2, 3]);
}

#[test]
fn a_leaving_node_keeps_its_vote_while_its_dead_replacement_is_substituted() {
    let mut cluster = ReportingCluster::of("abcaa", DISK);
    cluster.apply(&Command::Leave { node: NodeId(1) });
    cluster.step(REPAIRS, 9);
    cluster.groups_follow(|| true);
    cluster.step(REPAIRS, 9);
    assert_eq!(nodes_in(&cluster, ReplicaState::Leaving), [1]);
    assert_eq!(nodes_in(&cluster, ReplicaState::Joining), [4]);
    cluster.failures.insert(NodeId(4), Failure::Down);
    settle_in_zones(&mut cluster);
    assert_rests_on(&cluster, &[2, 3, 5]);
}

#[test]
fn a_move_within_a_zone_does_not_replace_a_failed_replica_in_another() {
    for failure in [Failure::Down, Failure::Stalled, Failure::Full] {
        let mut cluster = ReportingCluster::of("abc", DISK);
        cluster.create("orders", 3, &[0]);
        cluster.settle();
        let node = cluster.join('a', DISK);
        cluster.apply(&Command::AddReplica { group: GroupId::LOG.raw(), node });
        cluster.failures.insert(NodeId(2), failure);
        settle_in_zones(&mut cluster);
        assert_rests_on(&cluster, &[2, 3, 4]);
    }
}

#[test]
fn a_replacement_ends_although_a_voter_dies_before_the_joint_change() {
    for node in 1..=3 {
        let mut cluster = about_to_replace();
        cluster.failures.insert(NodeId(node), Failure::Down);
        cluster.waiting.clear(); // a new leader has not reported its learner yet
        cluster.step(REPAIRS, 9);
        assert_eq!(nodes_in(&cluster, ReplicaState::Leaving), [1]);
        settle_in_zones(&mut cluster);
        assert_rests_on(&cluster, &[2, 3, 4]);
    }
}

#[test]
fn a_fourth_voter_waits_but_not_after_a_loss() {
    let mut cluster = ReportingCluster::of("abca", DISK);
    let wanted = [1, 2, 3, 4].map(|node| ReplicaId::new(NodeId(node), 1));
    let before: BTreeSet<_> = wanted[..3].iter().copied().collect();
    let after = BTreeSet::from(wanted);
    let waits = |cluster: &ReportingCluster, group| {
        let change = VoterChange { group, before: &before, after: &after, wanted: &wanted };
        change.must_wait(&cluster.catalogue, &cluster.catalogue.overrides)
    };
    assert!(waits(&cluster, GroupId::LOG) && waits(&cluster, GroupId::CONTROLLER));
    cluster.apply(&Command::Remove { node: NodeId(2) });
    assert!(!waits(&cluster, GroupId::LOG));
}

#[test]
fn a_dropped_replica_counts_for_health_only_while_it_works_and_awaits_its_replacement() {
    let count = |cluster: &ReportingCluster| {
        let catalogue = &cluster.catalogue;
        let placement = catalogue.placement(GroupId::LOG).unwrap();
        cluster.inputs().snapshot.count_awaiting_replacement(catalogue, GroupId::LOG, placement)
    };
    let mut cluster = about_to_replace();
    assert_eq!(count(&cluster), 1);
    cluster.failures.insert(NodeId(1), Failure::Down);
    assert_eq!(count(&cluster), 0);
    cluster.failures.clear();
    cluster.apply(&Command::Leave { node: NodeId(1) });
    assert_eq!(count(&cluster), 0);

    let mut cluster = ReportingCluster::of("abc", DISK);
    cluster.apply(&Command::DropReplica { group: GroupId::LOG.raw(), replica: ReplicaId::FIRST });
    assert_eq!(count(&cluster), 0, "no replica is joining");
}
