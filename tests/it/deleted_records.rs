//! No reader gets records that `DeleteRecords` has removed, also if the new start lies within a batch.

use crate::harness::binary::{Binary, http, run};
use crate::harness::on_a_system;
use crate::holes::done;
use crate::mirror::mirror;
use duramen::log::batch::{BatchBuilder, BatchLimits, records};
use duramen::testing::{TestNode, block_on, until_async};
use duramen_api::partition::PartitionApi;
use duramen_api::producers::Marker;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClusterClient, Consistency, FetchOptions, Position, Target};
use duramen_metadata::cluster::Command;
use duramen_model::{Offset, Record, Timestamp, TopicName};
use serde_json::{Value, json};
use std::time::Duration;

const VALUES: [&str; 5] = ["gone", "gone", "gone", "a", "b"];

fn delete_three(node: &TestNode) {
    let name = TopicName::new("log").unwrap();
    let before = [(0, Offset(3))].into();
    block_on(node.cluster().control.change(Command::DeleteRecords { name, before })).unwrap();
    node.until("they are deleted", |node| node.log().start_offset() == Offset(3));
}

/// A node whose topic `log` starts within its first batch.
fn shortened() -> TestNode {
    let node = TestNode::start();
    done(&node, &format!("produce log --compression zstd {}", VALUES.join(" ")), "");
    done(&node, "produce log c", "");
    delete_three(&node);
    node
}

/// The records of batches, each as its offset and value.
fn shown(batches: bytes::Bytes) -> String {
    let records = records(batches, BatchLimits::default()).map(Result::unwrap);
    let shown = records.map(|(offset, record)| {
        format!("{offset}{}", String::from_utf8_lossy(record.value.as_deref().unwrap()))
    });
    shown.collect()
}

async fn read_by_client(address: String, position: Position) -> String {
    let cluster = ClusterClient::connect(&[address], Default::default(), None).await.unwrap();
    let consistency = Consistency::Committed;
    let patience = Duration::from_secs(30);
    let options = FetchOptions {
        position,
        chunk_bytes_max: 0,
        records_max: None,
        follow: false,
        consistency,
    };
    let mut chunks = cluster.fetch(&Target::topic("log"), options, patience).await.unwrap();
    let mut read = String::new();
    while let Some(chunk) = chunks.next().await.unwrap() {
        read += &shown(chunk.batches);
    }
    read
}

#[test]
fn no_client_reads_them() {
    let node = shortened();
    let address = node.rpc_addr().to_string();
    for flags in ["-o start", "-o -99", "-o @1h", "-o 3", "--group g", "--follow -n 3"] {
        assert_eq!(
            done(&node, &format!("consume log --format %o%v {flags}"), ""),
            "3a4b5c",
            "{flags}"
        );
    }
    for position in [Position::Start, Position::Offset(Offset(4))] {
        assert_eq!(block_on(read_by_client(address.clone(), position)), "3a4b5c");
    }

    // As generated clients and the console ask.
    let mut client =
        block_on(pb::log_client::LogClient::connect(format!("http://{address}"))).unwrap();
    let mut first = |format: pb::FetchFormat| {
        let request =
            pb::FetchRequest { topic: "log".into(), format: format.into(), ..Default::default() };
        block_on(client.fetch_once(request)).unwrap().into_inner()
    };
    let stored = first(pb::FetchFormat::Batches);
    assert_eq!((stored.base_offset, &*shown(stored.batches)), (3, "3a4b5c"));
    assert_eq!(first(pb::FetchFormat::Records).records[0].offset, 3);

    let get = |target, body| http(&node.http_addr().to_string(), "GET", target, body);
    let page: Value = serde_json::from_str(&get("/v1/topics/log/records", "").1).unwrap();
    assert_eq!(page["records"][0]["offset"], 3);
    assert_ne!(get("/v1/topics/log/records?offset=2", "").0, 200);
    assert_ne!(get("/", r#"{"offset": 2}"#).0, 200);

    let params = json!({"name": "read_records", "arguments": {"topic": "log"}});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
    let answer: Value = serde_json::from_str(&done(&node, "mcp", &format!("{call}\n"))).unwrap();
    assert_eq!(answer["result"]["structuredContent"]["data"]["records"][0]["offset"], 3);
}

#[test]
fn a_restore_does_not_bring_them_back() {
    let node = shortened();
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let data = directory.path().join("data");
    done(&node, &format!("backup create {}", backup.display()), "");
    let words = ["restore", backup.to_str().unwrap(), "--data-dir", data.to_str().unwrap()];
    assert!(run(&words, b"").status.success());
    let restored = Binary::start(&data);
    assert_eq!(block_on(read_by_client(restored.rpc.clone(), Position::Start)), "3a4b5c");
}

#[test]
fn a_mirror_begins_after_them_also_within_a_transaction() {
    let source = TestNode::start();
    let directory = tempfile::tempdir().unwrap();
    let mut builder = BatchBuilder::new().with_producer(1, 0, 0).transactional();
    for value in VALUES {
        builder.push(&Record::of_value(value, Timestamp(7))).unwrap();
    }
    let log = source.log();
    let batch = builder.finish().unwrap().into_bytes();
    log.propose_transactional(batch, Some(1), false).and_then(block_on).unwrap();
    let marker = Marker { producer_id: 1, epoch: 0, number: 1, is_commit: true };
    log.propose_marker(marker).and_then(block_on).unwrap();
    done(&source, "produce log c", "");
    delete_three(&source);
    on_a_system(async {
        let node = mirror(directory.path(), &source.rpc_addr().to_string(), "log");
        let end = || node.partitions().get("log", 0).map(|here| here.stable_offset());
        until_async("the rest is copied", async || end() == Some(Offset(7))).await;
        assert_eq!(read_by_client(node.rpc_addr().to_string(), Position::Start).await, "3a4b6c");
        node.shutdown(Duration::from_secs(2)).await;
    });
}
