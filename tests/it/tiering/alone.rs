//! One node and its store.

use super::*;
use crate::alerts::until_alert_fires;
use crate::harness::binary::{http, run};
use crate::harness::{on_a_system, settings, silent};
use crate::telemetry::metrics::{scrape, sum};
use duramen::log::batch::BatchBuilder;
use duramen::log::cold::ColdFileEncoder;
use duramen::node::{MirrorPlan, Node, Surroundings};
use duramen::testing::until_async;
use duramen_api::producers::Marker;
use duramen_client::Bearer;
use duramen_model::TopicName;
use duramen_observe::alerts::kinds;
use duramen_sim::simulate;
use std::time::Duration;

/// `NOT_LEADER_OR_FOLLOWER`.
const RETRY: i16 = 6;

/// A node with the records 0 to 29, of which at most the last six are local.
fn tiered() -> (TestNode, Store, Faults) {
    let (store, faults) = Store::in_memory();
    let node = TestNode::builder().settings(with_store(&faults)).start();
    set(&node, TIERED).unwrap();
    append(&node, 0..30);
    until_local_from(&node, 24);
    (node, store, faults)
}

fn command(node: &TestNode, words: &[&str]) -> String {
    let address = node.rpc_addr().to_string();
    String::from_utf8(run(&[words, &["--addr", &address]].concat(), b"").stdout).unwrap()
}

/// Afterwards the replica knows nothing of the store.
fn restart(node: TestNode) -> TestNode {
    let node = node.stop().start();
    node.until("the replica leads again", |node| replica(node).leads().is_some());
    node
}

#[test]
fn the_latest_tiered_offset_is_the_last_one_in_the_store() {
    const LATEST_TIERED: i64 = -5;
    let (_store, faults) = Store::in_memory();
    let node = TestNode::builder().settings(with_store(&faults)).start();
    set(&node, TIERED).unwrap();
    append(&node, 0..1);
    node.until("none is known to be there", |node| kafka_offset(node, LATEST_TIERED) == (0, -1));
    append(&node, 1..30);
    until_local_from(&node, 24);
    node.until("it is before the end of the objects", |node| {
        kafka_offset(node, LATEST_TIERED) == (0, status(node).stored_end.0 as i64 - 1)
    });
}

#[test]
fn while_the_store_is_away_nothing_local_goes_and_old_reads_are_retried() {
    let (node, _store, faults) = tiered();
    faults.set_away(true);
    let node = restart(node);
    append(&node, 30..45);
    node.until("the failure is known", |node| status(node).state == TieringState::Failing);
    assert_eq!([kafka_fetch(&node, 0), kafka_fetch(&node, 24)], [(RETRY, false), (0, true)]);
    assert_eq!([EARLIEST, 1005, -1].map(|at| kafka_offset(&node, at).0), [RETRY, RETRY, 0]);
    let web = node.http_addr().to_string();
    let get = || http(&web, "GET", "/v1/topics/t/records?max_records=1", "");
    assert_eq!(get().0, 503);
    assert!(command(&node, &["explain", "partition", "t/0"]).contains("tiering: a request"));
    assert!(command(&node, &["describe", TOPIC]).contains("to the store failed"));
    assert_eq!(sum(&scrape(&web).1, "duramen_tiering_failing", &[]), 1.0);
    let segments = replica(&node).published().view().unwrap().segments();
    assert_eq!(
        (status(&node).local_start.0, replica(&node).start_offset().0, segments),
        (24, 0, 7)
    );

    faults.fail_change(2);
    faults.set_away(false);
    until_local_from(&node, 39);
    assert_eq!([EARLIEST, 1005, 1043].map(|at| kafka_offset(&node, at).1), [0, 5, 43]);
    assert_eq!(get().0, 200);
    assert_eq!(command(&node, &["consume", TOPIC, "--format", "json"]).lines().count(), 45);
    assert_eq!(numbers(&node), Vec::from_iter(0..45));
    node.until("all is well", |node| status(node).state == TieringState::Working);
}

#[test]
fn an_unavailable_store_raises_store_away() {
    simulate(|| {
        let (node, _store, faults) = tiered();
        faults.set_away(true);
        append(&node, 30..45);
        node.until("an upload fails", |node| status(node).state == TieringState::Failing);
        let alert = until_alert_fires(&node, &kinds::STORE_AWAY);
        assert!(alert.sentence.starts_with("t/0: tiering"), "{alert:?}");
    });
}

#[test]
fn a_store_that_lists_nothing_is_away_and_not_damaged() {
    let (node, store, _faults) = tiered();
    objects(&store).iter().for_each(|(key, _)| block_on(store.delete(key)).unwrap());
    node.until("the listing is doubted", |node| {
        assert_eq!(kafka_fetch(node, 0), (RETRY, false));
        status(node).reason.contains("lists no object")
    });
}

#[test]
fn a_slow_object_holds_back_no_other_partition_and_wakes_its_fetch() {
    let (node, _store, faults) = tiered();
    node.append("recent").unwrap();
    faults.hold(true);
    let mut client = kafka(&node);
    let mut request = fetch(0, 600_000);
    request.topics.insert(0, request.topics[0].clone().with_topic(topic(TOPIC)));
    let answer = block_on(client.ask(12, &request));
    assert_eq!(fetched(&answer), (0, 30, 0));
    assert!(!answer.responses[1].partitions[0].records.as_ref().unwrap().is_empty());
    request.topics.truncate(1);
    block_on(client.send(12, 7, &request));
    node.until("the fetch waits", |node| replica(node).published().readers().count() == 1);
    faults.hold(false);
    let answer = block_on(client.answer::<kafka_protocol::messages::FetchRequest>(12, 7));
    assert!(fetched(&answer).2 > 0);
}

#[test]
fn objects_may_overlap_but_one_that_is_missing_or_changed_is_damage() {
    let (node, store, _faults) = tiered();
    let all = objects(&store);
    // As from another leader, whose segments ended elsewhere. It takes the place of the records 3 to 5.
    let mut encoder = ColdFileEncoder::new(Offset(2), 0);
    let mut from = Offset(2);
    while from < Offset(7) {
        let chunk = block_on(replica(&node).read_batches(from, 1)).unwrap();
        encoder.push(&chunk.batches).unwrap();
        from = chunk.next;
    }
    let (file, bytes) = encoder.finish(from, Timestamp(0)).unwrap();
    let prefix = all[0].0.rsplit_once('/').unwrap().0;
    block_on(store.put(&format!("{prefix}/{}", file.name()), bytes.into())).unwrap();
    block_on(store.delete(&all[1].0)).unwrap();
    let saved = [0, 4, 6].map(|at| (&all[at].0, block_on(store.get(&all[at].0)).unwrap()));
    let mut flipped = saved[2].1.to_vec();
    flipped[500] ^= 1;
    block_on(store.put(saved[2].0, flipped.into())).unwrap();
    saved[..2].iter().for_each(|(key, _)| block_on(store.delete(key)).unwrap());
    let node = restart(node);
    node.until("the gap is known", |node| status(node).reason.contains("lacks the records 0 to 1"));
    assert_eq!(kafka_offset(&node, EARLIEST), (0, 0), "a lost first object is no retention");
    let corrupt = (Code::CorruptMessage.code(), false);
    assert_eq!([0, 4, 18].map(|at| kafka_fetch(&node, at)), [corrupt, (0, true), corrupt]);
    assert_eq!(kafka_fetch(&node, 13), corrupt);

    saved.into_iter().for_each(|(key, bytes)| block_on(store.put(key, bytes)).unwrap());
    node.until("all is read again", |node| [0, 13, 18].iter().all(|at| kafka_fetch(node, *at).1));
    assert_eq!(numbers(&node), Vec::from_iter(0..30));
    node.until("all is well", |node| status(node).state == TieringState::Working);
}

#[test]
fn retention_moves_the_start_in_the_store_and_what_it_removed_before_is_no_gap() {
    let (store, faults) = Store::in_memory();
    let node = TestNode::builder().settings(with_store(&faults)).start();
    set(&node, "segment_bytes_max=64KiB retention_bytes=400kB").unwrap();
    append(&node, 0..30);
    node.until("retention has run", |node| replica(node).start_offset().0 == 12);
    set(&node, "local_retention_bytes=128KiB").unwrap();
    until_local_from(&node, 24);
    assert_eq!((numbers(&node), status(&node).state), ((12..30).collect(), TieringState::Working));
    append(&node, 30..36);
    node.until("old objects are deleted", |_| objects(&store)[0].1.base.0 == 18);
    assert_eq!(kafka_offset(&node, EARLIEST), (0, 18));
    assert_eq!(kafka_fetch(&node, 17).0, Code::OffsetOutOfRange.code());
    assert_eq!(numbers(&node), Vec::from_iter(18..36));
}

#[test]
fn the_store_gets_no_open_or_aborted_transaction() {
    let (store, faults) = Store::in_memory();
    let node = TestNode::builder().settings(with_store(&faults)).start();
    set(&node, TIERED).unwrap();
    append(&node, 0..3);
    let here = replica(&node);
    for (producer, number) in [(1, 100), (2, 200)] {
        let mut builder = BatchBuilder::new().with_producer(producer, 0, 0).transactional();
        builder.push(&record(number)).unwrap();
        let batch = builder.finish().unwrap().into_bytes();
        block_on(here.propose_transactional(batch, Some(1), false).unwrap()).unwrap();
    }
    append(&node, 3..15);
    until_local_from(&node, 3);
    assert_eq!(objects(&store).last().unwrap().1.end.0, 3);
    for (producer_id, is_commit) in [(1, false), (2, true)] {
        let marker = Marker { producer_id, epoch: 0, number: 1, is_commit };
        block_on(here.propose_marker(marker).unwrap()).unwrap();
    }
    append(&node, 15..30);
    until_local_from(&node, 20);
    let node = restart(node);
    let committed = Vec::from_iter((0..3).chain([200]).chain(3..30));
    assert_eq!(numbers(&node), committed);

    let from = vec![node.rpc_addr().to_string()];
    let end = replica(&node).high_watermark();
    let plan = MirrorPlan {
        from,
        topic: TopicName::new(TOPIC).unwrap(),
        token: Bearer::default(),
        is_open: false,
    };
    let home = tempfile::tempdir().unwrap();
    on_a_system(async {
        let surroundings = Surroundings { mirror: Some(plan), ..Surroundings::of(silent()) };
        let mirror = Node::start_with(&settings(home.path()), surroundings).unwrap();
        let copy = || mirror.partitions().get(TOPIC, 0).filter(|it| it.high_watermark() == end);
        until_async("the mirror has all offsets", async || copy().is_some()).await;
        let mut copied = Vec::new();
        let mut from = Offset(0);
        while from < end {
            let page = copy().unwrap().read_page(from, 99, 1 << 20).await.unwrap();
            copied.extend(page.records.iter().map(|(_, it)| (it.timestamp.0 - 1000) as u64));
            from = page.next;
        }
        assert_eq!(copied, committed);
        mirror.shutdown(Duration::from_secs(2)).await;
    });
}

#[test]
fn nothing_local_goes_for_objects_that_were_there_before_their_records() {
    let (node, store, _faults) = tiered();
    // As if the node had been started from an older copy of its directory.
    let all = objects(&store);
    let prefix = all[0].0.rsplit_once('/').unwrap().0;
    let other = format!("{prefix}/{:020}-{:020}-5-00000000.cold", all[all.len() - 1].1.end.0, 60);
    block_on(store.put(&other, "other records".into())).unwrap();
    let node = restart(node);
    let is_known = |node: &TestNode| status(node).reason.contains("from offset 30 on");
    node.until("the conflict is known", is_known);
    append(&node, 30..66);
    let node = restart(node);
    node.until("it is known although the log has grown", is_known);
    assert_eq!((status(&node).local_start.0, numbers(&node)), (24, (0..66).collect()));
    for key in [other, format!("{prefix}/conflict-{:020}", 30)] {
        block_on(store.delete(&key)).unwrap();
    }
    let node = restart(node);
    until_local_from(&node, 57);
    assert_eq!(numbers(&node), Vec::from_iter(0..66));
}

#[test]
fn tiering_needs_a_store_and_an_ordinary_topic_and_stays_on() {
    let rejected = set(&TestNode::start(), TIERED).unwrap_err();
    assert!(rejected.contains("store.url"), "{rejected}");
    let (_store, faults) = Store::in_memory();
    let node = TestNode::builder().settings(with_store(&faults)).start();
    assert!(set(&node, "local_retention=1h record_bytes=8").unwrap_err().contains("cannot be"));
    set(&node, "local_retention=1h").unwrap();
    for (change, advice) in [
        ("local_retention=", "local_retention=none"),
        ("cleanup=compact", "both compacted and tiered"),
        ("local_retention=soon", "local_retention is"),
        ("local.retention.ms=5", "set local_retention"),
    ] {
        let rejected = set(&node, change).unwrap_err();
        assert!(rejected.contains(advice), "{rejected}");
    }
    set(&node, "local_retention= local_retention_bytes=none").unwrap();
}

#[test]
fn a_check_finds_a_corrupt_object_that_no_client_has_read() {
    let (node, store, _faults) = tiered();
    let address = node.rpc_addr().to_string();
    let check = || run(&["partition", "check", "--tiered", "--addr", &address], b"");
    let (key, object) = objects(&store).remove(2);
    let intact = block_on(store.get(&key)).unwrap();
    let mut flipped = intact.to_vec();
    flipped[500] ^= 1;
    block_on(store.put(&key, flipped.into())).unwrap();
    let output = check();
    assert_eq!(output.status.code(), Some(74), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains(&object.name()), "{output:?}");

    block_on(store.put(&key, intact)).unwrap();
    node.until("the check passes", |_| check().status.success());
    node.until("all is well", |node| status(node).state == TieringState::Working);
}
