//! Several listeners for Kafka's clients: each client gets the addresses of the listener by which it came.

use super::kafka::{Client, versions};
use super::kafka_groups::metadata;
use crate::harness::binary::http;
use duramen::testing::{Cluster, TestNode, block_on, until_ok};
use duramen_ops::settings::Value;
use kafka_protocol::messages::{DescribeClusterRequest, FindCoordinatorRequest};
use std::net::SocketAddr;

/// Where a node's listener is, if it advertises nothing.
fn listener(node: &TestNode, name: &str) -> SocketAddr {
    let control = &node.cluster().control;
    let labels = control.catalogue().nodes[&control.node().unwrap()].labels.clone();
    labels[&format!("kafka.{name}")].parse().unwrap()
}

fn brokers(at: SocketAddr) -> Vec<String> {
    let answer = block_on(async { Client::connect(at).await.ask(9, &metadata("log")).await });
    answer.brokers.iter().map(|broker| format!("{}:{}", broker.host, broker.port)).collect()
}

fn until_brokers(at: SocketAddr, expected: &[String]) {
    until_ok("the brokers are known", || {
        let found = brokers(at);
        if found == expected { Ok(()) } else { Err(format!("{found:?} for {expected:?}")) }
    });
}

#[test]
fn each_listener_names_its_own_addresses_and_leaves_out_a_node_without_it() {
    let outside = SocketAddr::from(([127, 0, 0, 1], duramen::testing::free_port()));
    let cluster = Cluster::start_with(3, move |settings| {
        let more = match settings.node.name.as_deref().unwrap() {
            "n1" => format!("outside={outside}@n1.example.net:1"),
            "n2" => "outside=127.0.0.1:0@localhost:2".into(),
            _ => String::new(),
        };
        settings.kafka.listeners = Value::read(&format!("inside=127.0.0.1:0,{more}")).unwrap();
    });
    let all = |addr_of: fn(&TestNode) -> SocketAddr| -> Vec<String> {
        cluster.nodes().map(|(_, node)| addr_of(node).to_string()).collect()
    };
    until_brokers(cluster.node(2).kafka_addr(), &all(TestNode::kafka_addr));
    until_brokers(listener(cluster.node(2), "inside"), &all(|node| listener(node, "inside")));
    until_brokers(outside, &["n1.example.net:1".into(), "localhost:2".into()]);

    let client = &mut block_on(Client::connect(outside));
    let described = block_on(client.ask(1, &DescribeClusterRequest::default())).brokers;
    assert_eq!(described.iter().map(|broker| broker.port).collect::<Vec<_>>(), [1, 2]);
    let client = &mut block_on(Client::connect(listener(cluster.node(3), "inside")));
    let found = until_ok("the group has a coordinator", || {
        let request = FindCoordinatorRequest::default().with_key("g".into());
        let found = block_on(client.ask(3, &request));
        if found.error_code == 0 { Ok(found) } else { Err(found.error_code) }
    });
    let coordinator = cluster.node(found.node_id.0 as usize);
    assert_eq!(found.port, i32::from(listener(coordinator, "inside").port()));

    let at = cluster.node(3).http_addr().to_string();
    let explained = until_ok("the node names the missing listener", || {
        let (_, said) = http(&at, "GET", "/observe/explain", "");
        if said.contains("the listener outside is missing on n3") { Ok(said) } else { Err(said) }
    });
    assert!(!explained.contains("listener inside"), "{explained}");
}

#[test]
fn all_listeners_share_the_limit_of_connections() {
    let node = TestNode::builder().settings(|settings| {
        settings.kafka.listeners = Value::read("inside=127.0.0.1:0").unwrap();
        settings.kafka.connections_max = 1;
    });
    let node = node.start();
    let mut first = block_on(Client::connect(node.kafka_addr()));
    // This request needs no permission, so its connection is the first to make room.
    block_on(versions(&mut first));
    assert_eq!(brokers(listener(&node, "inside")), [listener(&node, "inside").to_string()]);
    assert!(block_on(first.is_closed()));
}
