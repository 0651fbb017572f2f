// How nodes become a cluster, and how one leaves it or comes back.

use super::{small, status};
use duramen::testing::{Cluster, PATIENCE, block_on, until_async};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::pb::log::v1::Server;
use duramen_model::{FIRST_TOPIC, NodeId};
use duramen_sim::simulate;
use std::collections::BTreeSet;
use std::time::Duration;

#[test]
fn three_nodes_form_a_cluster_from_one_address_and_take_records_at_each() {
    let cluster = Cluster::start(3);
    cluster.create_topic("orders", 2, 3);
    let load = cluster.load("orders", small());
    load.await_acknowledged(50);
    load.finish().assert_kept();
}

#[test]
fn the_topic_of_a_node_that_began_alone_is_spread_with_the_records_it_had() {
    simulate(|| {
        let mut cluster = Cluster::start(1);
        for number in 0..20 {
            cluster.node(1).append(format!("alone {number}")).unwrap();
        }
        let before = cluster.node(1).values().unwrap();
        cluster.add();
        cluster.add();
        cluster.until_healthy();
        for number in [2, 3] {
            let node = cluster.node(number);
            node.until("the follower has them all", |node| {
                node.partitions().get(FIRST_TOPIC, 0).is_some() && node.values().unwrap() == before
            });
        }
    });
}

#[test]
fn a_node_beyond_the_controllers_seven_voters_gets_new_replicas() {
    simulate(|| {
        let cluster = Cluster::start(8);
        cluster.until("all nodes have stored an entry of the controller's log", |cluster| {
            let mut statuses =
                cluster.nodes().filter_map(|(_, node)| node.cluster().control.status());
            statuses.any(|status| status.replicas.iter().filter(|it| it.matched.0 > 0).count() == 8)
        });
        cluster.create_topic("orders", 8, 1);
        let catalogue = cluster.node(1).cluster().control.catalogue();
        let orders = &catalogue.topics["orders"];
        let mut founders = orders.partitions.iter().flat_map(|it| &it.founders);
        assert!(founders.any(|replica| replica.node() == NodeId(8)), "{orders:?}");
    });
}

#[test]
fn any_server_lists_all_servers_and_one_leader() {
    simulate(|| {
        let cluster = Cluster::start(3);
        for number in 1..=3 {
            let client = cluster.client(number);
            cluster.until("the list is as it should be", |cluster| {
                let leader = cluster.leader_of(FIRST_TOPIC, 0);
                let wanted: BTreeSet<(String, String, bool)> = cluster
                    .nodes()
                    .map(|(n, node)| (format!("n{n}"), node.rpc_addr().to_string(), n == leader))
                    .collect();
                let told = block_on(client.servers()).unwrap();
                let told = told
                    .into_iter()
                    .map(|Server { id, rpc_addr, is_leader }| (id, rpc_addr, is_leader));
                told.collect::<BTreeSet<_>>() == wanted
            });
        }
    });
}

fn state_of(cluster: &Cluster, at: usize, node: u32) -> String {
    let status = status(&mut cluster.admin(at));
    status.nodes.into_iter().find(|known| known.id == node).map_or_else(String::new, |n| n.state)
}

#[test]
fn a_node_that_leaves_hands_over_its_partitions_and_is_removed() {
    let cluster = Cluster::start(4);
    cluster.create_topic("orders", 4, 3);
    let load = cluster.load("orders", small());
    load.await_acknowledged(20);
    let asked = pb::LeaveNodeRequest { node: "n4".into(), force: true };
    block_on(cluster.admin(1).leave_node(asked)).unwrap();
    cluster.until("it is out", |cluster| state_of(cluster, 1, 4) == "removed");
    cluster.until("it knows that it is", |cluster| state_of(cluster, 4, 4) == "removed");
    load.await_acknowledged(20);
    load.finish().assert_kept();
    let catalogue = cluster.node(1).cluster().control.catalogue();
    assert_eq!(catalogue.hosted_by(NodeId(4)).count(), 0);
    assert!(catalogue.controller.voters.iter().all(|voter| voter.node().0 != 4));
    for partition in 0..4 {
        assert_ne!(cluster.leader_of("orders", partition), 4);
    }
}

/// A removed node is never sent the record of its removal, so another node tells it.
#[test]
fn a_removed_node_learns_of_it_even_if_it_was_the_first_leader_or_down() {
    simulate(|| {
        let mut cluster = Cluster::start(4);
        let asked = pb::LeaveNodeRequest { node: "n1".into(), force: true };
        block_on(cluster.admin(2).leave_node(asked)).unwrap();
        cluster.until("the first one knows that it is out", |cluster| {
            let known = status(&mut cluster.admin(1));
            state_of(cluster, 1, 1) == "removed"
                && !known.healthy
                && known
                    .troubles
                    .iter()
                    .any(|trouble| trouble.contains("was removed from its cluster"))
        });
        cluster.stop_node(4);
        let asked = pb::RemoveNodeRequest { node: "n4".into(), force: true };
        cluster.until("the one that is away is out", |cluster| {
            block_on(cluster.admin(2).remove_node(asked.clone())).is_ok()
                || state_of(cluster, 2, 4) == "removed"
        });
        cluster.restart(4);
        cluster.until("it knows that it is", |cluster| state_of(cluster, 4, 4) == "removed");
        assert!(status(&mut cluster.admin(2)).nodes.iter().any(|node| node.state == "active"));
    });
}

#[test]
fn a_node_comes_back_under_another_address_with_its_data() {
    let mut cluster = Cluster::start(3);
    let load = cluster.load(FIRST_TOPIC, small());
    load.await_acknowledged(20);
    let was = cluster.node(3).rpc_addr();
    cluster.stop_node(3);
    load.await_acknowledged(20);
    cluster.restart(3);
    let now = cluster.node(3).rpc_addr();
    assert_ne!(was, now, "the ports of a node under test change");
    cluster.until_healthy();
    cluster.until("the others are told where it is now", |cluster| {
        let told = status(&mut cluster.admin(1));
        told.nodes.iter().any(|node| node.id == 3 && node.rpc_addr == now.to_string())
    });
    load.await_acknowledged(20);
    load.finish().assert_kept();
    let whole = cluster.node(cluster.leader_of(FIRST_TOPIC, 0)).values().unwrap();
    cluster
        .node(3)
        .until("it has what was written meanwhile", |node| node.values().unwrap() == whole);
}

#[test]
fn a_node_that_cannot_join_explains_why() {
    use duramen::diagnosis::explain::{Reason, Subject};
    let directory = tempfile::tempdir().unwrap();
    let mut settings = crate::harness::settings(directory.path());
    let unused: std::net::SocketAddr = crate::harness::free_addr().parse().unwrap();
    settings.gossip.join = vec![unused.into()];
    actix_rt::System::new().block_on(async {
        let node = duramen::node::Node::start(&settings, crate::harness::silent()).unwrap();
        let told = |subject| node.observer().explain(subject).unwrap();
        let waits = || told(Subject::Node).reason == Reason::Joining;
        until_async("it says that it waits to join", async || waits()).await;
        let whole = told(Subject::Node);
        assert!(whole.sentence.contains("it knows no node that it could contact"), "{whole:?}");
        assert!(whole.since.is_some() && whole.advice.contains("--join"), "{whole:?}");
        let part = told(Subject::Actor("formation".into()));
        assert_eq!((part.reason, part.subject), (Reason::Joining, whole.subject));
        node.shutdown(std::time::Duration::ZERO).await;
    });
}

#[test]
fn a_client_that_waits_for_a_new_topic_finds_each_partition_led() {
    simulate(|| {
        let cluster = Cluster::start(3);
        let make = |name: &str, patience| {
            let name = name.into();
            let asked = pb::CreateTopicRequest {
                name,
                partitions: 8,
                replication_factor: 3,
                settings: None,
            };
            block_on(cluster.admin(2).create_led_topic(asked, patience)).unwrap()
        };
        let made = make("orders", PATIENCE);
        assert_eq!(made.partitions.len(), 8);
        assert!(made.partitions.iter().all(|partition| partition.leader != 0), "{made:?}");
        assert_eq!(make("hasty", Duration::ZERO).partitions.len(), 8, "made, whoever leads");
    });
}
