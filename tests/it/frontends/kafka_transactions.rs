// Transactions over the Kafka port, request by request, as older and newer clients send them.

use super::kafka::{Client, versions};
use super::kafka_groups::{group, topic};
use crate::harness::binary::run;
use duramen::log::batch::BatchBuilder;
use duramen::testing::{Cluster, TestNode, block_on, until, until_ok};
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Offset, Record, Timestamp};
use duramen_sim::simulate;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::*;
use std::net::SocketAddr;

pub const GROUP: &str = "billing";

/// A transactional producer. Its requests go to whichever connection the test gives.
#[derive(Debug, Clone, Copy)]
pub struct Producer {
    pub name: &'static str,
    pub id: i64,
    pub epoch: i16,
    /// Whether it speaks the newer protocol.
    pub is_new: bool,
}

fn outcome(code: i16) -> Result<(), Code> {
    Code::try_from_code(code).map_or(Ok(()), Err)
}

pub fn connect(address: SocketAddr) -> Client {
    block_on(Client::connect(address))
}

/// A connection to the coordinator of a group (0) or of a transactional id (1), and that node's port.
pub fn coordinator(any: SocketAddr, kind: i8, name: &'static str) -> Result<(Client, u16), Code> {
    let request = FindCoordinatorRequest::default().with_key(name.into()).with_key_type(kind);
    let found = block_on(connect(any).ask(3, &request));
    outcome(found.error_code)?;
    let port = found.port as u16;
    let is_up = std::net::TcpStream::connect((any.ip(), port)).is_ok();
    is_up.then(|| (connect((any.ip(), port).into()), port)).ok_or(Code::NetworkException)
}

impl Producer {
    pub fn init(client: &mut Client, name: &'static str, timeout_ms: i32) -> Result<Self, Code> {
        let request = InitProducerIdRequest::default().with_transaction_timeout_ms(timeout_ms);
        let request = request.with_transactional_id(Some(TransactionalId(name.into())));
        let answer = block_on(client.ask(4, &request));
        let id = answer.producer_id.0;
        let epoch = answer.producer_epoch;
        outcome(answer.error_code).map(|()| Self { name, id, epoch, is_new: true })
    }

    pub fn start(any: SocketAddr, name: &'static str, timeout_ms: i32) -> Self {
        until_ok("the id has a producer", || {
            Self::init(&mut coordinator(any, 1, name)?.0, name, timeout_ms)
        })
    }

    fn transactional_id(self) -> TransactionalId {
        TransactionalId(self.name.into())
    }

    pub fn add(self, client: &mut Client, name: &str) -> Result<(), Code> {
        let of = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default();
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(self.id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![of.with_name(topic(name)).with_partitions(vec![0])]);
        let topics = block_on(client.ask(3, &request)).results_by_topic_v3_and_below;
        outcome(topics[0].results_by_partition[0].partition_error_code)
    }

    pub fn add_group(self, client: &mut Client) -> Result<(), Code> {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch);
        outcome(block_on(client.ask(3, &request.with_group_id(group(GROUP)))).error_code)
    }

    pub fn send(
        self,
        client: &mut Client,
        to: &str,
        sequence: i32,
        value: &str,
    ) -> Result<(), Code> {
        let mut batch =
            BatchBuilder::new().with_producer(self.id, self.epoch, sequence).transactional();
        batch.push(&Record::of_value(value.as_bytes().to_vec(), Timestamp(0))).unwrap();
        let part = produce_request::PartitionProduceData::default();
        let part = part.with_records(Some(batch.finish().unwrap().into_bytes()));
        let of = produce_request::TopicProduceData::default().with_name(topic(to));
        let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(20_000);
        let request = request.with_topic_data(vec![of.with_partition_data(vec![part])]);
        let request = request.with_transactional_id(Some(self.transactional_id()));
        let answer = block_on(client.ask(if self.is_new { 12 } else { 9 }, &request));
        outcome(answer.responses[0].partition_responses[0].error_code)
    }

    /// Sets the group's position in the topic `log`.
    pub fn set_position(self, client: &mut Client, offset: i64) -> Result<(), Code> {
        let part = txn_offset_commit_request::TxnOffsetCommitRequestPartition::default();
        let of = txn_offset_commit_request::TxnOffsetCommitRequestTopic::default();
        let of =
            of.with_name(topic("log")).with_partitions(vec![part.with_committed_offset(offset)]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(group(GROUP));
        let answer =
            block_on(client.ask(if self.is_new { 5 } else { 3 }, &request.with_topics(vec![of])));
        outcome(answer.topics[0].partitions[0].error_code)
    }

    pub fn ending(self, is_commit: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_committed(is_commit)
    }

    /// Returns the producer of the next transaction.
    pub fn end(self, client: &mut Client, is_commit: bool) -> Result<Self, Code> {
        let version = if self.is_new { 5 } else { 3 };
        let answer = block_on(client.ask(version, &self.ending(is_commit)));
        let next = Self { id: answer.producer_id.0, epoch: answer.producer_epoch, ..self };
        outcome(answer.error_code).map(|()| if self.is_new { next } else { self })
    }
}

/// The group's position, for a client that requires a stable one.
pub fn position(client: &mut Client) -> Result<i64, Code> {
    let of = offset_fetch_request::OffsetFetchRequestTopic::default().with_name(topic("log"));
    let request =
        OffsetFetchRequest::default().with_group_id(group(GROUP)).with_require_stable(true);
    let request = request.with_topics(Some(vec![of.with_partition_indexes(vec![0])]));
    let answer = block_on(client.ask(7, &request));
    outcome(answer.error_code)?;
    let found = &answer.topics[0].partitions[0];
    outcome(found.error_code).map(|()| found.committed_offset)
}

/// The committed values of a partition, if no transaction is open in it.
pub fn settled(cluster: &Cluster, name: &str) -> Option<Vec<String>> {
    let partition = cluster.node(cluster.leader_of(name, 0)).partition(name, 0);
    let mut values = Vec::new();
    let mut next = Offset(0);
    let end = partition.high_watermark();
    while next < partition.stable_offset() {
        let page = block_on(partition.read_page(next, 100, 1 << 20)).ok()?;
        let found = page.records.into_iter().map(|(_, record)| record.value.unwrap().0);
        values.extend(found.map(|value| String::from_utf8(value.into()).unwrap()));
        next = page.next;
    }
    (next >= end).then_some(values)
}

/// One node whose coordinators of groups and of the id `a` are ready.
fn one_node(is_new: bool) -> (Cluster, Client, Producer) {
    let cluster = Cluster::start(1);
    let address = cluster.node(1).kafka_addr();
    let producer = Producer { is_new, ..Producer::start(address, "a", 600_000) };
    until_ok("the group has a coordinator", || position(&mut coordinator(address, 0, GROUP)?.0));
    (cluster, connect(address), producer)
}

#[test]
fn a_newer_client_commits_and_aborts_records_with_positions_and_late_requests_are_fenced() {
    let (cluster, mut client, first) = one_node(true);
    let client = &mut client;
    first.send(client, "log", 0, "committed").unwrap();
    first.set_position(client, 10).unwrap();
    assert_eq!(
        (settled(&cluster, "log"), position(client)),
        (None, Err(Code::UnstableOffsetCommit))
    );
    let second = first.end(client, true).unwrap();
    assert_eq!(
        (settled(&cluster, "log").unwrap(), position(client)),
        (vec!["committed".into()], Ok(10))
    );
    assert_eq!(first.end(client, true).unwrap().epoch, second.epoch, "a retry");
    second.send(client, "log", 0, "aborted").unwrap();
    second.set_position(client, 20).unwrap();
    assert_eq!(first.send(client, "log", 1, "late"), Err(Code::InvalidProducerEpoch));
    assert_eq!(first.set_position(client, 11), Err(Code::InvalidProducerEpoch));
    assert_eq!(first.end(client, true).unwrap_err(), Code::ProducerFenced);
    let third = second.end(client, false).unwrap();
    third.send(client, "log", 0, "fenced").unwrap();
    Producer::init(client, "a", 600_000).unwrap();
    assert_eq!(third.end(client, true).unwrap_err(), Code::ProducerFenced);
    assert_eq!(
        (settled(&cluster, "log").unwrap(), position(client)),
        (vec!["committed".into()], Ok(10))
    );
}

#[test]
fn late_requests_of_an_older_client_open_no_transaction_and_do_not_end_the_next_one() {
    let (mut cluster, mut abandoned, producer) = one_node(false);
    let client = &mut connect(cluster.node(1).kafka_addr());
    assert_eq!(producer.add(client, "missing"), Err(Code::UnknownTopicOrPartition));
    assert_eq!(producer.add(client, "__transaction_state"), Err(Code::InvalidTopicException));
    producer.add(&mut abandoned, "log").and(producer.add_group(&mut abandoned)).unwrap();
    producer.send(client, "log", 0, "aborted").unwrap();
    assert_eq!(producer.end(client, false).unwrap_err(), Code::CoordinatorLoadInProgress);
    producer.end(client, false).unwrap();
    assert_eq!(producer.send(&mut abandoned, "log", 1, "late"), Err(Code::InvalidTxnState));
    assert_eq!(producer.set_position(&mut abandoned, 5), Err(Code::InvalidTxnState));
    assert_eq!((settled(&cluster, "log"), position(client)), (Some(vec![]), Ok(-1)));
    producer.add(client, "log").and(producer.add_group(client)).unwrap();
    producer.send(client, "log", 1, "resumed").and(producer.set_position(client, 7)).unwrap();
    assert_eq!(producer.end(&mut abandoned, false).unwrap_err(), Code::CoordinatorLoadInProgress);
    // As Flink does: a new process commits by producer id and epoch.
    cluster.crash(1);
    cluster.restart(1);
    let client = &mut connect(cluster.node(1).kafka_addr());
    until_ok("the transaction is committed", || producer.end(client, true));
    assert_eq!(
        (settled(&cluster, "log").unwrap(), position(client)),
        (vec!["resumed".into()], Ok(7))
    );
}

#[test]
fn a_new_connection_ends_the_transaction_during_which_its_api_versions_was_answered() {
    let (cluster, mut client, producer) = one_node(false);
    let client = &mut client;
    let address = cluster.node(1).kafka_addr();
    let greeted = || {
        let mut new = connect(address);
        block_on(versions(&mut new));
        new
    };
    producer.add(client, "log").and(producer.send(client, "log", 0, "first")).unwrap();
    let mut abandoned = greeted();
    let mut reconnected = greeted();
    producer.end(&mut reconnected, true).unwrap();
    let mut between = greeted();

    producer.add(client, "log").and(producer.send(client, "log", 1, "second")).unwrap();
    for late in [&mut abandoned, &mut between, &mut connect(address)] {
        assert_eq!(producer.end(late, true).unwrap_err(), Code::CoordinatorLoadInProgress);
    }
    let hello = ApiVersionsRequest::default();
    let mut delayed = connect(address);
    let whole = [Client::frame(0, 1, &hello), Client::frame(3, 2, &producer.ending(true))];
    let answer = block_on(async {
        delayed.write(&whole.concat()).await;
        delayed.answer::<ApiVersionsRequest>(0, 1).await;
        delayed.answer::<EndTxnRequest>(3, 2).await
    });
    assert_eq!(outcome(answer.error_code), Err(Code::CoordinatorLoadInProgress));
    producer.end(&mut greeted(), false).unwrap();
    assert_eq!(settled(&cluster, "log"), Some(vec!["first".into()]));
}

#[test]
fn without_the_rule_any_connection_ends_a_transaction() {
    let node = TestNode::builder().settings(|all| all.kafka.reject_late_end_txn = false).start();
    let address = node.kafka_addr();
    let producer = Producer { is_new: false, ..Producer::start(address, "a", 600_000) };
    producer.add(&mut connect(address), "log").unwrap();
    producer.end(&mut connect(address), true).unwrap();
    assert_eq!(producer.end(&mut connect(address), false).unwrap_err(), Code::InvalidTxnState);
}

#[test]
fn an_operator_sees_and_aborts_a_transaction_whose_other_topic_is_deleted() {
    let (cluster, mut client, producer) = one_node(true);
    cluster.create_topic("gone", 1, 1);
    producer.send(&mut client, "log", 0, "x").unwrap();
    until_ok("the other topic has a batch", || producer.send(&mut client, "gone", 0, "x"));
    block_on(cluster.admin(1).delete_topic(pb::DeleteTopicRequest { name: "gone".into() }))
        .unwrap();
    let request = ListTransactionsRequest::default().with_state_filters(vec!["Ongoing".into()]);
    assert_eq!(block_on(client.ask(1, &request)).transaction_states[0].producer_id.0, producer.id);
    let request = DescribeTransactionsRequest::default()
        .with_transactional_ids(vec![producer.transactional_id()]);
    let described = block_on(client.ask(0, &request)).transaction_states.remove(0);
    assert_eq!((&*described.transaction_state, described.topics.len()), ("Ongoing", 1));
    let address = cluster.node(1).rpc_addr().to_string();
    let command = |arguments: &[&str]| {
        let output = run(&[arguments, &["--addr", &address]].concat(), b"");
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };
    let listed: serde_json::Value =
        serde_json::from_str(&command(&["transaction", "list"]).1).unwrap();
    assert_eq!(listed["transactions"][0]["client"], "a test", "{listed}");
    assert!(command(&["transaction", "abort", "a"]).0);
    assert_eq!(settled(&cluster, "log"), Some(vec![]));
    assert_eq!(producer.end(&mut client, true).unwrap_err(), Code::ProducerFenced);
    assert!(
        !command(&["transaction", "abort", "a"]).0 && !command(&["transaction", "describe", "b"]).0
    );
}

#[test]
fn a_transaction_spans_nodes_and_times_out_at_the_successor_of_its_coordinator() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        let topics = ["one", "two", "three"];
        topics.iter().for_each(|name| cluster.create_topic(name, 1, 3));
        let any = cluster.node(1).kafka_addr();
        let send_all = |cluster: &Cluster, producer: Producer, value: &str| {
            for name in topics {
                let leader = || connect(cluster.node(cluster.leader_of(name, 0)).kafka_addr());
                // Its timeout may have passed already.
                until("the batch is stored", || {
                    matches!(
                        producer.send(&mut leader(), name, 0, value),
                        Ok(()) | Err(Code::InvalidProducerEpoch)
                    )
                });
            }
        };
        let producer = Producer::start(any, "a", 600_000);
        send_all(&cluster, producer, "committed");
        until_ok("it is committed", || producer.end(&mut coordinator(any, 1, "a")?.0, true));
        for node in 1..=3 {
            let request = pb::ListTransactionsRequest::default();
            let list =
                || block_on(cluster.client(node).transactions().list_transactions(request.clone()));
            assert_eq!(until_ok("every node lists it", list).transactions.len(), 1);
        }
        send_all(&cluster, Producer::start(any, "a", 1_500), "abandoned");
        let (_, port) = until_ok("there is a coordinator", || coordinator(any, 1, "a"));
        let (number, _) =
            cluster.nodes().find(|(_, node)| node.kafka_addr().port() == port).unwrap();
        cluster.crash(number);
        for name in topics {
            cluster.until("readers go on", |cluster| {
                let leader = cluster.leader_of(name, 0);
                let is_marked =
                    cluster.node(leader).partition(name, 0).high_watermark() != Offset(3);
                is_marked && settled(cluster, name) == Some(vec!["committed".into()])
            });
        }
    });
}

#[test]
fn a_commit_that_a_partition_holds_up_is_explained_and_ends_when_its_topic_is_deleted() {
    let (cluster, mut client, producer) = one_node(true);
    let node = cluster.node(1);
    cluster.create_topic("down", 1, 1);
    producer.send(&mut client, "log", 0, "x").unwrap();
    until_ok("the other topic has a batch", || producer.send(&mut client, "down", 0, "x"));
    block_on(node.tree().remove(&node.path("partitions/down/0"))).unwrap();
    assert_eq!(producer.end(&mut client, true).unwrap_err(), Code::ConcurrentTransactions);
    until("it is explained", || {
        let explained = run(&["explain", "node", "--addr", &node.rpc_addr().to_string()], b"");
        String::from_utf8_lossy(&explained.stdout).contains("not stored in partition down/0")
    });
    block_on(cluster.admin(1).delete_topic(pb::DeleteTopicRequest { name: "down".into() }))
        .unwrap();
    until_ok("it is committed", || producer.end(&mut client, true));
    assert_eq!(settled(&cluster, "log"), Some(vec!["x".into()]));
}

#[test]
fn every_node_continues_the_list_of_transactions_after_an_id() {
    simulate(|| {
        let cluster = Cluster::start(3);
        for name in ["a", "b", "c", "d", "e"] {
            Producer::start(cluster.node(1).kafka_addr(), name, 600_000);
        }
        let request = pb::ListTransactionsRequest { after: Some("b".into()), ..Default::default() };
        for node in 1..=3 {
            let list =
                || block_on(cluster.client(node).transactions().list_transactions(request.clone()));
            let listed = until_ok("the node lists the ids", list);
            let ids: String = listed.transactions.iter().map(|it| it.id.as_str()).collect();
            assert_eq!((ids.as_str(), listed.more), ("cde", false));
        }
    });
}

#[test]
fn a_transactional_id_that_is_too_long_is_explained() {
    let (cluster, mut client, _) = one_node(true);
    let name: &'static str = "x".repeat(1025).leak();
    until("the id is rejected", || {
        Producer::init(&mut client, name, 600_000).err() == Some(Code::InvalidRequest)
    });
    let address = cluster.node(1).rpc_addr().to_string();
    until("it is explained", || {
        let explained = run(&["explain", "node", "--addr", &address], b"");
        String::from_utf8_lossy(&explained.stdout).contains("1024 bytes, and this one has 1025")
    });
}
