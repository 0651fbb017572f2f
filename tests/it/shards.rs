//! A node with several shard threads: it keeps order across them, and one that hangs stops no other.

use crate::frontends::kafka::{Client as KafkaClient, versions};
use crate::frontends::kafka_groups::member;
use crate::frontends::kafka_transactions::Producer;
use crate::harness::binary::{http, run};
use bytes::Bytes;
use duramen::log::batch::BatchBuilder;
use duramen::testing::{Cluster, LoadPlan, PATIENCE, TestNode, What, block_on};
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_model::{NodeId, Record, Timestamp};
use duramen_observe::{MessageFault, Outcome};
use duramen_ops::settings::Settings;
use duramen_sim::simulate;
use duramen_supervision::Fault;
use futures_util::future::{join_all, select_all};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ProduceRequest, TopicName};
use serde_json::Value;
use std::thread::sleep;
use std::time::Duration;
use tokio::time::timeout;

const VERSION: i16 = 9;
/// The test's process ends before such a hang does.
const FOR_EVER: Duration = Duration::from_secs(3600);
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(1);

fn start(change: impl FnOnce(&mut Settings)) -> TestNode {
    let builder = TestNode::builder().settings(|settings| settings.node.shards = Some(3));
    builder.settings(change).start()
}

fn command(node: &TestNode, arguments: &[&str]) -> String {
    let output = run(&[arguments, &["--addr", &node.rpc_addr().to_string()]].concat(), b"");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Creates the second topic, so its partitions 0, 1 and 2 are on shards 1, 2 and 0.
fn create_orders(node: &TestNode) {
    command(node, &["topic", "create", "orders", "--partitions", "3"]);
    node.until_settled();
}

fn get(node: &TestNode, target: &str) -> String {
    http(&node.http_addr().to_string(), "GET", target, "").1
}

/// Returns the response's status.
fn post(node: &TestNode, target: &str, body: &str) -> u16 {
    http(&node.http_addr().to_string(), "POST", target, body).0
}

fn tree(node: &TestNode) -> Value {
    serde_json::from_str(&get(node, "/observe/tree")).unwrap()
}

fn of_shards(node: &TestNode, field: &str) -> Value {
    tree(node)["shards"].as_array().unwrap().iter().map(|shard| shard[field].clone()).collect()
}

fn shard_of(node: &TestNode, path: &str) -> usize {
    let tree = tree(node);
    let path = node.path(path);
    let mut places = tree["places"].as_array().unwrap().iter();
    places.find(|place| place["path"] == path.as_str()).unwrap()["shard"].as_u64().unwrap() as usize
}

/// A connection that the node has answered.
fn connect(node: &TestNode) -> KafkaClient {
    let connecting = async {
        let mut client = KafkaClient::connect(node.kafka_addr()).await;
        versions(&mut client).await;
        client
    };
    block_on(async { timeout(PATIENCE, connecting).await }).expect("an answer")
}

/// One connection on each shard. A busy machine can make a shard miss one; that one is closed again.
fn connect_to_each(node: &TestNode) -> Vec<KafkaClient> {
    node.until_some("each shard has one connection", |node| {
        let clients: Vec<_> = (0..3).map(|_| connect(node)).collect();
        (of_shards(node, "connections") == Value::from([1, 1, 1])).then_some(clients)
    })
}

fn batch(producer: i64, sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new().with_producer(producer, 0, sequence);
    builder.push(&Record::of_value("an order", Timestamp(7))).unwrap();
    builder.finish().unwrap().into_bytes()
}

fn produce(partitions: &[i32], batch: &Bytes) -> ProduceRequest {
    let part = |index: &i32| {
        PartitionProduceData::default().with_index(*index).with_records(Some(batch.clone()))
    };
    let topic = TopicProduceData::default().with_name(TopicName("orders".into()));
    let topic = topic.with_partition_data(partitions.iter().map(part).collect());
    ProduceRequest::default().with_acks(-1).with_timeout_ms(60_000).with_topic_data(vec![topic])
}

#[test]
fn a_shard_starts_at_its_first_use_and_is_shown() {
    let node = start(|_| ());
    assert_eq!(of_shards(&node, "state"), Value::from(["running", "unused", "unused"]));
    create_orders(&node);
    let shards = [0, 1, 2].map(|partition| shard_of(&node, &format!("orders/{partition}/raft")));
    assert_eq!(shards, [1, 2, 0]);
    assert_eq!([shard_of(&node, "orders/1/log"), shard_of(&node, "group/raft")], [2, 0]);
    assert!(get(&node, "/metrics").contains("duramen_shard_partitions{shard=\"2\"} 1\n"));
    let ps = command(&node, &["ps", "--table"]);
    assert!(ps.contains("CONNECTIONS") && ps.contains(" SHARD "), "{ps}");
    let explained = command(&node, &["explain", "actor", "orders/1/raft"]);
    assert!(explained.contains("(on shard 2)"), "{explained}");

    node.inject("orders/1/raft", Fault::Panic("injected".into()));
    let report = node.until_some("the crash is reported", |node| {
        let mut files = std::fs::read_dir(node.data_dir().join("crash")).ok()?;
        serde_json::from_slice::<Value>(&std::fs::read(files.next()?.ok()?.path()).ok()?).ok()
    });
    assert_eq!(report["shard"], 2);
    node.stop().assert_nothing_left();
}

#[test]
fn a_replica_that_cannot_start_counts_for_its_shard() {
    let node = start(|_| ());
    create_orders(&node);
    let stopped = node.stop();
    std::fs::remove_dir_all(stopped.data_dir().join("partitions/orders/1")).unwrap();
    let node = stopped.start_unsettled();
    node.until("each shard has its replicas", |node| {
        let metrics = get(node, "/metrics");
        (0..).zip([2, 1, 1]).all(|(shard, count): (u32, u32)| {
            metrics.contains(&format!("duramen_shard_partitions{{shard=\"{shard}\"}} {count}\n"))
        })
    });
}

#[test]
fn services_run_on_all_shards_beside_their_partitions() {
    let node = start(|_| ());
    command(&node, &["queue", "namespace", "create", "mail", "--shards", "3"]);
    member(&mut connect(&node), "g", "log");
    let _producer = Producer::start(node.kafka_addr(), "a", 600_000);
    node.until_settled();
    for (topic, partitions) in [("mail", 3), ("__consumer_offsets", 8), ("__transaction_state", 8)]
    {
        let mut is_used = [false; 3];
        for partition in 0..partitions {
            let host = format!("node/services/{topic}-{partition}");
            node.until("the host exists", |node| {
                node.actors().iter().any(|it| it.as_str() == host)
            });
            let shard = shard_of(&node, &host);
            assert_eq!(shard, shard_of(&node, &format!("{topic}/{partition}/raft")), "{host}");
            is_used[shard] = true;
        }
        assert_eq!(is_used, [true; 3], "{topic}");
    }
    node.stop().assert_nothing_left();
}

/// A partition refuses an idempotent batch that overtakes another, so no error means no change of order.
#[test]
fn pipelined_batches_from_every_shard_reach_every_shard_in_order() {
    const BATCHES: i32 = 100;
    let node = start(|_| ());
    create_orders(&node);
    // An async closure here can crash the incremental compiler of Rust 1.95.
    let send = |(producer, mut client): (i64, KafkaClient)| async move {
        for sequence in 0..BATCHES {
            client.send(VERSION, sequence, &produce(&[0, 1, 2], &batch(producer, sequence))).await;
        }
        let mut last = [-1; 3];
        for sequence in 0..BATCHES {
            let answer = client.answer::<ProduceRequest>(VERSION, sequence).await;
            for part in &answer.responses[0].partition_responses {
                let last = &mut last[part.index as usize];
                assert!(part.error_code == 0 && part.base_offset > *last, "{part:?}");
                *last = part.base_offset;
            }
        }
    };
    block_on(join_all((1..).zip(connect_to_each(&node)).map(send)));
    for partition in 0..3 {
        assert_eq!(node.partition("orders", partition).high_watermark().0, 3 * BATCHES as u64);
    }
}

#[test]
fn restarts_of_actors_under_load_from_three_shards_lose_and_reorder_nothing() {
    let node = start(|settings| settings.supervision.restarts_max = 100);
    node.ready();
    let load = node.load(LoadPlan { producers: 9, consumers: 3, ..LoadPlan::default() });
    node.until("all shards run", |node| of_shards(node, "state") == Value::from(["running"; 3]));
    for actor in ["log/0/raft", "shard-1", "log/0/log", "frontends/grpc", "shard-2"] {
        load.await_acknowledged(50);
        let generation = node.generation(actor);
        node.inject(actor, Fault::Panic("injected".into()));
        node.await_life_after(actor, generation);
    }
    load.await_acknowledged(50);
    load.finish().assert_kept();
    node.stop().assert_nothing_left();
}

#[test]
fn a_hung_shard_stops_only_its_own_partitions_and_connections_until_it_is_replaced() {
    let node = start(|settings| settings.supervision.hang_after = FOR_EVER);
    create_orders(&node);
    let _before = connect_to_each(&node);
    let others = ["orders/1/raft", "frontends/kafka"];
    let generations = others.map(|path| node.generation(path));
    node.on_message("orders/0/raft", "Propose", 1, MessageFault::Delay(FOR_EVER));
    let _held = node.partition("orders", 0).propose_batches(batch(1, 0)).unwrap();
    node.await_message("orders/0/raft", "Propose", Outcome::Handling);

    let append = |producer, partitions: &[i32]| {
        let mut client = connect(&node);
        let answer = block_on(client.ask(VERSION, &produce(partitions, &batch(producer, 0))));
        let parts = &answer.responses[0].partition_responses;
        assert!(parts.iter().all(|part| part.error_code == 0), "{parts:?}");
        client
    };
    let _during: Vec<_> = (2..8).map(|producer| append(producer, &[1, 2])).collect();
    assert_eq!(of_shards(&node, "connections")[1], 1, "no new one went to it");
    node.until("explain names the shard", |node| {
        get(node, "/observe/explain").contains("the thread of shard 1 does not respond")
    });

    // An actor that does not stop has its thread replaced.
    let generation = node.generation("orders/0/raft");
    block_on(node.tree().restart(&node.path("shard-1"))).unwrap();
    node.await_life_after("orders/0/raft", generation);
    node.until("the connection on the hung thread no longer counts", |node| {
        get(node, "/metrics").contains("duramen_connections_open{protocol=\"kafka\"} 8\n")
    });
    node.until("its partition serves", |node| node.partition("orders", 0).leads().is_some());
    append(8, &[0]);
    node.until("it gets connections again", |node| {
        let _open = connect(node);
        of_shards(node, "connections")[1] != 0
    });
    assert_eq!(others.map(|path| node.generation(path)), generations);
}

#[test]
fn the_watchdog_replaces_a_hung_shard_that_has_only_connections() {
    simulate(|| {
        let node = start(|settings| {
            settings.supervision.hang_after = Duration::from_secs(1);
            settings.supervision.restarts_max = 100;
        });
        let mut before = connect_to_each(&node);
        let mark = node.inject("shard-2", Fault::Hang(FOR_EVER));
        node.await_event_after(mark, "shard-2", What::Abandoned);
        let closed = before.iter_mut().map(|client| Box::pin(client.is_closed()));
        let any_closed = async { timeout(PATIENCE, select_all(closed)).await.map(|first| first.0) };
        assert_eq!(block_on(any_closed), Ok(true));
        drop(before);
        connect_to_each(&node);
    });
}

#[test]
fn replacing_the_thread_that_accepts_connections_closes_them_and_its_resumption_closes_none() {
    const HANG: Duration = Duration::from_secs(8);
    simulate(|| {
        let node = start(|settings| {
            settings.supervision.hang_after = Duration::from_secs(1);
            settings.supervision.restarts_max = 100;
        });
        let mut before = connect_to_each(&node);
        node.inject("frontends/kafka", Fault::Hang(HANG));
        let closed = join_all(before.iter_mut().map(KafkaClient::is_closed));
        assert_eq!(block_on(async { timeout(HANG / 2, closed).await }), Ok(vec![true; 3]));

        let mut after = connect(&node);
        sleep(HANG); // simulated time
        block_on(versions(&mut after));
    });
}

fn start_cluster() -> Cluster {
    Cluster::start_with(3, |settings| settings.node.shards = Some(4))
}

/// Waits until the node closes one of these connections, and returns the others.
fn until_one_closes(mut clients: Vec<KafkaClient>, wait_max: Duration) -> Vec<KafkaClient> {
    let closed = clients.iter_mut().map(|client| Box::pin(client.is_closed()));
    let first = async { timeout(wait_max, select_all(closed)).await.map(|it| (it.0, it.1)) };
    let (is_closed, at) = block_on(first).expect("a closed connection");
    assert!(is_closed);
    clients.remove(at);
    clients
}

#[test]
fn a_blocked_shard_loses_its_connections_before_it_is_replaced_but_not_in_a_short_pause() {
    const PAUSE: Duration = Duration::from_millis(1500);
    simulate(|| {
        let node = start(|settings| settings.supervision.hang_after = FOR_EVER);
        let mut clients = connect_to_each(&node);
        node.inject("shard-2", Fault::Hang(PAUSE));
        sleep(2 * PAUSE); // simulated time
        block_on(join_all(clients.iter_mut().map(versions)));

        node.inject("shard-2", Fault::Hang(4 * PAUSE));
        let mut others = until_one_closes(clients, 3 * PAUSE);
        block_on(join_all(others.iter_mut().map(versions)));
    });
}

#[test]
fn the_blocked_thread_that_accepts_connections_loses_its_own_in_a_cluster() {
    const HANG: Duration = Duration::from_secs(8);
    simulate(|| {
        let cluster = Cluster::start_with(3, |settings| {
            settings.node.shards = Some(2);
            settings.supervision.hang_after = FOR_EVER;
        });
        cluster.until_settled();
        let node = cluster.node(1);
        let clients = (0..16).map(|_| connect(node)).collect();
        node.inject("frontends/kafka", Fault::Hang(HANG));
        until_one_closes(clients, HANG / 2);
    });
}

#[test]
fn each_replicator_runs_on_another_shard() {
    simulate(|| {
        let cluster = start_cluster();
        let shards = ["replicators/n2", "replicators/n3"].map(|it| shard_of(cluster.node(1), it));
        assert_eq!(shards, [3, 2]);
    });
}

/// Blocks the thread of an actor of node 1. A partition on another thread must change its leader as if the node had frozen.
fn assert_handover_while_hung(actor: &str) {
    let cluster = start_cluster();
    cluster.create_topic("orders", 6, 3);
    let node = cluster.node(1);
    let hung_shard = shard_of(node, actor);
    let elsewhere: Vec<_> = (0..6)
        .filter(|partition| shard_of(node, &format!("orders/{partition}/raft")) != hung_shard)
        .map(|partition| cluster.group("orders", partition))
        .collect();
    let group = cluster.until_some("node 1 leads on another thread", |cluster| {
        elsewhere.iter().copied().find(|group| cluster.leader_now(*group) == Some(1))
    });
    let is_sick = |cluster: &Cluster| {
        cluster.node(3).cluster().live.conditions.of(NodeId(1)).must_hand_over()
    };

    let generation = node.generation(actor);
    node.inject(actor, Fault::Hang(FOR_EVER));
    sleep(ELECTION_TIMEOUT_MAX); // simulated time
    assert!(is_sick(&cluster));
    assert!(cluster.leader_now(group).is_some_and(|leader| leader != 1));
    assert_eq!(node.generation(actor), generation);

    node.await_life_after(actor, generation);
    cluster.until("node 1 may lead again", |cluster| !is_sick(cluster));
}

#[test]
fn a_node_hands_over_while_the_thread_of_a_replicator_hangs() {
    simulate(|| assert_handover_while_hung("replicators/n2"));
}

#[test]
fn a_node_hands_over_while_the_thread_that_accepts_connections_hangs() {
    simulate(|| assert_handover_while_hung("frontends/kafka"));
}

#[test]
fn an_idle_leader_on_a_hung_shard_is_replaced_before_its_thread_is() {
    simulate(|| {
        let cluster = Cluster::start_with(3, |settings| {
            settings.node.shards = Some(8);
            settings.supervision.hang_after = FOR_EVER;
        });
        cluster.create_topic("orders", 1, 3);
        cluster.until_settled();
        cluster.until("the group is idle", |cluster| {
            (1..=3).all(|node| cluster.node(node).partition("orders", 0).published().is_quiet())
        });
        let old = cluster.leader_of("orders", 0);
        cluster.node(old).inject("orders/0/raft", Fault::Hang(FOR_EVER));
        cluster.until("another node leads", |cluster| {
            (1..=3).any(|it| it != old && cluster.node(it).partition("orders", 0).leads().is_some())
        });
    });
}

#[test]
fn an_append_on_a_hung_shard_has_an_unknown_outcome_and_later_ones_are_rejected() {
    simulate(|| {
        let node = start(|_| ());
        node.append("before").unwrap();
        node.on_message("log/0/raft", "Propose", 1, MessageFault::Delay(Duration::from_secs(2)));
        let pending = block_on(node.log().propose_batches(batch(1, 0)).unwrap());
        assert!(matches!(pending, Err(ProduceError::Unknown { .. })), "{pending:?}");
        let later = node.log().propose_batches(batch(2, 0));
        assert!(matches!(later, Err(ProduceError::Restarting { .. })), "{later:?}");

        node.until("the thread has resumed", |node| node.append("after").is_ok());
        assert_eq!(node.log().high_watermark().0, 3, "only the pending batch was stored");
    });
}

/// Starts a node that serves the queue `mail`, and replaces a hung thread after two seconds.
fn start_with_queue(shards: u32) -> TestNode {
    let node = start(|settings| {
        settings.node.shards = Some(shards);
        settings.supervision.hang_after = Duration::from_secs(2);
        settings.supervision.restarts_max = 100;
    });
    node.until_settled();
    assert!(post(&node, "/ns", r#"{"name": "mail"}"#) < 300);
    node.until("the queue serves", |node| enqueue(node) == 201);
    node
}

fn enqueue(node: &TestNode) -> u16 {
    post(node, "/message/enqueue", r#"{"namespace": "mail", "topic": "jobs", "payload": "x"}"#)
}

#[test]
fn a_request_to_a_service_on_a_hung_shard_fails_before_the_thread_is_replaced() {
    simulate(|| {
        let node = start_with_queue(3);
        node.on_message("node/services/mail-0", "Enqueue", 1, MessageFault::Delay(FOR_EVER));
        assert!(enqueue(&node) >= 500);
        assert!(node.last_exit("node/services/mail-0").is_none());
        node.until("the queue serves again", |node| enqueue(node) == 201);
    });
}

#[test]
fn a_service_keeps_serving_when_its_replaced_thread_resumes() {
    const HOST: &str = "node/services/mail-0";
    const HANG: Duration = Duration::from_secs(8);
    simulate(|| {
        // With one thread, the service's task restarts too, which prompts each host to register itself again.
        let node = start_with_queue(1);
        let generation = node.generation(HOST);
        node.inject(HOST, Fault::Hang(HANG));
        node.await_life_after(HOST, generation);
        node.until("the new host serves", |node| enqueue(node) == 201);

        sleep(HANG); // simulated time
        assert_eq!(enqueue(&node), 201);
    });
}
