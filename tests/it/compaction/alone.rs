//! One node.

use super::*;
use crate::frontends::kafka_settings::Admin as KafkaAdmin;
use crate::harness::binary::run;
use duramen::log::disk::SimDisk;
use duramen_api::compaction::CompactionState;
use duramen_api::partition::ReadError;
use duramen_metadata::cluster::Command;
use duramen_model::TopicName;
use kafka_protocol::error::ResponseError as Code;
use std::path::PathBuf;

fn started(settings: &str) -> TestNode {
    let node = TestNode::start();
    try_create(&node, 1, settings).unwrap();
    node
}

fn cold_files(node: &TestNode) -> Vec<PathBuf> {
    let names = std::fs::read_dir(node.partitions().directory(TOPIC, 0).unwrap()).unwrap();
    let paths = names.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|ending| ending == "cold")).collect()
}

fn delete_before(node: &TestNode, offset: u64) {
    let name = TopicName::new(TOPIC).unwrap();
    let before = [(0, Offset(offset))].into();
    block_on(node.cluster().control.change(Command::DeleteRecords { name, before })).unwrap();
    node.until("they are deleted", |it| it.partition(TOPIC, 0).start_offset() == Offset(offset));
}

#[test]
fn a_pass_keeps_the_newest_record_of_each_key_across_a_crash_and_after_it_is_turned_off() {
    let node = TestNode::start();
    let kafka = KafkaAdmin(node.kafka_addr());
    kafka.create(TOPIC, "cleanup.policy=compact");
    let keyless = [keyed("a", Some("1")), Record::of_value("x", Timestamp(1))];
    assert_eq!(kafka.send(TOPIC, &keyless), Err(Code::InvalidRecord));
    let refused = node.partition(TOPIC, 0).propose_records(keyless.to_vec()).unwrap_err();
    assert!(refused.to_string().contains("has no key"), "{refused}");
    write_keys(&node, 3, "old");
    write_keys(&node, 2, "new");
    kafka.send(TOPIC, &[keyed("0", None)]).unwrap();
    let state = compact(&node).remove(0);
    assert_eq!((&*state.state, state.reclaimed_records, state.cold_end), ("clean", 3, 6));
    let status = node.partition(TOPIC, 0).describe();
    assert_eq!((status.start, status.size_bytes), (Offset(0), state.cold_bytes));
    write_keys(&node, 1, "again");

    let node = node.crash().start();
    assert_eq!(offsets(&node), [2, 4, 5, 6]);
    assert_eq!(block_on(node.partition(TOPIC, 0).find_time(Timestamp(1))), Ok(Offset(2)));
    delete_before(&node, 3);
    compact(&node);
    assert_eq!(offsets(&node), [4, 6]);

    alter(&node, "cleanup=delete").unwrap();
    append(&node, &keyless);
    assert_eq!(offsets(&node), [4, 6, 7, 8]);
    alter(&node, "retention_age=1s").unwrap();
    node.until("retention has removed everything", |node| {
        node.partition(TOPIC, 0).start_offset() == Offset(9) && cold_files(node).is_empty()
    });
    node.stop().assert_nothing_left();
}

#[test]
fn an_idle_partition_is_compacted_at_its_maximum_lag_and_deleted_with_its_files() {
    let node = started("cleanup=compact max.compaction.lag.ms=1");
    write_keys(&node, 1, "old");
    write_keys(&node, 1, "new");
    node.until("a pass has run by itself", |node| offsets(node) == [1]);
    let directory = node.partitions().directory(TOPIC, 0).unwrap();
    block_on(admin(&node).delete_topic(pb::DeleteTopicRequest { name: TOPIC.into() })).unwrap();
    node.until("its directory is gone", |_| !directory.exists());
}

#[test]
fn young_records_stay_also_when_a_client_asks_for_a_pass() {
    let node = started("cleanup=compact min.compaction.lag.ms=3600000");
    write_keys(&node, 1, "old");
    write_keys(&node, 1, "new");
    assert_eq!(compact(&node)[0].state, "min_lag");
    assert_eq!(offsets(&node), [0, 1]);
}

#[test]
fn a_damaged_cold_file_is_not_served_and_explain_names_it() {
    let node = started("cleanup=compact");
    write_keys(&node, 100, "value");
    compact(&node);
    let file = cold_files(&node).remove(0);
    let stopped = node.stop();
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let node = stopped.start();
    let partition = node.partition(TOPIC, 0);
    let read = block_on(partition.read_batches(Offset(0), 1 << 20));
    assert!(matches!(read, Err(ReadError::Corrupt { .. })), "{read:?}");
    node.until("the reader's report has reached the log actor", |_| {
        partition.compaction().unwrap().state == CompactionState::Damaged
    });
    let explain = ["explain", "partition", "t/0", "--addr", &node.rpc_addr().to_string()];
    let explained = String::from_utf8(run(&explain, b"").stdout).unwrap();
    assert!(explained.contains(file.file_name().unwrap().to_str().unwrap()), "{explained}");
    write_keys(&node, 1, "later");
    assert_eq!(block_on(partition.read_batches(Offset(100), 1 << 20)).unwrap().records, 1);
}

#[test]
fn a_full_disk_stops_a_pass_before_it_stops_producers() {
    let disk = SimDisk::new();
    let node = TestNode::builder().sim_disk(&disk).start();
    try_create(&node, 1, "cleanup=compact").unwrap();
    write_keys(&node, 2, "old");
    disk.set_capacity(40 << 20);
    write_keys(&node, 2, "new");
    assert_eq!(compact(&node)[0].state, "disk_full");
    write_keys(&node, 1, "newer");
    assert_eq!(offsets(&node), [0, 1, 2, 3, 4]);
    disk.set_capacity(1 << 30);
    assert_eq!(compact(&node)[0].state, "clean");
    assert_eq!(offsets(&node), [3, 4]);
}

#[test]
fn a_fixed_length_topic_accepts_only_its_length_and_reads_the_same_from_rows() {
    let node = TestNode::start();
    for (wrong, why) in [("record_bytes=4 cleanup=compact", "no key"), ("record_bytes=0", "from 1")]
    {
        assert!(try_create(&node, 1, wrong).unwrap_err().contains(why), "{wrong}");
    }
    try_create(&node, 1, "record_bytes=4").unwrap();
    for wrong in ["record_bytes=5", "record_bytes=", "cleanup=compact"] {
        assert!(alter(&node, wrong).unwrap_err().contains("record_bytes"), "{wrong}");
    }
    alter(&node, "record_bytes=4").unwrap();
    let row = |n: u32| Record::of_value(n.to_be_bytes().to_vec(), Timestamp(1000 + i64::from(n)));
    append(&node, &(0..3000).map(row).collect::<Vec<_>>());
    let refusal = |record| node.partition(TOPIC, 0).propose_records(vec![record]).unwrap_err();
    let long = Record::of_value("12345", Timestamp(1));
    assert!(
        refusal(long.clone()).to_string().contains("5 bytes, and this topic's record_bytes is 4")
    );
    assert!(refusal(keyed("k", Some("1234"))).to_string().contains("has a key"));
    assert_eq!(KafkaAdmin(node.kafka_addr()).send(TOPIC, &[long]), Err(Code::InvalidRecord));
    let before = records(&node);
    assert_eq!(compact(&node)[0].cold_end, 3000);
    let node = node.stop().start();
    assert_eq!((records(&node), cold_files(&node).len()), (before, 1));
    assert_eq!(block_on(node.partition(TOPIC, 0).find_time(Timestamp(3500))), Ok(Offset(2500)));
}

#[test]
fn a_compacted_file_beyond_retention_bytes_stays_while_it_has_all_records() {
    // Compaction first closes the segment. Until a file covers it, any round of retention removes it for its size. So
    // the round for the new limit must be over, and simulated time keeps the periodic rounds away.
    duramen_sim::simulate(|| {
        let node = TestNode::start();
        try_create(&node, 1, "cleanup=compact,delete").unwrap();
        write_keys(&node, 200, &"x".repeat(1000));
        alter(&node, "retention_bytes=100KiB").unwrap();
        node.await_message("node/partitions/t/0/raft", "Tended", duramen_observe::Outcome::Done);
        // Each request ends with a round of retention. In the first, the log still has the segment that the file
        // covers.
        for _ in 0..2 {
            compact(&node);
            assert_eq!(offsets(&node).len(), 200);
        }
    });
}
