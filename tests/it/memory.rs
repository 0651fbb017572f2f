//! A node stays within its memory budget, and says what holds it.

use crate::harness::binary::{http, run};
use duramen::log::disk::sim::SimDisk;
use duramen::testing::{Cluster, TestNode, block_on, until, until_ok};
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_model::{Record, Timestamp};
use duramen_ops::settings::{ByteSize, Settings};
use serde_json::{Value, json};

/// Gives a node 1.6 MiB for the queue, 2.2 MiB for entries, and 3.5 MiB for indexes.
fn small_budget(settings: &mut Settings) {
    settings.node.memory_bytes = Some(ByteSize(16 << 20));
}

fn command(node: &TestNode, words: &[&str]) -> Result<String, String> {
    let address = node.rpc_addr().to_string();
    let output = run(&[words, &["--addr", &address]].concat(), b"");
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn explanation(node: &TestNode) -> String {
    command(node, &["explain", "node", "--json"]).unwrap()
}

/// Enqueues messages that take about 700 bytes of memory each, because of their fairness keys.
fn enqueue(node: &TestNode, count: usize) -> Result<(), String> {
    let message = |number| json!({"namespace": "mail", "topic": "a", "fairnessKey": format!("{number:0160}")});
    let body: Value = (0..count).map(message).collect();
    let (status, response) =
        http(&node.http_addr().to_string(), "POST", "/message/enqueue", &body.to_string());
    if status == 201 { Ok(()) } else { Err(response) }
}

/// Fills the queue's pool on the node `small`, through the queue's leader, and empties it again.
fn fill_and_purge(leader: &TestNode, small: &TestNode) {
    until_ok("the queue serves", || enqueue(leader, 1));
    until("the queue rejects messages", || {
        let is_full = explanation(small).contains("the memory pool `queue` is full");
        let enqueued = enqueue(leader, if is_full { 1 } else { 2_500 });
        is_full && enqueued.is_err_and(|error| error.contains("node.memory_bytes"))
    });
    assert!(explanation(small).contains("its memory is held by: "));
    until_ok("a worker gets a message", || {
        command(leader, &["queue", "dequeue", "mail/a", "--ack"])
    });
    until_ok("the queue is purged", || command(leader, &["queue", "purge", "mail/a", "--yes"]));
    until_ok("the queue accepts messages again", || enqueue(leader, 1));
}

#[test]
fn a_queue_that_fills_its_pool_rejects_messages_until_it_is_drained() {
    let node = TestNode::builder().settings(small_budget).start();
    command(&node, &["queue", "namespace", "create", "mail"]).unwrap();
    fill_and_purge(&node, &node);
}

#[test]
fn a_queue_is_limited_by_its_smallest_replica() {
    let mut cluster = Cluster::start(2);
    until_ok("the namespace exists", || {
        command(cluster.node(1), &["queue", "namespace", "create", "mail"])
    });
    let small = cluster.builder().settings(small_budget).start();
    let small = cluster.admit(small);
    cluster
        .node(small)
        .until("it has a replica", |node| node.partitions().get("mail", 0).is_some());
    fill_and_purge(cluster.node(cluster.leader_of("mail", 0)), cluster.node(small));
}

#[test]
fn partitions_that_do_not_fit_into_the_memory_are_refused() {
    let node = TestNode::builder().settings(small_budget).start();
    node.until("it has reported its memory", |node| {
        node.cluster().live.conditions.own_status().services_memory.is_some()
    });
    until_ok("a small topic is created", || command(&node, &["topic", "create", "small"]));
    for (verb, name) in [("create", "wide"), ("alter", "small")] {
        let error = command(&node, &["topic", verb, name, "--partitions=300"]).unwrap_err();
        assert!(error.contains("memory for 273") && error.contains("node.memory_bytes"), "{error}");
    }
    command(&node, &["topic", "alter", "small", "--partitions=3"]).unwrap();
    command(&node, &["topic", "create", "wide"]).unwrap();
}

#[test]
fn appends_that_wait_for_the_disk_stay_within_their_pool() {
    let disk = SimDisk::new();
    let node = TestNode::builder().settings(small_budget).sim_disk(&disk).start();
    node.append("first").unwrap();
    let propose =
        || node.log().propose_records(vec![Record::of_value(vec![0_u8; 700 << 10], Timestamp(0))]);
    let held = disk.hold_syncs();
    let admitted = propose();
    let rejected = propose();
    held.release();
    assert!(matches!(rejected, Err(ProduceError::Overloaded { .. })));
    block_on(admitted.unwrap()).unwrap();
    block_on(until_ok("the memory is free again", propose)).unwrap();

    let metrics = http(&node.http_addr().to_string(), "GET", "/metrics", "").1;
    assert!(metrics.contains("duramen_memory_limit_bytes{pool=\"indexes\"} 3690984"), "{metrics}");
}
