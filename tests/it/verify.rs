//! `duramen segment verify` accepts the data directories that a node opens, and no others.

use crate::harness::binary::{Binary, run};
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use tempfile::TempDir;

const LOG: &str = "partitions/orders/0";

fn verify(path: &Path) -> Output {
    run(&["segment", "verify", path.to_str().unwrap()], b"")
}

#[track_caller]
pub fn assert_whole(data_dir: &Path) {
    let verified = verify(data_dir);
    assert!(verified.status.success(), "{verified:?}");
    let listed = String::from_utf8(verified.stdout).unwrap();
    assert!(listed.contains("controller/") && listed.contains("partitions/"), "{listed}");
    let is_whole = |line: &str| line.contains(".store whole: ") || line.contains(".cold whole: ");
    let is_well = |line: &str| is_whole(line) || line.starts_with("journal ok: ");
    assert!(listed.lines().all(is_well), "{listed}");
}

/// A node whose log of `orders` has three segments with a record each.
fn node_with_orders() -> (TempDir, Binary) {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    let command = |line: &str, input: &[u8]| {
        let arguments: Vec<&str> = line.split(' ').chain(["--rpc-addr", &node.rpc]).collect();
        let output = run(&arguments, input);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    command("topic create orders --set segment_bytes_max=64KiB", b"");
    for _ in 0..3 {
        command("produce orders --partition 0", &[b'x'; 40_000]);
    }
    (directory, node)
}

/// A copy of a data directory, changed by a shell command.
fn changed(data_dir: &Path, command: &str) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.arg("-ec").arg(format!("cp -R \"$FROM\"/. .; {command}"));
    shell.env("FROM", data_dir).env("LOG", LOG).current_dir(copy.path());
    assert!(shell.status().unwrap().success(), "{command}");
    copy
}

#[test]
fn data_that_a_node_would_refuse_is_reported_as_damaged() {
    let (directory, node) = node_with_orders();
    assert!(node.stop("TERM").success());
    assert_whole(directory.path());
    // The damage, the log that has it, and whether the log's own directory shows it.
    for (damage, log, shows_alone) in [
        ("rm $LOG/*2.store $LOG/*2.index", LOG, true),
        ("rm $LOG/*0.store", LOG, true),
        ("rm $LOG/*.store", LOG, true),
        ("for store in $LOG/*2.store; do : >$store; done", LOG, true),
        ("printf XXXX | dd of=$LOG/vote bs=1 seek=16 conv=notrunc 2>/dev/null", LOG, true),
        ("rm $LOG/vote members.json", LOG, false),
        ("rm $LOG/vote members.json CLUSTER", LOG, false),
        ("rm $LOG/*", LOG, false),
        ("rm -r $LOG", LOG, false),
        ("cp partitions/log/0/replica $LOG", LOG, false),
        ("rm -r controller", "controller", false),
        ("rm -r controller partitions", "controller", false),
    ] {
        let copy = changed(directory.path(), damage);
        let verified = verify(copy.path());
        let said = String::from_utf8(verified.stderr).unwrap();
        assert_eq!(verified.status.code(), Some(74), "{damage}: {said}");
        assert!(said.contains(&format!("{log}: ")), "{damage}: {said}");
        if shows_alone {
            assert_eq!(verify(&copy.path().join(log)).status.code(), Some(74), "{damage}");
        }
    }
}

#[test]
fn the_data_of_a_killed_node_verifies() {
    let (directory, node) = node_with_orders();
    node.kill();
    assert_whole(directory.path());
    // A replica that is recorded and not opened yet, and one that is half removed.
    let unopened = "find $LOG -type f ! -name replica -exec rm {} +";
    assert_whole(changed(directory.path(), unopened).path());
    // A single node needs no vote.
    assert_whole(changed(directory.path(), "rm $LOG/vote").path());
    let half_removed = "cp -R partitions/orders partitions/old; rm partitions/old/0/replica partitions/old/0/*1.store";
    let copy = changed(directory.path(), half_removed);
    assert!(fs::read_dir(copy.path().join("partitions/old/0")).unwrap().count() > 0);
    assert_whole(copy.path());
}

#[test]
fn cold_files_are_dumped_and_verified_and_their_damage_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    for (line, input) in [
        ("topic create orders --set cleanup=compact", ""),
        ("produce orders --partition 0 --record-key a", "old\nnew\n"),
        ("topic compact orders", ""),
    ] {
        let arguments: Vec<&str> = line.split(' ').chain(["--rpc-addr", &node.rpc]).collect();
        let output = run(&arguments, input.as_bytes());
        assert!(output.status.success(), "{line}: {output:?}");
    }
    assert!(node.stop("TERM").success());
    assert_whole(directory.path());
    let log = directory.path().join(LOG);
    let mut files = fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().path());
    let file = files.find(|path| path.extension().is_some_and(|end| end == "cold")).unwrap();
    for path in [&log, &file] {
        let listed = String::from_utf8(verify(path).stdout).unwrap();
        assert!(listed.contains(".cold whole: offsets 0..2, 1 records"), "{listed}");
        let dumped = run(&["segment", "dump", "--records", "--json", path.to_str().unwrap()], b"");
        let dumped = String::from_utf8(dumped.stdout).unwrap();
        let first: serde_json::Value =
            serde_json::from_str(dumped.lines().next().unwrap()).unwrap();
        assert_eq!((&first["kind"], &first["record_count"]), (&"cold".into(), &1.into()));
        assert_eq!(first["records"][0]["value"], "new", "{dumped}");
    }
    let overwrite = "for file in $LOG/*.cold; do \
        printf XXXX | dd of=$file bs=1 seek=100 conv=notrunc 2>/dev/null; done";
    for damage in [overwrite, "rm $LOG/*.cold", "rm $LOG/cold"] {
        let copy = changed(directory.path(), damage);
        for path in [copy.path(), &copy.path().join(LOG)] {
            assert_eq!(verify(path).status.code(), Some(74), "{damage}");
        }
        let log = copy.path().join(LOG);
        let dumped = run(&["segment", "dump", "--records", log.to_str().unwrap()], b"");
        assert!(!dumped.status.success() && dumped.stdout.is_empty(), "{damage}: {dumped:?}");
    }
}
