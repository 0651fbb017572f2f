// Data of earlier releases opens completely. The fixtures hold data directories of those releases, and what their own
// `consume` read there.

mod finish;
mod growth;
mod kafka;
mod migration;
mod recovered;
mod schemas;
mod storage;
mod writer;

use crate::harness::binary::{Binary, run, serve, set_clock};
use crate::harness::settle::until_settled;
use duramen::testing::GossipAddresses;
use duramen_metadata::cluster::PROTOCOL;
use duramen_model::Timestamp;
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};
use tempfile::TempDir;

const PLACES: [(&str, u32); 5] =
    [("orders", 0), ("orders", 1), ("orders", 2), ("kept", 0), ("many", 0)];

/// The sample configuration of 0.5.0, which names every setting that any release had.
const RELEASED_CONFIG: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/0.5.0/node.toml");

/// The clusters get a key, because tests turn access control on.
const GOSSIP_KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

/// Returns the midnight after a fixture was written.
fn day_after(fixture: &str) -> Timestamp {
    let (release, _) = fixture.split_once('/').unwrap();
    let unix_seconds = match release {
        "0.1.0" => 1_797_724_800,                // 2026-12-20
        "0.2.0" => 1_798_243_200,                // 2026-12-26
        "3a22a1c" | "765f2046" => 1_798_329_600, // 2026-12-27
        "0.3.0" => 1_798_588_800,                // 2026-12-30
        "f550718c" => 1_798_675_200,             // 2026-12-31
        "0.4.0" => 1_798_761_600,                // 2027-01-01
        "0.5.0" => 1_798_934_400,                // 2027-01-03
        _ => panic!("add the date of the fixture {fixture} here"),
    };
    Timestamp(unix_seconds * 1000)
}

/// Unpacks the directory of a release. Its nodes run on the day after it was written, because committed offsets,
/// transactional ids and leases expire.
fn fixture(name: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let packed = root.join(name).with_extension("tar.gz");
    let mut tar = Command::new("tar");
    let status = tar.arg("-xzf").arg(&packed).arg("-C").arg(directory.path()).status();
    assert!(status.is_ok_and(|status| status.success()), "{} is not unpacked", packed.display());
    set_clock(directory.path(), day_after(name));
    directory
}

fn expected(fixture: &Path, topic: &str, partition: u32) -> Vec<Value> {
    let file = fixture.join("expected").join(format!("{topic}-{partition}.jsonl"));
    lines(&std::fs::read(file).unwrap())
}

fn lines(text: &[u8]) -> Vec<Value> {
    let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    lines.map(|line| serde_json::from_slice(line).unwrap()).collect()
}

fn ask(node: &Binary, arguments: &[&str]) -> Vec<u8> {
    let output = run(&[arguments, &["--rpc-addr", &node.rpc]].concat(), b"");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "duramen {}: {error}", arguments.join(" "));
    output.stdout
}

/// The records of a partition, with the fields that the release knew.
fn records(node: &Binary, topic: &str, partition: u32) -> Vec<Value> {
    let partition = partition.to_string();
    let asked = ["consume", topic, "--partition", &partition, "--format", "json"];
    // A follower that has just started does not know yet how much is committed.
    let asked = [&asked[..], &["--consistency", "linearizable"]].concat();
    let mut records = lines(&ask(node, &asked));
    for record in &mut records {
        record.as_object_mut().unwrap().retain(|key, _| {
            ["offset", "timestamp", "key", "key_base64", "value", "value_base64", "headers"]
                .contains(&key.as_str())
        });
    }
    records
}

#[track_caller]
fn assert_whole(node: &Binary, fixture: &Path) {
    for (topic, partition) in PLACES {
        let (now, then) = (records(node, topic, partition), expected(fixture, topic, partition));
        assert!(!then.is_empty());
        assert_eq!(now.len(), then.len(), "records of {topic}/{partition}");
        for (now, then) in now.iter().zip(&then) {
            assert_eq!(now, then, "in {topic}/{partition}");
        }
    }
    assert_eq!(numbers(&lines(&ask(node, &["topic", "list", "--json"]))[0]), {
        let told = std::fs::read(fixture.join("expected/topics.json")).unwrap();
        numbers(&lines(&told)[0])
    });
    let rules = std::fs::read(fixture.join("expected/acl.json")).unwrap();
    let (now, then) = (&lines(&ask(node, &["acl", "list"]))[0], &lines(&rules)[0]);
    assert_eq!((&now["policy"], &now["on"]), (&then["policy"], &then["on"]));
}

/// Each topic with its number, settings and replicas, which must not change.
fn numbers(told: &Value) -> Vec<(Value, Value, Value, Vec<Value>)> {
    let topics = told["topics"].as_array().unwrap().iter();
    topics
        .map(|topic| {
            let partitions = topic["partitions"].as_array().unwrap().iter();
            let replicas = partitions.map(|partition| {
                // Their order changes when leaders are balanced.
                let mut replicas = partition["replicas"].as_array().unwrap().clone();
                replicas.sort_by_key(|replica| replica["node"].as_u64());
                Value::from(replicas)
            });
            let replicas = replicas.collect();
            (topic["name"].clone(), topic["id"].clone(), topic["settings"].clone(), replicas)
        })
        .collect()
}

/// The protocol of the node's cluster, and the newest one that all its nodes speak.
fn protocols(node: &Binary) -> (u64, u64) {
    let status = &lines(&ask(node, &["cluster", "status", "--json"]))[0];
    (status["protocol"].as_u64().unwrap(), status["protocol_available"].as_u64().unwrap())
}

/// Opens a directory twice: the second start reads what the first one wrote.
fn opens_whole(name: &str) {
    let fixture = fixture(name);
    for _ in 0..2 {
        let node = Binary::start(&fixture.path().join("n0"));
        assert_whole(&node, fixture.path());
        assert!(node.stop("TERM").success());
    }
}

#[test]
fn verify_finds_the_directories_of_all_releases_whole() {
    for (name, nodes) in [
        ("0.1.0/stopped", 1),
        ("0.1.0/killed", 1),
        ("0.1.0/cluster", 3),
        ("0.2.0/services", 1),
        ("3a22a1c/alone", 1),
        ("3a22a1c/cluster", 3),
        ("765f2046/alone", 1),
        ("765f2046/cluster", 3),
        ("0.3.0/alone", 1),
        ("0.3.0/cluster", 3),
        ("f550718c/alone", 1),
        ("f550718c/cluster", 3),
        ("0.4.0/alone", 1),
        ("0.4.0/cluster", 3),
        ("0.5.0/alone", 1),
        ("0.5.0/cluster", 3),
        ("0.5.0/recovered", 3),
    ] {
        let fixture = fixture(name);
        for node in 0..nodes {
            crate::verify::assert_whole(&fixture.path().join(format!("n{node}")));
        }
    }
}

#[test]
fn a_directory_of_the_first_release_that_was_stopped_opens_whole() {
    opens_whole("0.1.0/stopped");
}

#[test]
fn a_directory_of_the_first_release_that_was_killed_opens_whole() {
    opens_whole("0.1.0/killed");
}

#[test]
fn an_old_cluster_gets_the_previous_protocol_by_itself_and_the_newest_by_command() {
    let fixture = fixture("0.1.0/stopped");
    let node = Binary::start(&fixture.path().join("n0"));
    assert_eq!(protocols(&node), (17, u64::from(PROTOCOL)));
    ask(&node, &["topic", "create", "aged", "--set", "segment_age_max=1h"]);
    ask(&node, &["cluster", "finish-upgrade"]);
    assert_eq!(protocols(&node), (u64::from(PROTOCOL), u64::from(PROTOCOL)));
    assert_whole_but_for_new_topics(&node, fixture.path());
}

fn assert_whole_but_for_new_topics(node: &Binary, fixture: &Path) {
    for (topic, partition) in PLACES {
        assert_eq!(records(node, topic, partition), expected(fixture, topic, partition));
    }
}

fn start_cluster(fixture: &Path) -> Vec<Binary> {
    start_cluster_in(fixture, &[])
}

/// The same with environment variables.
fn start_cluster_in(fixture: &Path, variables: &[(&str, &str)]) -> Vec<Binary> {
    start_cluster_at(fixture, variables, &GossipAddresses::allocate())
}

fn start_cluster_at(
    fixture: &Path,
    variables: &[(&str, &str)],
    network: &GossipAddresses,
) -> Vec<Binary> {
    let nodes = start_members(fixture, variables, network, &[0, 1, 2]);
    until_settled(&nodes.iter().map(|node| node.rpc.as_str()).collect::<Vec<_>>());
    nodes
}

/// Starts the nodes all at once, because none is ready before there is a majority.
fn start_members(
    fixture: &Path,
    variables: &[(&str, &str)],
    network: &GossipAddresses,
    numbers: &[usize],
) -> Vec<Binary> {
    let start = |number: usize| {
        let (own, first) = (network.of(number + 1).to_string(), network.of(1).to_string());
        let (name, directory) = (format!("node-{number}"), fixture.join(format!("n{number}")));
        let flags = ["--node-name", &name, "--gossip-addr", &own, "--join", &first];
        let mut command = serve(&directory, &flags);
        command.env("DURAMEN_GOSSIP_KEY", GOSSIP_KEY);
        command.envs(variables.iter().copied()).stderr(Stdio::null());
        Binary::start_as(&directory, &mut command)
    };
    std::thread::scope(|scope| {
        let started: Vec<_> = numbers.iter().map(|it| scope.spawn(|| start(*it))).collect();
        started.into_iter().map(|node| node.join().unwrap()).collect()
    })
}

#[test]
fn a_cluster_of_the_first_release_opens_whole_on_every_node() {
    let fixture = fixture("0.1.0/cluster");
    let nodes = start_cluster(fixture.path());
    for node in &nodes {
        assert_whole(node, fixture.path());
    }
}

/// Sends the second batch of an idempotent producer again, exactly as before the upgrade.
#[test]
fn a_batch_sent_again_after_the_upgrade_is_stored_once() {
    let fixture = fixture("0.1.0/killed");
    let node = Binary::start(&fixture.path().join("n0"));
    let before = expected(fixture.path(), "orders", 2);
    crate::harness::on_a_system(writer::send_numbered_again(node.rpc.clone())).unwrap();
    assert_eq!(records(&node, "orders", 2), before);
}

#[test]
fn groups_and_queues_of_the_second_release_continue_also_with_more_shards() {
    let fixture = fixture("0.2.0/services");
    let node = Binary::start(&fixture.path().join("n0"));
    assert_eq!(ask(&node, &["consume", "log", "--group", "billing"]), b"unread\n");
    let next = || lines(&ask(&node, &["queue", "dequeue", "mail/a", "--ack"])).remove(0);
    assert_eq!(next()["payload"], "first");
    ask(&node, &["cluster", "finish-upgrade"]);
    ask(&node, &["queue", "namespace", "resize", "mail", "--shards", "3"]);
    ask(&node, &["queue", "enqueue", "mail/a", "duplicate", "--unique", "key"]);
    assert_eq!(next()["payload"], "second");
    assert_eq!(lines(&ask(&node, &["queue", "stats", "mail"]))[0]["queues"], serde_json::json!([]));
}
