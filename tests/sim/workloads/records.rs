//! Records by gRPC. Acknowledged ones stay at their offsets, once and in order; rejected ones are absent; no
//! linearizable read is stale; no reader gets a record that is later replaced; replicas are equal.

use super::{Kind, Restored, Step, Workload};
use crate::checker::{self, Acked, Copy, Event, Ledger};
use crate::cluster::{ANSWER_MAX, Cluster, connect, rpc_address};
use crate::faults::Impairment;
use crate::plan::pick;
use crate::rights::client_options;
use crate::{read, story};
use bytes::Bytes;
use duramen::log::batch::{self, BatchBuilder, BatchLimits};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{
    Client, ClientError, ClusterClient, ClusterOptions, FetchOptions, Partitioning, Position,
    ProducerOptions, Target,
};
use duramen_model::{Record, Timestamp};
use duramen_sim::elapsed;
use futures_util::future::join_all;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;

pub const KIND: Kind = Kind {
    name: super::RECORDS,
    fits: |_| true,
    needs_fixed_members: false,
    counters: &[ACKNOWLEDGED, REJECTED, READS],
    create: Records::create,
};

const TOPIC: &str = "records";
const ACKNOWLEDGED: &str = "records acknowledged";
const REJECTED: &str = "records rejected";
const READS: &str = "linearizable reads";
const BATCH_RECORDS: u64 = 3;
type TopicSettings = &'static [(&'static str, &'static str)];
const RETENTION: TopicSettings = &[("segment_bytes_max", "64KiB"), ("retention_bytes", "128KiB")];
/// Retention leaves at least its limit minus one segment.
const RETAINED_BYTES_MIN: usize = 64 << 10;
/// An upper bound for the bytes that a log needs for a record, in addition to its value.
const RECORD_OVERHEAD_BYTES: usize = 80;
/// An upper bound for the size of Raft's own entries in a log.
const LOG_OVERHEAD_BYTES: usize = 4 << 10;
const TIERING: TopicSettings =
    &[("segment_bytes_max", "64KiB"), ("local_retention_bytes", "64KiB")];
/// Longer than all faults and the time for progress together, so an idempotent producer never gives up.
const DEADLINE: Duration = Duration::from_secs(600);
/// How many batches an idempotent producer sends without waiting.
const BURSTS: [usize; 8] = [1, 1, 1, 1, 1, 1, 1, 5];
/// How long a disk may count as full after it has room again. A replica notices that at its next housekeeping run,
/// which another fault can delay, and then has to inform its leader.
const DISK_FULL_GRACE: Duration = Duration::from_secs(30);
const PAUSES_PER_STREAM: usize = 8;

struct Records {
    cluster: Rc<Cluster>,
    partitions: u32,
    padding_max: u64,
    settings: TopicSettings,
    seed: u64,
    ledger: RefCell<Ledger>,
    /// When each record of the ledger was acknowledged.
    acknowledged_at: RefCell<Vec<Duration>>,
    /// By producer and number.
    rejected: RefCell<BTreeSet<(u32, u64)>>,
    /// The size of the batches whose outcome is unknown.
    unresolved_bytes: Cell<usize>,
}

/// A batch that has been sent.
#[derive(Clone, Copy)]
struct Sent {
    producer: u32,
    first: u64,
    partition: u32,
    bytes: usize,
}

impl Workload for Records {
    fn prepare(&self) -> Step<'_> {
        Box::pin(self.cluster.create_topic(TOPIC, self.partitions, self.settings))
    }

    fn load(&self) -> Step<'_> {
        let mut seeds = Chance::new(self.seed);
        let mut chance = || Chance::new(seeds.next_u64());
        let mut clients: Vec<Step<'_>> = Vec::new();
        for partition in 0..self.partitions {
            clients.push(Box::pin(self.produce_idempotently(partition, chance())));
        }
        for place in 0..self.cluster.shape.nodes {
            clients.push(Box::pin(self.stay_with_node(place, chance())));
        }
        clients.push(Box::pin(self.follow_replicas(chance())));
        Box::pin(async move { drop(join_all(clients).await) })
    }

    /// The idempotent producers have the numbers of their partitions.
    fn progress(&self) -> Step<'_> {
        Box::pin(async {
            let sent = self.ledger.borrow().sent.clone();
            let is_served = |producer: &u32| {
                let first = sent.get(producer).copied().unwrap_or(0);
                let ledger = self.ledger.borrow();
                ledger.acked.iter().rev().any(|it| it.producer == *producer && it.number >= first)
            };
            let attempt = async || match (0..self.partitions).find(|producer| !is_served(producer))
            {
                Some(partition) => Err(format!("partition {partition} acknowledges nothing")),
                None => Ok(()),
            };
            self.cluster.retry("each producer is served", attempt).await;
        })
    }

    fn check(&self) -> Step<'_> {
        Box::pin(async {
            let mut copies = BTreeMap::new();
            for partition in 0..self.partitions {
                let what = format!("all replicas of {TOPIC}/{partition} reach its end");
                copies.insert(
                    partition,
                    self.cluster.retry(&what, async || self.replicas(partition).await).await,
                );
            }
            self.ledger.borrow_mut().retained_bytes_min = self.retained_bytes_min(&copies);
            self.judge("records are kept", &self.ledger.borrow(), &copies);
            let stored = copies.values().flatten().flat_map(|copy| &copy.values);
            let mut stored = stored.filter_map(|value| checker::read(value));
            if let Some((_, producer, number)) =
                stored.find(|it| self.rejected.borrow().contains(&(it.1, it.2)))
            {
                story::broken(
                    "rejected records are absent",
                    format!("{producer}/{number} is stored"),
                );
            }
        })
    }

    fn check_restored<'a>(&'a self, restored: &'a Restored) -> Step<'a> {
        Box::pin(async {
            let address = rpc_address(restored.node);
            let mut copies = BTreeMap::new();
            for partition in 0..self.partitions {
                let read = async || {
                    let mut client = connect(restored.node, client_options()).await?;
                    read::linearizable_end(&mut client, TOPIC, partition).await.ok_or("no end")?;
                    let mut copy =
                        read::read(&address, TOPIC, partition).await.ok_or("no records")?;
                    if copy.values.is_empty() {
                        // Retention may have removed all committed records, and an empty read does not show the start.
                        let topic = client.describe(TOPIC).await.map_err(|it| it.to_string())?;
                        let described = topic.partitions.iter().find(|it| it.id == partition);
                        copy.start = described.ok_or("it is not listed")?.start_offset;
                    }
                    Ok(copy)
                };
                let copy = self.cluster.retry("a backup is read", read).await;
                copies.insert(partition, vec![copy]);
            }
            let due = self.acknowledged_at.borrow().partition_point(|at| *at < restored.began);
            let Ledger { acked, sent, abandoned, .. } = &*self.ledger.borrow();
            let ledger = Ledger {
                acked: acked[..due].into(),
                sent: sent.clone(),
                abandoned: abandoned.clone(),
                // Retention may have counted batches that were committed only after the backup.
                retained_bytes_min: (self.settings == RETENTION).then_some(0),
                ..Ledger::default()
            };
            self.judge("a backup has the records", &ledger, &copies);
        })
    }
}

impl Records {
    fn create(cluster: Rc<Cluster>, mut chance: Chance) -> Box<dyn Workload> {
        let is_tiered = cluster.shape.has_store && chance.below(3) == 0;
        let settings = if is_tiered { TIERING } else { pick(&mut chance, &[&[][..], RETENTION]) };
        let padding_max = pick(&mut chance, &[100, 4000, 16_000]);
        let partitions = pick(&mut chance, &[1, 2, 4]);
        let seed = chance.next_u64();
        let (ledger, acknowledged_at, rejected) = Default::default();
        Box::new(Self {
            cluster,
            partitions,
            padding_max,
            settings,
            seed,
            ledger,
            acknowledged_at,
            rejected,
            unresolved_bytes: Cell::new(0),
        })
    }

    /// Returns the size of the values that retention must have left. It also counts batches that are never committed.
    fn retained_bytes_min(&self, copies: &BTreeMap<u32, Vec<Copy>>) -> Option<usize> {
        let records = copies.values().flatten().map(|copy| copy.values.len()).max()?;
        let other_bytes =
            records * RECORD_OVERHEAD_BYTES + LOG_OVERHEAD_BYTES + self.unresolved_bytes.get();
        (self.settings == RETENTION).then(|| RETAINED_BYTES_MIN.saturating_sub(other_bytes))
    }

    fn judge(&self, rule: &str, ledger: &Ledger, copies: &BTreeMap<u32, Vec<Copy>>) {
        if let Some(wrong) = checker::check(ledger, copies).first() {
            story::broken(rule, format!("{TOPIC}: {wrong}"));
        }
    }

    fn next_batch(&self, producer: u32, partition: u32, chance: &mut Chance) -> (Sent, Bytes) {
        let mut ledger = self.ledger.borrow_mut();
        let first = ledger.sent.get(&producer).copied().unwrap_or(0);
        ledger.sent.insert(producer, first + BATCH_RECORDS);
        let mut builder = BatchBuilder::new();
        for number in first..first + BATCH_RECORDS {
            let value = checker::value(
                ledger.run,
                producer,
                number,
                chance.below(self.padding_max) as usize,
            );
            builder.push(&Record::of_value(value, Timestamp(1))).unwrap();
        }
        let batch = builder.finish().unwrap().into_bytes();
        self.unresolved_bytes.update(|bytes| bytes + batch.len());
        (Sent { producer, first, partition, bytes: batch.len() }, batch)
    }

    fn note_acknowledged(&self, sent: Sent, offset: u64) {
        let Sent { producer, first, partition, .. } = sent;
        self.unresolved_bytes.update(|bytes| bytes - sent.bytes);
        let mut ledger = self.ledger.borrow_mut();
        let acked = |at| Acked { producer, number: first + at, partition, offset: offset + at };
        ledger.acked.extend((0..BATCH_RECORDS).map(acked));
        self.acknowledged_at.borrow_mut().resize(ledger.acked.len(), elapsed());
        ledger.history.push(Event::Acked { partition, end: offset + BATCH_RECORDS });
        story::count(ACKNOWLEDGED, BATCH_RECORDS);
    }

    fn note_failed(&self, sent: Sent, error: &ClientError) {
        if error.is_definite() {
            self.unresolved_bytes.update(|bytes| bytes - sent.bytes);
            self.rejected.borrow_mut().insert((sent.producer, sent.first));
            story::count(REJECTED, BATCH_RECORDS);
        } else {
            let numbers = sent.first..sent.first + BATCH_RECORDS;
            self.ledger
                .borrow_mut()
                .abandoned
                .extend(numbers.map(|number| (sent.producer, number)));
        }
    }

    /// A number that no producer has had.
    fn new_producer(&self) -> u32 {
        let sent = &mut self.ledger.borrow_mut().sent;
        let producer = sent.keys().last().map_or(0, |last| last + 1).max(self.partitions);
        sent.insert(producer, 0);
        producer
    }

    /// The client library finds the leader, and sends each batch until it is acknowledged.
    async fn produce_idempotently(&self, partition: u32, mut chance: Chance) {
        let connect = async || {
            let addresses: Vec<_> = self.cluster.nodes().into_iter().map(rpc_address).collect();
            let options = ClusterOptions { client: client_options(), ..ClusterOptions::default() };
            let client = ClusterClient::connect(&addresses, options, None).await;
            let client = client.map_err(|error| error.to_string())?;
            client.describe(TOPIC).await.map_err(|error| error.to_string())?;
            Ok(client)
        };
        loop {
            let members = self.cluster.nodes();
            let client = self.cluster.retry("a producer connects", connect).await;
            let options = ProducerOptions {
                deadline: DEADLINE,
                answer_max: ANSWER_MAX,
                ..Default::default()
            };
            let mut producer = client.producer(TOPIC, options);
            // A client that knows only nodes that have left would find no other.
            while self.cluster.nodes() == members {
                let sent_at = elapsed();
                let mut in_flight = Vec::new();
                for _ in 0..pick(&mut chance, &BURSTS) {
                    let (sent, batch) = self.next_batch(partition, partition, &mut chance);
                    in_flight.push((
                        sent,
                        producer.send(Partitioning::Partition(partition), batch).await,
                    ));
                }
                // A failed batch can take the later ones with it.
                let mut has_failed = false;
                for (sent, receipt) in in_flight {
                    match async { receipt?.await }.await {
                        Ok(stored) => self.note_acknowledged(sent, stored.ack.base_offset.0),
                        Err(error)
                            if has_failed || self.may_reject(&error.to_string(), sent_at) =>
                        {
                            has_failed = true;
                            self.note_failed(sent, &error);
                        }
                        Err(error) => {
                            return story::broken("an idempotent producer is served", error);
                        }
                    }
                }
                self.cluster.pause(&mut chance).await;
            }
        }
    }

    /// A leader whose disk is full rejects what it has accepted before it steps down. When the node of a partition's
    /// only replica says that it stops, the client does not wait for its return.
    fn may_reject(&self, error: &str, sent_at: Duration) -> bool {
        let history = &self.cluster.history;
        let was_full = history.affected_any(
            Impairment::DiskFull,
            sent_at.saturating_sub(DISK_FULL_GRACE)..=elapsed(),
        );
        let has_failed = history.affected_any(Impairment::DiskFailing, Duration::ZERO..=elapsed());
        error.contains("disk full") && was_full
            || error.contains("the node is stopping") && self.cluster.shape.nodes == 1
            || error.contains("is quarantined") && has_failed && self.cluster.may_lack_replicas()
    }

    /// Follows the end of one replica after another, and so gets each record as soon as that replica exposes it.
    async fn follow_replicas(&self, mut chance: Chance) {
        loop {
            let node = pick(&mut chance, &self.cluster.nodes());
            let partition = chance.below(self.partitions.into()) as u32;
            let wait = async {
                for _ in 0..PAUSES_PER_STREAM {
                    self.cluster.pause(&mut chance).await;
                }
            };
            tokio::select! { biased; () = wait => {}, _ = self.follow(node, partition) => {} }
            self.cluster.pause(&mut chance).await;
        }
    }

    async fn follow(&self, node: usize, partition: u32) -> Option<()> {
        let mut client = connect(node, client_options()).await.ok()?;
        let target = Target { topic: TOPIC.into(), partition };
        let options = FetchOptions {
            position: Position::BeforeEnd(BATCH_RECORDS + 1),
            follow: true,
            ..read::from_start()
        };
        let mut chunks = client.fetch(&target, options).await.ok()?;
        loop {
            let chunk = chunks.next().await.ok()??;
            for (offset, record) in
                batch::records(chunk.batches, BatchLimits::default()).map(Result::unwrap)
            {
                let (_, producer, number) =
                    checker::read(&record.value.unwrap()).expect("a record of this workload");
                self.ledger.borrow_mut().seen.push(Acked {
                    producer,
                    number,
                    partition,
                    offset: offset.0,
                });
            }
        }
    }

    /// Writes and reads at one node, whatever has become of it, and repeats nothing.
    async fn stay_with_node(&self, place: usize, mut chance: Chance) {
        let mut producer = self.new_producer();
        let mut connection = None;
        loop {
            self.cluster.pause(&mut chance).await;
            let nodes = self.cluster.nodes();
            let mut client = match connection.take() {
                Some(client) => client,
                None => match connect(nodes[place % nodes.len()], client_options()).await {
                    Ok(client) => client,
                    Err(_) => continue,
                },
            };
            let partition = chance.below(self.partitions.into()) as u32;
            if chance.coin() {
                connection = self.read_end(&mut client, partition).await.map(|()| client);
                continue;
            }
            let (sent, batch) = self.next_batch(producer, partition, &mut chance);
            let target = Target { topic: TOPIC.into(), partition };
            match timeout(ANSWER_MAX, client.produce_once(&target, batch)).await {
                Ok(Ok(ack)) => self.note_acknowledged(sent, ack.base_offset.0),
                Ok(Err(error)) if error.is_definite() => self.note_failed(sent, &error),
                // The batch may be stored at any later time, also behind its successors.
                _ => {
                    producer = self.new_producer();
                    continue;
                }
            }
            connection = Some(client);
        }
    }

    async fn read_end(&self, client: &mut Client, partition: u32) -> Option<()> {
        let read = self.ledger.borrow().history.len() as u64;
        self.ledger.borrow_mut().history.push(Event::ReadBegan { read, partition });
        let end =
            timeout(ANSWER_MAX, read::linearizable_end(client, TOPIC, partition)).await.ok()??;
        // Uncommitted batches count towards the size limit, so retention can remove all committed records. An empty
        // read does not show the end.
        if end == 0 && self.settings == RETENTION {
            return Some(());
        }
        self.ledger.borrow_mut().history.push(Event::ReadSaw {
            read,
            end,
            node: client.address().into(),
        });
        story::count(READS, 1);
        Some(())
    }

    /// All replicas of a partition, if each has reached its end.
    async fn replicas(&self, partition: u32) -> Result<Vec<Copy>, String> {
        let mut client = connect(self.cluster.next_node(), client_options()).await?;
        let end = read::linearizable_end(&mut client, TOPIC, partition).await.ok_or("no end")?;
        let status = client.admin().cluster_status(pb::ClusterStatusRequest {}).await;
        let status = status.map_err(|error| error.to_string())?;
        let topic = status.topics.iter().find(|topic| topic.name == TOPIC).ok_or("no topic")?;
        let mut copies = Vec::new();
        for replica in &topic.partitions[partition as usize].replicas {
            let node = status.nodes.iter().find(|node| node.id == replica.node).ok_or("no node")?;
            let copy = read::read(&node.rpc_addr, TOPIC, partition).await;
            let copy =
                Copy { node: node.name.clone(), ..copy.ok_or(format!("{} refuses", node.name))? };
            let reached = copy.start + copy.values.len() as u64;
            if reached != end {
                return Err(format!("{} is at {reached}, and the end at {end}", node.name));
            }
            copies.push(copy);
        }
        Ok(copies)
    }
}
