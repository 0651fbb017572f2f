//! `duramen restore --into-cluster`.

use super::{ask, fill, records, typed};
use crate::frontends::kafka_shares;
use crate::harness::binary::EXE;
use crate::harness::bucket::{Bucket, Fault};
use crate::harness::process::Process;
use duramen::testing::{Cluster, TestNode, block_on, until, until_ok};
use duramen_client::wire::pb::duramen::v1 as pb;
use std::process::{Command, Stdio};

#[track_caller]
fn ends(node: &TestNode, line: &str, code: i32, words: &str) {
    super::ends(&format!("{line} --addr {}", node.rpc_addr()), code, words);
}

#[test]
fn deleted_topics_come_back_with_offsets_settings_and_positions_on_a_majority() {
    let mut cluster = Cluster::start(3);
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().display();
    let topics = ["orders", "users", "ticks"];
    fill(&cluster);
    let node = cluster.node(1);
    let before = topics.map(|topic| records(node, topic));
    ask(node, "topic alter orders --set retention_age=7d");
    ask(node, &format!("backup create {url}"));
    let first = typed(&format!("backup list {url} --topic orders")).1;
    ends(node, &format!("restore {url} --into-cluster --topic orders"), 65, "--as");
    topics.iter().for_each(|topic| drop(ask(node, &format!("topic delete {topic} --yes"))));
    ask(node, &format!("backup create {url}"));
    assert_eq!(typed(&format!("backup list {url} --topic orders")).1, first);

    let listed: serde_json::Value = serde_json::from_str(&first).unwrap();
    let name = listed["backups"][0]["name"].as_str().unwrap();
    ends(
        node,
        &format!("restore {url} --into-cluster --topic orders"),
        64,
        &format!("--backup {name}"),
    );
    let restore = format!("restore {url} --backup {name} --into-cluster --reuse-offsets");
    ends(node, &format!("{restore} --all-topics"), 64, "the internal topic mail is left out");
    ends(node, &format!("{restore} --all-topics --force"), 0, "--no-retention: orders");
    ends(node, &format!("{restore} --all-topics --force"), 65, "has orders, ticks, users");
    ends(node, &format!("{restore} --topic log --as old-log"), 0, "log is restored as old-log");
    cluster.until_healthy();
    cluster.crash(1);

    let node = cluster.node(2);
    assert_eq!(topics.map(|topic| records(node, topic)), before);
    assert_eq!(ask(node, "consume orders --group billing --format %v%n"), "e\n");
    assert!(ask(node, "topic describe users").contains("compact"));
    ask(node, "produce orders f");
    assert_eq!(ask(node, "consume orders --partition 0 -o 3 --format %o%v%n"), "3e\n4f\n");
    ask(node, "produce old-log after");
    assert_eq!(ask(node, "consume old-log --format %o%v%n"), "0transaction-1\n5after\n");
}

fn upload_part(cluster: &Cluster, topic: &str, file: String) {
    let mut restores = cluster.client(1).restores();
    let describe = pb::DescribeRestoreRequest { topics: vec![topic.into()] };
    let topic_id = block_on(restores.describe_restore(describe)).unwrap().topics[0].id;
    let part = pb::UploadPartRequest { topic_id, file, part: "half".into(), ..Default::default() };
    block_on(restores.upload_part(part)).unwrap();
}

#[test]
fn a_killed_restore_leaves_a_hidden_topic_which_is_continued_or_given_up() {
    let mut cluster = Cluster::start(1);
    let bucket = Bucket::start();
    let keys = tempfile::tempdir().unwrap();
    let key = keys.path().join("key").display().to_string();
    std::fs::write(&key, "key").unwrap();
    let place = format!(
        "s3://b/p --store-endpoint {} --store-access-key-id-file {key} --store-secret-access-key-file {key}",
        bucket.endpoint
    );
    ask(cluster.node(1), "produce log a b");
    ask(cluster.node(1), &format!("backup create {place}"));
    let restore = |name| format!("restore {place} --into-cluster --topic log --as {name}");
    for name in ["kept", "dropped"] {
        // The first request only asks for the file's size.
        let mut reads = 0;
        bucket.disturb(move |request| {
            let is_read = request.method == "GET" && request.key.ends_with(".cold");
            reads += u32::from(is_read);
            (is_read && reads > 1).then_some(Fault::Silence)
        });
        let line = format!("{} --addr {}", restore(name), cluster.node(1).rpc_addr());
        let mut command = Command::new(EXE);
        let mut running =
            Process::spawn(command.args(line.split_whitespace()).stderr(Stdio::null()));
        running.until_ready("the topic is begun", || {
            let status = typed(&format!("cluster health --addr {}", cluster.node(1).rpc_addr())).1;
            status.contains(&format!("topic {name} is being restored")).then_some(())
        });
    }
    bucket.calm();
    let file = bucket.keys("p/data/")[0].split_once("/1-0-").unwrap().1.to_owned();
    upload_part(&cluster, "dropped", file);
    cluster.crash(1);
    cluster.restart(1);

    let node = cluster.node(1);
    assert!(!ask(node, "topic list").contains("kept"));
    assert_ne!(typed(&format!("produce kept x --addr {}", node.rpc_addr())).0, 0);
    ends(node, "topic create kept", 64, "is being restored");
    ask(node, &format!("backup create {}", keys.path().join("meanwhile").display()));
    ends(node, &format!("{} --no-retention", restore("kept")), 1, "is being restored");
    ends(node, &restore("kept"), 0, "records 2");
    assert_eq!(ask(node, "consume kept --format %o%v%n"), "0a\n1b\n");
    let uploads =
        || std::fs::read_dir(node.data_dir().join("restoring")).map_or(0, Iterator::count);
    assert_eq!(uploads(), 1);
    ask(node, "topic delete dropped --yes");
    ask(node, "topic create dropped");
    assert_eq!(records(node, "dropped"), "");
    until("no upload is left", || uploads() == 0);
}

#[test]
fn a_table_and_a_share_group_go_on_in_the_restored_topic() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().unwrap();
    let node = cluster.node(1);
    let url = directory.path().display();
    let _holder = kafka_shares::fill(node);
    ask(node, "topic create prices --partitions 2 --set cleanup=compact --set key_index=true");
    ask(node, "put prices tea 3");
    ask(node, &format!("backup create {url}"));
    ask(node, "topic delete prices --yes");
    ask(node, &format!("restore {url} --into-cluster --topic prices"));
    until_ok("the index is built", || {
        let (_, text) = typed(&format!("put prices tea 4 --if-absent --addr {}", node.rpc_addr()));
        if text.contains("version") { Ok(()) } else { Err(text) }
    });
    assert!(ask(node, "get prices tea").contains('3'));
    ends(
        node,
        &format!("restore {url} --into-cluster --topic log --as jobs --positions"),
        0,
        "groups 1",
    );
    ends(node, "group describe work", 0, "jobs");
    ends(
        node,
        &format!("restore {url} --into-cluster --topic log --as copy --no-positions"),
        0,
        "groups 0",
    );
}

#[test]
fn a_share_group_brings_its_settings_unless_the_cluster_knows_it() {
    let old = TestNode::start();
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().display();
    let _holder = kafka_shares::fill(&old);
    ask(&old, &format!("backup create {url}"));
    let restore = format!("restore {url} --into-cluster --topic log --as jobs --positions");
    let new = TestNode::start();
    ends(&new, &restore, 0, "groups 1");
    assert_eq!(kafka_shares::setting(&new, "share.auto.offset.reset"), "earliest");

    let known = TestNode::start();
    let _member = kafka_shares::Member::join(&[&known], "a");
    ends(&known, &restore, 0, "groups 1");
    assert_eq!(kafka_shares::setting(&known, "share.auto.offset.reset"), "latest");

    let taken = TestNode::start();
    ask(&taken, "group reset work --topic log --to 0");
    ends(&taken, &restore, 1, "the other has it here");
}

#[test]
fn a_renamed_copy_gets_no_committed_offsets() {
    let cluster = Cluster::start(1);
    let node = cluster.node(1);
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().display();
    ask(node, "produce log a");
    ask(node, "consume log --group billing");
    ask(node, &format!("backup create {url}"));
    let restore = format!("restore {url} --into-cluster --topic log --as copy");
    ends(node, &restore, 0, "groups 0");
}
