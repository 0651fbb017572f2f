//! Every reader passes the holes that compaction and transactions leave, sees committed records only, and reaches the
//! end. Kafka's clients have tests of their own.

use crate::harness::binary::{http, run};
use duramen::log::batch::BatchBuilder;
use duramen::testing::{TestNode, block_on};
use duramen_api::partition::PartitionApi;
use duramen_api::producers::Marker;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::pb::log::v1 as proglog;
use duramen_model::{Record, Timestamp};
use pb::fetch_request::Position;
use pb::log_client::LogClient;
use serde_json::{Value, json};
use tonic::{Code, Status};

/// Runs a command that must succeed; returns its output.
pub fn done(node: &TestNode, words: &str, input: &str) -> String {
    let addr = node.rpc_addr().to_string();
    let arguments: Vec<_> = words.split(' ').chain(["--addr", &addr]).collect();
    let output = run(&arguments, input.as_bytes());
    assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn answer(node: &TestNode, words: &str) -> Value {
    serde_json::from_str(&done(node, words, "")).unwrap()
}

/// The offsets that `duramen consume` prints.
fn consumed(node: &TestNode, flags: &str) -> Vec<u64> {
    let printed = done(node, &format!("consume log --format %o%n {flags}"), "");
    printed.lines().map(|line| line.parse().unwrap()).collect()
}

fn get(node: &TestNode, target: &str, body: &str) -> (u16, String) {
    http(&node.http_addr().to_string(), "GET", target, body)
}

fn page(node: &TestNode, query: &str) -> Value {
    serde_json::from_str(&get(node, &format!("/v1/topics/log/records?{query}"), "").1).unwrap()
}

fn from(offset: u64) -> pb::FetchRequest {
    let position = Some(Position::Offset(offset));
    pb::FetchRequest { topic: "log".into(), position, ..Default::default() }
}

fn url(node: &TestNode) -> String {
    format!("http://{}", node.rpc_addr())
}

fn fetch(node: &TestNode, request: pb::FetchRequest) -> Result<Vec<pb::FetchResponse>, Status> {
    block_on(async {
        let mut client = LogClient::connect(url(node)).await.unwrap();
        let mut stream = client.fetch(request).await?.into_inner();
        let mut all = Vec::new();
        while let Some(response) = stream.message().await? {
            all.push(response);
        }
        Ok(all)
    })
}

fn offsets(responses: &[pb::FetchResponse]) -> Vec<u64> {
    responses.iter().flat_map(|response| &response.records).map(|record| record.offset).collect()
}

/// The topic `log` has records at exactly these offsets, none at 0, and can be read up to `end`.
pub fn assert_read_by_all(node: &TestNode, expected: &[u64], end: u64) {
    assert_eq!(consumed(node, "-o start"), expected);
    assert_eq!(consumed(node, "-o -3"), expected[expected.len() - 3..]);
    assert_eq!(consumed(node, "-o -99"), expected);
    assert_eq!(consumed(node, "--group g -n 2"), expected[..2]);
    assert_eq!(consumed(node, "--group g"), expected[2..]);
    assert_eq!(answer(node, "group describe g")["partitions"][0]["position"], end);

    assert_eq!(offsets(&fetch(node, from(0)).unwrap()), expected);
    let three = pb::FetchRequest { max_records: 3, max_bytes: 1, ..from(0) };
    assert_eq!(offsets(&fetch(node, three).unwrap()), expected[..3], "holes are not counted");
    let covering = fetch(node, pb::FetchRequest { holes: true, max_bytes: 1, ..from(0) }).unwrap();
    let reached = covering.iter().fold(0, |next, response| {
        assert_eq!((response.base_offset, response.high_watermark), (next, end));
        response.next_offset
    });
    assert_eq!((offsets(&covering), reached), (expected.to_vec(), end));
    let released = pb::FetchRequest { format: pb::FetchFormat::Batches.into(), ..from(0) };
    let refused = fetch(node, released).unwrap_err();
    assert!(refused.code() == Code::FailedPrecondition && refused.message().contains("upgrade"));

    let mut next = 0;
    for offset in expected {
        let found = page(node, &format!("offset={next}&max_records=1&max_bytes=1"));
        assert_eq!(found["records"][0]["offset"], *offset);
        let (_, proglog_body) = get(node, "/", &json!({"offset": next}).to_string());
        assert!(proglog_body.contains(&format!("\"offset\":{offset}}}")), "{proglog_body}");
        next = offset + 1;
    }
    let at_end = json!({"records": [], "next_offset": end, "high_watermark": end});
    assert_eq!(page(node, &format!("offset={next}&wait_ms=1")), at_end);
    assert_eq!(get(node, "/", &json!({"offset": next}).to_string()).0, 404);

    block_on(async {
        let mut client = proglog::log_client::LogClient::connect(url(node)).await.unwrap();
        let first =
            client.consume(proglog::ConsumeRequest { offset: 0 }).await.unwrap().into_inner();
        assert_eq!(first.record.unwrap().offset, expected[0]);
        assert!(client.consume(proglog::ConsumeRequest { offset: next }).await.is_err());
        let stream = client.consume_stream(proglog::ConsumeRequest { offset: 0 }).await;
        let mut stream = stream.unwrap().into_inner();
        for offset in expected {
            assert_eq!(stream.message().await.unwrap().unwrap().record.unwrap().offset, *offset);
        }
    });
}

#[test]
fn a_compacted_topic_is_read_by_all_and_shows_what_was_reclaimed() {
    let node = TestNode::start();
    done(&node, "topic alter log --yes --set cleanup=compact", "");
    let large = "0".repeat(1000);
    done(&node, "produce log --key-separator =", &format!("a={large}\nc=\nb=2\nb=3\nd=4\n"));
    done(&node, "produce log -k a 5", "");
    done(&node, "produce log --tombstones d", "");
    node.until("explain says why it does not shrink", |node| {
        done(node, "explain partition log/0", "").contains("duramen topic compact log")
    });

    let replica = &answer(&node, "topic compact log")["replicas"][0]["compaction"];
    assert_eq!((&replica["reclaimed_records"], &replica["state"]), (&json!(3), &json!("clean")));
    assert!(replica["reclaimed_bytes"].as_u64().unwrap() > 500, "{replica}");
    let described = answer(&node, "topic describe log");
    assert_eq!(described["compaction"]["replicas"][0]["compaction"]["reclaimed_records"], 3);
    let metric = "duramen_compaction_removed_records_total{topic=\"log\",partition=\"0\"} 3\n";
    assert!(get(&node, "/metrics", "").1.contains(metric));

    assert_read_by_all(&node, &[1, 3, 5, 6], 7);
    let printed = done(&node, "consume log --format json", "");
    let value = |line| serde_json::from_str::<Value>(line).unwrap()["value"].clone();
    let values = json!(["", "3", "5", null]);
    assert_eq!(printed.lines().map(value).collect::<Value>(), values, "empty is not null");
    let records = page(&node, "offset=0")["records"].as_array().unwrap().clone();
    assert_eq!(records.iter().map(|record| record["value"].clone()).collect::<Value>(), values);
}

/// Opens a transaction with so many records.
pub fn begin(node: &TestNode, producer_id: i64, records: usize) {
    let mut batch = BatchBuilder::new().with_producer(producer_id, 0, 0).transactional();
    (0..records).for_each(|_| batch.push(&Record::of_value("t", Timestamp(1))).unwrap());
    let batch = batch.finish().unwrap().into_bytes();
    block_on(node.log().propose_transactional(batch, Some(1), false).unwrap()).unwrap();
}

pub fn end(node: &TestNode, producer_id: i64, is_commit: bool) {
    let marker = Marker { producer_id, epoch: 0, number: 1, is_commit };
    block_on(node.log().propose_marker(marker).unwrap()).unwrap();
}

#[test]
fn of_transactions_all_read_the_committed_records_and_a_group_at_the_markers_has_no_lag() {
    let node = TestNode::start();
    begin(&node, 1, 2);
    end(&node, 1, false);
    begin(&node, 2, 2);
    end(&node, 2, true);
    node.append("at 6").unwrap();
    begin(&node, 3, 1);
    end(&node, 3, false);
    begin(&node, 4, 1);
    node.append("at 10, behind an open transaction").unwrap();
    assert_read_by_all(&node, &[3, 4, 6], 9);

    let lag_at = |position| {
        done(&node, &format!("group reset g --topic log:0 --to {position}"), "");
        answer(&node, "group describe g")["partitions"][0]["lag"].clone()
    };
    assert_eq!((lag_at(7), lag_at(6)), (json!(0), json!(3)));

    let (mut followed, current) = block_on(async {
        let mut client = LogClient::connect(url(&node)).await.unwrap();
        let followed = client.fetch(pb::FetchRequest { follow: true, ..from(7) }).await.unwrap();
        let consistency = pb::Consistency::Linearizable.into();
        let current = pb::FetchRequest { consistency, ..from(7) };
        (followed.into_inner(), tokio::spawn(async move { client.fetch_once(current).await }))
    });
    node.until("the follower waits at the stable offset", |node| {
        node.log().facts().readers.iter().any(|reader| reader.next.0 == 9)
    });
    end(&node, 4, true);
    assert_eq!(offsets(&[block_on(followed.message()).unwrap().unwrap()]), [9, 10]);
    assert_eq!(offsets(&[block_on(current).unwrap().unwrap().into_inner()]), [9, 10]);
}

#[test]
fn a_linearizable_read_names_the_open_transaction_that_it_waits_for() {
    use duramen_client::{ClusterClient, Consistency, FetchOptions, Target};
    duramen_sim::simulate(|| {
        let node = TestNode::start();
        begin(&node, 1, 1);
        node.append("behind it").unwrap();
        let addresses = [node.rpc_addr().to_string()];
        let cluster =
            block_on(ClusterClient::connect(&addresses, Default::default(), None)).unwrap();
        let options = FetchOptions {
            position: duramen_client::Position::Start,
            chunk_bytes_max: 0,
            records_max: None,
            follow: false,
            consistency: Consistency::Linearizable,
        };
        let target = Target { topic: "log".into(), partition: 0 };
        let patience = std::time::Duration::from_secs(8);
        let error = block_on(cluster.fetch(&target, options, patience)).unwrap_err();
        assert!(error.to_string().contains("open transaction"), "{error}");
    });
}

#[test]
fn more_than_ten_thousand_records_are_counted_back_across_holes() {
    let node = TestNode::start();
    begin(&node, 1, 10_010);
    end(&node, 1, true);
    begin(&node, 2, 5);
    end(&node, 2, false);
    assert_eq!(consumed(&node, "-o -10001 -n 1"), [9]);

    let position = Some(Position::BeforeEnd(100));
    let continued =
        pb::FetchRequest { position, count_before: Some(500), max_records: 1, ..from(0) };
    assert_eq!(offsets(&fetch(&node, continued).unwrap()), [400]);
}
