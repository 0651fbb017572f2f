// What clients rely on at the command line and over gRPC: all partitions are read, positions
// stay the same, the end is announced, and a client can skip messages that are too large for it.

use crate::harness::binary::{Binary, EXE, run};
use crate::harness::free_addr;
use crate::harness::process::Process;
use duramen::log::batch::BatchBuilder;
use duramen::testing::{Cluster, PATIENCE, block_on};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::pb::log::v1 as proglog;
use duramen_client::{
    ClusterClient, ClusterOptions, Consistency, FetchOptions, Partitioning, Position,
    ProducerOptions, Target,
};
use duramen_model::{Offset, Record, Timestamp};
use pb::fetch_request::Position as At;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};
use tonic::{Code, Request};

const FOLLOW: FetchOptions = FetchOptions {
    position: Position::End,
    chunk_bytes_max: 0,
    records_max: None,
    follow: true,
    consistency: Consistency::Committed,
};

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Runs a client command that must succeed; returns its output.
fn done(node: &Binary, arguments: &[&str], input: &str) -> Output {
    let output = run(&[arguments, &["--addr", &node.rpc]].concat(), input.as_bytes());
    assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
    output
}

fn consume(node: &Binary, arguments: &[&str]) -> Vec<String> {
    let output = done(node, &[&["consume"], arguments].concat(), "");
    text(&output.stdout).lines().map(str::to_owned).collect()
}

/// `consume --follow` in the background, and its lines as they come.
fn follower(addr: &str, arguments: &[&str]) -> (Process, impl Iterator<Item = String> + use<>) {
    let mut child = Process::spawn(
        Command::new(EXE)
            .args(["consume", "--follow", "--addr", addr])
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped()),
    );
    let lines = BufReader::new(child.stdout()).lines();
    (child, lines.map(Result::unwrap))
}

fn node() -> (tempfile::TempDir, Binary) {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(&directory.path().join("data"));
    (directory, node)
}

#[test]
fn consume_prints_all_partitions_each_in_its_order_and_an_offset_is_of_one() {
    let (_directory, node) = node();
    done(&node, &["topic", "create", "t", "--partitions", "3"], "");
    let numbers: String = (0..300).map(|number| format!("{number}\n")).collect();
    done(&node, &["produce", "t", "--partition", "any"], &numbers);

    let mut by_partition: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for line in consume(&node, &["t", "--format", "%p %v%n"]) {
        let (partition, number) = line.split_once(' ').unwrap();
        by_partition.entry(partition.into()).or_default().push(number.parse().unwrap());
    }
    assert_eq!(by_partition.keys().collect::<Vec<_>>(), ["0", "1", "2"]);
    assert!(by_partition.values().all(|numbers| numbers.len() == 100 && numbers.is_sorted()));

    assert_eq!(consume(&node, &["t", "-o", "-2"]).len(), 6, "the last two of each");
    assert_eq!(consume(&node, &["t", "-n", "150"]).len(), 150);
    assert_eq!(consume(&node, &["t", "-o", "@1min"]).len(), 300);
    assert_eq!(consume(&node, &["t", "--until", "yesterday"]).len(), 0);
    assert_eq!(consume(&node, &["t", "--partition", "1", "-o", "90"]).len(), 10);
    let line: serde_json::Value =
        serde_json::from_str(&consume(&node, &["t", "--partition", "2", "--format", "json"])[0])
            .unwrap();
    assert_eq!((&line["partition"], &line["offset"]), (&2.into(), &0.into()));

    let output = done(&node, &["consume", "t", "-o", "99"], "");
    assert_eq!(text(&output.stdout).lines().count(), 1);
    assert!(text(&output.stderr).contains("t has 3 partitions"), "{}", text(&output.stderr));
    let output = done(&node, &["produce", "t"], "a\nb\n");
    let told = text(&output.stderr);
    assert!(told.contains("all records go to partition 0") && told.contains("offsets 100..=101"));
}

#[test]
fn a_reader_that_follows_sees_all_partitions_and_those_that_are_added() {
    let (_directory, node) = node();
    done(&node, &["topic", "create", "t", "--partitions", "2"], "");
    done(&node, &["produce", "t", "--partition", "1", "old"], "");
    let (child, mut lines) = follower(&node.rpc, &["t", "--format", "%p %v%n"]);
    assert_eq!(lines.next().unwrap(), "1 old");
    done(&node, &["produce", "t", "new"], "");
    assert_eq!(lines.next().unwrap(), "0 new");
    done(&node, &["topic", "alter", "t", "--partitions", "3"], "");
    done(&node, &["produce", "t", "--partition", "2", "added"], "");
    assert_eq!(lines.next().unwrap(), "2 added");
    child.kill();
}

#[test]
fn values_keys_and_headers_are_produced_from_arguments() {
    let (_directory, node) = node();
    done(&node, &["produce", "log", "-k", "ada", "-H", "a=1", "hello", "two\nlines"], "");
    let printed = consume(&node, &["log", "--format", "%k %h %s%n"]);
    assert_eq!(printed, ["ada a=1 5", "ada a=1 9"]);
}

#[test]
fn a_line_that_is_too_large_is_named_and_those_before_it_are_stored() {
    let (_directory, node) = node();
    let before: String = (1..=100).map(|number| format!("{number}\n")).collect();
    let input = format!("{before}{}\nafter\n", "x".repeat(9 << 20));
    let output = run(&["produce", "log", "--addr", &node.rpc], input.as_bytes());
    let told = text(&output.stderr);
    assert_eq!(output.status.code(), Some(64), "{told}");
    assert!(told.contains("line 101 is too large"), "{told}");
    assert!(told.contains("acknowledged 100 records"), "{told}");
    assert!(told.contains("continue with line 101"), "{told}");
    assert_eq!(consume(&node, &["log"]).len(), 100);
}

#[test]
fn a_line_that_is_too_large_for_the_node_alone_is_named_as_well() {
    let directory = tempfile::tempdir().unwrap();
    let limit = ("DURAMEN_LOG_RECORD_BYTES_MAX", "1KiB");
    let node = Binary::start_in(&directory.path().join("data"), &[], limit);
    let input = format!("a\nb\n{}\nc\n", "x".repeat(2000));
    let output = run(&["produce", "log", "--addr", &node.rpc], input.as_bytes());
    let told = text(&output.stderr);
    assert_eq!(output.status.code(), Some(64), "{told}");
    assert!(told.contains("line 3 is too large"), "{told}");
    assert!(told.contains("no record is stored") && told.contains("line 1 of"), "{told}");
}

#[test]
fn a_planned_restart_does_not_end_a_reader_that_follows() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    // A fixed port: the node must come back where the reader looks for it.
    let flags = ["--rpc-addr", &free_addr()];
    let mut node = Binary::start_with(&data_dir, &flags);
    done(&node, &["produce", "log", "0"], "");
    let (child, mut lines) = follower(&node.rpc, &["log"]);
    assert_eq!(lines.next().unwrap(), "0");
    for round in 1..=2 {
        assert_eq!(node.stop("TERM").code(), Some(0));
        node = Binary::start_with(&data_dir, &flags);
        done(&node, &["produce", "log", &round.to_string()], "");
        assert_eq!(lines.next(), Some(round.to_string()), "it goes on after restart {round}");
    }
    child.kill();
}

#[test]
fn deleting_a_topic_ends_all_its_readers() {
    let (_directory, node) = node();
    done(&node, &["topic", "create", "t"], "");
    done(&node, &["produce", "t", "old"], "");
    let (child, mut lines) = follower(&node.rpc, &["t"]);
    assert_eq!(lines.next().unwrap(), "old");
    let address = format!("http://{}", node.rpc);
    let (told, resumed) = block_on(async {
        let mut client = pb::log_client::LogClient::connect(address).await.unwrap();
        let fetch = pb::FetchRequest { topic: "t".into(), follow: true, ..Default::default() };
        let mut responses = client.fetch(fetch.clone()).await.unwrap().into_inner();
        let first = responses.message().await.unwrap().unwrap();
        assert!(first.topic_id > 0);
        done(&node, &["topic", "delete", "--yes", "t"], "");
        let told = responses.message().await.unwrap_err();
        done(&node, &["topic", "create", "t"], "");
        done(&node, &["produce", "t", "new", "newer"], "");
        let position = Some(At::Offset(first.next_offset));
        let topic_id = first.topic_id;
        let resume = pb::FetchRequest { position, topic_id, ..fetch };
        (told, client.fetch(resume).await.map(drop).unwrap_err())
    });
    assert_eq!(told.code(), Code::NotFound, "{told:?}");
    assert!(told.message().contains("deleted"), "{told:?}");
    assert_eq!(resumed.code(), Code::NotFound, "another topic is never mixed in: {resumed:?}");

    assert_eq!(lines.next(), None, "nothing of the new topic");
    let output = child.output();
    let said = text(&output.stderr);
    assert!(!output.status.success() && said.contains("t was deleted while it was read"), "{said}");
}

#[test]
fn the_end_stays_where_it_was_when_the_leader_dies_before_the_first_record() {
    let mut cluster = Cluster::start(3);
    cluster.create_topic("t", 1, 3);
    let addresses: Vec<_> = cluster.nodes().map(|(_, n)| n.rpc_addr().to_string()).collect();
    let addr = addresses.join(",");
    let produce = |lines: &str| {
        let output = run(&["produce", "t", "--batch", "1", "--addr", &addr], lines.as_bytes());
        assert!(output.status.success(), "{}", text(&output.stderr));
    };
    produce("old\nolder\n");
    let target = Target::topic("t");
    let (client, mut chunks) = block_on(async {
        let client = ClusterClient::connect(&addresses, ClusterOptions::default(), None).await;
        let client = client.unwrap();
        let chunks = client.fetch(&target, FOLLOW, PATIENCE).await.unwrap();
        (client, chunks)
    });
    assert_eq!(chunks.first().map(|first| first.0), Some(2));
    let leader = cluster.leader_of("t", 0);
    cluster.crash(leader);
    produce("first\nsecond\n");
    let chunk = block_on(chunks.next()).unwrap().unwrap();
    assert_eq!(chunk.base.0, 2, "the first record after the beginning");
    let end = block_on(client.offset_of(&target, Position::End, PATIENCE)).unwrap();
    assert_eq!(end.0, 4);
}

#[test]
fn every_node_of_a_young_cluster_reports_an_end_after_all_acknowledged_records() {
    let cluster = Cluster::start(3);
    cluster.create_topic("t", 1, 3);
    let addresses: Vec<_> = cluster.nodes().map(|(_, n)| n.rpc_addr().to_string()).collect();
    let connect = async |address: &String| {
        let address = std::slice::from_ref(address);
        ClusterClient::connect(address, ClusterOptions::default(), None).await
    };
    block_on(async {
        let first = connect(&addresses[0]).await.unwrap();
        let mut producer = first.producer("t", ProducerOptions::default());
        for count in 1..=20 {
            let mut builder = BatchBuilder::new();
            builder.push(&Record::of_value("x", Timestamp(1))).unwrap();
            let batch = builder.finish().unwrap().into_bytes();
            producer.send(Partitioning::Partition(0), batch).await.unwrap().await.unwrap();
            for address in &addresses {
                let client = connect(address).await.unwrap();
                let end = client.offset_of(&Target::topic("t"), Position::End, PATIENCE).await;
                assert_eq!(end.unwrap(), Offset(count), "asked by way of {address}");
            }
        }
    });
}

#[test]
fn a_client_with_grpcs_default_limit_gets_past_a_larger_record() {
    let (_directory, node) = node();
    let input = format!("small\n{}\nlast\n", "x".repeat(5 << 20));
    done(&node, &["produce", "log"], &input);
    let address = format!("http://{}", node.rpc);
    block_on(async {
        // Generated clients accept messages of up to 4 MiB, as in other languages.
        let mut client = proglog::log_client::LogClient::connect(address.clone()).await.unwrap();
        let stream = client.consume_stream(proglog::ConsumeRequest { offset: 0 }).await;
        let mut responses = stream.unwrap().into_inner();
        responses.message().await.unwrap();
        responses.message().await.expect_err("the client's own library refuses it");

        let mut request = Request::new(proglog::ConsumeRequest { offset: 1 });
        let bytes_max = "4194304".parse().unwrap();
        request.metadata_mut().insert("duramen-message-bytes-max", bytes_max);
        let mut responses = client.consume_stream(request).await.unwrap().into_inner();
        let told = responses.message().await.unwrap_err();
        assert_eq!(told.code(), Code::ResourceExhausted, "{told:?}");
        assert!(told.message().contains("continue at offset 2"), "{told:?}");
        let past =
            client.consume(proglog::ConsumeRequest { offset: 2 }).await.unwrap().into_inner();
        assert_eq!(past.record.unwrap().value, "last");

        let mut client = pb::log_client::LogClient::connect(address).await.unwrap();
        let fetch = pb::FetchRequest { topic: "log".into(), ..Default::default() };
        let mut responses = client.fetch(fetch).await.unwrap().into_inner();
        let first = responses.message().await.unwrap().unwrap();
        assert_eq!((first.records.len(), first.next_offset), (1, 1), "small ones go before it");
    });
}
