// Records reach their partition, and none is deleted, skipped or left out in silence.

use super::{at, ends, records, refused};
use crate::frontends::kafka::Client;
use crate::harness::binary::{Binary, http, run};
use crate::harness::{client_at, one_record};
use duramen::testing::{Cluster, TestNode, block_on};
use duramen_client::partition_of_key;
use duramen_client::wire::pb::duramen::v1 as pb;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{DeleteRecordsRequest, OffsetForLeaderEpochRequest, TopicName};
use serde_json::json;
use tokio_stream::StreamExt;

#[test]
fn a_key_reaches_its_partition_on_every_interface() {
    let node = TestNode::start();
    let address = node.rpc_addr();
    at(&address, "topic create users --partitions 6");
    at(&address, "produce users --tombstones ada bob cy");
    at(&address, "produce users --key-separator = dan=1 eve=1");
    at(&address, "produce users -k fay 1");
    for keys in [&["gus"][..], &["hal", "ida", "joe"]] {
        let records: Vec<_> = keys.iter().map(|key| json!({"key": key, "value": "1"})).collect();
        let body = json!({"records": records}).to_string();
        let path = "/v1/topics/users/records";
        assert_eq!(http(&node.http_addr().to_string(), "POST", path, &body).0, 200);
    }
    let stored = records(&address, "users");
    assert_eq!(stored.len(), 10);
    for record in stored {
        let key = record["key"].as_str().unwrap();
        assert_eq!(record["partition"], partition_of_key(key.as_bytes(), 6), "{key}");
    }

    let key = ["ada", "bob"].into_iter().find(|key| partition_of_key(key.as_bytes(), 6) != 0);
    let mut request = pb::ProduceRequest { topic: "users".into(), ..one_record("1") };
    request.records[0].key = key.map(Into::into);
    block_on(async {
        let mut log = client_at(address).await;
        let refusal = log.produce_once(request.clone()).await.unwrap_err();
        assert!(refusal.message().contains("set `partition`"), "{refusal}");
        log.produce_once(pb::ProduceRequest { partition: Some(0), ..request }).await.unwrap();
    });
}

#[test]
fn a_stream_stores_nothing_after_a_rejection_even_at_a_follower() {
    let cluster = Cluster::start(3);
    at(&cluster.node(1).rpc_addr(), "topic create short --set max.message.bytes=1000");
    cluster.until_healthy();
    for (_, node) in cluster.nodes() {
        let requests = [vec![0; 2000], vec![0; 1]]
            .map(|value| pb::ProduceRequest { topic: "short".into(), ..one_record(value) });
        let address = node.rpc_addr();
        let responses: Vec<_> = block_on(async {
            let stream = client_at(address).await.produce(tokio_stream::iter(requests)).await;
            stream.unwrap().into_inner().map(|response| response.unwrap().error).collect().await
        });
        assert!(
            matches!(&responses[..], [Some(_), Some(later)] if later.definite),
            "{responses:?}"
        );
    }
    assert_eq!(records(&cluster.node(1).rpc_addr(), "short").len(), 0);
}

#[test]
fn records_that_stay_encoded_because_the_registry_is_down_are_a_failure() {
    let [node, registry] = [TestNode::start(), TestNode::start()];
    let address = node.rpc_addr().to_string();
    assert!(run(&["produce", "log", "--addr", &address], b"\0\0\0\0\x01\0\n").status.success());
    let url = format!("http://{}", registry.http_addr());
    let _stopped = registry.stop();
    let told = ends(75, &format!("consume log --decode --registry {url} --addr {address}"));
    assert!(told.contains("without being decoded"), "{told}");
}

#[test]
fn a_change_that_deletes_records_needs_a_yes() {
    let node = TestNode::start();
    let address = node.rpc_addr();
    at(&address, "topic create orders");
    at(&address, "topic alter orders --set retention_age=7m");
    at(&address, "topic alter orders --set retention_age=30d");
    at(&address, "produce orders -k ada one two");
    at(&address, "topic alter orders --set retention_age=7d");
    for change in ["retention_age=7s", "retention_bytes=1KiB", "cleanup=compact"] {
        let big = "x".repeat(2000);
        at(&address, &format!("produce orders -k bob {big}"));
        let told = ends(64, &format!("topic alter orders --set {change} --addr {address}"));
        assert!(told.contains("deletes records of orders") && told.contains("--yes"), "{told}");
    }
    assert!(at(&address, "topic describe orders").contains("7d"));
    at(&address, "topic alter orders --set retention_age=1s --yes");
    assert!(at(&address, "topic describe orders --table").contains("retention_age = 1s"));
}

#[test]
fn kafka_cannot_clear_a_compacted_topic() {
    let node = TestNode::start();
    let (address, kafka) = (node.rpc_addr(), node.kafka_addr());
    at(&address, "topic create users --set cleanup=compact");
    at(&address, "produce users --key-separator = ada=1 bob=1");
    let clear = || {
        let all = vec![DeleteRecordsPartition::default().with_offset(-1)];
        let topic = DeleteRecordsTopic::default().with_name(TopicName("users".into()));
        let request = DeleteRecordsRequest::default().with_topics(vec![topic.with_partitions(all)]);
        let response = block_on(async { Client::connect(kafka).await.ask(2, &request).await });
        response.topics[0].partitions[0].error_code
    };
    assert_eq!(clear(), ResponseError::PolicyViolation.code());
    assert_eq!(records(&address, "users").len(), 2);
    at(&address, "topic alter users --set cleanup=compact,delete --yes");
    assert_eq!(clear(), 0);
}

#[test]
fn consumers_learn_where_an_epoch_ended_if_a_tail_can_be_lost() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Binary::start(directory.path());
    at(&node.rpc, "topic create orders --set durability=os");
    let mut epochs = Vec::new();
    for count in [3, 1, 9] {
        for _ in 0..count {
            at(&node.rpc, "produce orders one two");
        }
        let topic = at(&node.rpc, "topic describe orders --json");
        let topic: serde_json::Value = serde_json::from_str(&topic).unwrap();
        epochs.push(topic["partitions"][0]["term"].as_i64().unwrap() as i32);
        node.stop("TERM");
        node = Binary::start(directory.path());
    }
    let kafka = node.kafka.parse().unwrap();
    let end_of = |epoch| {
        let partition = OffsetForLeaderPartition::default().with_leader_epoch(epoch);
        let topic = OffsetForLeaderTopic::default().with_topic(TopicName("orders".into()));
        let topics = vec![topic.with_partitions(vec![partition])];
        let request = OffsetForLeaderEpochRequest::default().with_topics(topics);
        let response = block_on(async { Client::connect(kafka).await.ask(3, &request).await });
        response.topics[0].partitions[0].end_offset
    };
    assert_eq!(epochs.into_iter().map(end_of).collect::<Vec<_>>(), [6, 8, 26]);
}

#[test]
fn records_wait_for_the_copies_that_their_topic_asks_for() {
    let mut cluster = Cluster::start(1);
    let address = cluster.node(1).rpc_addr();
    let create = "topic create payments --replication-factor 3 --set min.insync.replicas";
    refused(&format!("{create}=3 --addr {address}"), "cannot be 3");
    at(&address, &format!("{create}=2"));
    refused(&format!("produce payments one --deadline 1s --addr {address}"), "needs 2 copies");
    // As in Kafka, the replication factor caps the setting.
    at(&address, "topic create single --replication-factor 1 --set min.insync.replicas=2");
    at(&address, "produce single one");
    cluster.add();
    at(&address, "produce payments two");
    assert_eq!(records(&address, "payments").len(), 1);
}
