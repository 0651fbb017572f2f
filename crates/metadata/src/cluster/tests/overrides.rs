//! Tests an operator's moves, cancellations and maintenance against the planner.

use super::reporting_cluster::{Failure, MIB, ReportingCluster};
use super::*;
use crate::cluster::options::OptionChange;
use crate::cluster::overrides::{NodeMaintenance, PinState, PlacementChange};
use crate::cluster::quotas::tests::{replay, stored};
use crate::cluster::view::StopImpact;

const REPAIRS: ClusterBalancingMode = ClusterBalancingMode::Nothing;

/// Returns five nodes, of which the first three host the topic `log`.
fn five_nodes() -> ReportingCluster {
    let cluster = ReportingCluster::of("-----", 1024 * MIB);
    assert_eq!(hosts(&cluster), [1, 2, 3]);
    cluster
}

fn hosts(cluster: &ReportingCluster) -> Vec<u32> {
    let replicas = &cluster.catalogue.placement(GroupId::LOG).unwrap().replicas;
    let nodes: BTreeSet<_> = replicas.iter().map(|replica| replica.id.node().0).collect();
    nodes.into_iter().collect()
}

fn leader(cluster: &ReportingCluster) -> u32 {
    cluster.catalogue.placement(GroupId::LOG).unwrap().wanted()[0].node().0
}

fn pin_state(cluster: &ReportingCluster) -> Option<&PinState> {
    cluster.catalogue.overrides.pin(GroupId::LOG).map(|pin| &pin.state)
}

fn move_to(nodes: &[u32]) -> PlacementChange {
    PlacementChange::Move {
        group: GroupId::LOG.raw(),
        target: nodes.iter().copied().map(NodeId).collect(),
    }
}

fn cancel() -> PlacementChange {
    PlacementChange::CancelMove { group: GroupId::LOG.raw() }
}

#[test]
fn a_moved_partition_stays_in_one_zone_until_it_is_released() {
    let mut cluster = ReportingCluster::of("abcaa", 1024 * MIB);
    assert_eq!(cluster.request(move_to(&[5, 4, 1])), None);
    cluster.settle();
    assert_eq!((hosts(&cluster), leader(&cluster)), (vec![1, 4, 5], 5));
    assert_eq!(cluster.request(cancel()), Some(RejectionKind::NotFound));
    cluster.request(PlacementChange::Release { group: GroupId::LOG.raw() });
    cluster.settle();
    assert!([2, 3].iter().all(|node| hosts(&cluster).contains(node)));
}

#[test]
fn a_blocked_move_drops_nothing_and_cancelling_it_copies_nothing() {
    let mut cluster = five_nodes();
    cluster.failures.insert(NodeId(5), Failure::Down);
    cluster.request(move_to(&[4, 5]));
    cluster.settle();
    assert_eq!(hosts(&cluster), [1, 2, 3, 4]);
    let blocked = cluster.inputs().blocked_partitions(&cluster.catalogue);
    assert_eq!(blocked[0].1, "the target name-5 (node 5) is unreachable");

    assert_eq!(cluster.request(cancel()), None);
    assert!(!cluster.settle().iter().any(|step| matches!(step, Command::AddReplica { .. })));
    assert_eq!((hosts(&cluster), leader(&cluster), pin_state(&cluster)), (vec![1, 2, 3], 1, None));
}

#[test]
fn cancelling_an_automatic_move_stops_the_copy_and_pins_the_partition() {
    let mut cluster = five_nodes();
    cluster.apply(&Command::AddReplica { group: GroupId::LOG.raw(), node: NodeId(4) });
    assert_eq!(cluster.request(cancel()), None);
    assert!(matches!(cluster.step(REPAIRS, 9)[..], [Command::DropReplica { .. }]));
    cluster.settle();
    assert_eq!((hosts(&cluster), pin_state(&cluster)), (vec![1, 2, 3], Some(&PinState::Reached)));
}

#[test]
fn a_pin_outlasts_one_of_its_nodes_but_not_another_replication_factor() {
    let mut cluster = five_nodes();
    cluster.request(move_to(&[1, 2, 3, 4]));
    cluster.settle();
    cluster.apply(&Command::Leave { node: NodeId(2) });
    cluster.settle();
    let pin = cluster.catalogue.overrides.pin(GroupId::LOG).unwrap();
    assert_eq!(pin.target, [1, 5, 3, 4].map(NodeId));
    cluster.set_factor("log", 3);
    cluster.settle();
    assert_eq!((hosts(&cluster).len(), pin_state(&cluster)), (3, None));
}

#[test]
fn the_schema_topic_moves_with_fewer_replicas_than_its_factor_and_still_grows() {
    let mut cluster = ReportingCluster::of("abca", 1024 * MIB);
    let mut schemas = cluster.catalogue.topics.get_mut("log").unwrap();
    schemas.replication_factor = 7;
    schemas.settings.0.insert("internal".into(), "schemas".into());

    drop(schemas);
    cluster.apply(&Command::AddReplica { group: GroupId::LOG.raw(), node: NodeId(4) });
    assert_eq!(cluster.request(cancel()), None);
    cluster.settle();
    assert!(cluster.request(move_to(&[2, 3])).is_some());
    assert_eq!(cluster.request(move_to(&[2, 3, 4])), None);
    cluster.settle();
    assert_eq!((hosts(&cluster), pin_state(&cluster)), (vec![2, 3, 4], Some(&PinState::Reached)));

    cluster.join('b', 1024 * MIB);
    assert_eq!(pin_state(&cluster), None);
}

#[test]
fn requested_copies_do_not_hold_up_a_repair() {
    let mut cluster = ReportingCluster::of("---", 1024 * MIB);
    cluster.create("many", 1, &[0; 70]);
    let empty = cluster.join('-', 1024 * MIB);
    for group in cluster.sizes.clone().into_keys() {
        cluster.request(PlacementChange::Move { group: group.raw(), target: vec![empty] });
    }
    assert_eq!(cluster.step(REPAIRS, 100).len(), 32);
    cluster.create("short", 1, &[0; 70]);
    cluster.set_factor("short", 2);
    assert_eq!(cluster.step(REPAIRS, 100).len(), 64);
    cluster.apply(&Command::DeleteTopic { name: topic("many") });
    assert!(cluster.catalogue.overrides.is_empty());
}

#[test]
fn a_leave_can_be_cancelled_while_the_node_has_a_replica() {
    let mut cluster = five_nodes();
    cluster.apply(&Command::Leave { node: NodeId(3) });
    cluster.step(REPAIRS, 9);
    assert_eq!(cluster.request(cancel()), Some(RejectionKind::NotNow), "the copy is needed");
    assert_eq!(cluster.request(PlacementChange::CancelLeave { node: NodeId(3) }), None);
    assert!(matches!(cluster.step(REPAIRS, 9)[..], [Command::DropReplica { .. }]));
    cluster.settle();
    assert_eq!((hosts(&cluster), pin_state(&cluster)), (vec![1, 2, 3], None));

    cluster.apply(&Command::Leave { node: NodeId(5) });
    let too_late = cluster.request(PlacementChange::CancelLeave { node: NodeId(5) });
    assert_eq!(too_late, Some(RejectionKind::NotNow));
}

#[test]
fn a_node_in_maintenance_leads_nothing_gets_nothing_and_is_not_given_up() {
    let mut cluster = five_nodes();
    cluster.start_maintenance(NodeId(1));
    cluster.create("new", 3, &[0; 10]);
    cluster.settle();
    assert_ne!(leader(&cluster), 1);
    assert_eq!(cluster.catalogue.hosted_by(NodeId(1)).count(), 1);
    cluster.failures.insert(NodeId(1), Failure::Down);
    let inputs = PlannerInputs { given_up: [NodeId(1)].into(), ..cluster.inputs() };
    assert_eq!(inputs.plan(&cluster.catalogue, &REPAIRS.into(), 1), []);
}

#[test]
fn new_partitions_use_a_node_in_maintenance_only_to_reach_their_replication_factor() {
    let mut cluster = five_nodes();
    cluster.start_maintenance(NodeId(5));
    cluster.create("four", 4, &[0; 3]);
    assert_eq!(cluster.catalogue.hosted_by(NodeId(5)).count(), 0);
    cluster.create("five", 5, &[0; 3]);
    assert_eq!(cluster.catalogue.hosted_by(NodeId(5)).count(), 3);
}

#[test]
fn nodes_in_maintenance_count_as_stopped_even_for_a_concurrent_request() {
    let worst = |cluster: &ReportingCluster, node| {
        let impacts =
            cluster.inputs().snapshot.impacts_of_stopping(&cluster.catalogue, NodeId(node));
        impacts.into_iter().map(|(_, impact)| impact).max().unwrap()
    };
    let mut cluster = five_nodes();
    cluster.start_maintenance(NodeId(1));
    assert_eq!(worst(&cluster, 2), StopImpact::LosesMajority);
    assert_eq!(worst(&cluster, 4), StopImpact::KeepsMajority);
    cluster.request(move_to(&[4, 5]));
    cluster.step(REPAIRS, 9);
    assert_eq!(worst(&cluster, 4), StopImpact::LosesMajority, "its copy may soon vote");
    cluster.settle();
    assert_eq!(worst(&cluster, 4), StopImpact::TooFewVoters);

    let maintenance = NodeMaintenance { since_ms: 0, is_forced: false };
    let unaware = PlacementChange::StartMaintenance {
        node: NodeId(2),
        maintenance,
        counted: BTreeSet::new(),
    };
    assert_eq!(cluster.request(unaware), Some(RejectionKind::NotNow));
}

#[test]
fn a_move_needs_the_protocol_and_is_in_snapshots_but_not_in_a_restored_cluster() {
    let change = OptionChange::Placement(move_to(&[4]));
    let record = CatalogueRecord::Options { change, by: None }.encode();
    for (protocol, is_stored) in [(16, false), (17, true)] {
        let mut first = replay(protocol, &five_nodes().catalogue);
        first.apply_record(first.next(), &record).unwrap();
        let mut restarted = stored(&replay(protocol, stored(&first))).clone();
        assert_eq!(restarted.overrides.has_moves(), is_stored);
        restarted.forget_old_cluster();
        assert!(restarted.overrides.is_empty());
    }
}
