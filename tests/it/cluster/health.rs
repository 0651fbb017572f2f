// `duramen cluster health` and `finish-upgrade` while a cluster grows, and between versions.

use crate::harness::binary::run;
use duramen::log::disk::sim::SimDisk;
use duramen::testing::{Cluster, block_on, until};
use duramen_client::wire::notes::notes;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::{Command, NodeReport, PROTOCOL};
use duramen_model::NodeId;
use duramen_sim::simulate;
use serde_json::Value;

/// The exit code, and all that `duramen cluster` prints when it asks the first node.
fn ask(cluster: &Cluster, arguments: &[&str]) -> (i32, String) {
    let address = cluster.node(1).rpc_addr().to_string();
    let output = run(&[&["cluster"], arguments, &["--table", "--addr", &address]].concat(), b"");
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[test]
fn too_few_nodes_are_a_note_and_can_be_waited_for() {
    let mut cluster = Cluster::start(1);
    let (code, text) = ask(&cluster, &["health"]);
    assert!(code == 0 && text.contains("note: partitions have only 1 of 3 replicas"), "{text}");
    let (code, text) = ask(&cluster, &["health", "--nodes", "3"]);
    assert!(code == 75 && text.contains("has 1 of the 3 nodes"), "{text}");
    cluster.add();
    cluster.add();
    crate::schemas::printed(cluster.node(1), "schema add log-value -", "\"string\"");
    let (code, text) = ask(&cluster, &["health", "--exit-when-healthy", "--nodes", "3"]);
    assert!(
        code == 0
            && text.ends_with("healthy\n  failure tolerance: 1 node, limited by the topic log\n"),
        "{text}"
    );
}

#[test]
fn mixed_versions_are_a_note() {
    simulate(|| {
        let node = |name: &str, version: &str| pb::NodeStatus {
            name: name.into(),
            version: version.into(),
            state: "active".into(),
            ..Default::default()
        };
        let nodes = vec![node("a", "1.0"), node("b", "2.0"), node("c", "1.0")];
        let status = pb::ClusterStatus { nodes, ..Default::default() };
        assert_eq!(notes(&status), ["the nodes run different versions: 1.0 (a, c), 2.0 (b)"]);
    });
}

#[test]
fn finish_upgrade_names_all_nodes_that_are_behind_also_the_one_that_is_asked() {
    let mut cluster = Cluster::start(3);
    // A node that runs would correct its entry.
    cluster.stop_node(3);
    let control = &cluster.node(1).cluster().control;
    let known = control.catalogue().nodes[&NodeId(3)].clone();
    let newer = NodeReport {
        uuid: known.uuid,
        name: known.name,
        rpc_addr: known.rpc_addr,
        gossip_addr: known.gossip_addr,
        version: "99.0.0".into(),
        protocol_min: 1,
        protocol_max: PROTOCOL + 1,
        labels: known.labels,
    };
    cluster.until("the third node counts as newer", |_| {
        block_on(control.change(Command::Register(newer.clone()))).is_ok()
    });
    let (code, text) = ask(&cluster, &["finish-upgrade"]);
    assert!(code == 1 && text.contains("n1 (node 1") && text.contains("n2 (node 2"), "{text}");
    assert!(!text.contains("n3"), "{text}");
    let (_, text) = ask(&cluster, &["health"]);
    let versions: Vec<_> = text.lines().filter(|line| line.contains("99.0.0 (n3)")).collect();
    assert!(matches!(versions[..], [line] if line.starts_with("  note: ")), "{text}");
}

/// Runs `cluster health` at a node until it fails with exactly one trouble, which contains `part`.
fn until_only_trouble(address: &str, part: &str) -> Value {
    let mut found = Value::Null;
    until(&format!("the only trouble is: {part}"), || {
        let output = run(&["cluster", "health", "--json", "--addr", address], b"");
        found = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let troubles = found["troubles"].as_array().map_or(&[][..], Vec::as_slice);
        output.status.code() == Some(75)
            && matches!(troubles, [only] if only.as_str().unwrap().contains(part))
    });
    found
}

fn until_healthy(address: &str) {
    until("the cluster is healthy", || {
        run(&["cluster", "health", "--addr", address], b"").status.success()
    });
}

#[test]
fn a_node_that_is_up_but_sick_makes_the_cluster_unhealthy_and_is_passed_over() {
    let mut cluster = Cluster::start(2);
    let disk = SimDisk::new();
    let third = cluster.builder().sim_disk(&disk).start();
    cluster.admit(third);
    cluster.until_healthy();
    cluster.create_topic("orders", 4, 3);
    let well = cluster.node(1).rpc_addr().to_string();
    let sick = cluster.node(3).rpc_addr().to_string();
    until_healthy(&well);

    assert!(
        run(&["actor", "quarantine", "frontends/kafka", "--addr", &sick], b"").status.success()
    );
    let verdict = until_only_trouble(&well, "n3 (node 3) has client ports out of service (kafka)");
    assert_eq!(verdict["failure_tolerance"], 1, "its replicas still count");
    assert!(run(&["actor", "release", "frontends/kafka", "--addr", &sick], b"").status.success());
    until_healthy(&well);

    disk.set_capacity(disk.used_bytes());
    let verdict = until_only_trouble(&well, "n3 (node 3) has a full disk");
    assert_eq!(verdict["failure_tolerance"], 0);
    let both = format!("{sick},{well}");
    let status = run(&["cluster", "status", "--json", "--addr", &both], b"");
    assert_eq!(serde_json::from_slice::<Value>(&status.stdout).unwrap()["node"], 1);
    until("`explain node` stays with the first node", || {
        let explained = run(&["explain", "node", "--addr", &both], b"");
        String::from_utf8_lossy(&explained.stdout).contains("disk_full")
    });
    disk.set_capacity(1 << 40);
    until_healthy(&well);
}

#[test]
fn a_follower_that_stays_behind_is_a_trouble_that_any_node_relays() {
    simulate(|| {
        let cluster = Cluster::start(3);
        let leader = cluster.leader_of("log", 0);
        let follower = leader % 3 + 1;
        let relay = follower % 3 + 1;
        let relayed_status = || {
            let mut admin = cluster.client(relay).through(leader as u32).admin();
            block_on(admin.cluster_status(pb::ClusterStatusRequest {})).unwrap()
        };
        assert_eq!(relayed_status().node, leader as u32);
        cluster.isolate(follower);
        cluster.node(leader).append("missed").unwrap();
        let is_behind = || {
            relayed_status().node_problems.iter().any(|problem| {
                problem.node == follower as u32
                    && problem.cause == "behind"
                    && problem.replicas.contains(&"log/0".to_owned())
            })
        };
        assert!(!is_behind(), "it trails by a moment");
        cluster.until("the follower is behind", |_| is_behind());
        assert!(!relayed_status().healthy);
        cluster.heal();
        cluster.until("it has caught up", |_| relayed_status().healthy);
    });
}

#[test]
fn a_zone_whose_loss_would_stop_a_topic_is_a_warning() {
    let cluster = Cluster::start_with(3, |settings| {
        let zone = format!("zone-{}", settings.node.name.as_ref().unwrap());
        settings.node.labels.0.insert("rack".into(), zone);
    });
    let (_, text) = ask(&cluster, &["health", "--exit-when-healthy"]);
    assert!(text.ends_with("loss of any one zone (zone-n1, zone-n2, zone-n3)\n"), "{text}");

    cluster.create_topic("scratch", 1, 1);
    let holder = cluster.leader_of("scratch", 0);
    let (code, text) = ask(&cluster, &["health", "--exit-when-healthy"]);
    let warning = format!("warning: losing the zone zone-n{holder} would leave the topic scratch");
    assert!(code == 0 && text.contains(&warning), "{text}");
}
