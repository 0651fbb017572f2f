//! Idempotent producers: a batch that is sent again is stored once, even if the first
//! response was lost. A batch that cannot be the producer's next one is refused.

use crate::harness::binary::{Binary, http, run};
use crate::harness::cluster::BinaryCluster;
use crate::holes::done;
use bytes::Bytes;
use duramen::log::batch::{BatchBuilder, BatchLimits, records};
use duramen::log::producers::PRODUCERS_MAX;
use duramen::testing::{TestNode, block_on, runtime, until, until_ok};
use duramen_api::partition::{Ack, PartitionApi, ProduceError};
use duramen_client::{
    Client, ClientError, ClientOptions, ClusterClient, ClusterOptions, ClusterProducer,
    Consistency, FetchOptions, Partitioning, Position, ProducerOptions, Target,
};
use duramen_metadata::cluster::Command;
use duramen_model::{Record, Timestamp, TopicName};
use duramen_observe::MessageFault;
use duramen_sim::simulate;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tonic::Code;

const RAFT: &str = "node/partitions/log/0/raft";
const TABLE: &str = "producers";

fn batch(producer: i64, sequence: i32, values: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new().with_producer(producer, 0, sequence);
    for value in values {
        builder.push(&Record::of_value(value.as_bytes().to_vec(), Timestamp(7))).unwrap();
    }
    builder.finish().unwrap().into_bytes()
}

fn send(node: &TestNode, batch: &Bytes) -> Result<Ack, ProduceError> {
    block_on(node.log().propose_batches(batch.clone())?)
}

fn values(node: &TestNode) -> Vec<String> {
    let values = node.values().unwrap();
    values.into_iter().map(|value| String::from_utf8(value).unwrap()).collect()
}

fn metric(node: &TestNode, name: &str) -> u64 {
    let (_, text) = http(&node.http_addr().to_string(), "GET", "/metrics", "");
    let wanted = format!("{name}{{topic=\"log\",partition=\"0\"}} ");
    let line = text.lines().find_map(|line| line.strip_prefix(&wanted));
    line.unwrap_or_else(|| panic!("no {wanted} in {text}")).parse().unwrap()
}

#[test]
fn a_batch_that_is_sent_again_is_answered_with_its_first_place() {
    let node = TestNode::start();
    let one = batch(5, 0, &["a", "b"]);
    let two = batch(5, 2, &["c"]);
    let first = send(&node, &one).unwrap();
    assert_eq!((first.base_offset.0, first.records), (0, 2));
    node.append("between").unwrap();
    assert_eq!(send(&node, &one).unwrap(), first);
    // The same batch twice in one flush: the second one waits for the outcome of the first.
    let pending = [&two, &two, &one].map(|batch| node.log().propose_batches(batch.clone()));
    let offsets = pending.map(|pending| block_on(pending.unwrap()).unwrap().base_offset.0);
    assert_eq!(offsets, [3, 3, 0]);
    assert_eq!(values(&node), ["a", "b", "between", "c"]);
    assert_eq!(metric(&node, "duramen_producer_duplicates_total"), 3);
    // Without a sequence number, the same bytes are a new record each time.
    assert_ne!(node.append("between").unwrap(), node.append("between").unwrap());
}

#[test]
fn what_cannot_be_next_is_refused_and_leaves_no_trace() {
    let node = TestNode::start();
    let refused = |batch: &Bytes| {
        let error = send(&node, batch).unwrap_err();
        assert!(matches!(error, ProduceError::Sequence { .. }) && error.is_definite(), "{error:?}");
        error.to_string()
    };
    send(&node, &batch(5, 0, &["a"])).unwrap();
    assert!(refused(&batch(5, 2, &["c"])).contains("where 1 comes next"));
    assert!(refused(&batch(6, 1, &["?"])).contains("nothing is known"));
    assert_eq!(send(&node, &batch(5, 1, &["b"])).unwrap().base_offset.0, 1);
    assert_eq!(values(&node), ["a", "b"]);
    assert_eq!(metric(&node, "duramen_producer_refused_total"), 2);
    let two = [batch(8, 0, &["x"]), batch(8, 1, &["y"])].concat();
    let error = send(&node, &two.into()).unwrap_err();
    assert!(matches!(error, ProduceError::Invalid { .. }), "{error:?}");
}

/// The entry is on disk, but the actor dies before it answers.
#[test]
fn an_answer_that_was_lost_with_the_partitions_life_is_given_by_the_next_one() {
    let node = TestNode::start();
    send(&node, &batch(5, 0, &["a"])).unwrap();
    let generation = node.generation(RAFT);
    node.on_message(RAFT, "Persisted", 1, MessageFault::Panic("before the answer".into()));
    let two = batch(5, 1, &["b"]);
    let lost = send(&node, &two).unwrap_err();
    assert!(matches!(lost, ProduceError::Unknown { .. }), "{lost:?}");
    node.await_life_after(RAFT, generation);
    node.ready();
    assert_eq!(send(&node, &two).unwrap().base_offset.0, 1);
    assert_eq!(send(&node, &batch(5, 2, &["c"])).unwrap().base_offset.0, 2);
    assert_eq!(values(&node), ["a", "b", "c"]);
}

#[test]
fn a_killed_node_knows_its_producers_from_the_log_alone() {
    let node = TestNode::start();
    let two = batch(5, 1, &["b"]);
    send(&node, &batch(5, 0, &["a"])).unwrap();
    send(&node, &two).unwrap();
    let directory = node.partitions().directory("log", 0).unwrap();
    let node = node.crash();
    assert!(!directory.join(TABLE).exists(), "too early for a table");
    let node = node.start();
    assert_eq!(send(&node, &two).unwrap().base_offset.0, 1);
    assert!(send(&node, &batch(5, 9, &["?"])).is_err());
    assert_eq!(values(&node), ["a", "b"]);
}

#[test]
fn a_table_that_was_saved_and_the_entries_behind_it_are_known_after_a_restart() {
    let node = TestNode::start();
    let directory = node.partitions().directory("log", 0).unwrap();
    let batches = [batch(5, 0, &["a"]), batch(6, 0, &["b"]), batch(5, 1, &["c"])];
    send(&node, &batches[0]).unwrap();
    send(&node, &batches[1]).unwrap();
    node.until("the table is saved", |_| directory.join(TABLE).exists());
    send(&node, &batches[2]).unwrap();
    let mut node = node.crash().start();
    for _ in 0..2 {
        let again = batches.each_ref().map(|batch| send(&node, batch).unwrap().base_offset.0);
        assert_eq!(again, [0, 1, 2]);
        node = node.stop().start();
    }
    assert_eq!(values(&node), ["a", "b", "c"]);
}

#[test]
fn an_unknown_producer_gets_an_error_that_says_so() {
    let node = TestNode::start();
    let error = send(&node, &batch(0, 1, &["next"])).unwrap_err();
    assert!(error.to_string().contains("whether it is stored is unknown"), "{error}");
}

/// A large table is not saved at every checkpoint, so retention has to wait for it.
#[test]
fn a_retry_among_many_producers_is_recognised_after_its_segment_is_removed_and_a_crash() {
    simulate(|| {
        let node = TestNode::start();
        let delete_all = || {
            let end = node.log().high_watermark();
            let name = TopicName::new("log").unwrap();
            let command = Command::DeleteRecords { name, before: [(0, end)].into() };
            block_on(node.cluster().control.change(command)).unwrap();
            node.until("the segment is removed", |node| {
                node.log().published().view().unwrap().start() == end
            });
        };
        let first = batch(0, 0, &["first"]);
        send(&node, &first).unwrap();
        let others = (1..=i64::from(PRODUCERS_MAX)).map(|producer| batch(producer, 0, &["x"]));
        let pending: Vec<_> =
            others.map(|batch| node.log().propose_batches(batch).unwrap()).collect();
        for pending in pending {
            block_on(pending).unwrap();
        }
        delete_all();
        let last = batch(5000, 0, &["last"]);
        send(&node, &last).unwrap();
        delete_all();

        let node = node.crash().start();
        let offsets = [first, last].map(|batch| send(&node, &batch).unwrap().base_offset.0);
        assert_eq!(offsets, [0, 1001]);
    });
}

async fn producer(addresses: &[String], topic: &str, idempotent: bool) -> ClusterProducer {
    let cluster = ClusterClient::connect(addresses, ClusterOptions::default(), None).await;
    let options = ProducerOptions { idempotent, ..ProducerOptions::default() };
    cluster.unwrap().producer(topic, options)
}

fn plain(value: &str) -> Bytes {
    let mut builder = BatchBuilder::new();
    builder.push(&Record::of_value(value.as_bytes().to_vec(), Timestamp(7))).unwrap();
    builder.finish().unwrap().into_bytes()
}

/// Sends the values 0, 1 and so on, one per batch, until `is_last` is true for one; returns the errors.
async fn stream(
    mut producer: ClusterProducer,
    sent: Arc<AtomicUsize>,
    is_last: impl Fn(usize) -> bool,
    before_last: impl Future<Output = ()>,
) -> Vec<ClientError> {
    let mut receipts = Vec::new();
    let mut failed = Vec::new();
    let mut before_last = Some(before_last);
    while before_last.is_some() {
        let number = receipts.len();
        if let Some(before_last) = before_last.take_if(|_| is_last(number)) {
            before_last.await;
        }
        let receipt = producer.send(Partitioning::Partition(0), plain(&number.to_string())).await;
        receipts.push(receipt.unwrap());
        sent.store(number + 1, Ordering::Release);
    }
    for receipt in receipts {
        failed.extend(receipt.await.err());
    }
    failed
}

/// Goal: a producer keeps sending while the partition crashes again and again, and each record
/// is stored once, in order. Control: without sequence numbers the outcome of some is unknown.
#[test]
fn a_stream_through_a_dying_partition_is_stored_once_and_in_order() {
    for idempotent in [true, false] {
        let node = TestNode::builder()
            .settings(|settings| settings.supervision.restarts_max = 1000)
            .start();
        let address = node.rpc_addr().to_string();
        let sent = Arc::new(AtomicUsize::new(0));
        let has_died_enough = Arc::new(AtomicBool::new(false));
        let counter = Arc::clone(&sent);
        let may_end = Arc::clone(&has_died_enough);
        let sending = runtime().spawn(async move {
            let producer = producer(&[address], "log", idempotent).await;
            let is_last = |number| number >= 299 && may_end.load(Ordering::Acquire);
            stream(producer, counter, is_last, async {}).await
        });
        let mut deaths = 0;
        while deaths < 3 || deaths < 10 && sent.load(Ordering::Acquire) < 299 {
            let generation = node.generation(RAFT);
            node.on_message(RAFT, "Persisted", 5, MessageFault::Panic("before the answers".into()));
            node.until("it dies", |node| node.generation(RAFT) > generation);
            deaths += 1;
        }
        has_died_enough.store(true, Ordering::Release);
        let failed = block_on(sending).unwrap();
        node.ready();
        let count = sent.load(Ordering::Acquire);
        let wanted: Vec<_> = (0..count).map(|number| number.to_string()).collect();
        let is_exact = failed.is_empty() && values(&node) == wanted;
        assert_eq!(is_exact, idempotent, "{deaths} deaths: {:?}, {:?}", failed, values(&node));
    }
}

#[test]
fn a_producer_goes_on_while_the_settings_of_its_topic_change() {
    let node = TestNode::start();
    let address = node.rpc_addr().to_string();
    let is_over = Arc::new(AtomicBool::new(false));
    let may_end = Arc::clone(&is_over);
    let sending = runtime().spawn(async move {
        let mut producer = producer(&[address], "log", true).await;
        let mut sent = Vec::new();
        while !may_end.load(Ordering::Acquire) {
            let value = sent.len().to_string();
            producer.send(Partitioning::Partition(0), plain(&value)).await?.await?;
            sent.push(value);
        }
        Ok::<_, ClientError>(sent)
    });
    for days in 1..=10 {
        done(&node, &format!("topic alter log --set segment_age_max={days}d"), "");
        let end = node.log().high_watermark();
        until("another record is stored", || {
            node.log().high_watermark() > end || sending.is_finished()
        });
    }
    is_over.store(true, Ordering::Release);
    let sent = block_on(sending).unwrap().unwrap();
    assert_eq!(done(&node, "consume log", "").lines().collect::<Vec<_>>(), sent);
}

#[test]
fn a_wrong_sequence_gets_a_code_that_clients_do_not_retry() {
    let node = TestNode::start();
    let answer = block_on(async {
        let address = node.rpc_addr().to_string();
        let mut client = Client::connect(&address, ClientOptions::default()).await.unwrap();
        client.produce_once(&Target::topic("log"), batch(5, 3, &["?"])).await
    });
    let Err(ClientError::Refused(refusal)) = answer else { panic!("{answer:?}") };
    assert_eq!((refusal.code, refusal.definite), (Code::FailedPrecondition, true));
    assert!(refusal.leader.is_none() && refusal.retry_after.is_none());
}

fn json(arguments: &[&str]) -> serde_json::Value {
    serde_json::from_slice(&run(arguments, b"").stdout).unwrap_or_default()
}

/// The leader of partition 0 of `orders`, once all three replicas are voters.
fn leader(asked: &Binary) -> Option<usize> {
    let described = json(&["describe", "orders", "--json", "--addr", &asked.rpc]);
    let partition = &described["partitions"][0];
    let replicas = partition["replicas"].as_array()?;
    let voters = replicas.iter().filter(|replica| replica["role"] == "voter").count();
    let leader = partition["leader"].as_u64().filter(|leader| *leader > 0)?;
    (voters == 3).then_some(leader as usize)
}

fn leader_in_time(cluster: &BinaryCluster) -> usize {
    until_ok("orders has a leader and three voters", || cluster.nodes().find_map(leader).ok_or(()))
}

async fn stored(cluster: &ClusterClient, topic: &str) -> Vec<String> {
    let options = FetchOptions {
        position: Position::Start,
        chunk_bytes_max: 0,
        records_max: None,
        follow: false,
        consistency: Consistency::Linearizable,
    };
    let patience = Duration::from_secs(30);
    let mut chunks = cluster.fetch(&Target::topic(topic), options, patience).await.unwrap();
    let mut values = Vec::new();
    while let Some(chunk) = chunks.next().await.unwrap() {
        for record in records(chunk.batches, BatchLimits::default()) {
            let (_, record) = record.unwrap();
            values.push(String::from_utf8(record.value.unwrap().to_vec()).unwrap());
        }
    }
    values
}

/// Goal: the leader of three nodes is killed twice in the middle of a stream, and each record is
/// stored once, in order.
#[test]
fn a_stream_through_killed_leaders_is_stored_once_and_in_order() {
    const COUNT: usize = 600;
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = BinaryCluster::start(directory.path(), 3, &[]);
    let addresses = nodes.addresses();
    let created = run(&["topic", "create", "orders", "--addr", &addresses[0]], b"");
    assert!(created.status.success(), "{created:?}");
    leader_in_time(&nodes);
    let sent = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&sent);
    let seeds = addresses.clone();
    let (killed, both_killed) = tokio::sync::oneshot::channel::<()>();
    let sending = runtime().spawn(async move {
        let producer = producer(&seeds, "orders", true).await;
        stream(producer, counter, |number| number + 1 == COUNT, async {
            both_killed.await.unwrap()
        })
        .await
    });
    for kill_at in [COUNT / 4, COUNT / 2] {
        until("so many are sent", || sent.load(Ordering::Acquire) >= kill_at);
        let number = leader_in_time(&nodes);
        nodes.take(number).kill();
        // The next kill is to come in the middle of the stream, too.
        nodes.restart_unsettled(number);
    }
    killed.send(()).unwrap();
    let failed = block_on(sending).unwrap();
    let found = block_on(async {
        let options = ClusterOptions::default();
        let cluster = ClusterClient::connect(&addresses, options, None).await.unwrap();
        stored(&cluster, "orders").await
    });
    assert!(failed.is_empty(), "{failed:?}");
    let wanted: Vec<_> = (0..COUNT).map(|number| number.to_string()).collect();
    assert_eq!(found, wanted);
}
