// `duramen cluster health` and `finish-upgrade` while a cluster grows, and between versions.

use crate::harness::binary::run;
use duramen::cluster::{Command, NodeReport, PROTOCOL};
use duramen::model::NodeId;
use duramen::testing::{Cluster, block_on};
use duramen::wire::notes::add_notes;
use duramen::wire::pb::duramen::v1 as pb;
use duramen_sim::simulate;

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
    assert!(code == 0 && text.lines().last() == Some("healthy"), "{text}");
}

#[test]
fn mixed_versions_are_a_note_also_in_the_status_of_a_released_node() {
    simulate(|| {
        let node = |name: &str, version: &str| pb::NodeStatus {
            name: name.into(),
            version: version.into(),
            state: "active".into(),
            ..Default::default()
        };
        for other in [None, Some("node 3 is not there".to_owned())] {
            let mixed = "the nodes run different versions: 1.0, 2.0".to_owned();
            let mut status = pb::ClusterStatus {
                nodes: vec![node("a", "1.0"), node("b", "2.0"), node("c", "1.0")],
                troubles: other.iter().cloned().chain([mixed]).collect(),
                ..Default::default()
            };
            add_notes(&mut status);
            assert_eq!(status.notes, ["the nodes run different versions: 1.0 (a, c), 2.0 (b)"]);
            assert_eq!((status.healthy, status.troubles), (other.is_none(), Vec::from_iter(other)));
        }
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
