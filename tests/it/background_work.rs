// The work beside the way of a record consists of messages too: taps and crash reports show it, and a panic in it
// stays where it is.

use crate::frontends::kafka::Client as Kafka;
use crate::frontends::kafka_groups::member;
use crate::frontends::kafka_transactions::Producer;
use crate::harness::binary::{EXE, run};
use crate::harness::process::Process;
use duramen::testing::{TestNode, block_on, until};
use duramen_observe::MessageFault;
use duramen_store::Store;
use serde_json::Value;
use std::process::{Command, Stdio};

/// Runs a command against the node. Returns its output, or its error.
fn typed(node: &TestNode, line: &str, input: &[u8]) -> Result<String, String> {
    let line = format!("{line} --addr {}", node.rpc_addr());
    let output = run(&line.split_whitespace().collect::<Vec<_>>(), input);
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Repeats `work` until `duramen tap` has printed one message of each name. Returns each as its actor and its text.
fn tapped<const N: usize>(
    node: &TestNode,
    names: [&str; N],
    mut work: impl FnMut(),
) -> [(String, String); N] {
    let address = node.rpc_addr().to_string();
    let tap = |name| {
        let arguments = ["tap", "node", "-m", name, "-n", "1", "--addr", &address];
        Process::spawn(
            Command::new(EXE).args(arguments).stdout(Stdio::piped()).stderr(Stdio::null()),
        )
    };
    let mut taps = names.map(tap);
    until("each tap has seen its message", || {
        work();
        taps.iter_mut().all(|tap| !tap.is_running())
    });
    taps.map(|mut tap| {
        let seen: Value = serde_json::from_reader(tap.stdout()).unwrap();
        ["path", "shown"].map(|field| seen[field].as_str().unwrap_or("").to_owned()).into()
    })
}

#[test]
fn a_tap_shows_a_pass_of_compaction() {
    let node = TestNode::start();
    typed(&node, "topic create t --set cleanup=compact", b"").unwrap();
    let [began, listed, ended] = tapped(&node, ["PassBegan", "SwitchCold", "PassEnded"], || {
        typed(&node, "produce t -k k", b"old\nnew\n").unwrap();
        typed(&node, "topic compact t", b"").unwrap();
    });
    assert_eq!(
        [&*began.0, &listed.0],
        ["node/partitions/t/0/log", "node/partitions/t/0/log/flush"]
    );
    assert!(ended.1.starts_with("PassEnded(Finished"), "{ended:?}");
}

#[test]
fn a_tap_shows_an_upload() {
    let (_store, faults) = Store::in_memory();
    let url = faults.url();
    let node =
        TestNode::builder().settings(move |it| it.store.url = Some(url.parse().unwrap())).start();
    let settings = "--set segment_bytes_max=64KiB --set local_retention_bytes=64KiB";
    typed(&node, &format!("topic create t {settings}"), b"").unwrap();
    let [upload, uploaded] = tapped(&node, ["Upload", "Uploaded"], || {
        typed(&node, "produce t", &[b'x'; 20_000]).unwrap();
    });
    assert_eq!([&*upload.0, &uploaded.0], ["node/tiering", "node/partitions/t/0/log"]);
    assert!(uploaded.1.starts_with("Uploaded(offsets "), "{uploaded:?}");
}

#[test]
fn a_tap_shows_the_commit_of_a_transaction() {
    let node = TestNode::start();
    let mut producer = Producer::start(node.kafka_addr(), "a", 600_000);
    let client = &mut block_on(Kafka::connect(node.kafka_addr()));
    let seen = tapped(&node, ["CommitTransaction", "Round", "MarkersStored"], || {
        producer.send(client, "log", 0, "x").unwrap();
        producer = producer.end(client, true).unwrap();
    });
    for (actor, _) in &seen {
        assert!(actor.starts_with("node/services/__transaction_state-"), "{seen:?}");
    }
}

#[test]
fn a_request_to_a_service_is_drawn_up_to_its_answer() {
    let node = TestNode::start();
    typed(&node, "queue namespace create mail --shards 1", b"").unwrap();
    typed(&node, "queue enqueue mail/jobs x", b"").unwrap();
    let arguments =
        ["tap", "services/mail-0", "--sequence", "--addr", &node.rpc_addr().to_string()];
    let mut tap = Process::spawn(Command::new(EXE).args(arguments).stdout(Stdio::piped()));
    until("a request is drawn", || {
        typed(&node, "queue enqueue mail/jobs x", b"").unwrap();
        !tap.is_running()
    });
    let diagram = std::io::read_to_string(tap.stdout()).unwrap();
    assert!([": Enqueue", ": Answer"].iter().all(|step| diagram.contains(step)), "{diagram}");
}

#[test]
fn a_tap_shows_a_rebalance() {
    let node = TestNode::start();
    let client = &mut block_on(Kafka::connect(node.kafka_addr()));
    let mut groups = 0..;
    let seen = tapped(&node, ["JoinGroup", "SyncGroup"], || {
        member(client, &format!("g{}", groups.next().unwrap()), "log");
    });
    for (actor, _) in &seen {
        assert!(actor.starts_with("node/services/__consumer_offsets-"), "{seen:?}");
    }
}

#[test]
fn a_panic_in_one_namespace_restarts_only_that_one_and_its_report_names_the_request() {
    let node = TestNode::start();
    let enqueue = |namespace: &str| typed(&node, &format!("queue enqueue {namespace}/jobs x"), b"");
    for namespace in ["mail", "other"] {
        typed(&node, &format!("queue namespace create {namespace} --shards 1"), b"").unwrap();
        enqueue(namespace).unwrap();
    }
    let actors = ["node/services/mail-0", "node/services/other-0", "node/queues"];
    let before = actors.map(|actor| node.generation(actor));
    node.on_message(actors[0], "Enqueue", 1, MessageFault::Panic("injected".into()));
    let error = enqueue("mail").unwrap_err();
    assert!(error.contains("may have been stored"), "the command must not repeat it: {error}");
    enqueue("mail").unwrap();
    assert_eq!(actors.map(|actor| node.generation(actor)), [before[0] + 1, before[1], before[2]]);
    let show = ["crash", "show", "--data-dir", node.data_dir().to_str().unwrap()];
    until("the report names the request", || {
        let report = String::from_utf8(run(&show, b"").stdout).unwrap();
        report.contains("services/mail-0") && report.contains("Enqueue")
    });
    assert!(typed(&node, "queue dequeue mail/jobs", b"").is_ok(), "its messages are still there");

    typed(&node, "queue namespace delete mail --yes", b"").unwrap();
    node.until("its actor is gone", |node| node.actors().iter().all(|it| it.as_str() != actors[0]));
}

#[test]
fn a_service_that_is_taken_out_of_service_answers_on_no_partition_until_it_is_released() {
    let node = TestNode::start();
    typed(&node, "queue namespace create mail", b"").unwrap();
    typed(&node, "queue enqueue mail/jobs x", b"").unwrap();
    let enqueue = || {
        let asked = r#"{"namespace": "mail", "topic": "jobs", "payload": "x"}"#;
        crate::harness::binary::http(
            &node.http_addr().to_string(),
            "POST",
            "/message/enqueue",
            asked,
        )
        .0
    };
    assert_eq!(enqueue(), 201);
    block_on(node.tree().quarantine(&node.path("node/queues"), "by the test")).unwrap();
    until("it no longer answers", || enqueue() == 503);
    block_on(node.tree().release(&node.path("node/queues"))).unwrap();
    until("it answers again", || enqueue() == 201);
}
