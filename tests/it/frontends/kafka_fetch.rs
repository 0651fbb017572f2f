//! Fetch sessions, and what a fetch of many partitions costs, on a real node.

use super::kafka::Client;
use super::kafka_groups::{metadata, topic};
use crate::telemetry::metrics::{scrape, sum};
use duramen::testing::{Cluster, PATIENCE, TestNode, block_on, until};
use duramen_api::partition::PartitionApi;
use duramen_model::{Offset, Record, Timestamp};
use duramen_sim::simulate;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, FetchRequest, FetchResponse,
};
use uuid::Uuid;

const TOPIC: &str = "wide";
const VERSION: i16 = 13;
/// Longer than a test waits for an answer.
const LONG_MS: i32 = i32::MAX;
/// A partition that no topic here has.
const ABSENT: i32 = 999;

/// A partition of an answer: its number, its code, its high watermark, and whether it has records.
pub type Reported = (i32, i16, i64, bool);

/// A client of one topic, which counts the epochs of its session.
pub struct Consumer {
    client: Client,
    topic_id: Uuid,
    session: (i32, i32),
}

impl Consumer {
    pub fn new(mut client: Client, name: &str) -> Self {
        let topic_id = block_on(client.ask(12, &metadata(name))).topics[0].topic_id;
        Self { client, topic_id, session: (0, 0) }
    }

    /// The next request, which lists these partitions with their offsets.
    pub fn request(&self, listed: &[(i32, i64)]) -> FetchRequest {
        let partitions = listed.iter().map(|(index, offset)| {
            let partition = FetchPartition::default().with_partition(*index);
            partition.with_fetch_offset(*offset).with_partition_max_bytes(1 << 20)
        });
        let of = FetchTopic::default().with_topic_id(self.topic_id);
        FetchRequest::default()
            .with_session_id(self.session.0)
            .with_session_epoch(self.session.1)
            .with_min_bytes(1)
            .with_topics(vec![of.with_partitions(partitions.collect())])
    }

    pub fn ask(&mut self, request: &FetchRequest) -> Vec<Reported> {
        block_on(self.client.send(VERSION, 1, request));
        self.answer()
    }

    /// Makes a change while a request waits. The session has partition 0 of the topic, which is empty.
    pub fn ask_during(
        &mut self,
        node: &TestNode,
        name: &str,
        change: impl FnOnce(),
    ) -> Vec<Reported> {
        // Listed anew, so that its return among the readers shows that the request has begun.
        let of = ForgottenTopic::default().with_topic_id(self.topic_id).with_partitions(vec![0]);
        let placeholder = self.request(&[(ABSENT, 0)]).with_forgotten_topics_data(vec![of.clone()]);
        self.ask(&placeholder);
        let request = self.request(&[(0, 0)]).with_max_wait_ms(LONG_MS);
        let request = request.with_forgotten_topics_data(vec![of.with_partitions(vec![ABSENT])]);
        block_on(self.client.send(VERSION, 1, &request));
        until("the request waits", || node.partition(name, 0).published().readers().count() == 1);
        change();
        self.answer()
    }

    fn answer(&mut self) -> Vec<Reported> {
        let answer = self.client.answer::<FetchRequest>(VERSION, 1);
        let answer = block_on(async { tokio::time::timeout(PATIENCE / 2, answer).await });
        let answer = answer.expect("the request was not woken");
        assert_eq!(answer.error_code, 0);
        self.session = (answer.session_id, self.session.1 + 1);
        reported(&answer)
    }
}

fn reported(answer: &FetchResponse) -> Vec<Reported> {
    let partitions = answer.responses.iter().flat_map(|topic| &topic.partitions);
    let reported = partitions.map(|one| {
        let has_records = one.records.as_ref().is_some_and(|records| !records.is_empty());
        (one.partition_index, one.error_code, one.high_watermark, has_records)
    });
    reported.collect()
}

fn connect(node: &TestNode) -> Client {
    block_on(Client::connect(node.kafka_addr()))
}

fn create(node: &TestNode, partitions: i32) {
    let new = CreatableTopic::default().with_name(topic(TOPIC)).with_num_partitions(partitions);
    let request = CreateTopicsRequest::default().with_timeout_ms(60_000);
    let request = request.with_topics(vec![new.with_replication_factor(1)]);
    assert_eq!(block_on(connect(node).ask(5, &request)).topics[0].error_code, 0);
    for index in 0..partitions as u32 {
        until("the partition leads", || {
            node.partitions().get(TOPIC, index).is_some_and(|here| here.leads().is_some())
        });
    }
}

fn start(partitions: i32) -> (TestNode, Consumer) {
    let node = TestNode::start();
    node.until_settled();
    create(&node, partitions);
    let consumer = Consumer::new(connect(&node), TOPIC);
    (node, consumer)
}

fn append(node: &TestNode, index: u32) {
    let records = vec![Record::of_value("x", Timestamp(0))];
    block_on(node.partition(TOPIC, index).propose_records(records).unwrap()).unwrap();
}

/// How often fetches have looked at a partition.
fn reads(node: &TestNode) -> u64 {
    let (_, scraped) = scrape(&node.http_addr().to_string());
    sum(&scraped, "duramen_kafka_fetch_partition_reads_total", &[]) as u64
}

#[test]
fn a_session_reports_what_changed_and_gives_each_partition_its_turn() {
    let (node, mut consumer) = start(3);
    let all = consumer.ask(&consumer.request(&[(0, 0), (1, 0), (2, 0)]));
    assert_eq!(all, [(0, 0, 0, false), (1, 0, 0, false), (2, 0, 0, false)]);
    assert_ne!(consumer.session.0, 0);
    assert_eq!(consumer.ask(&consumer.request(&[])), []);
    let woken = consumer.ask_during(&node, TOPIC, || append(&node, 1));
    assert_eq!(woken, [(1, 0, 1, true), (0, 0, 0, false)]);
    assert_eq!(consumer.ask(&consumer.request(&[])), [(1, 0, 1, true)], "its offset has not moved");

    append(&node, 0);
    append(&node, 2);
    let mut one_batch = || consumer.ask(&consumer.request(&[]).with_max_bytes(1));
    assert_eq!(one_batch(), [(2, 0, 1, true), (0, 0, 1, false)]);
    for index in [0, 1, 2, 0] {
        assert_eq!(one_batch(), [(index, 0, 1, true)]);
    }

    let forget = |consumer: &Consumer, request: FetchRequest, partitions: Vec<i32>| {
        let of = ForgottenTopic::default().with_topic_id(consumer.topic_id);
        request.with_forgotten_topics_data(vec![of.with_partitions(partitions)])
    };
    let request = forget(&consumer, consumer.request(&[(0, 1), (1, 9)]), vec![2]);
    let out = (1, Code::OffsetOutOfRange.code(), 1, false);
    assert_eq!(consumer.ask(&request), [out]);
    assert_eq!(consumer.ask(&consumer.request(&[])), [out], "an error is repeated");
    assert_eq!(
        consumer.ask(&consumer.request(&[(1, 1)])),
        [(1, 0, 1, false)],
        "and its end is told"
    );
    node.partition(TOPIC, 0).published().delete_before(Offset(1));
    assert_eq!(consumer.ask(&consumer.request(&[])), [(0, 0, 1, false)], "the log's start moved");

    let next = consumer.request(&[]).with_topics(Vec::new());
    let (id, epoch) = consumer.session;
    for (version, request, code) in [
        (VERSION, next.clone().with_session_epoch(epoch - 1), Code::InvalidFetchSessionEpoch),
        (VERSION, next.clone().with_session_id(id ^ 1), Code::FetchSessionIdNotFound),
        (12, next.clone(), Code::FetchSessionTopicIdError),
    ] {
        assert_eq!(block_on(consumer.client.ask(version, &request)).error_code, code.code());
    }
    let elsewhere = block_on(connect(&node).ask(VERSION, &next));
    assert_eq!(elsewhere.error_code, Code::FetchSessionIdNotFound.code());
    assert_eq!(consumer.ask(&forget(&consumer, next, vec![0, 1])), []);
    assert_eq!(consumer.session.0, 0, "a session ends with its last partition");
}

#[test]
fn partitions_with_records_take_turns_whatever_requests_lie_between_the_fetches() {
    let (node, mut consumer) = start(6);
    let all: Vec<_> = (0..6).map(|index| (index, 0)).collect();
    consumer.ask(&consumer.request(&all));
    for index in [0, 1, 3] {
        append(&node, index);
    }
    for requests_between in 0..3 {
        let mut served = [0; 6];
        for _ in 0..6 {
            for (index, _, _, has_records) in consumer.ask(&consumer.request(&[]).with_max_bytes(1))
            {
                served[index as usize] += u32::from(has_records);
            }
            for _ in 0..requests_between {
                block_on(consumer.client.ask(12, &metadata(TOPIC)));
            }
        }
        assert_eq!(served, [2, 2, 0, 2, 0, 0]);
    }
}

#[test]
fn a_fetch_reads_only_the_partition_that_changed_with_and_without_a_session() {
    const PARTITIONS: i32 = 16;
    let (node, mut consumer) = start(PARTITIONS);
    let mut offsets: Vec<_> = (0..PARTITIONS).map(|index| (index, 0)).collect();
    for has_session in [false, true] {
        consumer.session = (0, 0);
        let mut ask = |offsets: &[(i32, i64)], is_first: bool| {
            let request = if has_session {
                consumer.request(if is_first { offsets } else { &offsets[..1] })
            } else {
                consumer.request(offsets).with_session_epoch(-1)
            };
            consumer.ask(&request)
        };
        ask(&offsets, true);
        // Now and then a request reads all.
        until("a request reads one partition", || {
            append(&node, 0);
            let before = reads(&node);
            let answer = ask(&offsets, false);
            offsets[0].1 += 1;
            assert_eq!(answer[0], (0, 0, offsets[0].1, true));
            assert_eq!(answer.len(), if has_session { 1 } else { offsets.len() });
            reads(&node) - before == 1
        });
        // The order and the partitions are those of each full request.
        let reversed: Vec<_> = offsets.iter().rev().copied().collect();
        let request = consumer.request(&reversed).with_session_epoch(-1);
        let answered = consumer.ask(&request).into_iter().map(|one| one.0);
        assert!(answered.eq((0..PARTITIONS).rev()));
        assert_eq!(consumer.session.0, 0);
    }
    drop(consumer);
    let readers = || node.partition(TOPIC, 7).published().readers().count();
    until("nothing is kept for a closed connection", || readers() == 0);
}

#[test]
fn a_waiting_session_learns_that_its_topic_was_deleted_and_reads_nothing_of_the_next_one() {
    let (node, mut consumer) = start(1);
    consumer.ask(&consumer.request(&[(0, 0)]));
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic(TOPIC)]);
    let delete = || {
        let answer = block_on(connect(&node).ask(4, &delete.with_timeout_ms(60_000)));
        assert_eq!(answer.responses[0].error_code, 0);
    };
    let unknown = [(0, Code::UnknownTopicId.code(), -1, false)];
    assert_eq!(consumer.ask_during(&node, TOPIC, delete), unknown);
    create(&node, 1);
    append(&node, 0);
    assert_eq!(consumer.ask(&consumer.request(&[])), unknown);
    consumer.topic_id = Consumer::new(connect(&node), TOPIC).topic_id;
    assert!(consumer.ask(&consumer.request(&[(0, 0)])).contains(&(0, 0, 1, true)));
}

#[test]
fn a_leader_that_is_out_of_service_sends_its_consumers_on_unless_it_is_the_only_replica() {
    simulate(|| {
        let cluster = Cluster::start(2);
        cluster.create_topic("alone", 1, 1);
        cluster.create_topic(TOPIC, 1, 2);
        for (name, expected) in [("alone", 0), (TOPIC, Code::NotLeaderOrFollower.code())] {
            let node = cluster.node(cluster.leader_of(name, 0));
            let mut consumer = Consumer::new(connect(node), name);
            let path = node.path(&format!("{name}/0"));
            block_on(node.tree().quarantine(&path, "a test")).unwrap();
            assert_eq!(consumer.ask(&consumer.request(&[(0, 0)]))[0].1, expected, "{name}");
        }
    });
}

#[test]
fn partitions_in_a_fixed_order_take_turns_when_the_node_limits_the_response() {
    let (node, mut consumer) = start(3);
    // A response has room for two of these records.
    for index in 0..3 {
        let records = vec![Record::of_value(vec![7; 1_500_000], Timestamp(0))];
        block_on(node.partition(TOPIC, index).propose_records(records).unwrap()).unwrap();
    }
    let mut request = consumer.request(&[(0, 0), (1, 0), (2, 0)]).with_session_epoch(-1);
    for partition in &mut request.topics[0].partitions {
        partition.partition_max_bytes = 2 << 20;
    }
    let mut served = |bytes_max| -> Vec<i32> {
        let reported = consumer.ask(&request.clone().with_max_bytes(bytes_max));
        reported
            .into_iter()
            .filter_map(|(index, _, _, has_records)| has_records.then_some(index))
            .collect()
    };
    for _ in 0..2 {
        assert_eq!(served(1), [0], "under the client's own limit, its order holds");
    }
    for expected in [[0, 1], [0, 2], [1, 2], [0, 1]] {
        assert_eq!(served(50 << 20), expected);
    }
}
