// A node's first start goes wrong: it is killed between two of its files, or other nodes cannot reach it.

use super::*;
use crate::harness::binary::{Binary, run};
use crate::harness::free_addr;
use crate::harness::kill::{can_kill, killed_at};
use crate::harness::process::Process;
use crate::harness::settle::until_settled;
use duramen_model::NodeId;
use duramen_sim::simulate;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

fn kill_at(data_dir: &Path, flags: &[&str], name: &str) {
    let status = Process::spawn(&mut killed_at(data_dir, flags, name)).wait();
    assert_eq!(status.signal(), Some(9), "at {name}: {status}");
}

fn assert_appends(node: &Binary, name: &str) {
    let output = run(&["produce", "log", "--addr", &node.rpc], b"x\n");
    assert!(output.status.success(), "after {name}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn a_founder_can_be_killed_before_each_of_its_files() {
    if !can_kill("a_founder_can_be_killed") {
        return;
    }
    let first = ["NODE.new", "VERSION.new", "partitions/log/0/replica.new", "replicas.json.new"];
    for name in first.into_iter().chain(["controller", "members.json.new", "CLUSTER.new"]) {
        let directory = tempfile::tempdir().unwrap();
        kill_at(directory.path(), &[], name);
        assert!(!directory.path().join("CLUSTER").exists(), "it comes before {name}");
        assert_appends(&Binary::start(directory.path()), name);
    }
}

#[test]
fn a_joining_node_can_be_killed_before_each_of_its_files_and_the_first_node_goes_on() {
    if !can_kill("a_joining_node_can_be_killed") {
        return;
    }
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().unwrap();
    let join = cluster.join_addr(1).to_string();
    let flags = ["--node-name", "n2", "--join", &join];
    for name in ["controller", "members.json.new", "replicas.json.new", "CLUSTER.new"] {
        kill_at(directory.path(), &flags, name);
        assert!(!directory.path().join("CLUSTER").exists(), "it comes before {name}");
        append(&cluster, name);
    }
    let second = Binary::start_with(directory.path(), &flags);
    until_settled(&[&cluster.node(1).rpc_addr().to_string(), &second.rpc]);
    assert_appends(&second, "all kills");
}

#[test]
fn a_node_that_cannot_be_reached_gets_no_vote_and_no_part_in_new_topics() {
    simulate(|| {
        let cluster = Cluster::start(1);
        let nowhere = free_addr().parse::<std::net::SocketAddr>().unwrap().into();
        let second = cluster.builder().settings(|it| it.cluster.advertise_rpc = Some(nowhere));
        let _second = second.unsettled().start();
        let first = cluster.node(1);
        let control = &cluster.node(1).cluster().control;
        first.until("both groups have taken the learner", |first| {
            control.catalogue().controller.learners.len() == 1
                && first.log().describe().replicas.len() == 2
        });
        // The leader calls a new learner active until its next election timeout.
        first.until("the leader misses it", |first| {
            first.log().describe().replicas.iter().any(|replica| !replica.is_active)
        });
        let request = pb::CreateTopicRequest {
            name: "orders".into(),
            partitions: 2,
            replication_factor: 2,
            settings: None,
        };
        block_on(cluster.admin(1).create_topic(request)).unwrap();
        append(&cluster, "it goes on");
        let catalogue = control.catalogue();
        assert_eq!(catalogue.controller.voters.len(), 1);
        for (.., placement) in catalogue.partitions() {
            assert!(placement.founders.iter().all(|founder| founder.node() == NodeId(1)));
        }
    });
}
