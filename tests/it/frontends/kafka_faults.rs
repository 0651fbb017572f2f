//! Faults on request: each kind does what it says, to the requests that it names, on nodes that allow it.

use super::kafka::Client;
use super::kafka_fetch::Consumer;
use super::kafka_groups::{commit, group, member, position, topic};
use super::kafka_transactions::{Producer, settled};
use crate::harness::binary::{http, run};
use duramen::testing::{Cluster, TestNode, block_on, until};
use duramen_api::partition::PartitionApi;
use duramen_model::batch::BatchBuilder;
use duramen_model::{Record, Timestamp};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, HeartbeatRequest, OffsetCommitRequest, ProduceRequest,
};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const PATH: &str = "/v1/faults";

fn start() -> Cluster {
    Cluster::start_with(1, |settings| settings.kafka.allow_faults = true)
}

fn connect(node: &TestNode) -> Client {
    block_on(Client::connect(node.kafka_addr()))
}

fn ask(node: &TestNode, method: &str, body: &str) -> (u16, Value) {
    let (status, body) = http(&node.http_addr().to_string(), method, PATH, body);
    (status, serde_json::from_str(&body).unwrap())
}

fn add(node: &TestNode, fault: &Value) {
    let (status, answer) = ask(node, "POST", &fault.to_string());
    assert_eq!(status, 200, "{answer}");
}

/// One record for each topic; `sequence` makes the producer idempotent.
fn produce(topics: &[&str], sequence: Option<i32>) -> ProduceRequest {
    let of = |name: &&str| {
        let plain = BatchBuilder::new;
        let mut batch = sequence.map_or_else(plain, |at| plain().with_producer(5, 0, at));
        batch.push(&Record::of_value("x", Timestamp(7))).unwrap();
        let records = Some(batch.finish().unwrap().into_bytes());
        let part = PartitionProduceData::default().with_records(records);
        TopicProduceData::default().with_name(topic(name)).with_partition_data(vec![part])
    };
    let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000);
    request.with_topic_data(topics.iter().map(of).collect())
}

fn codes(client: &mut Client, request: &ProduceRequest) -> Vec<i16> {
    let topics = block_on(client.ask(9, request)).responses;
    topics.iter().map(|topic| topic.partition_responses[0].error_code).collect()
}

#[test]
fn an_error_stores_nothing_and_spares_other_topics_and_clients() {
    let cluster = start();
    cluster.create_topic("other", 1, 1);
    cluster.until_settled();
    let node = cluster.node(1);
    let error = Code::NotLeaderOrFollower.code();
    add(node, &json!({"request": "produce", "disconnect": true, "client_id": "somebody else"}));
    let addr = node.rpc_addr().to_string();
    let words = "fault add produce --error NOT_LEADER_OR_FOLLOWER --times 2 --topic log --addr";
    let added = run(&words.split(' ').chain([&*addr]).collect::<Vec<_>>(), b"");
    assert!(added.status.success(), "{added:?}");

    let client = &mut connect(node);
    assert_eq!(codes(client, &produce(&["other"], None)), [0]);
    let thrice = [(); 3].map(|()| codes(client, &produce(&["log", "other"], None)));
    assert_eq!(thrice, [[error, 0], [error, 0], [0, 0]]);
    let stored = ["log", "other"].map(|name| node.partition(name, 0).high_watermark().0);
    assert_eq!(stored, [1, 4]);
    let spent = json!({"request": "produce", "error": "NOT_LEADER_OR_FOLLOWER", "topic": "log",
        "times": 2, "fired": 2});
    assert_eq!(ask(node, "GET", "").1["faults"][1], spent);
    assert_eq!(ask(node, "DELETE", ""), (200, json!({"faults": []})));
}

#[test]
fn only_the_four_batches_behind_a_retriable_failure_get_the_same_error() {
    let cluster = start();
    let node = cluster.node(1);
    let client = &mut connect(node);
    let mut send =
        |sequence| Code::try_from_code(codes(client, &produce(&["log"], Some(sequence)))[0]);
    assert_eq!(send(0), None);
    add(node, &json!({"request": "produce", "error": "NOT_LEADER_OR_FOLLOWER", "times": 1}));
    assert_eq!([1, 2, 3, 4, 5].map(&mut send), [Some(Code::NotLeaderOrFollower); 5]);
    assert_eq!(send(6), Some(Code::OutOfOrderSequenceNumber));
    assert_eq!([1, 2, 3, 4, 5, 6].map(&mut send), [None; 6]);
    assert_eq!(node.partition("log", 0).high_watermark().0, 7);
}

#[test]
fn a_repeated_record_is_stored_twice_only_after_a_lost_answer_to_a_plain_producer() {
    let cluster = start();
    let node = cluster.node(1);
    for (effect, sequence, copies) in
        [("lose_answer", None, 2), ("lose_answer", Some(0), 1), ("disconnect", None, 1)]
    {
        let before = node.log().high_watermark().0;
        let request = produce(&["log"], sequence);
        add(node, &json!({"request": "produce", effect: true}));
        let mut first = connect(node);
        // The second request is behind the fault, and must not be read.
        let frames = [&request, &produce(&["log"], None)].map(|it| Client::frame(9, 1, it));
        block_on(first.write(&frames.concat()));
        assert!(block_on(first.is_closed()), "{effect}");
        assert_eq!(codes(&mut connect(node), &request), [0]);
        assert_eq!(node.log().high_watermark().0 - before, copies, "{effect}, {sequence:?}");
    }
}

#[test]
fn a_delayed_request_waits_while_others_are_served() {
    let cluster = start();
    let node = cluster.node(1);
    let request = produce(&["log"], None);
    add(node, &json!({"request": "produce", "delay_ms": 600_000}));
    let mut delayed = connect(node);
    block_on(delayed.send(9, 1, &request));
    until("the fault has fired", || ask(node, "GET", "").1["faults"][0]["fired"] == 1);
    add(node, &json!({"request": "produce", "delay_ms": 200}));
    let began = Instant::now();
    assert_eq!(codes(&mut connect(node), &request), [0]);
    assert!(began.elapsed() >= Duration::from_millis(200));
    assert_eq!(node.log().high_watermark().0, 1);
}

#[test]
fn a_fetch_session_gets_the_error_for_a_topic_that_it_does_not_list_again_and_then_its_records() {
    let cluster = start();
    let node = cluster.node(1);
    let mut consumer = Consumer::new(connect(node), "log");
    assert_eq!(consumer.ask(&consumer.request(&[(0, 0)])), [(0, 0, 0, false)]);
    node.append("x").unwrap();
    add(node, &json!({"request": "fetch", "error": "OFFSET_OUT_OF_RANGE", "topic": "log"}));
    let unlisted = |consumer: &Consumer| consumer.request(&[]).with_topics(Vec::new());
    assert_eq!(consumer.ask(&unlisted(&consumer)), [(0, Code::OffsetOutOfRange.code(), 1, false)]);
    assert_eq!(consumer.ask(&unlisted(&consumer)), [(0, 0, 1, true)]);
}

#[test]
fn a_fetch_that_is_waiting_meets_a_new_fault() {
    let cluster = start();
    let node = cluster.node(1);
    let mut consumer = Consumer::new(connect(node), "log");
    let answer = consumer.ask_during(node, "log", || {
        add(node, &json!({"request": "fetch", "error": "KAFKA_STORAGE_ERROR"}));
        node.append("x").unwrap();
    });
    assert_eq!(answer, [(0, Code::KafkaStorageError.code(), 1, false)]);
}

#[test]
fn commits_and_heartbeats_of_both_protocols_get_their_errors() {
    let cluster = start();
    let node = cluster.node(1);
    let error = Code::RebalanceInProgress.code();
    let client = &mut connect(node);
    let joined = member(client, "g", "log");
    add(node, &json!({"request": "offset-commit", "error": "REBALANCE_IN_PROGRESS"}));
    add(node, &json!({"request": "heartbeat", "error": error, "times": 2}));
    assert_eq!(commit(client, "g", Some(&joined), ("log", 0)), error);
    assert_eq!(position(client, "g", "log"), Ok(-1));
    assert_eq!(commit(client, "g", Some(&joined), ("log", 0)), 0);

    let classic = HeartbeatRequest::default().with_group_id(group("g"));
    let classic = classic.with_generation_id(joined.generation_id).with_member_id(joined.member_id);
    assert_eq!(block_on(client.ask(3, &classic)).error_code, error);
    let newer = ConsumerGroupHeartbeatRequest::default().with_group_id(group("h"));
    assert_eq!(block_on(client.ask(0, &newer)).error_code, error);
    assert_eq!(block_on(client.ask(3, &classic)).error_code, 0);
}

#[test]
fn an_error_for_one_topic_of_a_commit_spares_the_other() {
    let cluster = start();
    let node = cluster.node(1);
    let client = &mut connect(node);
    // Joining waits until the group has a coordinator.
    let joined = member(client, "g", "log");
    add(
        node,
        &json!({"request": "offset-commit", "error": "ILLEGAL_GENERATION", "topic": "other"}),
    );
    let topics = ["other", "log"].map(|name| {
        let partitions = vec![OffsetCommitRequestPartition::default()];
        OffsetCommitRequestTopic::default().with_name(topic(name)).with_partitions(partitions)
    });
    let request = OffsetCommitRequest::default()
        .with_group_id(group("g"))
        .with_generation_id_or_member_epoch(joined.generation_id)
        .with_member_id(joined.member_id)
        .with_topics(topics.into());
    let response = block_on(client.ask(7, &request));
    let codes: Vec<_> = response
        .topics
        .iter()
        .map(|one| (one.name.as_str(), one.partitions[0].error_code))
        .collect();
    assert_eq!(codes, [("log", 0), ("other", Code::IllegalGeneration.code())]);
    assert_eq!(position(client, "g", "log"), Ok(0));
}

#[test]
fn a_transaction_stays_open_after_an_error_and_is_committed_after_a_lost_answer() {
    let cluster = start();
    let node = cluster.node(1);
    let producer = Producer::start(node.kafka_addr(), "a", 600_000);
    let client = &mut connect(node);
    producer.send(client, "log", 0, "paid").unwrap();
    add(node, &json!({"request": "offset-commit", "error": "ILLEGAL_GENERATION"}));
    assert_eq!(producer.set_position(client, 0), Err(Code::IllegalGeneration));
    add(node, &json!({"request": "end-txn", "error": "NOT_COORDINATOR"}));
    add(node, &json!({"request": "end-txn", "lose_answer": true}));
    assert_eq!(producer.end(client, true).err(), Some(Code::NotCoordinator));
    assert_eq!(settled(&cluster, "log"), None);
    block_on(client.send(5, 1, &producer.ending(true)));
    assert!(block_on(client.is_closed()));
    assert_eq!(cluster.until_some("it has ended", |cluster| settled(cluster, "log")), ["paid"]);
}

#[test]
fn a_node_that_was_not_started_for_faults_rejects_them_on_each_port() {
    let node = TestNode::start();
    for method in ["POST", "GET", "DELETE"] {
        let body = if method == "POST" { r#"{"request":"produce","disconnect":true}"# } else { "" };
        let (status, answer) = ask(&node, method, body);
        assert!(status == 409 && answer.to_string().contains("--allow-faults"), "{answer}");
    }
    let addr = node.rpc_addr().to_string();
    let added = run(&["fault", "add", "produce", "--disconnect", "--addr", &addr], b"");
    let said = String::from_utf8_lossy(&added.stderr);
    assert!(!added.status.success() && said.contains("--allow-faults"), "{said}");
    assert_eq!(codes(&mut connect(&node), &produce(&["log"], None)), [0]);
}
