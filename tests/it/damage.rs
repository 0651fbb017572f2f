// Damage in stored files is found, never served, and repaired from the other replicas.

use crate::frontends::kafka::{Client as KafkaClient, fetch, fetched};
use crate::harness::binary::{http, run};
use duramen::log::scrub::{FileCheckOutcome, FileCheckStepOutcome, ReplicaFileSet};
use duramen::testing::{Cluster, TestNode, block_on};
use duramen_api::partition::{PartitionApi, ReadError};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Offset, Record, Timestamp};
use duramen_ops::settings::Settings;
use kafka_protocol::error::ResponseError;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// So large that each record has a segment of its own.
const VALUE_BYTES: usize = 40_000;

fn quick(settings: &mut Settings) {
    settings.alerts.interval = Duration::from_millis(100);
}

/// Runs a command at a node: its exit code, and all that it printed.
fn duramen(node: &TestNode, line: &str) -> (i32, String) {
    let line = format!("{line} --addr {}", node.rpc_addr());
    let output = run(&line.split(' ').collect::<Vec<_>>(), b"");
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[track_caller]
fn expect(node: &TestNode, line: &str, code: i32, part: &str) -> String {
    let (found, text) = duramen(node, line);
    assert!(found == code && text.contains(part), "{line}: {found}: {text}");
    text
}

/// The damaged files that a check names.
fn checked(node: &TestNode, arguments: &str) -> Vec<PathBuf> {
    let (code, text) = duramen(node, format!("partition check {arguments}").trim());
    let answer: Value = serde_json::from_str(text.lines().next().unwrap()).expect(&text);
    let all = answer["replicas"].as_array().unwrap().iter();
    let damage = all.flat_map(|replica| replica["damage"].as_array().unwrap());
    let mut files: Vec<PathBuf> = damage.map(|one| one["file"].as_str().unwrap().into()).collect();
    assert_eq!(code, if files.is_empty() { 0 } else { 74 }, "{text}");
    files.sort();
    files
}

fn record(offset: u64) -> Record {
    let value = Record::of_value(vec![b'a' + offset as u8; VALUE_BYTES], Timestamp(1));
    Record { key: Some(offset.to_string().into_bytes().into()), ..value }
}

/// Appends records until the partition has `end`, and waits until all running replicas have them.
fn fill(cluster: &Cluster, topic: &str, partition: u32, end: u64) {
    let replicas =
        || cluster.nodes().filter_map(|(_, node)| node.partitions().get(topic, partition));
    cluster.until("all replicas have the records", |_| {
        for leader in replicas().filter(|replica| replica.leads().is_some()) {
            for offset in leader.written_end().0..end {
                if leader.propose_records(vec![record(offset)]).and_then(block_on).is_err() {
                    return false;
                }
            }
        }
        replicas().all(|replica| replica.high_watermark() == Offset(end))
    });
}

fn create(cluster: &Cluster, name: &str, partitions: u32, setting: &str) {
    let line = format!("topic create {name} --partitions {partitions} --set {setting}");
    expect(cluster.node(1), &line, 0, "");
    cluster.until("all nodes have it", |cluster| {
        cluster.nodes().all(|(_, node)| node.partitions().get(name, partitions - 1).is_some())
    });
    cluster.until_healthy();
}

fn files(node: &TestNode, topic: &str, partition: u32, ending: &str) -> Vec<PathBuf> {
    let names = fs::read_dir(node.partitions().directory(topic, partition).unwrap()).unwrap();
    let paths = names.map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths.filter(|it| it.extension() == Some(ending.as_ref())).collect();
    paths.sort();
    paths
}

fn flip(file: &Path, at: usize) {
    let byte = fs::read(file).unwrap()[at] ^ 4;
    fs::File::options().write(true).open(file).unwrap().write_all_at(&[byte], at as u64).unwrap();
}

/// Flips a bit in the value of the file's first record.
fn rot(file: &Path) {
    flip(file, VALUE_BYTES / 2);
}

fn assert_whole(node: &TestNode, topic: &str, partition: u32, end: u64) {
    let replica = node.partitions().get(topic, partition).unwrap();
    for offset in 0..end {
        let read = block_on(replica.read_records(Offset(offset), 1, 1 << 20)).unwrap();
        assert!(read[0].1.value == record(offset).value, "{topic}/{partition} at {offset}");
    }
}

fn damaged_files(node: &TestNode) -> u32 {
    let (_, text) = http(&node.http_addr().to_string(), "GET", "/metrics", "");
    let value = text.lines().find_map(|line| line.strip_prefix("duramen_damaged_files "));
    value.unwrap().parse::<f64>().unwrap() as u32
}

fn incarnation(node: &TestNode, topic: &str) -> u32 {
    let mut all = node.partitions().list().into_iter();
    all.find(|(name, ..)| name.as_str() == topic).unwrap().2.incarnation()
}

#[test]
fn a_bit_flipped_in_ten_old_files_is_found_not_served_and_repaired() {
    let mut cluster = Cluster::start_with(3, quick);
    create(&cluster, "plain", 1, "segment_bytes_max=64KiB");
    create(&cluster, "keys", 2, "cleanup=compact");
    let places = [("plain", 0, 10), ("keys", 0, 2), ("keys", 1, 2)];
    for (topic, partition, end) in places {
        fill(&cluster, topic, partition, end);
    }
    expect(cluster.node(1), "topic compact keys", 0, "");
    let bad = cluster.leader_of("plain", 0);
    let node = cluster.node(bad);
    let good = bad % 3 + 1;
    assert_eq!(checked(node, ""), [""; 0].map(PathBuf::from));
    let cold = [0, 1].map(|partition| files(node, "keys", partition, "cold").remove(0));
    let rotten = [&cold[..], &files(node, "plain", 0, "store")[..8]].concat();
    rotten.iter().for_each(|file| rot(file));

    assert_eq!(checked(cluster.node(good), ""), rotten);
    let reads = (0..8).map(|offset| ("plain", 0, offset)).chain([("keys", 0, 0), ("keys", 1, 0)]);
    for (topic, partition, offset) in reads {
        let read = block_on(node.partition(topic, partition).read_batches(Offset(offset), 1 << 20));
        // A leader asks for a retry, because it is about to hand over.
        let Err(ReadError::Corrupt { message } | ReadError::Unavailable { message, .. }) = read
        else {
            panic!("{topic} at {offset}: {read:?}");
        };
        assert!(message.contains("is corrupt"), "{message}");
    }
    cluster.until("another replica leads", |cluster| cluster.leader_of("plain", 0) != bad);

    cluster.crash(bad);
    cluster.restart(bad);
    let node = cluster.node(bad);
    let old = incarnation(cluster.node(bad), "plain");
    assert_eq!(damaged_files(node), 10);
    let (_, explained) = duramen(node, "explain partition plain/0");
    for part in [rotten[2].to_str().unwrap(), "at offset 0", "duramen partition repair plain/0"] {
        assert!(explained.contains(part), "{explained}");
    }
    node.until("an alert", |node| duramen(node, "alerts").1.contains("partition repair keys/1"));

    let printed = expect(cluster.node(good), "partition repair --all --table", 0, "keys/1 on n");
    assert_eq!(printed.matches("was replaced").count(), 3, "{printed}");
    for (topic, partition, end) in places {
        assert_whole(node, topic, partition, end);
    }
    assert!(incarnation(node, "plain") > old, "it does not vote under its old number");
    assert_eq!((checked(node, "").len(), damaged_files(node)), (0, 0));
    let audit =
        cluster.node(good).data_dir().join(duramen_ops::audit::DIRECTORY).join("current.jsonl");
    cluster.until("the repair is audited", |_| {
        fs::read_to_string(&audit).is_ok_and(|lines| lines.contains("repair plain/0 on n"))
    });
}

#[test]
fn a_leader_that_cannot_read_for_a_follower_hands_over_and_a_repair_survives_a_crash() {
    let mut cluster = Cluster::start_with(3, quick);
    create(&cluster, "t", 1, "segment_bytes_max=64KiB");
    let bad = cluster.leader_of("t", 0);
    let behind = bad % 3 + 1;
    let good = (bad + 1) % 3 + 1;
    cluster.crash(behind);
    fill(&cluster, "t", 0, 4);
    // A restart drops the entries that the leader keeps in memory.
    let before = cluster.node(bad).partition("t", 0).restarts();
    let path = "partitions/t/0/raft";
    expect(cluster.node(bad), &format!("actor restart node/{path}"), 0, "");
    cluster.until("it leads again", |cluster| {
        let replica = cluster.node(bad).partition("t", 0);
        replica.restarts() > before && replica.leads().is_some()
    });
    let stores = files(cluster.node(bad), "t", 0, "store");
    rot(&stores[1]);
    // Without the intact replica, no election can spare the damaged one the read.
    cluster.crash(good);
    cluster.restart_unsettled(behind);
    cluster.until("it finds the damage", |cluster| damaged_files(cluster.node(bad)) == 1);
    cluster.restart_unsettled(good);
    fill(&cluster, "t", 0, 4);
    assert_whole(cluster.node(behind), "t", 0, 4);
    cluster.until_healthy();
    assert_eq!(checked(cluster.node(good), "t --known"), [stores[1].clone()]);

    // Now its start finds damage too.
    cluster.stop_node(bad);
    fs::remove_file(&stores[2]).unwrap();
    cluster.restart(bad);
    let (_, explained) = duramen(cluster.node(bad), "explain partition t/0");
    assert!(explained.contains("quarantined") && explained.contains("repair t/0"), "{explained}");
    cluster.stop_node(behind);
    cluster.until("the repair is refused", |cluster| {
        let (code, text) = duramen(cluster.node(good), "partition repair t/0");
        assert_ne!(code, 0, "{text}");
        text.contains("not a live majority")
    });
    cluster.restart(behind);

    let old = incarnation(cluster.node(bad), "t");
    let node = cluster.node(bad).cluster().control.node().unwrap().0;
    let request =
        pb::RepairReplicaRequest { group: cluster.group("t", 0).raw(), node, incarnation: old };
    cluster.until("it begins", |it| block_on(it.admin(good).repair_replica(request)).is_ok());
    cluster.crash(bad);
    cluster.restart_unsettled(bad);
    cluster.until("the command has waited for it", |it| {
        duramen(it.node(good), "partition repair t").0 == 0
    });
    assert!(incarnation(cluster.node(bad), "t") > old);
    assert_whole(cluster.node(bad), "t", 0, 4);
}

#[test]
fn a_single_node_finds_damage_by_itself_mends_indexes_and_serves_no_damage_on_any_port() {
    let cluster = Cluster::start_with(1, |all| all.check.interval = Some(Duration::from_secs(1)));
    let node = cluster.node(1);
    expect(node, "topic alter log --set segment_bytes_max=64KiB", 0, "");
    node.await_message("log/0/log/flush", "Configure", duramen_observe::Outcome::Done);
    fill(&cluster, "log", 0, 4);
    let indexes = ["index", "time"].map(|ending| files(node, "log", 0, ending).remove(0));
    let intact = indexes.clone().map(|file| fs::read(file).unwrap());
    flip(&indexes[0], 11);
    flip(&indexes[1], intact[1].len() - 1);
    let store = files(node, "log", 0, "store").remove(1);
    rot(&store);
    node.until("the background check has found it", |node| damaged_files(node) == 1);
    node.until("the indexes are as before", |_| {
        indexes.clone().map(|file| fs::read(file).unwrap_or_default()) == intact
    });

    let by_kafka = block_on(async {
        let mut client = KafkaClient::connect(node.kafka_addr()).await;
        fetched(&client.ask(12, &fetch(1, 0)).await)
    });
    assert_eq!((by_kafka.0, by_kafka.2), (ResponseError::CorruptMessage.code(), 0));
    let (status, body) =
        http(&node.http_addr().to_string(), "GET", "/v1/topics/log/records?offset=1", "");
    assert!(
        status == 500 && body.contains("is corrupt"),
        "{status} {}",
        &body[..body.len().min(200)]
    );
    let consumed = expect(node, "consume log", 74, "is corrupt");
    assert!(consumed.contains("aaaa") && !consumed.contains("bbbb"));
    expect(node, "partition repair log/0", 1, "only replica; restore the topic from a backup");

    rot(&store);
    assert_eq!(checked(node, "log/0").len(), 0, "the file was put back");
    let controller = node.data_dir().join("controller").join(format!("{:020}.store", 0));
    flip(&controller, 20);
    assert_eq!(checked(node, "controller"), [controller]);
    expect(node, "partition repair --all", 1, "duramen node leave n1");
}

#[test]
fn a_file_that_is_removed_during_its_check_is_no_damage() {
    let cluster = Cluster::start(1);
    create(&cluster, "t", 1, "cleanup=compact");
    fill(&cluster, "t", 0, 2);
    let node = cluster.node(1);
    let all =
        ReplicaFileSet { log: node.partition("t", 0).published().view().unwrap(), cold: None };
    let name = all.list().remove(0).name;
    let mut check = all.check(&name).unwrap();
    expect(node, "topic compact t", 0, "");
    node.until("the segment is gone", |_| !all.directory().join(&name).exists());
    assert_eq!(check.step(), FileCheckStepOutcome::Ended(FileCheckOutcome::Replaced));
}

/// A time index is never synced, so a power cut can leave it empty.
#[test]
fn an_incomplete_time_index_is_written_again_and_not_called_damaged() {
    let cluster = Cluster::start(1);
    create(&cluster, "t", 1, "segment_bytes_max=64KiB");
    fill(&cluster, "t", 0, 2);
    let node = cluster.node(1);
    let times = files(node, "t", 0, "time").remove(0);
    let whole = fs::read(&times).unwrap();
    fs::write(&times, "").unwrap();
    let store = times.with_extension("store");
    let log =
        ReplicaFileSet { log: node.partition("t", 0).published().view().unwrap(), cold: None };
    let mut check = log.check(store.file_name().unwrap().to_str().unwrap()).unwrap();
    let mut steps = std::iter::repeat_with(|| check.step());
    let end = steps.find(|step| matches!(step, FileCheckStepOutcome::Ended(_)));
    assert!(matches!(end, Some(FileCheckStepOutcome::Ended(FileCheckOutcome::Intact))), "{end:?}");
    assert!(checked(node, "t").is_empty());
    node.until("the index is as before", |_| fs::read(&times).is_ok_and(|now| now == whole));
}
