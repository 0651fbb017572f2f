// Directories, stores and backups of 765f2046 (tests/fixtures/make-storage): killed with entries in the journal, with
// compacted, fixed-length and tiered topics, transactions, users and rules.

use super::{ask, expected, fixture, lines, numbers, protocols, records, start_cluster_in};
use crate::harness::binary::{Binary, EXE, run};
use crate::harness::process::run_command;
use duramen::cluster::PROTOCOL;
use duramen::testing::until;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// The topics that the backup holds as the directories do.
const TOPICS: [&str; 4] = ["users", "ticks", "clicks", "payments"];

fn store(fixture: &Path) -> String {
    fixture.join("store").display().to_string()
}

fn file(fixture: &Path, name: &str) -> Value {
    lines(&std::fs::read(fixture.join("expected").join(name)).unwrap()).remove(0)
}

#[track_caller]
fn assert_kept(node: &Binary, fixture: &Path, topic: &str, partition: u32) {
    let then = expected(fixture, topic, partition);
    assert!(!then.is_empty());
    assert_eq!(records(node, topic, partition), then, "{topic}/{partition}");
}

#[track_caller]
fn assert_whole(node: &Binary, fixture: &Path) {
    TOPICS.iter().for_each(|topic| assert_kept(node, fixture, topic, 0));
    (0..4).for_each(|partition| assert_kept(node, fixture, "busy", partition));
    let topics = lines(&ask(node, &["topic", "list", "--json"])).remove(0);
    assert_eq!(numbers(&topics), numbers(&file(fixture, "topics.json")));
}

/// The old rules, and the old password.
fn assert_access_is_kept(node: &Binary, fixture: &Path) {
    let rules = lines(&ask(node, &["acl", "list"])).remove(0);
    assert_eq!(rules["policy"], file(fixture, "acl.json")["policy"]);
    let password = "not a secret, only a fixture";
    let run_as = |user: &str, password: &str, arguments: &[&str]| {
        let mut command = Command::new(EXE);
        command.args(arguments).args(["--user", user, "--addr", &node.rpc]);
        run_command(command.env("DURAMEN_PASSWORD", password), b"").status.code()
    };
    assert!(
        run(&["user", "add", "root", "--addr", &node.rpc], password.as_bytes()).status.success()
    );
    assert_eq!(run_as("root", password, &["acl", "on"]), Some(0));
    let read = |topic: &str, password: &str| run_as("alice", password, &["consume", topic]);
    until("access control is on", || read("ticks", password) == Some(77));
    assert_eq!((read("users", password), read("users", "another")), (Some(0), Some(77)));
}

/// Each kind of topic takes further records after the upgrade.
fn assert_it_continues(nodes: &[Binary], fixture: &Path) {
    nodes.iter().for_each(|node| assert_whole(node, fixture));
    let node = &nodes[0];
    assert_eq!(protocols(node), (11, u64::from(PROTOCOL)));
    ask(node, &["cluster", "finish-upgrade"]);
    ask(node, &["produce", "users", "--key-separator", "=", "ada=3"]);
    ask(node, &["topic", "compact", "users"]);
    ask(node, &["produce", "ticks", "t4"]);
    ask(node, &["produce", "clicks", "new"]);
    ask(node, &["produce", "payments", "plain"]);
    for (topic, values) in [
        ("users", "2\n3\n"),
        ("ticks", "t1\nt2\nt3\nt4\n"),
        ("clicks", "only-in-the-store\nrecent\nnew\n"),
        ("payments", "committed\nplain\n"),
    ] {
        let read = || ask(node, &["consume", topic, "--consistency", "linearizable"]);
        until(&format!("{topic} has {values:?}"), || read() == values.as_bytes());
    }
    assert_access_is_kept(node, fixture);
}

#[test]
fn a_node_of_765f2046_opens_whole_with_its_configuration_and_store() {
    let fixture = fixture("765f2046/alone");
    let config = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/765f2046/node.toml");
    let flags = ["--node-name", "node-0", "--config", config.to_str().unwrap()];
    let store = store(fixture.path());
    let node = Binary::start_in(&fixture.path().join("n0"), &flags, ("DURAMEN_STORE_URL", &store));
    assert_it_continues(&[node], fixture.path());
}

#[test]
fn a_cluster_of_765f2046_opens_whole_with_its_store() {
    let fixture = fixture("765f2046/cluster");
    let nodes = start_cluster_in(fixture.path(), &[("DURAMEN_STORE_URL", &store(fixture.path()))]);
    assert_it_continues(&nodes, fixture.path());
}

#[test]
fn backups_of_765f2046_are_restored_whole() {
    for name in ["765f2046/alone", "765f2046/cluster"] {
        let fixture = fixture(name);
        let (backup, new) = (fixture.path().join("backup"), fixture.path().join("restored"));
        let (backup, directory) = (backup.to_str().unwrap(), new.to_str().unwrap());
        for line in
            [&["backup", "verify", backup][..], &["restore", backup, "--data-dir", directory]]
        {
            let output = run(line, b"");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        let node = Binary::start_in(&new, &[], ("DURAMEN_STORE_URL", &store(fixture.path())));
        TOPICS.iter().for_each(|topic| assert_kept(&node, fixture.path(), topic, 0));
        assert_access_is_kept(&node, fixture.path());
    }
}
