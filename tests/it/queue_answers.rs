// What the work queue confirms, it has done; what it does not know or cannot do, it says.

use crate::harness::binary::{Binary, EXE, run};
use crate::harness::free_addr;
use crate::harness::process::Process;
use duramen::testing::{Cluster, until};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientError, ClientOptions, Queue};
use duramen_sim::simulate;
use pb::settled_message::Verdict;
use prost::Message;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// A node with the namespace `work`.
struct Site {
    node: Binary,
    runtime: Runtime,
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn done(id: &str, produce: Option<pb::ProducedResult>) -> pb::SettleRequest {
    let id = id.into();
    let verdict = Some(Verdict::Done(true));
    let done = pb::SettledMessage { id, verdict, produce, ..Default::default() };
    pb::SettleRequest { messages: vec![done] }
}

fn result(topic: &str, value: String) -> Option<pb::ProducedResult> {
    Some(pb::ProducedResult {
        topic: topic.into(),
        value: Some(value.into()),
        ..Default::default()
    })
}

fn enqueue(namespace: &str, payloads: impl IntoIterator<Item = Vec<u8>>) -> pb::EnqueueRequest {
    let message = |payload: Vec<u8>| pb::QueueMessage {
        queue: "q".into(),
        payload: payload.into(),
        ..Default::default()
    };
    pb::EnqueueRequest {
        namespace: namespace.into(),
        messages: payloads.into_iter().map(message).collect(),
    }
}

fn dequeue(limit: u32) -> pb::DequeueRequest {
    let namespace = "work".into();
    let queue = "q".into();
    pb::DequeueRequest {
        namespace,
        queue,
        limit,
        wait_ms: 0,
        lease_ms: 600_000,
        ..Default::default()
    }
}

impl Site {
    fn start(directory: &Path, shards: u32) -> Self {
        let site = Self { node: Binary::start(directory), runtime: runtime() };
        site.command(&format!("queue namespace create work --shards {shards}"), b"");
        site
    }

    fn command(&self, line: &str, input: &[u8]) -> String {
        let arguments: Vec<&str> = line.split(' ').chain(["--addr", &self.node.rpc]).collect();
        let output = run(&arguments, input);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.command(line, b"")).unwrap()
    }

    fn post(&self, path: &str, body: &Value) -> (u16, Value) {
        let (status, answer) = self.node.http("POST", path, &body.to_string());
        (status, serde_json::from_str(&answer).unwrap())
    }

    fn ask<T>(&self, question: impl AsyncFnOnce(&mut Queue) -> Result<T, ClientError>) -> T {
        self.runtime.block_on(async {
            let client = Client::connect(&self.node.rpc, ClientOptions::default()).await.unwrap();
            question(&mut client.queue()).await.unwrap()
        })
    }

    /// Finishes a new message for each value, with that value as its result.
    fn finish(&self, topic: &str, values: impl IntoIterator<Item = String>) {
        self.ask(async |queue| {
            for value in values {
                let id = queue.enqueue(enqueue("work", [vec![]])).await?.messages.remove(0).id;
                assert_eq!(queue.settle(done(&id, result(topic, value))).await?.settled, [true]);
            }
            Ok(())
        });
    }

    /// Waits for so many records, and returns their values without padding.
    fn records(&self, topic: &str, count: u64) -> Vec<String> {
        until("the results are appended", || {
            self.json(&format!("describe {topic} --json"))["partitions"][0]["high_watermark"]
                .as_u64()
                >= Some(count)
        });
        let all = self.command(&format!("consume {topic}"), b"");
        all.lines().map(|line| line.trim_end().to_owned()).collect()
    }
}

#[test]
fn a_node_that_is_behind_takes_nothing_for_missing() {
    simulate(|| {
        let runtime = runtime();
        let cluster = Cluster::start(3);
        cluster.until_healthy();
        let [mut ahead, mut behind] = [1, 3].map(|number| cluster.client(number).queue());
        let patiently = |what: &str, ask: &mut dyn FnMut() -> bool| cluster.until(what, |_| ask());
        cluster.isolate(3);
        let create = pb::CreateNamespaceRequest { name: "work".into(), shards: 1 };
        patiently("created", &mut || {
            runtime.block_on(ahead.create_namespace(create.clone())).is_ok()
        });
        let request = enqueue("work", [vec![]]);
        let added =
            cluster.until_some("added", |_| runtime.block_on(ahead.enqueue(request.clone())).ok());
        let id = &added.messages[0].id;
        let [mut second, mut third] = [behind.clone(), behind.clone()];
        let answers = runtime.block_on(async {
            tokio::join!(
                behind.settle(done(id, None)),
                second.dequeue(dequeue(1)),
                third.settle(done(id, result("new", String::new()))),
            )
        });
        for error in [answers.0.unwrap_err(), answers.1.unwrap_err(), answers.2.unwrap_err()] {
            assert_eq!(error.code(), Some(tonic::Code::Unavailable), "{error}");
        }
        cluster.heal();
        patiently("settled", &mut || runtime.block_on(behind.settle(done(id, None))).is_ok());
        let delete = pb::DeleteNamespaceRequest { name: "work".into() };
        patiently("deleted", &mut || {
            runtime.block_on(ahead.delete_namespace(delete.clone())).is_ok()
        });
        let late = cluster
            .until_some("an answer", |_| runtime.block_on(behind.settle(done(id, None))).ok());
        assert_eq!(late.settled, [false], "messages of a deleted namespace are gone");
    });
}

#[test]
fn a_shard_that_is_away_does_not_count_as_empty() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site::start(directory.path(), 2);
    site.command("actor quarantine work/1 --reason test", b"");
    let status = |seconds: f64| {
        let request = json!({"namespace": "work", "topic": "q", "timeoutSeconds": seconds});
        site.post("/message/dequeue", &request).0
    };
    until("it is not known", || status(0.0) == 503);
    assert_eq!(status(0.01), 404, "workers that wait go on with the other shards");
}

#[test]
fn an_answer_fits_the_size_limit_of_grpc_clients() {
    for shards in [1, 3] {
        let directory = tempfile::tempdir().unwrap();
        let site = Site::start(directory.path(), shards);
        let delivered = site.ask(async |queue| {
            for number in 0..20 {
                queue.enqueue(enqueue("work", [vec![number; 500_000]])).await?;
            }
            let peek =
                pb::PeekQueueRequest { namespace: "work".into(), queue: "q".into(), limit: 20 };
            assert!(queue.peek_queue(peek).await?.encoded_len() <= 4 << 20);
            let mut delivered = Vec::new();
            while delivered.len() < 20 {
                let answer =
                    queue.dequeue(pb::DequeueRequest { wait_ms: 20_000, ..dequeue(20) }).await?;
                assert!(!answer.messages.is_empty() && answer.encoded_len() <= 4 << 20);
                delivered.extend(answer.messages);
            }
            Ok(delivered)
        });
        assert!(delivered.iter().all(|one| one.attempt == 1));
        let order = delivered.into_iter().map(|one| one.message.unwrap().payload[0]);
        assert!(shards > 1 || order.eq(0..20));
    }
}

#[test]
fn results_go_on_after_their_topic_has_lost_its_end() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let older = directory.path().join("older");
    let copy = |from: &Path, to: &Path| {
        assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
    };
    let mut site = Site::start(&data, 1);
    site.command("topic create out", b"");
    for (value, count) in [("kept", 1), ("lost", 2)] {
        site.finish("out", [value.into()]);
        site.records("out", count);
        assert!(site.node.stop("TERM").success());
        let topic = data.join("partitions/out");
        if count == 1 {
            copy(&topic, &older);
        } else {
            std::fs::remove_dir_all(&topic).unwrap();
            copy(&older, &topic);
        }
        site = Site::start(&data, 1);
    }
    site.finish("out", ["later".into()]);
    until("the later result", || site.records("out", 2).last().unwrap() == "later");
}

#[test]
fn a_large_backlog_behind_a_rejected_result_is_explained_and_arrives_whole() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site::start(directory.path(), 1);
    site.command("topic create out --set segment_bytes_max=1MiB", b"");
    site.command("topic create other", b"");
    site.command("actor quarantine out/0 --reason test", b"");
    let padded = |number: usize, bytes: usize| format!("{number}{}", " ".repeat(bytes));
    site.finish(
        "out",
        (0..32).map(|number| padded(number, if number == 2 { 2 << 20 } else { 600_000 })),
    );
    site.finish("other", ["not held up".into()]);
    site.records("other", 1);
    let is_explained = || {
        let output = run(&["explain", "node", "--json", "--addr", &site.node.rpc], b"");
        String::from_utf8(output.stdout).unwrap().contains("cannot be appended to out/0")
    };
    until("explain names the results", is_explained);
    site.command("actor release out/0", b"");
    let expected = (0..32).filter(|number| *number != 2).map(|number| number.to_string());
    assert_eq!(site.records("out", 31), expected.collect::<Vec<_>>());
    until("explain is silent", || !is_explained());

    let dead = site.json("queue dequeue work/_results.dead");
    assert!(dead["payload"] == padded(2, 2 << 20), "the rejected result is kept whole");
    assert!(dead["dead"]["error"].as_str().unwrap().contains("out/0"), "{}", dead["dead"]);
}

#[test]
fn a_late_return_does_not_end_the_lease_of_another_worker() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site::start(directory.path(), 1);
    site.command("queue enqueue work/q once", b"");
    let take = |lease: f64| {
        let request =
            json!({"namespace": "work", "topic": "q", "timeoutSeconds": 15, "leaseSeconds": lease});
        site.post("/message/dequeue", &request).1["messages"][0].take()
    };
    let mut first = take(0.001);
    let second = take(600.0);
    assert_eq!((&first["attempt"], &second["attempt"]), (&json!(1), &json!(2)));
    first["ack"] = false.into();
    let id = first["id"].as_str().unwrap();
    let answer = site.post("/message/ack", &json!([first]));
    assert_eq!(answer, (200, json!({"status": "ok", "withoutEffect": [id]})));
    assert_eq!(site.json(&format!("queue nack {id} --attempt 1")), json!({"messages": 0}));
    assert_eq!(site.json(&format!("queue nack {id} --attempt 2")), json!({"messages": 1}));
}

#[test]
fn http_rejects_unknown_fields_and_takes_null_for_absent() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site::start(directory.path(), 1);
    let nulls = json!({"namespace": "work", "topic": "q", "priority": null, "other": null});
    let (status, added) = site.post("/message/enqueue", &nulls);
    assert_eq!(status, 201);
    for (path, request) in [
        ("/ns", json!({"name": "work", "typo": 1})),
        ("/message/enqueue", json!({"namespace": "work", "topic": "q", "typo": {"a": [1]}})),
        ("/message/enqueue", json!([{"namespace": "work", "topic": "q", "typo": 1}])),
        ("/message/dequeue", json!({"namespace": "work", "topic": "q", "limit": null, "typo": 1})),
        ("/message/ack", json!([{"id": added["msgId"], "ack": true, "attempt": null, "typo": 1}])),
        ("/message/extend", json!([{"id": added["msgId"], "typo": 1}])),
    ] {
        let (status, answer) = site.post(path, &request);
        assert!(status == 400 && answer.to_string().contains("typo"), "{path}: {answer}");
    }
    let all = json!({"namespace": "work", "topic": "q", "limit": 10});
    assert_eq!(site.post("/message/dequeue", &all).1["messages"].as_array().unwrap().len(), 1);
}

#[test]
fn a_nack_without_an_attempt_spares_the_lease_of_a_later_delivery() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site::start(directory.path(), 1);
    site.command("queue enqueue work/q job", b"");
    let id = site.json("queue dequeue work/q")["id"].as_str().unwrap().to_owned();
    assert_eq!(site.json(&format!("queue nack {id}")), json!({"messages": 1}));
    assert_eq!(site.json("queue dequeue work/q")["attempt"], 2);
    assert_eq!(site.json(&format!("queue nack {id}")), json!({"messages": 0}));
    let (_, late) = site.post("/message/ack", &json!([{"id": id, "ack": false}]));
    assert_eq!(late["withoutEffect"], json!([id]));
    assert_eq!(site.json(&format!("queue nack {id} --force")), json!({"messages": 1}));
}

#[test]
fn a_message_is_acknowledged_only_after_it_was_printed_whole() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site::start(directory.path(), 1);
    site.command("queue enqueue work/q", b"\xff\x00\n\xff\x00\nunread\n");
    assert_eq!(site.json("queue dequeue work/q --ack")["payload_base64"], "/wA=");
    assert!(
        site.command("queue dequeue work/q --ack --table", b"")
            .ends_with(" {\"base64\":\"/wA=\"}\n")
    );
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    // A process that another test starts at this moment may hold the pipe open; this ends when it has let go.
    until("nobody reads", || (&writer).write_all(b"x").is_err());
    let arguments = ["queue", "dequeue", "work/q", "--ack", "--addr", &site.node.rpc];
    assert!(Command::new(EXE).args(arguments).stdout(writer).output().unwrap().status.success());
    let again = site.json("queue dequeue work/q");
    assert_eq!((&again["payload"], &again["attempt"]), (&json!("unread"), &json!(1)));
}

#[test]
fn lines_from_a_pipe_are_enqueued_at_once_and_a_signal_says_where_to_go_on() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site::start(directory.path(), 1);
    let mut command = Command::new(EXE);
    command.args(["queue", "enqueue", "work/q", "--addr", &site.node.rpc]);
    let mut child = Process::spawn(command.stdin(Stdio::piped()).stderr(Stdio::piped()));
    let mut input = child.stdin();
    input.write_all(b"one\ntwo\nhalf a li").unwrap();
    let ready = || site.json("queue stats work")["queues"][0]["ready"].as_u64();
    until("the lines are enqueued", || ready() == Some(2));
    child.signal("TERM");
    let output = child.output();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("continue with line 3"), "{error}");
    assert_eq!((output.status.code(), ready()), (Some(143), Some(2)));

    let long = [&b"short\n"[..], &vec![b'x'; 4 << 20], b"\n", &vec![b'x'; 5 << 20]].concat();
    let output = run(&["queue", "enqueue", "work/q", "--addr", &site.node.rpc], &long);
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("line 3 has more than"), "{error}");
    assert_eq!((output.status.code(), ready()), (Some(64), Some(4)));
}

#[test]
fn results_that_have_become_too_old_for_their_topic_arrive_with_the_present_time() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site::start(directory.path(), 1);
    site.command("topic create out --set message.timestamp.before.max.ms=500", b"");
    site.command("actor quarantine out/0 --reason test", b"");
    let values: Vec<String> = (0..12).map(|number| number.to_string()).collect();
    site.finish("out", values.clone());
    let finished = Instant::now();
    until("the results are too old", || finished.elapsed() > Duration::from_millis(600));
    site.command("actor release out/0", b"");
    assert_eq!(site.records("out", 12), values);
}

#[test]
fn http_accepts_every_field_and_a_delivered_message_as_its_own_ack() {
    let directory = tempfile::tempdir().unwrap();
    let site = Site::start(directory.path(), 1);
    let post = |path: &str, body: &Value, expected: u16| {
        let (status, answer) = site.post(path, body);
        assert_eq!(status, expected, "{path}: {answer}");
        answer
    };
    post("/ns", &json!({"name": "work"}), 200);
    let message = json!({
        "namespace": "work", "topic": "q", "priority": 1, "payload": "p", "metadata": "m",
        "deliverAfterSeconds": 0, "ttlSeconds": 600,
    });
    post("/message/enqueue", &message, 201);
    let request = json!({
        "namespace": "work", "topic": "q", "limit": 1, "timeoutSeconds": 15, "leaseSeconds": 600,
    });
    let mut delivered = post("/message/dequeue", &request, 200)["messages"].take();
    delivered[0]["ack"] = true.into();
    post("/message/ack", &delivered, 200);
}

#[test]
fn without_a_node_empty_input_succeeds_and_other_input_stays_in_its_pipe() {
    let arguments = ["queue", "enqueue", "work/q", "--addr", &free_addr()];
    let with = |input: Stdio| Command::new(EXE).args(arguments).stdin(input).output().unwrap();
    for output in [with(Stdio::null()), run(&arguments, b"")] {
        assert_eq!(output.status.code(), Some(0));
        assert_eq!(output.stdout, b"{\"messages\":0}\n");
    }
    let (mut reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(b"one\n").unwrap();
    drop(writer);
    assert_eq!(with(reader.try_clone().unwrap().into()).status.code(), Some(69));
    let mut left = String::new();
    reader.read_to_string(&mut left).unwrap();
    assert_eq!(left, "one\n");
}
