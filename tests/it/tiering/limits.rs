//! Limits on size that are far below the size of a segment.

use super::*;
use crate::harness::binary::run;
use duramen::testing::{Cluster, until_ok};
use duramen_model::NodeId;

/// Standard output and standard error.
fn typed(node: &TestNode, line: &str) -> String {
    let line = format!("{line} --addr {}", node.rpc_addr());
    let output = run(&line.split_whitespace().collect::<Vec<_>>(), b"");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn until_explained(node: &TestNode, text: &str) {
    node.until(text, |node| typed(node, "explain partition t/0").contains(text));
}

fn segments(node: &TestNode) -> usize {
    replica(node).published().view().unwrap().segments()
}

#[test]
fn an_open_segment_beyond_the_local_limit_leaves_for_the_store() {
    let (_store, faults) = Store::in_memory();
    let node = TestNode::builder().settings(with_store(&faults)).start();
    set(&node, "").unwrap();
    append(&node, 0..12);
    let said = typed(&node, "topic alter t --set local_retention_bytes=128KiB");
    assert!(said.contains("once they are in the object store"), "{said}");
    until_local_from(&node, 12);
    assert_eq!(numbers(&node), Vec::from_iter(0..12));
}

#[test]
fn new_segments_end_at_a_quarter_of_retention_bytes() {
    let node = TestNode::start();
    set(&node, "retention_bytes=400KiB").unwrap();
    append(&node, 0..32);
    // Five records fill a segment.
    node.until("the oldest segments are gone", |node| replica(node).start_offset().0 == 15);
    assert_eq!(numbers(&node), Vec::from_iter(15..32));
    assert!(!typed(&node, "topic describe t").contains("early_roll"));
    assert!(set(&node, "early_roll=").unwrap_err().contains("only the nodes"));
}

#[test]
fn an_open_segment_beyond_retention_bytes_stays_and_the_commands_say_how_to_free_it() {
    let (_store, faults) = Store::in_memory();
    let node = TestNode::builder().settings(with_store(&faults)).start();
    set(&node, "").unwrap();
    append(&node, 0..12);
    let limits = "--set retention_bytes=128KiB --set local_retention_bytes=64KiB";
    let said = typed(&node, &format!("topic alter t --yes {limits}"));
    let advice = "t --set segment_age_max=1s";
    assert!(said.contains("stays until it is full") && said.contains(advice), "{said}");
    until_explained(&node, "until it is closed, at 256.0 MiB");
    until_explained(&node, advice);
    append(&node, 12..14);
    node.await_message("t/0/log/flush", "Tend", duramen_observe::Outcome::Done);
    assert_eq!((segments(&node), numbers(&node)), (1, Vec::from_iter(0..14)));
    typed(&node, &format!("topic alter {advice}"));
    until_local_from(&node, 14);
}

/// Three nodes, and the one that has the only replica of a topic with a limit of 128 KiB, followed by the other two.
fn with_small_limit(cluster: Cluster) -> (Cluster, [usize; 3]) {
    cluster.until_healthy();
    let limits = "--set segment_bytes_max=64KiB --set retention_bytes=128KiB";
    typed(cluster.node(1), &format!("topic create t --replication-factor 1 {limits}"));
    let host = cluster.leader_of(TOPIC, 0);
    (cluster, [host, host % 3 + 1, (host + 1) % 3 + 1])
}

fn assert_nothing_is_removed(node: &TestNode) {
    append(node, 0..15);
    let recorder = node.recorder("t/0/log/flush");
    let rounds = || recorder.ring().iter().filter(|entry| entry.message == "Tend").count();
    let before = rounds();
    node.until("retention has had a whole round", |_| rounds() >= before + 2);
    assert_eq!(replica(node).start_offset(), Offset(0));
}

#[test]
fn a_restarted_node_removes_nothing_by_a_limit_that_was_raised_in_its_absence() {
    let (mut cluster, [host, second, third]) = with_small_limit(Cluster::start(3));
    cluster.stop_node(host);
    until_ok("the limit is raised", || set(cluster.node(second), "retention_bytes=1GiB"));
    cluster.crash(second);
    cluster.crash(third);
    cluster.restart_unsettled(host);
    assert_nothing_is_removed(cluster.node(host));
    cluster.restart_unsettled(second);
    cluster.restart_unsettled(third);
    cluster.until_healthy();
    assert_eq!(numbers(cluster.node(host)), Vec::from_iter(0..15));
}

#[test]
fn a_node_that_is_cut_off_applies_no_limit_until_its_settings_are_confirmed() {
    let (mut cluster, [host, second, third]) = with_small_limit(Cluster::start(3));
    cluster.crash(second);
    cluster.crash(third);
    cluster.node(host).until("it has lost the others", |node| {
        (1..=3).filter(|id| node.cluster().is_there(NodeId(*id))).count() == 1
    });
    assert_nothing_is_removed(cluster.node(host));
    cluster.restart_unsettled(second);
    cluster.node(host).until("retention runs again", |node| replica(node).start_offset().0 > 0);
}

#[test]
fn a_node_that_is_cut_off_applies_no_limit_even_if_its_disk_is_nearly_full() {
    let mut cluster =
        Cluster::start_with(0, |it| it.log.reserve_free_bytes = "4MiB".parse().unwrap());
    for _ in 0..3 {
        cluster.admit(cluster.builder().sim_disk(&duramen::log::disk::SimDisk::new()).start());
    }
    let (mut cluster, [host, second, third]) = with_small_limit(cluster);
    let disk = cluster.node(host).sim_disk().clone();
    disk.set_capacity(disk.used_bytes() + (7 << 20));
    cluster.crash(second);
    cluster.crash(third);
    cluster.node(host).until("it has lost the others", |node| {
        (1..=3).filter(|id| node.cluster().is_there(NodeId(*id))).count() == 1
    });
    assert_nothing_is_removed(cluster.node(host));
}

#[test]
fn settings_that_cannot_be_recorded_apply_except_for_the_start_of_tiering() {
    let (_store, faults) = Store::in_memory();
    let node = TestNode::builder().settings(with_store(&faults)).start();
    set(&node, "segment_bytes_max=64KiB").unwrap();
    append(&node, 0..30);
    let record = node.data_dir().join("replicas.json");
    std::fs::remove_file(&record).unwrap();
    std::fs::create_dir(&record).unwrap();
    set(&node, "retention_bytes=400kB local_retention_bytes=128KiB").unwrap();
    node.until("retention has run", |node| replica(node).start_offset().0 == 12);
    assert!(replica(&node).tiering().is_none());
    // The node's next attempt writes the whole file.
    std::fs::remove_dir(&record).unwrap();
    until_local_from(&node, 24);
    assert!(std::fs::read_to_string(&record).unwrap().contains("local_retention_bytes"));
    assert_eq!(numbers(&node), Vec::from_iter(12..30));
}
