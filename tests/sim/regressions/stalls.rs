//! Scripts for stalled disks. Clients use each service once in every round, and all that was acknowledged must be there
//! in the end.

use crate::cluster::{Cluster, connect, rpc_address, status, unless_it_exists};
use crate::kafka::{Client, Target, topic_name};
use crate::regressions::{TOPIC, batch};
use crate::rights::client_options;
use crate::{read, story};
use duramen::log::batch::{self, BatchBuilder, BatchLimits};
use duramen::model::{Clock, Record, SystemClock};
use duramen::wire::client::Target as Partition;
use duramen::wire::pb::duramen::v1 as pb;
use duramen_sim::{Machine, PowerCutDataLoss, elapsed};
use futures_util::future::join_all;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, TransactionalId,
};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// All services must work again this long after a disk has stalled, or after all disks have returned.
const OUTAGE_MAX: Duration = Duration::from_secs(15);
/// By this time the stall has been noticed, and a second round meets a cluster that works around it.
const NOTICED_AFTER: Duration = Duration::from_secs(7);
const STALL_OF_ALL: Duration = Duration::from_secs(60);
/// Simulating a minute takes too long for `cargo test`.
const SHORT_STALL_OF_ALL: Duration = Duration::from_secs(10);
const PARTITIONS: usize = 3;
const TRANSACTIONS_TOPIC: &str = "payments";
const GROUP: &str = "billing";
const NAMESPACE: &str = "mail";
const QUEUE: &str = "welcome";

/// The disk of each node stalls in turn, so every role is hit. Then the disk returns or the node loses power; the
/// seed decides which nodes get which ending.
pub async fn one_disk_stalls(cluster: &Cluster, seed: u32) {
    let clients = Clients::prepare(cluster).await;
    for node in cluster.nodes() {
        let machine = Machine::new(node);
        let well_node = node % cluster.nodes().len() + 1;
        story::say(format!("the disk of n{node} stalls"));
        machine.set_disk_stalled(true);
        let rounds = async {
            tokio::join!(clients.round(well_node), sleep(NOTICED_AFTER));
            clients.round(well_node).await;
        };
        if timeout(OUTAGE_MAX, rounds).await.is_err() {
            return story::broken("all services fail over", story::Waiting::all());
        }
        if !(seed as usize + node).is_multiple_of(2) {
            machine.cut_power(PowerCutDataLoss::Lost);
            cluster.hold(node);
            machine.set_disk_stalled(false);
            cluster.release(node);
        } else {
            machine.set_disk_stalled(false);
        }
        cluster.until_whole().await;
        clients.check().await;
    }
}

/// No node can do better than another, so no leader moves. The stall is short with seed 1.
pub async fn all_disks_stall(cluster: &Cluster, seed: u32) {
    let stall = if seed == 1 { SHORT_STALL_OF_ALL } else { STALL_OF_ALL };
    let clients = Clients::prepare(cluster).await;
    let set_stalled = |is_stalled| {
        for node in cluster.nodes() {
            Machine::new(node).set_disk_stalled(is_stalled);
        }
    };
    let terms_before = terms(cluster).await;
    set_stalled(true);
    let disks_return = async {
        sleep(stall).await;
        set_stalled(false);
    };
    let (round, ()) = tokio::join!(timeout(stall + OUTAGE_MAX, clients.round(1)), disks_return);
    if round.is_err() {
        return story::broken("all services recover", story::Waiting::all());
    }
    clients.check().await;
    let mut terms_after = terms(cluster).await;
    terms_after.retain(|group, _| terms_before.contains_key(group));
    if terms_after != terms_before {
        let detail = format!("the terms went from {terms_before:?} to {terms_after:?}");
        story::broken("a stall of all disks causes no election", detail);
    }
}

/// Returns the term of each group.
async fn terms(cluster: &Cluster) -> BTreeMap<String, u64> {
    let status = cluster.retry("the cluster's status", async || status(1).await).await;
    let mut terms = BTreeMap::from([("controller".to_owned(), status.controller_term)]);
    for topic in &status.topics {
        for partition in &topic.partitions {
            terms.insert(format!("{}/{}", topic.name, partition.partition), partition.term);
        }
    }
    terms
}

struct Clients<'a> {
    cluster: &'a Cluster,
    /// The number of rounds that have begun. Each writes its number, from 1, to each service.
    rounds: Cell<i64>,
    /// The round of each acknowledged record, by partition and offset.
    records: RefCell<BTreeMap<(usize, usize), i64>>,
}

fn record(round: i64) -> Record {
    Record::of_value(round.to_string().into_bytes(), SystemClock::new().wall())
}

impl<'a> Clients<'a> {
    /// Creates the topics, the internal ones included.
    async fn prepare(cluster: &'a Cluster) -> Self {
        cluster.create_topic(TOPIC, PARTITIONS as u32, &[]).await;
        cluster.create_topic(TRANSACTIONS_TOPIC, 1, &[]).await;
        let create = async || {
            let mut queue = connect(1, client_options()).await?.queue();
            let request = pb::CreateNamespaceRequest { name: NAMESPACE.into(), shards: 1 };
            let created = queue.create_namespace(request).await;
            unless_it_exists(created).map_err(|error| error.to_string())
        };
        cluster.retry("the namespace is created", create).await;
        let clients = Self { cluster, rounds: Cell::new(0), records: RefCell::default() };
        clients.round(1).await;
        cluster.until_whole().await;
        clients
    }

    /// Returns a client that asks each node in turn for its routes, also one whose disk has stalled.
    fn kafka(&self) -> Client {
        let nodes = self.cluster.nodes();
        let turn = Cell::new(self.cluster.next_node());
        Client::through(move || nodes[turn.replace(turn.get() + 1) % nodes.len()])
    }

    /// Uses all services at the same time. Requests by gRPC go to `node`.
    async fn round(&self, node: usize) {
        let round = self.rounds.get() + 1;
        self.rounds.set(round);
        let produce_all = async {
            join_all((0..PARTITIONS).map(|partition| self.produce(partition, round))).await;
        };
        let times = tokio::join!(
            timed(produce_all),
            timed(self.commit_offset(round)),
            timed(self.transact(round)),
            timed(self.use_queue(node, round)),
            timed(self.create_topic(node, round)),
        );
        story::say(format!(
            "round {round}: records, commit, transaction, queue, topic: {times:.2?}"
        ));
    }

    async fn produce(&self, partition: usize, round: i64) {
        let mut batch = BatchBuilder::new();
        batch.push(&record(round)).unwrap();
        let offset = self.kafka().produce(9, (TOPIC, partition), batch, None).await.unwrap();
        self.records.borrow_mut().insert((partition, offset as usize), round);
    }

    async fn commit_offset(&self, round: i64) {
        self.kafka().commit(GROUP, (-1, ""), (TOPIC, 0), round).await.unwrap();
    }

    async fn transact(&self, round: i64) {
        let mut client = self.kafka();
        // A repeated `InitProducerId` that arrives late fences its own producer, which then starts over.
        for attempt in 0.. {
            if try_transaction(&mut client, format!("till-{round}-{attempt}"), round).await.is_ok()
            {
                return;
            }
        }
    }

    /// Adds a job and leases one. No job is ever finished.
    async fn use_queue(&self, node: usize, round: i64) {
        let attempt = async || {
            let mut queue = connect(node, client_options()).await?.queue();
            let job = pb::QueueMessage {
                queue: QUEUE.into(),
                unique_key: round.to_string(),
                attempts_max: 1_000,
                ..Default::default()
            };
            let request = pb::EnqueueRequest { namespace: NAMESPACE.into(), messages: vec![job] };
            queue.enqueue(request).await.map_err(|error| error.to_string())?;
            let request = pb::DequeueRequest {
                namespace: NAMESPACE.into(),
                queue: QUEUE.into(),
                limit: 1,
                wait_ms: 0,
                lease_ms: 500,
            };
            let leased = queue.dequeue(request).await.map_err(|error| error.to_string())?;
            if leased.messages.is_empty() { Err("no job is ready".into()) } else { Ok(()) }
        };
        self.cluster.retry("a job is added and leased", attempt).await;
    }

    /// Creates a topic, and stores a record in it.
    async fn create_topic(&self, node: usize, round: i64) {
        let name = format!("created-{round}");
        let attempt = async || {
            let mut client = connect(node, client_options()).await?;
            let request =
                pb::CreateTopicRequest { name: name.clone(), partitions: 1, ..Default::default() };
            let created = client.admin().create_topic(request).await;
            unless_it_exists(created).map_err(|error| error.to_string())?;
            let stored = client.produce_once(&Partition::topic(&name), batch(10)).await;
            stored.map(drop).map_err(|error| error.to_string())
        };
        self.cluster.retry("a new topic accepts a record", attempt).await;
    }

    /// Waits until every node has all that was acknowledged.
    async fn check(&self) {
        let rounds = self.rounds.get();
        for node in self.cluster.nodes() {
            self.cluster
                .retry("all records are kept", async || self.check_records(node).await)
                .await;
            let check = async || check_transactions(node, rounds).await;
            self.cluster.retry("all transactions are kept", check).await;
        }
        let (offset, _) = self.kafka().position(GROUP, (TOPIC, 0), false).await.unwrap();
        assert_eq!(offset, rounds, "the committed offset");
        let describe = async || {
            let mut queue = connect(self.cluster.next_node(), client_options()).await?.queue();
            let request = pb::DescribeQueuesRequest { namespace: NAMESPACE.into() };
            queue.describe_queues(request).await.map_err(|error| error.to_string())
        };
        let queues = self.cluster.retry("the jobs are counted", describe).await.queues;
        let jobs: u64 = queues.iter().map(|queue| queue.ready + queue.delayed + queue.leased).sum();
        assert_eq!(jobs, rounds as u64, "the jobs in the queue");
    }

    async fn check_records(&self, node: usize) -> Result<(), String> {
        let address = rpc_address(node);
        for round in 1..=self.rounds.get() {
            let topic = format!("created-{round}");
            let replica = read::read(&address, &topic, 0).await;
            if replica.is_none_or(|replica| replica.values.is_empty()) {
                return Err(format!("n{node} lacks the record of {topic}"));
            }
        }
        let mut replicas = Vec::new();
        for partition in 0..PARTITIONS as u32 {
            replicas.push(read::read(&address, TOPIC, partition).await.ok_or("no response")?);
        }
        for (&(partition, offset), round) in self.records.borrow().iter() {
            if replicas[partition].values.get(offset) != Some(&round.to_string().into_bytes()) {
                return Err(format!("n{node} lacks offset {offset} of partition {partition}"));
            }
        }
        Ok(())
    }
}

async fn timed(work: impl Future<Output = ()>) -> Duration {
    let began = elapsed();
    work.await;
    elapsed() - began
}

async fn try_transaction(client: &mut Client, id: String, round: i64) -> crate::kafka::Answered {
    let coordinator = Target::Transaction(id.clone());
    let id = TransactionalId(id.into());
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(10_000)
        .with_producer_id((-1).into())
        .with_producer_epoch(-1);
    let producer = client.ask(&coordinator, (4, request), |response| response.error_code).await?;
    let topic = AddPartitionsToTxnTopic::default()
        .with_name(topic_name(TRANSACTIONS_TOPIC))
        .with_partitions(vec![0]);
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id.clone())
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch)
        .with_v3_and_below_topics(vec![topic]);
    let added = client.ask(&coordinator, (3, request), |response| {
        response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
    });
    added.await?;
    let mut batch = BatchBuilder::new()
        .with_producer(producer.producer_id.0, producer.producer_epoch, 0)
        .transactional();
    batch.push(&record(round)).unwrap();
    client.produce(9, (TRANSACTIONS_TOPIC, 0), batch, Some(id.clone())).await?;
    let request = EndTxnRequest::default()
        .with_transactional_id(id)
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_committed(true);
    client.ask(&coordinator, (3, request), |response| response.error_code).await.map(drop)
}

/// Checks that a node has one committed transaction for each round.
async fn check_transactions(node: usize, rounds: i64) -> Result<(), String> {
    let mut client = connect(node, client_options()).await?;
    let chunks = client.fetch(&Partition::topic(TRANSACTIONS_TOPIC), read::from_start()).await;
    let mut chunks = chunks.map_err(|error| error.to_string())?;
    let mut values = Vec::new();
    while let Some(chunk) = chunks.next().await.map_err(|error| error.to_string())? {
        let records = batch::records(chunk.batches, BatchLimits::default());
        values.extend(records.map(|item| item.unwrap().1.value));
    }
    let expected: Vec<_> = (1..=rounds).map(|round| record(round).value).collect();
    if values == expected { Ok(()) } else { Err(format!("n{node} has {values:?}")) }
}
