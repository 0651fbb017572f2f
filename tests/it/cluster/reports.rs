// What a cluster reports about itself: to probes, to operators, and to proglog's clients.

use super::*;
use crate::harness::binary::{http, run};
use duramen::testing::TestNode;
use duramen_sim::simulate;
use serde_json::Value;

/// What a command prints as JSON.
fn json(node: &TestNode, command: &[&str]) -> Value {
    let output =
        run(&[command, &["--json", "--rpc-addr", &node.rpc_addr().to_string()]].concat(), b"");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn explained(node: &TestNode, partition: &str) -> Value {
    json(node, &["explain", "partition", partition])
}

fn readyz(node: &TestNode) -> (u16, String) {
    http(&node.http_addr().to_string(), "GET", "/readyz?verbose", "")
}

#[test]
fn a_quarantined_leader_does_not_report_its_last_view_as_the_present() {
    let mut cluster = Cluster::start(3);
    cluster.until_settled();
    let former = cluster.leader_of("log", 0);
    let replica = cluster.node(former).path("partitions/log/0");
    block_on(cluster.node(former).tree().quarantine(&replica, "a test")).unwrap();
    append(&cluster, "unknown to the former leader");
    cluster.crash(cluster.leader_of("log", 0));
    let node = cluster.node(former);
    let group = cluster.group("log", 0);
    node.until("it knows no leader", |node| node.cluster().leader(group).node.is_none());
    let explanation = explained(node, "log/0").to_string();
    assert!(explanation.contains("quarantined"), "{explanation}");
    assert!(!explanation.contains("the others continue"), "{explanation}");
}

/// Goal: no command says that all is well while producers time out.
/// Method: two of three nodes are killed; then one comes back.
#[test]
fn a_partition_without_a_majority_is_reported_by_explain_readyz_describe_and_health() {
    let mut cluster = Cluster::start(3);
    let (status, text) = readyz(cluster.node(1));
    assert!(status == 200 && !text.contains("[~]"), "{text}");
    cluster.crash(2);
    cluster.crash(3);
    let node = cluster.node(1);
    node.until("it says what is missing", |node| {
        json(node, &["explain", "node"])["reason"] == "no_majority"
    });
    for subject in ["log/0", "controller"] {
        let told = explained(node, subject);
        assert_eq!(told["reason"], "no_majority", "{told}");
        let sentence = told["sentence"].as_str().unwrap();
        assert!(sentence.contains("n2 (node 2") && sentence.contains("n3 (node 3"), "{told}");
    }
    let (status, text) = readyz(node);
    assert_eq!(status, 200, "a rolling restart must not wait for a majority: {text}");
    for part in ["[~] partitions/log/0 degraded: no_majority: ", "[~] controller degraded: "] {
        assert!(text.contains(part), "{text}");
    }
    let described = json(node, &["describe", "log"]);
    let reason = described["partitions"][0]["reason"].as_str().unwrap();
    assert!(reason.starts_with("it has no majority"), "{described}");
    let troubles = status_of(&cluster).troubles.join("\n");
    for part in
        ["partition log/0 has no leader", "the controller has no leader", "1 of its 3 replicas"]
    {
        assert!(troubles.contains(part), "{part} is not in\n{troubles}");
    }

    cluster.restart(2);
    cluster.until("two of three store records again", |cluster| {
        let told = explained(cluster.node(1), "log/0");
        // On a busy disk, one slow flush is the first finding for a minute.
        ["replica_missing", "idle", "slow_flush"].iter().any(|well| told["reason"] == *well)
    });
    append(&cluster, "again");
}

fn status_of(cluster: &Cluster) -> pb::ClusterStatus {
    status(&mut cluster.admin(1))
}

/// Goal: a node that has just started does not present the topics that it knows as all that exist.
/// Method: a member starts again while the others are away, and then with them.
#[test]
fn a_node_that_does_not_know_its_topics_yet_says_try_again_and_never_that_there_are_none() {
    let mut cluster = Cluster::start(3);
    cluster.create_topic("orders", 1, 3);
    for number in 1..=3 {
        cluster.stop_node(number);
    }
    cluster.restart(1);
    let list = |cluster: &Cluster| block_on(cluster.admin(1).list_topics(pb::ListTopicsRequest {}));
    for _ in 0..2 {
        let refused = list(&cluster).unwrap_err();
        assert_eq!(refused.code(), Some(tonic::Code::Unavailable), "{refused}");
    }
    let told = json(cluster.node(1), &["explain", "node"]).to_string();
    assert!(told.contains("catalogue_behind"), "{told}");
    cluster.node(1).until("it is ready without the others", |node| readyz(node).0 == 200);
    cluster.restart_unsettled(2);
    cluster.until("it knows them all", |cluster| {
        list(cluster).is_ok_and(|listed| {
            assert_eq!(listed.topics.len(), 2, "all or none");
            true
        })
    });
}

/// Goal: proglog's clients can connect to each server that they are told of.
/// Method: one of three nodes is killed, and comes back.
#[test]
fn get_servers_lists_only_live_nodes() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        let servers = |cluster: &Cluster| {
            let servers = block_on(cluster.client(1).servers()).unwrap();
            servers.into_iter().map(|server| server.id).collect::<Vec<_>>()
        };
        assert_eq!(servers(&cluster), ["n1", "n2", "n3"]);
        cluster.crash(3);
        cluster.until("the dead one is not listed", |cluster| servers(cluster) == ["n1", "n2"]);
        cluster.restart(3);
        cluster.until("it is listed again", |cluster| servers(cluster) == ["n1", "n2", "n3"]);
    });
}
