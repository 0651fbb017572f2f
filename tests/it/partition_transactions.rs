//! Transactions in a partition, with the test in the place of the coordinator: what readers see, also after
//! failures.

use crate::frontends::kafka::{Client, fetch};
use crate::frontends::kafka_groups::topic;
use crate::harness::binary::{http, run};
use bytes::Bytes;
use duramen::log::batch::{BatchBuilder, batches};
use duramen::log::disk::SimDisk;
use duramen::log::disk::sim::CrashMode;
use duramen::testing::{Cluster, TestNode, block_on, until};
use duramen_actors::handle::PartitionHandle;
use duramen_api::partition::{Ack, PartitionApi, PartitionState, ProduceError};
use duramen_api::producers::Marker;
use duramen_model::{Offset, Record, Timestamp};
use duramen_ops::settings::{Settings, Value as _};
use duramen_sim::simulate;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{DescribeProducersRequest, ListOffsetsRequest};
use std::time::Instant;

/// The first batch of a producer in an epoch.
pub fn transactional(producer: i64, epoch: i16, value: &str) -> Bytes {
    let mut builder = BatchBuilder::new().with_producer(producer, epoch, 0).transactional();
    builder.push(&Record::of_value(value.as_bytes().to_vec(), Timestamp(7))).unwrap();
    builder.finish().unwrap().into_bytes()
}

pub fn begin(log: &PartitionHandle, producer: i64, value: &str) {
    let batch = transactional(producer, 0, value);
    block_on(log.propose_transactional(batch, Some(1), false).unwrap()).unwrap();
}

fn try_end(log: &PartitionHandle, producer_id: i64, is_commit: bool) -> Result<Ack, ProduceError> {
    block_on(log.propose_marker(Marker { producer_id, epoch: 0, number: 1, is_commit })?)
}

pub fn end(log: &PartitionHandle, producer_id: i64, is_commit: bool) {
    try_end(log, producer_id, is_commit).unwrap();
}

fn append(log: &PartitionHandle, value: &str) -> Result<Ack, ProduceError> {
    let record = Record::of_value(value.as_bytes().to_vec(), Timestamp(7));
    block_on(log.propose_records(vec![record])?)
}

/// The committed values, without the long ones that only fill segments.
fn committed(log: &PartitionHandle) -> Vec<String> {
    let mut values = Vec::new();
    let mut from = log.start_offset();
    while from < log.stable_offset() {
        let page = block_on(log.read_page(from, 1000, 1 << 20)).unwrap();
        let found = page.records.iter().filter_map(|(_, record)| record.value.as_deref());
        values.extend(
            found.filter(|value| value.len() < 99).map(|v| String::from_utf8_lossy(v).into_owned()),
        );
        from = page.next;
    }
    values
}

fn fill_segments(log: &PartitionHandle, count: usize) {
    (0..count).for_each(|_| _ = append(log, &"x".repeat(40_000)).unwrap());
}

fn small_segments(settings: &mut Settings) {
    settings.log.segment_bytes_max = <_>::read("64KiB").unwrap();
}

/// The stable offset, and of each batch its offset and whether it is a marker.
fn fetched(client: &mut Client, offset: i64, isolation: i8) -> (i64, Vec<(u64, bool)>) {
    let answer = block_on(client.ask(12, &fetch(offset, 0).with_isolation_level(isolation)));
    let part = &answer.responses[0].partitions[0];
    assert_eq!(part.error_code, 0);
    let headers = batches(&part.records.clone().unwrap_or_default()).map(|batch| batch.unwrap().0);
    (part.last_stable_offset, headers.map(|one| (one.base_offset.0, one.is_control())).collect())
}

fn listed(client: &mut Client, time: i64, isolation: i8) -> i64 {
    let part = ListOffsetsPartition::default().with_timestamp(time);
    let of = ListOffsetsTopic::default().with_name(topic("log")).with_partitions(vec![part]);
    let request =
        ListOffsetsRequest::default().with_isolation_level(isolation).with_topics(vec![of]);
    block_on(client.ask(7, &request)).topics[0].partitions[0].offset
}

#[test]
fn each_isolation_sees_its_part_and_the_open_transaction_is_named() {
    let node = TestNode::start();
    let log = node.log();
    let mut client = block_on(Client::connect(node.kafka_addr()));
    assert!(log.propose_batches(transactional(1, 0, "not enlisted")).is_err());
    append(log, "plain").unwrap();
    begin(log, 1, "aborted");
    begin(log, 2, "open");
    end(log, 1, false);
    append(log, "later").unwrap();
    assert_eq!(committed(log), ["plain"]);
    assert_eq!(fetched(&mut client, 0, 1), (2, vec![(0, false)]));
    assert_eq!(fetched(&mut client, 1, 1), (2, vec![(1, true)]), "a marker takes it past the hole");
    assert_eq!(fetched(&mut client, 3, 1), (2, vec![]));
    assert_eq!(fetched(&mut client, 1, 0).1, [(1, false), (2, false), (3, true), (4, false)]);
    // The end, and the newest time, which is the marker's.
    let asked = [(-1, 0), (-1, 1), (-3, 0), (-3, 1)];
    assert_eq!(asked.map(|(time, level)| listed(&mut client, time, level)), [5, 2, 3, -1]);

    let of = TopicRequest::default().with_name(topic("log")).with_partition_indexes(vec![0]);
    let answer =
        block_on(client.ask(0, &DescribeProducersRequest::default().with_topics(vec![of])));
    let producers = answer.topics[0].partitions[0].active_producers.iter();
    let producers = producers.map(|one| (one.producer_id.0, one.current_txn_start_offset));
    assert_eq!(producers.collect::<Vec<_>>(), [(1, -1), (2, 2)]);
    let address = node.rpc_addr().to_string();
    for (command, part) in [
        (&["explain", "partition", "log/0"][..], "stable offset 2, 3 offsets before the end"),
        (&["describe", "log"], "readers stop at offset 2, where a transaction of producer 2"),
    ] {
        let printed = run(&[command, &["--addr", &address]].concat(), b"").stdout;
        let printed = String::from_utf8_lossy(&printed);
        assert!(
            printed.split_whitespace().collect::<Vec<_>>().join(" ").contains(part),
            "{printed}"
        );
    }
    let (_, metrics) = http(&node.http_addr().to_string(), "GET", "/metrics", "");
    assert!(metrics.contains("duramen_log_stable_offset{topic=\"log\",partition=\"0\"} 2\n"));

    end(log, 2, true);
    assert_eq!(try_end(log, 2, false).unwrap().records, 0, "a second marker is not stored");
    assert_eq!(committed(log), ["plain", "open", "later"]);
    assert_eq!(fetched(&mut client, 1, 1), (6, vec![(2, false), (3, true), (4, false), (5, true)]));
}

#[test]
fn a_quarantined_replica_does_not_report_a_transaction_whose_end_it_would_miss() {
    let node = TestNode::builder().start();
    begin(node.log(), 1, "open");
    let is_reported = || {
        let (_, metrics) = http(&node.http_addr().to_string(), "GET", "/metrics", "");
        let mut lines = metrics.lines();
        lines.any(|line| line.starts_with("duramen_log_transactions_open{") && line.ends_with(" 1"))
    };
    assert!(is_reported());
    let replica = node.path("partitions/log/0");
    block_on(node.tree().quarantine(&replica, "a test")).unwrap();
    until("the transaction is not reported", || !is_reported());
    block_on(node.tree().release(&replica)).unwrap();
    until("the transaction is reported again", is_reported);
}

#[test]
fn a_power_cut_takes_nothing_of_a_transaction_at_the_weakest_durability() {
    let builder = TestNode::builder().sim_disk(&SimDisk::new());
    let mut node = builder.settings(|all| all.log.durability = <_>::read("os").unwrap()).start();
    begin(node.log(), 1, "aborted");
    end(node.log(), 1, false);
    node = node.power_cut(CrashMode::Lost).start();
    begin(node.log(), 2, "committed");
    node = node.power_cut(CrashMode::Lost).start();
    assert_eq!((committed(node.log()).len(), node.log().stable_offset()), (0, Offset(2)));
    end(node.log(), 2, true);
    assert_eq!(committed(node.log()), ["committed"]);
}

#[test]
fn a_marker_passes_a_full_disk_so_that_retention_can_go_on() {
    let disk = SimDisk::new();
    let node = TestNode::builder().sim_disk(&disk).start();
    let log = node.log();
    begin(log, 1, "committed");
    disk.set_capacity(disk.used_bytes() + (12 << 20));
    until("the disk is full", || append(log, &"x".repeat(1 << 20)).is_err());
    end(log, 1, true);
    assert!(log.open_transactions().is_empty());
    assert!(matches!(append(log, "refused"), Err(ProduceError::DiskFull { .. })));
    disk.set_capacity(1 << 40);
    until("there is room", || append(log, "later").is_ok());
    assert_eq!(committed(log), ["committed", "later"]);
}

#[test]
fn damage_that_could_hide_a_transaction_quarantines_the_partition() {
    let disk = SimDisk::new();
    let node = TestNode::builder().sim_disk(&disk).settings(small_segments).start();
    let directory = node.partitions().directory("log", 0).unwrap();
    append(node.log(), &"x".repeat(9_000)).unwrap();
    begin(node.log(), 1, "aborted");
    fill_segments(node.log(), 2);
    end(node.log(), 1, false);
    let stopped = node.stop();
    // Without a table, all entries are read again.
    let _ = duramen::log::disk::Disk::remove(&disk, &directory.join("producers"));
    disk.flip_bit(directory.join(format!("{:020}.store", 0)), 5_000, 0);
    let node = stopped.start_unsettled();
    node.until("it is quarantined", |node| {
        let found = node.partitions().get("log", 0).map(|_| node.partition("log", 0).state());
        found.is_some_and(|(state, reason)| {
            state == PartitionState::Quarantined && reason.contains("outcome of transactions")
        })
    });
}

#[test]
fn retention_stops_at_an_open_transaction_and_a_replica_from_a_snapshot_knows_all_outcomes() {
    simulate(|| {
        let mut cluster = Cluster::start_with(3, |settings| {
            small_segments(settings);
            settings.log.retention_bytes = <_>::read("64KiB").unwrap();
        });
        cluster.create_topic("orders", 1, 3);
        let leader = cluster.leader_of("orders", 0);
        let behind = cluster.nodes().map(|(number, _)| number).find(|one| *one != leader).unwrap();
        cluster.stop_node(behind);
        let log = cluster.node(leader).partition("orders", 0);
        begin(&log, 9, "removed");
        end(&log, 9, false);
        fill_segments(&log, 3);
        begin(&log, 1, "open");
        begin(&log, 2, "aborted");
        end(&log, 2, false);
        fill_segments(&log, 5);
        until("retention drops an aborted range", || log.published().settled().aborted.len() == 1);
        assert!(log.start_offset() <= Offset(5) && log.stable_offset() == Offset(5));

        cluster.restart(behind);
        let copy = cluster.node(behind).partition("orders", 0);
        until("the replica has caught up", || copy.high_watermark() == log.high_watermark());
        assert!(copy.start_offset() > Offset(0) && copy.stable_offset() == Offset(5));
        assert_eq!(copy.published().settled().aborted.len(), 1);
        cluster.crash(leader);
        cluster.until("another leader ends it", |cluster| {
            cluster.nodes().any(|(_, node)| try_end(&node.partition("orders", 0), 1, true).is_ok())
        });
        until("retention goes on", || copy.start_offset() > Offset(7));
    });
}

/// Aborts this many transactions, and waits for the pass that removes them.
fn aborted_and_purged(count: u32) -> TestNode {
    let node = TestNode::start();
    let log = node.log();
    append(log, "first").unwrap();
    for number in 1..=count.div_ceil(250) {
        let epoch = i16::try_from(number).unwrap();
        let pending = (0..250).flat_map(|producer_id| {
            let batch = transactional(producer_id, epoch - 1, "aborted");
            let marker = Marker { producer_id, epoch, number, is_commit: false };
            [log.propose_transactional(batch, Some(number), false), log.propose_marker(marker)]
        });
        let pending: Vec<_> = pending.collect();
        pending.into_iter().for_each(|one| _ = block_on(one.unwrap()).unwrap());
    }
    append(log, "last").unwrap();
    until("a pass has removed them", || log.published().settled().aborted.len() <= 10_000);
    node
}

#[test]
fn beyond_ten_thousand_aborted_transactions_their_records_are_removed() {
    let node = aborted_and_purged(10_001);
    assert_eq!(committed(node.log()), ["first", "last"]);
    let node = node.crash().start();
    assert_eq!(committed(node.log()), ["first", "last"]);
    let mut client = block_on(Client::connect(node.kafka_addr()));
    assert_eq!(
        fetched(&mut client, 1, 1).1.last(),
        Some(&(node.log().high_watermark().0 - 1, false))
    );
}

#[test]
#[ignore = "compares times: .ci/nightly runs it"]
fn a_restart_after_100_000_aborted_transactions_is_as_cheap_as_after_10_000() {
    let [few, many] = [10_000, 100_000].map(|count| {
        let mut node = aborted_and_purged(count);
        let table = node.partitions().directory("log", 0).unwrap().join("producers");
        let bytes_max = 40_000 + 24 * node.log().published().settled().aborted.len() as u64;
        let size = || std::fs::metadata(&table).map_or(u64::MAX, |file| file.len());
        until("the table is saved", || size() <= bytes_max);
        let mut fastest = f64::MAX;
        for _ in 0..9 {
            let stopped = node.stop();
            let began = Instant::now();
            node = stopped.start();
            fastest = fastest.min(began.elapsed().as_secs_f64());
        }
        eprintln!("{count} aborted: a table of {} bytes, a start in {fastest:.4} s", size());
        (size() as f64, fastest)
    });
    assert!(many.0 <= 1.2 * few.0 && many.1 <= 1.2 * few.1, "{few:?} and {many:?}");
}
