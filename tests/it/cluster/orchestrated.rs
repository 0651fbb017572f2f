// What an orchestrator needs: the same settings for all nodes, probes that tell members apart, and shrinking.

use super::{small, status};
use crate::harness::binary::{Binary, http, run};
use crate::harness::settle::until_settled;
use duramen::testing::{Cluster, block_on, until};
use duramen_client::wire::pb::duramen::v1::RemoveNodeRequest;
use duramen_model::NodeId;
use duramen_sim::simulate;
use std::fs;

#[test]
fn founders_form_one_cluster_and_the_first_founds_no_other_after_it_lost_its_disk() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    fs::write(path("node.toml"), "[cluster]\nfounders = ['a', 'b', 'c']\n").unwrap();
    let start = |name, disk: &str, join: &str| {
        let config = path("node.toml");
        let flags = ["--config", config.to_str().unwrap(), "--node-name", name, "--join", join];
        let log = fs::File::create(path(disk).with_extension("log")).unwrap();
        Binary::start_logging_to(&path(disk), &flags, log)
    };
    let logged = |disk, text| {
        let log = fs::read_to_string(path(disk).with_extension("log")).unwrap();
        log.lines().find(|line| line.contains(text)).map(str::to_owned)
    };
    let health = |node: &Binary, flags: &[&str]| {
        run(&[&["health", "--addr", &node.rpc], flags].concat(), b"").status.success()
    };
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut b = start("b", "b", &silent.local_addr().unwrap().to_string());
    let line = b.until_logged(&path("b.log"), "gossips");
    let join = line["addr"].as_str().unwrap();
    let a = start("a", "a", join);
    until("a waits for c alone", || logged("a", "cluster.founders: c").is_some());
    assert!(!health(&a, &[]) && health(&a, &["--live"]));
    let c = start("c", "c", join);
    until("all are ready", || [&a, &b, &c].iter().all(|node| health(node, &[])));
    until_settled(&[&a.rpc, &b.rpc, &c.rpc]);
    until("all have caught up", || [&a, &b, &c].iter().all(|node| health(node, &["--caught-up"])));

    a.kill();
    let a = start("a", "empty", join);
    until("a is refused", || logged("empty", "the name a belongs to node").is_some());
    assert!(!health(&a, &[]) && !health(&a, &["--caught-up"]));
    until("its old self is removed", || {
        run(&["node", "remove", "1", "--addr", &b.rpc], b"").status.success()
    });
    until("a has joined", || logged("empty", "\"joined\"").is_some());
}

#[test]
fn all_nodes_leave_but_those_to_keep_and_are_not_ready_then() {
    let cluster = Cluster::start(4);
    cluster.create_topic("orders", 4, 3);
    let load = cluster.load("orders", small());
    let address = cluster.node(1).rpc_addr().to_string();
    let keep = |names: &[&str]| {
        run(&[&["node", "keep", "--addr", &address], names].concat(), b"").status.success()
    };
    let states = || {
        status(&mut cluster.admin(1)).nodes.into_iter().map(|node| node.state).collect::<Vec<_>>()
    };
    assert!(!keep(&["n1", "n2", "m3"]), "a mistyped name");
    assert!(keep(&["n1", "n2", "n3", "n4", "n5"]), "before a cluster grows");
    assert_eq!(states(), ["active"; 4]);
    until("n4 has left", || keep(&["n1", "n2", "n3"]));
    until("n1 knows it", || states() == ["active", "active", "active", "removed"]);
    let removed = cluster.node(4).http_addr().to_string();
    until("n4 is not ready", || {
        let (status, text) = http(&removed, "GET", "/readyz?verbose", "");
        status == 503 && text.contains("removed: ")
    });
    load.await_acknowledged(20);
    load.finish().assert_kept();
}

#[test]
fn a_quarantined_replica_makes_the_cluster_unhealthy_at_every_address() {
    let cluster = Cluster::start(3);
    cluster.create_topic("orders", 1, 3);
    let at = |node, arguments: &[&str]| {
        run(&[arguments, &["--addr", &cluster.node(node).rpc_addr().to_string()]].concat(), b"")
    };
    assert!(at(3, &["actor", "quarantine", "orders/0"]).status.success());
    for node in 1..=3 {
        cluster.until("health names the replica", |_| {
            let health = at(node, &["cluster", "health"]);
            let is_named =
                String::from_utf8_lossy(&health.stdout).contains("quarantined replicas (orders/0)");
            is_named && health.status.code() == Some(75)
        });
    }
    assert!(at(3, &["actor", "release", "orders/0"]).status.success());
    cluster.until("it is healthy again", |_| at(1, &["cluster", "health"]).status.success());
}

#[test]
fn explain_passes_over_an_address_that_never_answers() {
    let node = duramen::testing::TestNode::start();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let both = format!("{},{}", silent.local_addr().unwrap(), node.rpc_addr());
    let output = run(&["explain", "node", "--addr", &both], b"");
    let note = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && note.contains("does not respond"), "{note}");
}

fn probe(cluster: &Cluster, node: usize, path: &str) -> bool {
    http(&cluster.node(node).http_addr().to_string(), "GET", path, "").0 == 200
}

#[test]
fn a_restarted_node_catches_up_with_a_majority_and_then_stays_ready_without_one() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.create_topic("pairs", 3, 2);
        for node in 1..=3 {
            cluster.stop_node(node);
        }
        cluster.restart_unsettled(1);
        cluster.until("it is ready", |cluster| probe(cluster, 1, "/readyz"));
        assert!(!probe(&cluster, 1, "/readyz?caught_up"));
        cluster.restart_unsettled(2);
        cluster.until("it has caught up", |cluster| probe(cluster, 1, "/readyz?caught_up"));
        cluster.crash(2);
        assert!(probe(&cluster, 1, "/readyz?caught_up"));
    });
}

#[test]
fn with_stable_names_an_added_node_catches_up_while_a_member_is_down() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.crash(3);
        let builder = cluster.builder().settings(|settings| settings.cluster.stable_names = true);
        let new = cluster.admit(builder.start());
        cluster.until("it misses the crashed node", |cluster| {
            let view = cluster.node(new).cluster();
            !view.alive(&view.control.catalogue()).contains(&NodeId(3))
        });
        cluster.until("it has caught up", |cluster| probe(cluster, new, "/readyz?caught_up"));
    });
}

#[test]
fn a_replacement_has_not_caught_up_until_it_holds_the_lost_replicas() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.crash(3);
        let new = cluster.admit(cluster.builder().start());
        cluster.until("it is ready, and misses the lost node", |cluster| {
            let view = cluster.node(new).cluster();
            probe(cluster, new, "/readyz")
                && !view.alive(&view.control.catalogue()).contains(&NodeId(3))
        });
        assert!(!probe(&cluster, new, "/readyz?caught_up"));
        cluster.until("the lost node is removed", |cluster| {
            let request = RemoveNodeRequest { node: "n3".into(), force: false };
            block_on(cluster.admin(1).remove_node(request)).is_ok()
        });
        cluster.until("it has caught up", |cluster| probe(cluster, new, "/readyz?caught_up"));
        let catalogue = cluster.node(new).cluster().control.catalogue();
        for (.., placement) in catalogue.partitions() {
            assert!(placement.voters().any(|voter| voter.node() == NodeId(4)), "{placement:?}");
        }
    });
}

#[test]
fn the_upgrade_hooks_do_nothing_only_before_the_first_installation() {
    let directory = tempfile::tempdir().unwrap();
    for command in [&["node", "keep", "n1"][..], &["cluster", "health"], &["acl", "load", "a.csv"]]
    {
        for (marker, is_skipped) in [("missing", true), (".", false)] {
            let marker = directory.path().join(marker);
            // Without certificates in this directory, a command that runs fails before it connects.
            let tls_dir = directory.path().to_str().unwrap();
            let flags = ["--installation-marker", marker.to_str().unwrap(), "--tls-dir", tls_dir];
            let output = run(&[command, &flags].concat(), b"");
            assert_eq!(output.status.success(), is_skipped, "{output:?}");
        }
    }
}
