// Directories with topics, groups and queues in use (tests/fixtures/make-kafka), and what Kafka's clients do to the
// settings of topics after an upgrade.

use super::start_cluster;
use super::{ask, assert_whole_but_for_new_topics, expected, fixture, lines, numbers, records};
use crate::frontends::kafka_settings::{Admin, SET};
use crate::harness::binary::{Binary, run};
use duramen::testing::until;
use serde_json::Value;
use std::path::Path;

/// Those that Kafka's clients see as `compact`.
const COMPACT: [&str; 3] = ["state", "windows", "archive"];
const OTHERS: [&str; 2] = ["forever", "plain"];

fn json(node: &Binary, arguments: &[&str]) -> Value {
    lines(&ask(node, arguments)).remove(0)
}

fn file(fixture: &Path, name: &str) -> Value {
    lines(&std::fs::read(fixture.join("expected").join(name)).unwrap()).remove(0)
}

#[track_caller]
fn assert_kept(node: &Binary, fixture: &Path) {
    for topic in COMPACT.into_iter().chain(OTHERS) {
        let mut then = expected(fixture, topic, 0);
        for record in &mut then {
            record.as_object_mut().unwrap().remove("partition");
        }
        assert_eq!((records(node, topic, 0), then.len()), (then, 3), "{topic}");
    }
}

/// Reads the settings of topics, and writes them back in each way that programs do.
fn write_back(admin: Admin, topics: &[&str]) {
    for topic in topics {
        let (own, all) = (admin.read(topic, false), admin.read(topic, true));
        admin.replace(topic, &own).unwrap();
        admin.alter(topic, SET, &all).unwrap();
        admin.replace(topic, &all).unwrap();
        assert_eq!(admin.read(topic, true), all);
    }
}

fn assert_services_continue(node: &Binary, fixture: &Path) {
    assert_eq!(ask(node, &["consume", "log", "--group", "billing"]), b"unread\n");
    assert_eq!(ask(node, &["consume", "state", "--group", "streams"]), b"value 2\n");
    let take = |queue: &str| -> Vec<Value> {
        let taken = lines(&ask(node, &["queue", "dequeue", queue, "--limit", "9", "--ack"]));
        taken.into_iter().map(|message| message["payload"].clone()).collect()
    };
    ask(node, &["queue", "enqueue", "mail/jobs", "duplicate", "--unique", "key"]);
    assert_eq!(take("mail/jobs"), ["first", "second"]);
    assert_eq!(take("mail/jobs.dead"), ["poison"]);
    let queues = || json(node, &["queue", "stats", "mail"])["queues"].as_array().unwrap().len();
    assert_eq!(queues(), 1, "only the leased message is left");
    ask(node, &["queue", "ack", file(fixture, "leased.json")["id"].as_str().unwrap()]);
    assert_eq!(queues(), 0);
    ask(node, &["topic", "alter", "results", "--set", "plugins="]);
    let results = || run(&["consume", "results", "--addr", &node.rpc], b"").stdout;
    until("the waiting result is appended once", || results() == b"the result\n");
}

fn opens_whole_and_loses_nothing(nodes: &[Binary], fixture: &Path) {
    for node in nodes {
        assert_kept(node, fixture);
        let topics = json(node, &["topic", "list", "--json"]);
        assert_eq!(numbers(&topics), numbers(&file(fixture, "topics.json")));
    }
    let (node, admin) = (&nodes[0], Admin(nodes[0].kafka.parse().unwrap()));
    assert_services_continue(node, fixture);
    let topics = [&COMPACT[..], &OTHERS].concat();
    // What MirrorMaker sends for a compacted topic.
    let mirrored = "cleanup.policy=compact retention.ms=1";
    write_back(admin, &topics);
    let format = || std::fs::read_to_string(fixture.join("n0/VERSION")).unwrap();
    assert_eq!(format(), "4\n", "the node can still go to 0.5.0");
    let finished = String::from_utf8(ask(node, &["cluster", "finish-upgrade", "--table"])).unwrap();
    assert!(finished.contains("duramen topic alter state --set cleanup=compact"), "{finished}");
    until("older versions cannot open the directory", || format() == "5\n");
    write_back(admin, &topics);
    admin.alter("state", SET, mirrored).unwrap();
    admin.alter("archive", SET, "cleanup.policy=delete").unwrap();
    assert_eq!(
        json(node, &["topic", "describe", "state"])["settings"]["values"]["cleanup"],
        "keep"
    );
    for topic in COMPACT {
        // Their segments are closed at the next housekeeping, and a pass would be due at once.
        admin.alter(topic, SET, "segment.ms=1 max.compaction.lag.ms=1").unwrap();
        let refused = run(&["topic", "compact", topic, "--addr", &node.rpc], b"");
        assert!(String::from_utf8(refused.stderr).unwrap().contains("is not compacted"), "{topic}");
    }
    // When this topic has lost its records, retention has also seen the others.
    admin.alter("witness", SET, "retention.ms=1").unwrap();
    for node in nodes {
        until("the witness has expired", || {
            let read = run(&["consume", "witness", "--addr", &node.rpc], b"");
            read.status.success() && read.stdout.is_empty()
        });
        for topic in COMPACT {
            let partition = || json(node, &["describe", topic, "--json"])["partitions"][0].clone();
            until("its segment is closed", || partition()["segments"].as_u64() > Some(1));
            assert!(partition()["compaction"].is_null(), "{topic}");
        }
        assert_kept(node, fixture);
    }
    let alter =
        ["topic", "alter", "windows", "--set", "retention_age=1s", "-y", "--addr", &node.rpc];
    let warned = String::from_utf8(run(&alter, b"").stderr).unwrap();
    assert!(warned.contains("duramen topic alter windows --set cleanup=compact"), "{warned}");
}

#[test]
fn a_node_of_3a22a1c_opens_whole_and_loses_nothing() {
    let fixture = fixture("3a22a1c/alone");
    let flags = ["--node-name", "node-0", "--config", super::RELEASED_CONFIG];
    let node = Binary::start_with(&fixture.path().join("n0"), &flags);
    opens_whole_and_loses_nothing(&[node], fixture.path());
}

#[test]
fn a_cluster_of_3a22a1c_opens_whole_and_loses_nothing() {
    let fixture = fixture("3a22a1c/cluster");
    let nodes = start_cluster(fixture.path());
    opens_whole_and_loses_nothing(&nodes, fixture.path());
}

#[test]
fn topics_of_the_first_release_lose_nothing_when_their_settings_are_written_back() {
    let fixture = fixture("0.1.0/stopped");
    let node = Binary::start(&fixture.path().join("n0"));
    let (admin, topics) = (Admin(node.kafka.parse().unwrap()), ["orders", "kept", "many"]);
    write_back(admin, &topics);
    ask(&node, &["cluster", "finish-upgrade"]);
    write_back(admin, &topics);
    assert!(node.stop("TERM").success());
    let node = Binary::start(&fixture.path().join("n0"));
    assert_whole_but_for_new_topics(&node, fixture.path());
}
