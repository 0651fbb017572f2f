// The voters of running Raft groups while their replicas change, on six nodes in three zones.

use super::*;
use duramen::testing::PATIENCE;
use duramen_metadata::cluster::{Catalogue, Command, ReplicaState};
use duramen_model::{GroupId, NodeId};
use duramen_sim::simulate;
use std::time::Duration;

const TOPIC: &str = "orders";
/// `Cluster::until` pauses for so long that it could miss the voters between two changes.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);

fn zone_of(name: &str) -> &'static str {
    match name {
        "n1" | "n4" => "a",
        "n2" | "n5" => "b",
        _ => "c",
    }
}

/// Returns the sorted names of the partition's nodes, or none while a replica is joining or leaving.
fn settled_nodes(catalogue: &Catalogue) -> Vec<&str> {
    let replicas = &catalogue.topics[TOPIC].partitions[0].replicas;
    if replicas.iter().any(|it| it.state != ReplicaState::Member) {
        return Vec::new();
    }
    let mut names: Vec<_> = replicas.iter().map(|it| name_of(catalogue, it.id.node())).collect();
    names.sort_unstable();
    names
}

fn name_of(catalogue: &Catalogue, node: NodeId) -> &str {
    &catalogue.nodes[&node].name
}

fn assert_zones_are_minorities(cluster: &Cluster, catalogue: &Catalogue, group: GroupId) {
    let led =
        cluster.nodes().filter_map(|(_, node)| node.cluster().live.leaders.of(group)?.led_here);
    for members in led {
        for zone in ["a", "b", "c"] {
            let survives =
                members.has_majority(|id| zone_of(name_of(catalogue, id.node())) != zone);
            assert!(survives, "{group} cannot lose zone {zone}: {members:?}");
        }
    }
}

/// Waits for a state of the catalogue. Meanwhile, the partition and the controller must be able to lose any zone.
fn watch_until(cluster: &Cluster, what: &str, holds: impl Fn(&Catalogue) -> bool) {
    let groups = [GroupId::CONTROLLER, cluster.group(TOPIC, 0)];
    for _ in 0..PATIENCE.as_millis() / SAMPLE_INTERVAL.as_millis() {
        let catalogue = cluster.node(1).cluster().control.catalogue();
        for group in groups {
            assert_zones_are_minorities(cluster, &catalogue, group);
        }
        if holds(&catalogue) {
            return;
        }
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    panic!("waited in vain: {what}\n{}", cluster.sight());
}

fn start_move(cluster: &Cluster, nodes: [&str; 3]) {
    let to = nodes.map(String::from).to_vec();
    let request = pb::MovePartitionRequest { topic: TOPIC.into(), partition: 0, to, force: true };
    block_on(cluster.admin(1).placement().move_partition(request)).unwrap();
}

#[test]
fn no_zone_gets_half_of_the_votes_during_a_move_a_leave_or_a_change_of_the_factor() {
    simulate(|| {
        let cluster = Cluster::start_with(6, |settings| {
            let zone = zone_of(settings.node.name.as_ref().unwrap());
            settings.node.labels.0.insert("rack".into(), zone.into());
        });
        let control = &cluster.node(1).cluster().control;
        cluster.create_topic(TOPIC, 1, 3);
        start_move(&cluster, ["n1", "n2", "n6"]);
        cluster.until("n1 leads one replica in each zone", |_| {
            settled_nodes(&control.catalogue()) == ["n1", "n2", "n6"]
                && cluster.leader_of(TOPIC, 0) == 1
        });

        start_move(&cluster, ["n4", "n2", "n6"]);
        watch_until(&cluster, "the leader is replaced", |it| {
            settled_nodes(it) == ["n2", "n4", "n6"]
        });

        let node = control.catalogue().find_node("n6").unwrap().0;
        block_on(control.change(Command::Leave { node })).unwrap();
        watch_until(&cluster, "n6 has handed over", |it| {
            settled_nodes(it) == ["n2", "n3", "n4"] && it.controller.voters.len() == 5
        });

        for replication_factor in [5, 3] {
            let request = pb::AlterTopicRequest {
                name: TOPIC.into(),
                replication_factor,
                ..Default::default()
            };
            block_on(cluster.admin(1).alter_topic(request)).unwrap();
            watch_until(&cluster, "the factor is reached", |it| {
                settled_nodes(it).len() == replication_factor as usize
            });
        }
    });
}
