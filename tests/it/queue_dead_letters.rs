//! Dead letters say why, and single messages are shown, sent back and deleted through any node.

use crate::harness::binary::{Binary, run};
use duramen::testing::{Cluster, block_on, runtime, until};
use duramen_client::{ClusterClient, ClusterOptions};
use serde_json::{Value, json};

/// The exit code, standard output and standard error of a command.
fn command(address: &str, line: &str, input: &str) -> (Option<i32>, String, String) {
    let arguments: Vec<&str> = line.split(' ').chain(["--addr", address]).collect();
    let output = run(&arguments, input.as_bytes());
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// The lines of JSON that a command prints.
fn lines(address: &str, line: &str, input: &str) -> Vec<Value> {
    let (code, output, error) = command(address, line, input);
    assert_eq!(code, Some(0), "{line}: {error}");
    output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Makes a dead letter in `work/q.dead`, and returns its id.
fn dead_letter(address: &str, error: &str) -> String {
    lines(address, "queue enqueue work/q poison --attempts 1", "");
    let leased = lines(address, "queue dequeue work/q --lease 1h --wait 30s", "").remove(0);
    assert!(leased["lease_ends_ms"].is_i64(), "{leased}");
    let id = leased["id"].as_str().unwrap();
    lines(address, &format!("queue nack {id} --error {error}"), "");
    id.to_owned()
}

#[test]
fn a_dead_letter_says_why_after_a_crash_and_is_sent_back_or_deleted_by_its_id() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    lines(&node.rpc, "queue namespace create work", "");
    let [back, gone] = ["no\x1b[2Juser", "timeout"].map(|error| dead_letter(&node.rpc, error));
    node.kill();
    let node = Binary::start(directory.path());
    let ask = |line: &str| command(&node.rpc, line, "");

    let shown = lines(&node.rpc, &format!("queue show {back}"), "").remove(0);
    let facts = [&shown["queue"], &shown["dead"]["attempts"], &shown["dead"]["error"]];
    assert_eq!(facts, [&json!("q.dead"), &json!(1), &json!("no\x1b[2Juser")]);
    let text = ask(&format!("queue show {back} --table")).1;
    let details = ask("queue peek work/q.dead --table").2;
    for said in [text, details] {
        assert!(said.contains("[2Juser") && !said.contains('\x1b'), "{said}");
    }
    let why = ask("explain queue work/q --table").1;
    assert!(why.contains("2 messages have failed too often"), "{why}");
    until("the metrics name the queue", || {
        let metrics = node.http("GET", "/metrics", "").1;
        metrics.contains(
            r#"duramen_queue_backlog_messages{namespace="work",queue="q",state="dead"} 2"#,
        )
    });

    assert_eq!(ask(&format!("queue redrive work/other.dead --id {back}")).0, Some(64));
    assert_eq!(
        lines(&node.rpc, &format!("queue redrive --id {back}"), ""),
        [json!({"messages": 1})]
    );
    assert_eq!(lines(&node.rpc, "queue peek work/q.dead", "")[0]["id"], gone);
    assert_eq!(
        lines(&node.rpc, &format!("queue delete {gone} --yes"), ""),
        [json!({"messages": 1})]
    );
    let (code, _, error) = ask(&format!("queue show {gone}"));
    assert!(code == Some(64) && error.contains("there is no message"), "{error}");
    assert_eq!(lines(&node.rpc, "queue dequeue work/q", "")[0]["id"], back);

    let (code, _, warning) = ask("queue enqueue work/q late --delay 1h --ttl 1m");
    assert!(code == Some(0) && warning.contains("expires before its delay ends"), "{warning}");
    assert_eq!(ask("queue enqueue work/q late --delay 1m --ttl 1h").2, "");
}

#[test]
fn every_node_shows_and_lists_the_messages_of_all_shards_and_errors_outlast_their_leader() {
    let mut cluster = Cluster::start(3);
    let addresses: Vec<String> = (1..=3).map(|n| cluster.node(n).rpc_addr().to_string()).collect();
    lines(&addresses[0], "queue namespace create work --shards 3", "");
    for key in 0..9 {
        lines(
            &addresses[key % 3],
            &format!("queue enqueue work/later x --delay 1h --unique {key}"),
            "",
        );
    }
    let id = dead_letter(&addresses[0], "refused");
    let error_at =
        |address: &str| lines(address, &format!("queue show {id}"), "")[0]["dead"]["error"].clone();
    for address in &addresses {
        assert_eq!(error_at(address), "refused");
        assert_eq!(lines(address, "queue peek work/later --delayed -n 100", "").len(), 9);
    }
    let (_, some, note) = command(&addresses[0], "queue peek work/later --delayed -n 8", "");
    assert!(some.lines().count() == 8 && note.contains("more than 8"), "{some}{note}");
    assert!(lines(&addresses[0], "queue peek work/later --leased", "").is_empty());

    let shard = id.split_once('-').unwrap().0.parse::<u32>().unwrap() % 256;
    let leader = cluster.leader_of("work", shard);
    cluster.crash(leader);
    let survivor = &addresses[leader % 3];
    until("another node leads", || command(survivor, &format!("queue show {id}"), "").0 == Some(0));
    assert_eq!(error_at(survivor), "refused");
}

#[test]
fn the_rust_worker_reports_the_error_or_the_panic_of_its_handler() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    lines(&node.rpc, "queue namespace create work", "");
    lines(&node.rpc, "queue enqueue work/plain --attempts 1", "fail\npanic\n");
    lines(&node.rpc, "queue enqueue work/reporting --attempts 1", "NaN\n");
    let seeds = [node.rpc.clone()];
    let cluster =
        block_on(ClusterClient::connect(&seeds, ClusterOptions::default(), None)).unwrap();
    let plain = cluster.worker("work", "plain").run(|job| async move {
        assert!(job.payload != "panic", "out of range");
        Err("not today")
    });
    let reporting = cluster.worker("work", "reporting").run_reporting(|job| async move {
        String::from_utf8_lossy(&job.payload).parse::<u8>().map(|_| None)
    });
    let working = [runtime().spawn(plain), runtime().spawn(reporting)];
    let errors = || {
        let dead = ["plain", "reporting"]
            .map(|name| lines(&node.rpc, &format!("queue peek work/{name}.dead"), ""));
        dead.iter().flatten().map(|dead| dead["dead"]["error"].clone()).collect::<Vec<_>>()
    };
    until("all three are dead letters", || errors().len() == 3);
    working.iter().for_each(tokio::task::JoinHandle::abort);
    let expected =
        ["not today", "the handler panicked: out of range", "invalid digit found in string"];
    assert_eq!(errors(), expected);
}
