// Commands of daily use accept what users type, and point out likely mistakes.

use crate::defaults::{at, ends, refused};
use duramen::testing::TestNode;
use std::fs;

#[test]
fn a_script_can_create_a_topic_twice() {
    let node = TestNode::start();
    let node = &node.rpc_addr();
    at(node, "topic create t --if-not-exists --partitions 2");
    assert!(at(node, "topic create t --if-not-exists").contains("was not changed"));
    assert!(at(node, "topic describe t --table").contains("2 partitions"));
    refused(&format!("topic create t --addr {node}"), "exists");
}

#[test]
fn a_misspelt_plugin_cannot_stop_a_topic() {
    let node = TestNode::start();
    let node = &node.rpc_addr();
    for command in ["create t", "alter log", "alter log --yes"] {
        refused(&format!("topic {command} --set plugins=nope --addr {node}"), "no plugin \"nope\"");
    }
    at(node, "produce log one");
    at(node, "topic alter log --set plugins=nope --set plugin_unavailable=skip");
    refused(&format!("topic alter log --set plugin_unavailable=reject --addr {node}"), "no plugin");
}

#[test]
fn likely_mistakes_are_pointed_out() {
    let node = TestNode::start();
    let node = &node.rpc_addr();
    refused(&format!("produce log one --key a --addr {node}"), "record's key as -k");
    refused(&format!("topic alter log --set cleanup.policy=compact --addr {node}"), "set cleanup");
    let missing = ends(64, &format!("topic describe missing --addr {node}"));
    assert_eq!(missing.matches("topic list").count(), 1, "{missing}");
    let reset = "group reset biling --topic log --to start";
    assert!(at(node, reset).contains("no group biling"));
    assert!(!at(node, reset).contains("no group"));
    assert!(at(node, "acl add shop role:shpo").contains("role:shpo has no ACL"));
}

#[test]
fn tables_and_help_show_what_matters() {
    let node = TestNode::start();
    let node = &node.rpc_addr();
    assert_eq!(at(node, "describe log --table").split(' ').next(), Some("topic"));
    assert!(at(node, "node list").contains("\"kafka\""));
    assert!(!at(node, "node list --table").contains("kafka="));
    let help = ends(0, "topic create --help");
    let (own, shared) = help.split_once("Connection options:").unwrap();
    assert!(own.contains("--partitions") && !own.contains("--tls-dir"), "{help}");
    assert!(shared.contains("--addr") && shared.contains("--password-file"), "{help}");
}

#[test]
fn a_change_of_the_policy_shows_only_its_lines() {
    let node = TestNode::start();
    let node = &node.rpc_addr();
    at(node, "acl add ada orders produce,alter");
    let added = at(node, "acl add bob orders consume --table");
    assert!(
        added.ends_with("+ p, bob, orders, consume, allow") && !added.contains("ada"),
        "{added}"
    );

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("policy.csv");
    fs::write(
        &file,
        "p, ada, orders, produce,consume\np, bob, orders, \"consume, delete\", deny\n",
    )
    .unwrap();
    let difference = "- p, ada, orders, alter, allow - p, bob, orders, consume, allow \
        + p, ada, orders, consume, allow + p, bob, orders, consume, deny + p, bob, orders, delete, deny";
    for flag in ["--dry-run", ""] {
        let shown = at(node, &format!("acl load {} --table {flag}", file.display()));
        assert!(shown.ends_with(difference), "{shown}");
    }
    assert!(at(node, &format!("acl load {} --table", file.display())).ends_with("no line differs"));
}

#[test]
fn cluster_init_writes_racks_and_a_retention() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join("c");
    let init = format!("cluster init n1=192.0.2.1 n2=192.0.2.2 --dir {}", dir.display());
    refused(&format!("{init} --rack n1=a,n3=b"), "each node once");
    refused(&format!("{init} --retention-age soon"), "retention_age");
    ends(0, &format!("{init} --rack n1=a,n2=b --retention-age 3d"));
    let settings = fs::read_to_string(dir.join("n2/node.toml")).unwrap();
    for line in [r#"labels = ["rack=b"]"#, r#"retention_age = "3d""#, "auto_create_topics = false"]
    {
        assert!(settings.lines().any(|it| it == line), "{line}: {settings}");
    }
}
