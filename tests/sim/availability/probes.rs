//! Clients that use each service once in every round, and check in the end that all acknowledged writes were kept.

use crate::cluster::{
    Cluster, connect, leader_in, machine_of, replica_nodes, rpc_address, status, unless_it_exists,
};
use crate::kafka::{Client, Target, topic_name};
use crate::regressions::batch;
use crate::rights::{application_options, client_options};
use crate::{read, story};
use duramen::log::batch::{self, BatchBuilder, BatchLimits};
use duramen_client::Target as Partition;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Clock, Record, SystemClock};
use duramen_sim::elapsed;
use futures_util::future::join_all;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, TransactionalId,
};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

const TOPIC: &str = "probe-records";
const PARTITIONS: usize = 3;
const TRANSACTIONS_TOPIC: &str = "probe-transactions";
/// There are several groups, so that their coordinators are on different nodes.
const GROUPS_PER_ROUND: usize = 3;
const NAMESPACE: &str = "probe-jobs";
const QUEUE: &str = "welcome";

pub struct Probes<'a> {
    cluster: &'a Cluster,
    /// Nodes that get no requests for routes, because a round would only measure the client's timeouts.
    pub unresponsive: RefCell<Vec<usize>>,
    /// The number of rounds that have begun. Each writes its number, from 1, to each service.
    rounds: Cell<i64>,
    /// The round of each acknowledged record, by partition and offset.
    records: RefCell<BTreeMap<(usize, usize), i64>>,
}

/// Each round has its own groups, because a late retry of a commit could overwrite the next round's offset.
fn groups_of(round: i64) -> impl Iterator<Item = String> {
    (0..GROUPS_PER_ROUND).map(move |group| format!("probe-{round}-{group}"))
}

fn record(round: i64) -> Record {
    Record::of_value(round.to_string().into_bytes(), SystemClock::new().wall())
}

impl<'a> Probes<'a> {
    /// Creates the topics, the internal ones included.
    pub async fn prepare(cluster: &'a Cluster, topic_settings: &[(&str, &str)]) -> Self {
        let factor = cluster.shape.replication_factor;
        cluster.admit_application().await;
        cluster.create_replicated_topic(TOPIC, PARTITIONS as u32, factor, topic_settings).await;
        cluster.create_replicated_topic(TRANSACTIONS_TOPIC, 1, factor, &[]).await;
        let create = async || {
            let mut queue = connect(cluster.next_node(), client_options()).await?.queue();
            let request = pb::CreateNamespaceRequest { name: NAMESPACE.into(), shards: 1 };
            let created = queue.create_namespace(request).await;
            unless_it_exists(created).map_err(|error| error.to_string())
        };
        cluster.retry("the namespace is created", create).await;
        let probes = Self {
            cluster,
            rounds: Cell::new(0),
            records: RefCell::default(),
            unresponsive: RefCell::default(),
        };
        probes.round(cluster.next_node()).await;
        cluster.until_whole().await;
        probes
    }

    /// Returns a client that requests its routes from each node in turn, including sick ones.
    fn kafka(&self) -> Client {
        let nodes = self.cluster.nodes_except(&self.unresponsive.borrow());
        let turn = Cell::new(self.cluster.next_node());
        Client::through(move || nodes[turn.replace(turn.get() + 1) % nodes.len()])
    }

    /// Uses all services at the same time. Requests by gRPC go to `node`.
    pub async fn round(&self, node: usize) {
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
        let commit = async |group: String| {
            self.kafka().commit(&group, (-1, ""), (TOPIC, 0), round).await.unwrap()
        };
        join_all(groups_of(round).map(commit)).await;
    }

    async fn transact(&self, round: i64) {
        let mut client = self.kafka();
        // A repeated `InitProducerId` that arrives late fences its own producer, which then starts over.
        for attempt in 0.. {
            if try_transaction(&mut client, format!("probe-{round}-{attempt}"), round).await.is_ok()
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
                ..Default::default()
            };
            let leased = queue.dequeue(request).await.map_err(|error| error.to_string())?;
            if leased.messages.is_empty() { Err("no job is ready".into()) } else { Ok(()) }
        };
        self.cluster.retry("a job is added and leased", attempt).await;
    }

    /// Creates a topic, and stores a record in it.
    async fn create_topic(&self, node: usize, round: i64) {
        let name = format!("probe-{round}");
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

    /// Reads each partition from the leader that `node` names.
    pub async fn read_from_leaders(&self, node: usize) {
        let read_one = async |partition| {
            let attempt = async || {
                let leader = leader_in(&status(node).await?, TOPIC, partition)?;
                let replica = read::read(&rpc_address(leader), TOPIC, partition).await;
                let replica = replica.filter(|replica| !replica.values.is_empty());
                replica.ok_or(format!("n{leader} returns no records"))
            };
            self.cluster.retry("a leader serves its records", attempt).await;
        };
        join_all((0..PARTITIONS as u32).map(read_one)).await;
    }

    /// Waits until an application is served by every node that leads a partition, according to `node`.
    pub async fn call_all_leaders(&self, node: usize) {
        let attempt = async || {
            let status = status(node).await?;
            for leader in status.nodes.iter().filter(|member| member.leaders > 0) {
                let client = connect(machine_of(&status, leader.id), application_options()).await?;
                let request = pb::DescribeTopicRequest { name: TOPIC.into() };
                let described = client.admin().describe_topic(request).await;
                described.map_err(|error| format!("{}: {error}", leader.name))?;
            }
            Ok(())
        };
        self.cluster.retry("all leaders serve applications", attempt).await;
    }

    /// Waits until every replica has all that was acknowledged.
    pub async fn check(&self) {
        let rounds = self.rounds.get();
        self.cluster
            .retry("all probed records are kept", async || self.check_records().await)
            .await;
        let mut client = self.kafka();
        for round in 1..=rounds {
            for group in groups_of(round) {
                let (offset, _) = client.position(&group, (TOPIC, 0), false).await.unwrap();
                assert_eq!(offset, round, "the committed offset of {group}");
            }
        }
        let describe = async || {
            let mut queue = connect(self.cluster.next_node(), client_options()).await?.queue();
            let request = pb::DescribeQueuesRequest { namespace: NAMESPACE.into() };
            queue.describe_queues(request).await.map_err(|error| error.to_string())
        };
        let queues = self.cluster.retry("the jobs are counted", describe).await.queues;
        let jobs: u64 = queues.iter().map(|queue| queue.ready + queue.delayed + queue.leased).sum();
        assert_eq!(jobs, rounds as u64, "the jobs in the queue");
    }

    async fn check_records(&self) -> Result<(), String> {
        let status = status(self.cluster.next_node()).await?;
        for node in replica_nodes(&status, TRANSACTIONS_TOPIC, 0)? {
            check_transactions(node, self.rounds.get()).await?;
        }
        for round in 1..=self.rounds.get() {
            let topic = format!("probe-{round}");
            for node in replica_nodes(&status, &topic, 0)? {
                let replica = read::read(&rpc_address(node), &topic, 0).await;
                if replica.is_none_or(|replica| replica.values.is_empty()) {
                    return Err(format!("n{node} lacks the record of {topic}"));
                }
            }
        }
        for partition in 0..PARTITIONS {
            for node in replica_nodes(&status, TOPIC, partition)? {
                let replica = read::read(&rpc_address(node), TOPIC, partition as u32).await;
                let values = replica.ok_or("no response")?.values;
                for (&(_, offset), round) in
                    self.records.borrow().range((partition, 0)..(partition + 1, 0))
                {
                    if values.get(offset) != Some(&round.to_string().into_bytes()) {
                        return Err(format!(
                            "n{node} lacks offset {offset} of partition {partition}"
                        ));
                    }
                }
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
