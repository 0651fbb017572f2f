//! A topic that is over its `retention_bytes` in the backup keeps the records that Kafka would keep.

use super::{ask, cluster_from, ends, typed};
use crate::harness::binary::run;
use duramen::testing::{Cluster, TestNode};
use duramen_api::partition::PartitionApi;
use duramen_observe::Outcome;

const RECORDS: usize = 200;
const NOTE: &str = "is over its retention_bytes (100.0 KiB)";

fn produce(node: &TestNode, topic: &str, count: usize) {
    let lines = format!("{}\n", "x".repeat(1000)).repeat(count);
    let address = node.rpc_addr().to_string();
    assert!(run(&["produce", topic, "--addr", &address], lines.as_bytes()).status.success());
}

/// A node whose topic `readings` has twice its limit in the open segment.
fn source() -> Cluster {
    let cluster = Cluster::start(1);
    ask(cluster.node(1), "topic create readings");
    produce(cluster.node(1), "readings", RECORDS);
    ask(cluster.node(1), "topic alter readings --yes --set retention_bytes=100KiB");
    cluster
}

fn assert_kept_by_retention(node: &TestNode, topic: &str) {
    node.await_message(&format!("{topic}/0/log/flush"), "Tend", Outcome::Done);
    assert_eq!(ask(node, &format!("consume {topic}")).lines().count(), RECORDS);
}

fn until_restored_file_is_gone(node: &TestNode, topic: &str) {
    node.until("the restored file is gone", |node| {
        node.partitions().get(topic, 0).is_some_and(|it| it.start_offset().0 >= RECORDS as u64)
    });
}

#[test]
fn a_restored_file_stays_until_newer_records_reach_the_limit() {
    let old = source();
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().display();
    let node = old.node(1);
    ends(&format!("backup create {url} --from-kafka {}", node.kafka_addr()), 0, "");
    let restore = format!("restore {url} --into-cluster --topic readings --as moved --rehearsal");
    ends(&format!("{restore} --addr {}", node.rpc_addr()), 0, &format!("moved {NOTE}"));
    assert_kept_by_retention(node, "moved");
    produce(node, "moved", RECORDS * 3 / 4);
    until_restored_file_is_gone(node, "moved");
}

#[test]
fn explain_says_how_to_free_the_last_restored_file() {
    let old = source();
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().display();
    ask(old.node(1), &format!("backup create {url}"));
    let new = cluster_from(|new| {
        let restore = format!("restore {url} --data-dir {}", new.display());
        ends(&restore, 0, &format!("readings {NOTE}"));
    });
    let node = new.node(1);
    assert_kept_by_retention(node, "readings");
    let advice = "topic alter readings --set retention_age=1s --yes";
    node.until(advice, |node| {
        typed(&format!("explain partition readings/0 --addr {}", node.rpc_addr()))
            .1
            .contains(advice)
    });
    ask(node, advice);
    until_restored_file_is_gone(node, "readings");
}
