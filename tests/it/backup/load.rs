// Backups of three nodes under load, and the restore of the last one.

use super::{append, create, partitions, records, values};
use crate::frontends::kafka::Client as Kafka;
use crate::frontends::kafka_transactions::Producer;
use crate::harness::PATIENCE;
use crate::harness::binary::{Binary, run};
use duramen::log::batch::BatchBuilder;
use duramen::testing::{Cluster, block_on, until, until_ok};
use duramen_backup::Manifest;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{ClientError, ClusterClient, ClusterOptions, Groups, Target};
use duramen_model::{Record, Timestamp};
use duramen_store::{Location, Store, StoreOptions};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

const BACKUPS: usize = 4;
/// Transfers set the position of the group `billing` in `log`, which has so many records.
pub const TRANSFERS_MAX: usize = 5_000;
const KEYS: usize = 20;

/// What the clients have had acknowledged.
#[derive(Default)]
pub struct Load {
    is_over: AtomicBool,
    pub transfers: AtomicU64,
    positions: AtomicU64,
    jobs: AtomicU64,
}

/// Ends the load also if an assertion fails.
pub struct Ending<'l>(pub &'l Load);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

pub fn connect(addresses: &[String]) -> ClusterClient {
    block_on(ClusterClient::connect(addresses, ClusterOptions::default(), None)).unwrap()
}

fn value(number: u64) -> bytes::Bytes {
    let mut batch = BatchBuilder::new();
    let mut record = Record::of_value(number.to_string().into_bytes(), Timestamp(1));
    record.key = Some((number % KEYS as u64).to_string().into_bytes().into());
    batch.push(&record).unwrap();
    batch.finish().unwrap().into_bytes()
}

impl Load {
    fn numbers(&self) -> impl Iterator<Item = u64> {
        (1..TRANSFERS_MAX as u64).take_while(|_| !self.is_over.load(SeqCst))
    }

    /// Each transaction writes its number to two topics and to a position. One in five is aborted.
    pub fn transfer(&self, kafka: &[SocketAddr]) {
        let mut nodes: Vec<_> = kafka.iter().map(|at| block_on(Kafka::connect(*at))).collect();
        let mut producer = Producer::start(kafka[0], "transfers", 600_000);
        for number in self.numbers() {
            let text = number.to_string();
            let is_commit = !number.is_multiple_of(5);
            let is_written = nodes.iter_mut().any(|at| producer.send(at, "from", 0, &text).is_ok())
                && nodes.iter_mut().any(|at| producer.set_position(at, number as i64).is_ok())
                && nodes.iter_mut().any(|at| producer.send(at, "to", 0, &text).is_ok());
            let end = |at| producer.end(at, is_written && is_commit).ok();
            let next = nodes.iter_mut().find_map(end);
            if next.is_some() && is_written && is_commit {
                self.transfers.store(number, SeqCst);
            }
            producer = next.unwrap_or_else(|| Producer::start(kafka[0], "transfers", 600_000));
        }
    }

    /// Writes a compacted topic, and keeps a group at its end.
    fn read(&self, cluster: &ClusterClient) {
        for number in self.numbers() {
            let stored = until_ok("the record is stored", || {
                let mut node = block_on(cluster.any())?;
                block_on(node.produce_once(&Target::topic("state"), value(number)))
            });
            let topic = "state".to_owned();
            let offset = Some(stored.base_offset.0 + 1);
            let positions = vec![pb::PartitionPosition { topic, partition: 0, offset }];
            let ask = async |groups: &mut Groups| groups.commit("readers", positions.clone()).await;
            if block_on(cluster.ask_group(PATIENCE, ask)).is_ok() {
                self.positions.store(number, SeqCst);
            }
        }
    }

    /// Enqueues jobs, and finishes each with its number as the result.
    fn work(&self, cluster: &ClusterClient) {
        for number in self.numbers() {
            let queue = "q".into();
            let payload = number.to_string().into();
            let messages = vec![pb::QueueMessage { queue, payload, ..Default::default() }];
            let request = pb::EnqueueRequest { namespace: "jobs".into(), messages };
            until_ok("the job is stored", || {
                block_on(block_on(cluster.any())?.queue().enqueue(request.clone()))
            });
            self.jobs.store(number, SeqCst);
            let _ = work_off(cluster);
        }
    }
}

fn work_off(cluster: &ClusterClient) -> Result<(), ClientError> {
    let mut queue = block_on(cluster.any())?.queue();
    let namespace = "jobs".into();
    let name = "q".into();
    let request = pb::DequeueRequest {
        namespace,
        queue: name,
        limit: 50,
        wait_ms: 0,
        lease_ms: 1_000,
        ..Default::default()
    };
    for job in block_on(queue.dequeue(request))?.messages {
        let value = job.message.map(|message| message.payload);
        let done = pb::SettledMessage {
            id: job.id,
            attempt: job.attempt,
            verdict: Some(pb::settled_message::Verdict::Done(true)),
            produce: Some(pb::ProducedResult {
                topic: "results".into(),
                value,
                ..Default::default()
            }),
            ..Default::default()
        };
        block_on(queue.settle(pb::SettleRequest { messages: vec![done] }))?;
    }
    Ok(())
}

/// The position of a group that has one, from its records as docs/dev/formats/groups.md describes them.
pub fn position(store: &Store, manifest: &Manifest, group: &str) -> u64 {
    let prefix = [&[2, group.len() as u8], group.as_bytes()].concat();
    let all = records(store, manifest, "__consumer_offsets");
    let newest = all
        .iter()
        .rev()
        .find(|(_, it)| it.key.as_ref().is_some_and(|key| key.starts_with(&prefix)));
    u64::from_be_bytes(newest.unwrap().1.value.as_ref().unwrap()[1..9].try_into().unwrap())
}

fn assert_consistent(store: &Store, manifest: &Manifest, acknowledged: u64) {
    let from = values(store, manifest, "from");
    let to = values(store, manifest, "to");
    assert_eq!(from, to, "the sums hold");
    let numbers: Vec<u64> = from.iter().map(|text| text.parse().unwrap()).collect();
    assert!(numbers.iter().all(|number| !number.is_multiple_of(5)), "aborted: {numbers:?}");
    assert!(numbers.contains(&acknowledged), "{acknowledged} in {numbers:?}");
    assert_eq!(
        numbers.last(),
        Some(&position(store, manifest, "billing")),
        "a transaction is whole"
    );
    let read = position(store, manifest, "readers");
    let end = partitions(manifest, "state")[0].end;
    assert!(read <= end.0, "the position {read} is beyond the end {end}");
    let keys = records(store, manifest, "state").into_iter().map(|(_, it)| it.key.unwrap().0);
    assert_eq!(keys.collect::<BTreeSet<_>>().len(), KEYS, "each key has a value");
}

pub fn consumed(node: &Binary, topic: &str) -> Vec<String> {
    let output = run(&["consume", topic, "--addr", &node.rpc], b"");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn backups_under_load_keep_transactions_positions_and_jobs() {
    let cluster = Cluster::start(3);
    let directory = tempfile::tempdir().unwrap();
    let url = directory.path().join("backups").display().to_string();
    let store = Store::open(&Location::parse(&url).unwrap(), &StoreOptions::default()).unwrap();
    ["from", "to", "results"].iter().for_each(|topic| cluster.create_topic(topic, 1, 3));
    super::create_compacted(&cluster, "state");
    append(&cluster, "state", &["first"; KEYS]);
    append(&cluster, "log", &["order"; TRANSFERS_MAX]);
    let namespace = pb::CreateNamespaceRequest { name: "jobs".into(), shards: 2 };
    block_on(cluster.client(1).queue().create_namespace(namespace)).unwrap();
    let kafka: Vec<_> = cluster.nodes().map(|(_, node)| node.kafka_addr()).collect();
    let addresses = super::source(&cluster).addresses;
    let load = Load::default();
    let (last, jobs) = std::thread::scope(|scope| {
        let _ending = Ending(&load);
        scope.spawn(|| load.transfer(&kafka));
        scope.spawn(|| load.read(&connect(&addresses)));
        scope.spawn(|| load.work(&connect(&addresses)));
        let counts = || [&load.transfers, &load.positions, &load.jobs].map(|it| it.load(SeqCst));
        let mut before = [0; 3];
        let mut last = None;
        for _ in 0..BACKUPS {
            until("all clients go on", || counts().iter().zip(before).all(|(now, was)| *now > was));
            let compact = pb::CompactTopicRequest { name: "state".into() };
            block_on(cluster.admin(1).compact_topic(compact)).unwrap();
            before = counts();
            assert_consistent(&store, last.insert(create(&store, &cluster)), before[0]);
        }
        (last.unwrap(), before[2])
    });
    drop(cluster);

    let data_dir = directory.path().join("new");
    let restored =
        run(&["restore", &url, "--reuse-offsets", "--data-dir", data_dir.to_str().unwrap()], b"");
    assert!(restored.status.success(), "{restored:?}");
    let node = Binary::start(&data_dir);
    for topic in ["from", "to"] {
        assert_eq!(consumed(&node, topic), values(&store, &last, "from"));
    }
    let client = connect(std::slice::from_ref(&node.rpc));
    for group in ["billing", "readers"] {
        let ask = async |groups: &mut Groups| groups.describe(group).await;
        let found = block_on(client.ask_group(PATIENCE, ask)).unwrap().partitions[0].position;
        assert_eq!(found, Some(position(&store, &last, group) as i64), "{group}");
    }
    until("every job has its result", || {
        let _ = work_off(&client);
        let results = consumed(&node, "results");
        (1..=jobs).all(|job| results.contains(&job.to_string()))
    });
}
