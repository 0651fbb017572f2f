//! What is restored from a backup or a survivor has the old records at their offsets, and grows again.

mod access;
mod after_recovery;
mod from_backup;
mod from_kafka;
mod from_survivor;
mod into_cluster;
mod kafka_source;
mod recovered_transactions;
mod schemas;
mod size_limit;

use crate::harness::binary::run;
use crate::partition_transactions::transactional;
use duramen::testing::{Cluster, TestNode, block_on, until_ok};
use duramen_api::partition::PartitionApi;
use duramen_api::producers::Marker;
use duramen_backup::restore::{OnProgress, RestoreError, Restored};
use duramen_ops::data_dir::{DataDir, UNFINISHED};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

const TOPICS: [&str; 4] = ["log", "orders", "users", "ticks"];

/// Runs a command without input. Returns its exit code, and all that it printed.
fn typed(line: &str) -> (i32, String) {
    let output = run(&line.split_whitespace().collect::<Vec<_>>(), b"");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Asserts the exit code of a command, and that it has printed these words.
#[track_caller]
fn ends(line: &str, code: i32, words: &str) {
    let (found, text) = typed(line);
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(found == code && text.contains(words), "{line}: {found}: {text}");
}

/// Runs a client's command, and returns its standard output.
fn ask(node: &TestNode, line: &str) -> String {
    let line = format!("{line} --addr {}", node.rpc_addr());
    let output = run(&line.split_whitespace().collect::<Vec<_>>(), b"");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the lag and the end offset that the group `billing` shows for its only partition.
fn lag_and_end(node: &TestNode) -> (u64, u64) {
    until_ok("the lag is known", || {
        let group: Value =
            serde_json::from_str(&ask(node, "group describe billing --json")).unwrap();
        let known = group["lag"].as_u64().zip(group["partitions"][0]["end"].as_u64());
        known.ok_or_else(|| group.to_string())
    })
}

fn records(node: &TestNode, topic: &str) -> String {
    ask(node, &format!("consume {topic} --format json"))
}

/// Fills all kinds of topic. `log` ends with a committed, an aborted and an open transaction.
fn fill(cluster: &Cluster) {
    let node = cluster.node(1);
    for line in [
        "topic create orders --partitions 2",
        "topic create users --set cleanup=compact",
        "topic create ticks --set record_bytes=2",
        "produce orders a b c",
        "produce orders --partition 1 d",
        "produce users --key-separator = ada=1 bob=1 ada=2",
        "produce ticks t1 t2",
        "topic compact users",
        "topic compact ticks",
        "produce users --key-separator = eve=1",
        "produce ticks t3",
        "consume orders --group billing",
        "produce orders e",
        "queue namespace create mail --shards 1",
        "queue enqueue mail/welcome job",
        "acl add alice orders consume",
    ] {
        ask(node, line);
    }
    for (producer_id, outcome) in [(1, Some(true)), (2, Some(false)), (3, None)] {
        let log = || cluster.node(cluster.leader_of("log", 0)).partition("log", 0);
        let batch = transactional(producer_id, 0, &format!("transaction-{producer_id}"));
        until_ok("the batch is stored", || {
            log().propose_transactional(batch.clone(), Some(1), false).and_then(block_on)
        });
        if let Some(is_commit) = outcome {
            let marker = Marker { producer_id, epoch: 0, number: 1, is_commit };
            until_ok("the marker is stored", || log().propose_marker(marker).and_then(block_on));
        }
    }
}

/// A cluster of one node, whose directory `build` has filled.
fn cluster_from(build: impl FnOnce(&Path)) -> Cluster {
    let mut cluster = Cluster::start(1);
    let directory = cluster.node(1).data_dir().to_owned();
    cluster.stop_node(1);
    std::fs::remove_dir_all(&directory).unwrap();
    build(&directory);
    cluster.restart(1);
    cluster
}

/// Adds two nodes and kills the first. The others must serve all that [`fill`] stored, and take more.
fn grows_and_serves(mut cluster: Cluster, before: &[String]) {
    assert!(before[0].contains("transaction-1") && before[0].lines().count() == 1, "{before:?}");
    assert_eq!(TOPICS.map(|topic| records(cluster.node(1), topic)), before);
    cluster.add();
    cluster.add();
    cluster.until_healthy();
    cluster.crash(1);
    let node = cluster.node(2);
    assert_eq!(TOPICS.map(|topic| records(node, topic)), before);
    assert!(ask(node, "acl list").contains("alice"));
    until_ok("the queue has a leader", || {
        let (code, text) = typed(&format!("queue peek mail/welcome --addr {}", node.rpc_addr()));
        if code == 0 && text.contains("job") { Ok(()) } else { Err(text) }
    });
    assert_eq!(ask(node, "consume orders --group billing --format %v%n"), "e\n");
    ask(node, "produce orders f");
    assert_eq!(ask(node, "consume orders --partition 0 -o 3 --format %o%v%n"), "3e\n4f\n");
    ask(node, "produce log after");
    assert_eq!(ask(node, "consume log --format %o%v%n"), "0transaction-1\n5after\n");
}

/// Copies the directory after each step, as a kill would leave it. No node takes a copy, and a second run does.
fn is_safe_to_kill(build: &dyn Fn(&Path, OnProgress<'_>) -> Result<Restored, RestoreError>) {
    let root = tempfile::tempdir().unwrap();
    let first = root.path().join("first");
    let copies = Mutex::new(Vec::<PathBuf>::new());
    let whole = build(&first, &|_, _| {
        let mut copies = copies.lock().unwrap();
        let copy = root.path().join(copies.len().to_string());
        // Other threads go on, so `cp` may miss files.
        Command::new("cp").arg("-a").args([&first, &copy]).output().unwrap();
        copies.push(copy);
    });
    let partitions = |restored: Restored| serde_json::to_value(restored.partitions).unwrap();
    let whole: Value = partitions(whole.unwrap());
    let copies = copies.into_inner().unwrap();
    assert!(copies.len() >= 9, "{copies:?}");
    for copy in copies {
        let refused = DataDir::open(&copy).unwrap_err();
        assert!(refused.to_string().contains(UNFINISHED), "{refused}");
        assert_eq!(partitions(build(&copy, &|_, _| {}).unwrap()), whole);
        assert!(DataDir::open(&copy).unwrap().cluster().is_some());
    }
    let before = files(&first);
    assert!(matches!(build(&first, &|_, _| {}), Err(RestoreError::NotEmpty { .. })));
    assert!(files(&first) == before);
}

/// All files below a directory, with their content.
fn files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path))
        } else {
            found.push((path.clone(), std::fs::read(path).unwrap()))
        }
    }
    found.sort();
    found
}

/// Unpacks an archive of `tests/fixtures`.
fn unpacked(archive: &str) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(archive);
    let mut tar = Command::new("tar");
    assert!(
        tar.arg("-xzf").arg(archive).arg("-C").arg(directory.path()).status().unwrap().success()
    );
    directory
}
