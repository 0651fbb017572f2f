// Directories, stores and backups of 765f2046 and later releases (tests/fixtures/make-storage): killed with entries in
// the journal, with compacted, fixed-length and tiered topics, transactions, users and rules.

use super::schemas::assert_schemas_are_kept;
use super::{ask, expected, fixture, lines, numbers, protocols, records, start_cluster_in};
use crate::harness::binary::{Binary, EXE, command_for, run};
use crate::harness::process::run_command;
use duramen::testing::until;
use duramen_metadata::cluster::PROTOCOL;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// The topics that the backup holds as the directories do, besides the compacted topic `users`.
const TOPICS: [&str; 3] = ["ticks", "clicks", "payments"];

pub(super) fn store(fixture: &Path) -> String {
    fixture.join("store").display().to_string()
}

pub(super) fn file(fixture: &Path, name: &str) -> Value {
    lines(&std::fs::read(fixture.join("expected").join(name)).unwrap()).remove(0)
}

#[track_caller]
pub(super) fn assert_kept(node: &Binary, fixture: &Path, topic: &str, partition: u32) {
    let then = expected(fixture, topic, partition);
    assert!(!then.is_empty());
    assert_eq!(records(node, topic, partition), then, "{topic}/{partition}");
}

#[track_caller]
fn assert_whole(node: &Binary, fixture: &Path) {
    assert_kept(node, fixture, "users", 0);
    TOPICS.iter().for_each(|topic| assert_kept(node, fixture, topic, 0));
    (0..4).for_each(|partition| assert_kept(node, fixture, "busy", partition));
    let topics = lines(&ask(node, &["topic", "list", "--json"])).remove(0);
    assert_eq!(numbers(&topics), numbers(&file(fixture, "topics.json")));
}

/// The old rules, and the old password.
fn assert_access_is_kept(nodes: &[Binary], fixture: &Path) {
    let node = &nodes[0];
    let rules = lines(&ask(node, &["acl", "list"])).remove(0);
    assert_eq!(rules["policy"], file(fixture, "acl.json")["policy"]);
    let password = "not a secret, only a fixture";
    let run_as = |node: &Binary, user: &str, password: &str, arguments: &[&str]| {
        let mut command = Command::new(EXE);
        command.args(arguments).args(["--user", user, "--addr", &node.rpc]);
        let output = run_command(command.env("DURAMEN_PASSWORD", password), b"");
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        output.status.code()
    };
    assert!(
        run(&["user", "add", "root", "--addr", &node.rpc], password.as_bytes()).status.success()
    );
    assert_eq!(run_as(node, "root", password, &["acl", "on"]), Some(0));
    // Any node may lead the partition, and none serves before it knows the policy.
    let denies = |node| run_as(node, "alice", password, &["consume", "ticks"]) == Some(77);
    until("access control is on", || nodes.iter().all(denies));
    let read = |password: &str| run_as(node, "alice", password, &["consume", "users"]);
    assert_eq!((read(password), read("another")), (Some(0), Some(77)));
}

/// Each kind of topic takes further records after the upgrade.
fn assert_it_continues(nodes: &[Binary], fixture: &Path) {
    nodes.iter().for_each(|node| assert_whole(node, fixture));
    let node = &nodes[0];
    assert_eq!(protocols(node), (17, u64::from(PROTOCOL)));
    let format = || std::fs::read_to_string(fixture.join("n0/VERSION")).unwrap();
    assert_eq!(format(), "4\n", "the node can still go to 0.5.0");
    ask(node, &["cluster", "finish-upgrade"]);
    until("0.5.0 cannot open the directory", || format() == "5\n");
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
    assert_access_is_kept(nodes, fixture);
}

/// What 0.3.0 added: a schema, a table, a quota, a share group and a topic that was restored into the cluster.
fn assert_services_are_kept(node: &Binary, fixture: &Path) {
    assert_eq!(ask(node, &["consume", "orders", "--decode"]), b"{\"id\":1}\n");
    assert_eq!(ask(node, &["get", "counters", "hits"]), b"7\n");
    let mut quotas = file(fixture, "quotas.json");
    quotas["copy_bytes_per_second"] = serde_json::Value::Null;
    quotas["quotas"][0]["client_id"] = "".into();
    quotas["quotas"][0]["requests_per_second"] = serde_json::Value::Null;
    assert_eq!(lines(&ask(node, &["quota", "list", "--json"]))[0], quotas);
    let workers = lines(&ask(node, &["group", "describe", "workers", "--json"])).remove(0);
    assert_eq!(workers["partitions"][0]["position"], 1, "{workers}");
    assert_eq!(records(node, "ticks-again", 0), expected(fixture, "ticks", 0));
}

pub(super) fn start_alone(fixture: &Path) -> Binary {
    let flags = ["--node-name", "node-0", "--config", super::RELEASED_CONFIG];
    Binary::start_in(&fixture.join("n0"), &flags, ("DURAMEN_STORE_URL", &store(fixture)))
}

pub(super) fn start_cluster(fixture: &Path) -> Vec<Binary> {
    start_cluster_in(fixture, &[("DURAMEN_STORE_URL", &store(fixture))])
}

/// Verifies and restores the newest backup of a fixture, and starts the restored node.
pub(super) fn restore_backup(fixture: &Path) -> Binary {
    let backup = fixture.join("backup");
    let new = fixture.join("restored");
    let backup = backup.to_str().unwrap();
    let mut restore = command_for("restore", &new);
    // The fixtures had access control off, but the older ones cannot prove that.
    restore.args([backup, "--no-access-control", "--reuse-offsets"]);
    for output in [run(&["backup", "verify", backup], b""), run_command(&mut restore, b"")] {
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    Binary::start_in(&new, &[], ("DURAMEN_STORE_URL", &store(fixture)))
}

#[test]
fn a_node_of_765f2046_opens_whole_with_its_configuration_and_store() {
    let fixture = fixture("765f2046/alone");
    assert_it_continues(&[start_alone(fixture.path())], fixture.path());
}

#[test]
fn a_cluster_of_765f2046_opens_whole_with_its_store() {
    let fixture = fixture("765f2046/cluster");
    assert_it_continues(&start_cluster(fixture.path()), fixture.path());
}

#[test]
fn a_node_of_0_3_0_opens_whole_and_a_keys_version_still_holds() {
    let fixture = fixture("0.3.0/alone");
    let node = start_alone(fixture.path());
    assert_services_are_kept(&node, fixture.path());
    let version = std::fs::read_to_string(fixture.path().join("expected/version")).unwrap();
    ask(&node, &["put", "counters", "hits", "8", "--if-version", version.trim()]);
    assert_it_continues(&[node], fixture.path());
}

#[test]
fn a_cluster_of_0_3_0_opens_whole() {
    let fixture = fixture("0.3.0/cluster");
    let nodes = start_cluster(fixture.path());
    assert_services_are_kept(&nodes[1], fixture.path());
    assert_it_continues(&nodes, fixture.path());
}

#[test]
fn a_node_of_f550718c_opens_whole() {
    let fixture = fixture("f550718c/alone");
    let node = start_alone(fixture.path());
    assert_services_are_kept(&node, fixture.path());
    assert_it_continues(&[node], fixture.path());
}

#[test]
fn a_cluster_of_f550718c_opens_whole() {
    let fixture = fixture("f550718c/cluster");
    let nodes = start_cluster(fixture.path());
    assert_services_are_kept(&nodes[1], fixture.path());
    assert_it_continues(&nodes, fixture.path());
}

#[test]
fn a_node_of_0_4_0_opens_whole() {
    let fixture = fixture("0.4.0/alone");
    let node = start_alone(fixture.path());
    assert_services_are_kept(&node, fixture.path());
    assert_it_continues(&[node], fixture.path());
}

#[test]
fn a_cluster_of_0_4_0_opens_whole() {
    let fixture = fixture("0.4.0/cluster");
    let nodes = start_cluster(fixture.path());
    assert_services_are_kept(&nodes[1], fixture.path());
    assert_it_continues(&nodes, fixture.path());
}

#[test]
fn a_node_of_0_5_0_opens_whole() {
    let fixture = fixture("0.5.0/alone");
    let node = start_alone(fixture.path());
    assert_services_are_kept(&node, fixture.path());
    assert_it_continues(&[node], fixture.path());
}

#[test]
fn a_cluster_of_0_5_0_opens_whole() {
    let fixture = fixture("0.5.0/cluster");
    let nodes = start_cluster(fixture.path());
    assert_services_are_kept(&nodes[1], fixture.path());
    assert_it_continues(&nodes, fixture.path());
}

#[test]
fn backups_of_the_releases_are_restored_whole() {
    for name in [
        "765f2046/alone",
        "765f2046/cluster",
        "0.3.0/cluster",
        "f550718c/cluster",
        "0.4.0/cluster",
        "0.5.0/cluster",
    ] {
        let fixture = fixture(name);
        let node = restore_backup(fixture.path());
        // Restored records may be compacted at any moment, and only the first has a newer one with its key.
        let then = expected(fixture.path(), "users", 0);
        let now = records(&node, "users", 0);
        assert!(now == then || now == then[1..], "{name}: {now:?} instead of {then:?}");
        TOPICS.iter().for_each(|topic| assert_kept(&node, fixture.path(), topic, 0));
        if !name.starts_with("765f2046") {
            assert_services_are_kept(&node, fixture.path());
        }
        if name.starts_with("f550718c") {
            assert_schemas_are_kept(&node, fixture.path());
        }
        assert_access_is_kept(&[node], fixture.path());
    }
}
