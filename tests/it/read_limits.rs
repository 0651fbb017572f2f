//! Answers keep to their limits of bytes on every port, wherever the records lie.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail like tests")]

use crate::frontends::kafka::{Client as Kafka, fetch};
use crate::frontends::kafka_groups::topic;
use crate::harness::binary::http;
use bytes::Bytes;
use duramen::log::batch::{self, BatchBuilder};
use duramen::testing::{TestNode, block_on, until_ok};
use duramen_api::partition::PartitionApi;
use duramen_client::wire::convert::MESSAGE_BYTES_MAX_KEY;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Client, ClientOptions};
use duramen_model::{Record, Timestamp};
use duramen_store::Store;
use pb::log_client::LogClient;

const RECORDS: u64 = 40;
const RECORD_BYTES: usize = 20_000;
/// Two batches fit.
const LIMIT: usize = 50_000;

fn admin(node: &TestNode) -> Admin {
    let address = node.rpc_addr().to_string();
    block_on(Client::connect(&address, ClientOptions::default())).unwrap().admin()
}

/// Creates a topic, and appends entries of ten batches with one record each.
fn fill(node: &TestNode, name: &str, settings: &[(&str, &str)]) {
    let values = settings.iter().map(|&(key, value)| (key.into(), value.into())).collect();
    let partitions = 1;
    let settings = Some(pb::TopicSettings { values });
    let request =
        pb::CreateTopicRequest { name: name.into(), partitions, replication_factor: 1, settings };
    block_on(admin(node).create_topic(request)).unwrap();
    let batch = |number: u64| {
        let mut builder = BatchBuilder::new();
        let key = Some(number.to_be_bytes().to_vec().into());
        let record = Record::of_value(vec![b'x'; RECORD_BYTES], Timestamp(1));
        builder.push(&Record { key, ..record }).unwrap();
        builder.finish().unwrap().into_bytes()
    };
    for first in (0..RECORDS).step_by(10) {
        let entry: Bytes = (first..first + 10).flat_map(batch).collect();
        node.until("the entry is stored", |node| {
            let Some(here) = node.partitions().get(name, 0) else { return false };
            here.propose_batches(entry.clone()).and_then(block_on).is_ok()
        });
    }
}

fn offsets(batches: &Bytes) -> Vec<u64> {
    batch::batches(batches).map(|one| one.unwrap().0.base_offset.0).collect()
}

/// The offsets in each response of a fetch by gRPC.
fn by_grpc(node: &TestNode, request: pb::FetchRequest, message_bytes: usize) -> Vec<Vec<u64>> {
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert(MESSAGE_BYTES_MAX_KEY, message_bytes.into());
    block_on(async {
        let mut client = LogClient::connect(format!("http://{}", node.rpc_addr())).await.unwrap();
        let mut responses = client.fetch(request).await.unwrap().into_inner();
        let mut all = vec![];
        while let Some(one) = responses.message().await.unwrap() {
            let decoded = one.records.iter().map(|record| record.offset);
            all.push(decoded.chain(offsets(&one.batches)).collect());
        }
        all
    })
}

fn check(node: &TestNode, name: &str) {
    let mut kafka = block_on(Kafka::connect(node.kafka_addr()));
    // The limit of the answer, that of the partition, and how many batches they permit.
    for (answer, partition, count) in [(LIMIT, 1 << 20, 2), (1 << 20, LIMIT, 2), (1, 1, 1)] {
        for from in [0, 3, 17] {
            let mut request = fetch(from as i64, 20_000).with_max_bytes(answer as i32);
            request.topics[0].topic = topic(name);
            request.topics[0].partitions[0].partition_max_bytes = partition as i32;
            let found = until_ok("a fetch has records", || {
                let found =
                    block_on(kafka.ask(12, &request)).responses.remove(0).partitions.remove(0);
                found.records.filter(|records| !records.is_empty()).ok_or(found.error_code)
            });
            assert_eq!(offsets(&found), Vec::from_iter(from..from + count), "{name}");
        }
    }
    for format in [pb::FetchFormat::Batches, pb::FetchFormat::Records] {
        for (max_bytes, message_bytes) in [(LIMIT as u32, 1 << 20), (0, LIMIT)] {
            let topic = name.into();
            let format = format.into();
            let request = pb::FetchRequest { topic, format, max_bytes, ..Default::default() };
            let responses = by_grpc(node, request, message_bytes);
            assert!(responses.iter().all(|one| one.len() <= 2), "{name}: {responses:?}");
            assert_eq!(responses.concat(), Vec::from_iter(0..RECORDS), "{name}");
        }
    }
    let path = format!("/v1/topics/{name}/records?offset=3&max_bytes={LIMIT}");
    let (status, body) = http(&node.http_addr().to_string(), "GET", &path, "");
    let records = body.matches(r#""offset""#).count();
    assert!(status == 200 && (1..=2).contains(&records), "{name}: {status}, {records} records");
}

#[test]
fn only_a_first_batch_exceeds_a_limit_in_segments_cold_files_and_the_store() {
    let (_store, faults) = Store::in_memory();
    let url = Some(faults.url().parse().unwrap());
    let node = TestNode::builder().settings(|settings| settings.store.url = url).start();
    fill(&node, "plain", &[]);
    check(&node, "plain");

    fill(&node, "cold", &[("cleanup", "compact")]);
    block_on(admin(&node).compact_topic(pb::CompactTopicRequest { name: "cold".into() })).unwrap();
    node.until("the records are in cold files", |node| {
        node.partition("cold", 0).published().view().is_some_and(|log| log.start().0 == RECORDS)
    });
    check(&node, "cold");

    fill(&node, "tiered", &[("segment_bytes_max", "256KiB"), ("local_retention_bytes", "256KiB")]);
    node.until("the first records are only in the store", |node| {
        node.partition("tiered", 0).tiering().is_some_and(|status| status.local_start.0 >= 20)
    });
    check(&node, "tiered");
}
