// The work queue from outside: by HTTP as docs/build/queue.md has it, by the commands, and on three nodes.

use crate::harness::binary::{Binary, run};
use crate::harness::free_addr;
use duramen::log::disk::sim::SimDisk;
use duramen::testing::{Cluster, TestNode, until, until_ok_async};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClientError, ClusterClient, ClusterOptions, JobResult, Queue};
use duramen_observe::MessageFault;
use duramen_ops::settings::ByteSize;
use pb::settled_message::Verdict;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

fn post(node: &Binary, path: &str, body: &Value) -> (u16, Value) {
    let (status, answer) = node.http("POST", path, &body.to_string());
    (status, serde_json::from_str(&answer).unwrap_or_else(|_| panic!("{path}: {answer}")))
}

#[test]
fn the_calls_of_foqs_work_from_an_empty_directory_and_after_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    let (status, made) = post(&node, "/ns", &json!({"name": "mail"}));
    let id = made["id"].as_u64().unwrap();
    assert_eq!((status, &made["name"]), (200, &json!("mail")));
    assert_eq!(post(&node, "/ns", &json!({"name": "mail"})).1["id"], id, "the same one again");
    assert_eq!(post(&node, "/ns", &json!({"name": "log"})).0, 409, "a topic has this name");
    let (_, listed) = node.http("GET", "/ns", "");
    assert_eq!(listed, json!({"namespaces": [{"namespace": id, "name": "mail"}]}).to_string());

    let message = |namespace: Value, priority: i32, payload: &str| {
        json!({"namespace": namespace, "topic": "welcome", "priority": priority, "payload": payload,
            "metadata": "m", "deliverAfterSeconds": 0, "ttlSeconds": 0})
    };
    let (status, late) = post(&node, "/message/enqueue", &message(json!(id), 5, "late"));
    assert_eq!((status, &late["status"]), (201, &json!("created")));
    let (_, early) = post(&node, "/message/enqueue", &message(json!("mail"), 1, "early"));
    let unknown = post(&node, "/message/enqueue", &message(json!(77), 0, "x"));
    assert_eq!(unknown, (404, json!({"error": "invalid namespace"})));

    node.kill();
    let node = Binary::start(directory.path());
    // A node is ready a moment before its shards serve, and answers 503 until then.
    let stats = ["queue", "stats", "mail", "--addr", &node.rpc];
    until("the shard serves", || {
        String::from_utf8_lossy(&run(&stats, b"").stdout).contains("welcome")
    });
    let ask = json!({"namespace": id, "topic": "welcome", "limit": 1, "timeoutSeconds": 15});
    let (status, first) = post(&node, "/message/dequeue", &ask);
    let expected = json!({"messages": [{"id": early["msgId"], "topic": "welcome", "namespace": id,
        "priority": 1, "payload": "early", "metadata": "m", "attempt": 1,
        "enqueuedMs": first["messages"][0]["enqueuedMs"].as_i64().unwrap(),
        "leaseEndsMs": first["messages"][0]["leaseEndsMs"].as_i64().unwrap()}]});
    assert_eq!((status, first), (200, expected));
    let settle = |id: &Value, ack| json!([{"id": id, "ack": ack}]);
    assert_eq!(post(&node, "/message/ack", &settle(&early["msgId"], true)).0, 200);
    assert_eq!(post(&node, "/message/dequeue", &ask).1["messages"][0]["id"], late["msgId"]);
    assert_eq!(post(&node, "/message/ack", &settle(&late["msgId"], false)).0, 200);
    assert_eq!(post(&node, "/message/dequeue", &ask).1["messages"][0]["payload"], "late");
    let nothing = json!({"namespace": id, "topic": "welcome", "timeoutSeconds": 0.05});
    assert_eq!(post(&node, "/message/dequeue", &nothing), (404, json!({"messages": []})));
}

#[test]
fn http_lists_more_than_a_hundred_namespaces() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    for number in 0..101 {
        let request = json!({"name": format!("mail{number}")});
        until("the namespace is created", || post(&node, "/ns", &request).0 == 200);
    }
    let listed: Value = serde_json::from_str(&node.http("GET", "/ns", "").1).unwrap();
    assert_eq!(listed["namespaces"].as_array().unwrap().len(), 101);
}

#[test]
fn a_purge_that_fails_after_its_first_step_says_that_it_was_interrupted() {
    let node = TestNode::start();
    let queue = |line: &str, input: &str| {
        let line = format!("queue {line} --addr {}", node.rpc_addr());
        let output = run(&line.split(' ').collect::<Vec<_>>(), input.as_bytes());
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    };
    queue("namespace create mail", "").unwrap();
    // One step removes 10,000 messages.
    queue("enqueue mail/a", &"x\n".repeat(10_001)).unwrap();
    node.on_message("node/services/mail-0", "Sweep", 2, MessageFault::Panic("injected".into()));
    let error = queue("purge mail/a --yes", "").unwrap_err();
    assert!(error.contains("the purge was interrupted"), "{error}");
    let rest: Value = serde_json::from_str(&queue("purge mail/a --yes", "").unwrap()).unwrap();
    assert_eq!(rest, json!({"messages": 1}));
}

#[test]
fn a_shell_enqueues_lines_and_works_on_them() {
    let directory = tempfile::tempdir().unwrap();
    let node = Binary::start(directory.path());
    let queue = |arguments: &[&str], input: &str| {
        run(&[&["queue"], arguments, &["--addr", &node.rpc]].concat(), input.as_bytes())
    };
    let ok = |arguments: &[&str], input: &str| {
        let output = queue(arguments, input);
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{arguments:?}: {error}");
        String::from_utf8(output.stdout).unwrap()
    };
    let read = |text: String| -> Value { serde_json::from_str(text.trim()).unwrap() };
    let unknown = queue(&["enqueue", "mail/a", "x"], "");
    assert_eq!(unknown.status.code(), Some(64));
    ok(&["namespace", "create", "mail"], "");
    assert_eq!(read(ok(&["enqueue", "mail/a"], "one\r\ntwo\n")), json!({"messages": 2}));
    let one = read(ok(&["dequeue", "mail/a", "--lease", "1h"], ""));
    assert_eq!((&one["payload"], &one["attempt"]), (&json!("one"), &json!(1)));
    assert_eq!(ok(&["dequeue", "mail/a", "--ack", "--table"], "").split(' ').nth(1), Some("two\n"));
    let nothing = queue(&["dequeue", "mail/a"], "");
    assert_eq!(nothing.status.code(), Some(75), "none is ready");
    let why = run(&["explain", "queue", "mail/a", "--table", "--addr", &node.rpc], b"");
    let why = String::from_utf8(why.stdout).unwrap();
    assert!(why.contains("workers have leased 1 of 1"), "{why}");
    let id = one["id"].as_str().unwrap();
    assert_eq!(read(ok(&["nack", id], "")), json!({"messages": 1}));
    assert_eq!(read(ok(&["stats", "mail"], ""))["queues"][0]["ready"], 1);
    assert_eq!(read(ok(&["purge", "mail/a", "--yes"], "")), json!({"messages": 1}));
    assert_eq!(read(ok(&["stats", "mail"], "")), json!({"queues": [], "shards": []}));
    assert_eq!(read(ok(&["namespace", "delete", "mail", "--yes"], "")), json!({"deleted": "mail"}));
    assert_eq!(read(ok(&["namespace", "list"], "")), json!({"namespaces": []}));
}

#[test]
fn a_queue_that_has_filled_the_disk_can_be_emptied() {
    let disk = SimDisk::new();
    disk.set_capacity(8 << 20);
    let node = TestNode::builder()
        .settings(|settings| settings.log.reserve_free_bytes = ByteSize(3 << 20))
        .sim_disk(&disk)
        .start();
    node.ready();
    let queue = |arguments: &[&str], input: &str| {
        let address = node.rpc_addr().to_string();
        let output =
            run(&[&["queue"], arguments, &["--addr", &address]].concat(), input.as_bytes());
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8(output.stderr).unwrap())
        }
    };
    queue(&["namespace", "create", "mail"], "").unwrap();
    let enqueue = || queue(&["enqueue", "mail/a"], &"x".repeat(200_000));
    let stored = (0..50).take_while(|_| enqueue().is_ok()).count();
    assert!((5..=10).contains(&stored), "{stored} messages fit into 2 MiB");
    let error = enqueue().unwrap_err();
    assert!(error.contains("kept for acknowledgements"), "{error}");
    for _ in 0..stored {
        queue(&["dequeue", "mail/a", "--ack"], "").unwrap();
    }
    disk.set_capacity(64 << 20);
    enqueue().unwrap();
}

/// Asks again until a node answers.
async fn patiently<T>(
    queues: &mut [Queue],
    turn: &mut usize,
    ask: impl AsyncFn(&mut Queue) -> Result<T, ClientError>,
) -> T {
    until_ok_async("a node answers", async || {
        *turn += 1;
        let nodes = queues.len();
        ask(&mut queues[*turn % nodes]).await
    })
    .await
}

#[test]
fn every_node_serves_the_queue_and_the_loss_of_its_leader_loses_nothing() {
    const MESSAGES: usize = 300;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut cluster = Cluster::start(3);
    let mut queues: Vec<Queue> = (1..=3).map(|n| cluster.client(n).queue()).collect();
    let mut turn = 0;
    runtime.block_on(async {
        let request = pb::CreateNamespaceRequest { name: "work".into(), shards: 1 };
        patiently(&mut queues, &mut turn, async |queue| {
            queue.create_namespace(request.clone()).await
        })
        .await;
        for number in 0..MESSAGES {
            let payload = number.to_string().into();
            let message = pb::QueueMessage { queue: "q".into(), payload, ..Default::default() };
            let request = pb::EnqueueRequest { namespace: "work".into(), messages: vec![message] };
            patiently(&mut queues, &mut turn, async |queue| queue.enqueue(request.clone()).await)
                .await;
        }
    });
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let mut work = |queues: &mut [Queue], rounds: usize| {
        runtime.block_on(async {
            for _ in 0..rounds {
                let request = pb::DequeueRequest {
                    namespace: "work".into(),
                    queue: "q".into(),
                    limit: 10,
                    ..Default::default()
                };
                let answer = patiently(queues, &mut turn, async |queue| {
                    queue.dequeue(request.clone()).await
                });
                let messages = answer.await.messages;
                let settled = messages.iter().map(|message| pb::SettledMessage {
                    id: message.id.clone(),
                    attempt: 0,
                    verdict: Some(Verdict::Done(true)),
                    ..Default::default()
                });
                let request = pb::SettleRequest { messages: settled.collect() };
                patiently(queues, &mut turn, async |queue| queue.settle(request.clone()).await)
                    .await;
                for message in messages {
                    let payload = message.message.unwrap().payload;
                    *seen.entry(String::from_utf8(payload.into()).unwrap()).or_default() += 1;
                }
            }
        });
    };
    work(&mut queues, 10);
    // The shard needs all its replicas before one is lost.
    cluster.until_healthy();
    let leader = cluster.leader_of("work", 0);
    cluster.crash(leader);
    queues.remove(leader - 1);
    work(&mut queues, 25);
    let numbers: BTreeSet<usize> = seen.keys().map(|payload| payload.parse().unwrap()).collect();
    assert_eq!(numbers, (0..MESSAGES).collect(), "each message was processed");
    assert!(seen.values().all(|times| *times == 1), "and none of them twice: {seen:?}");
}

/// Goal: a worker finishes each message once, its result is appended once although it fails at first and its node
/// crashes, and what panics goes to the dead-letter queue.
#[test]
fn a_worker_retries_failed_jobs_and_each_result_is_appended_once() {
    const MESSAGES: usize = 60;
    static HAS_BEGUN: AtomicBool = AtomicBool::new(false);
    let directory = tempfile::tempdir().unwrap();
    let address = free_addr();
    let mut node = Binary::start_with(directory.path(), &["--rpc-addr", &address]);
    let command = |arguments: &[&str], input: &str| {
        let output = run(&[arguments, &["--addr", &address]].concat(), input.as_bytes());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    command(&["topic", "create", "results", "--partitions", "2"], "");
    command(&["queue", "namespace", "create", "work"], "");
    let lines: String = (0..MESSAGES).map(|number| format!("{number}\n")).collect();
    command(&["queue", "enqueue", "work/q"], &lines);
    command(&["queue", "enqueue", "work/q", "poison", "--attempts", "1"], "");

    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let seeds = vec![address.clone()];
    let work = async move {
        let options = ClusterOptions::default();
        let cluster = ClusterClient::connect(&seeds, options, None).await.unwrap();
        // Messages whose delivery is lost in the crash come again when their lease ends.
        let worker = cluster.worker("work", "q").concurrency(8).lease(Duration::from_secs(5));
        let worker = worker.until(async { drop(stopped.await) });
        worker
            .run(|job| async move {
                HAS_BEGUN.store(true, Ordering::Release);
                assert_ne!(job.payload, "poison");
                if job.attempt == 1 && job.payload.ends_with(b"7") {
                    return Err("not today");
                }
                let topic = "results".to_owned();
                let key = Some(job.payload.clone());
                Ok(Some(JobResult { topic, key, value: job.payload }))
            })
            .await
    };
    let working = std::thread::spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(work)
    });
    until("the worker has a message", || HAS_BEGUN.load(Ordering::Acquire));
    node.kill();
    node = Binary::start_with(directory.path(), &["--rpc-addr", &address]);
    let results = || {
        let text = command(&["consume", "results"], "");
        text.lines().map(|line| line.parse::<usize>().unwrap()).collect::<Vec<_>>()
    };
    until("all results are appended", || results().len() >= MESSAGES);
    until("the message that panics is a dead letter", || {
        command(&["queue", "peek", "work/q.dead"], "").contains("poison")
    });
    stop.send(()).unwrap();
    working.join().unwrap().unwrap();
    let mut found = results();
    found.sort_unstable();
    assert_eq!(found, (0..MESSAGES).collect::<Vec<_>>(), "each result once");
    drop(node);
}
