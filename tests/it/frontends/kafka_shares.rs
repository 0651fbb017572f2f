//! Share groups on real nodes: what is read for the locks, and what operators see. The coordinator's own tests are in
//! `crates/services`, and `.ci/check kafka-shares` has real clients.

use super::kafka::Client;
use super::kafka_groups::{group, metadata, topic};
use crate::harness::binary::http;
use crate::partition_transactions::{begin, end};
use crate::schemas::printed;
use duramen::testing::{Cluster, TestNode, block_on, until};
use duramen_api::partition::PartitionApi;
use duramen_model::{Clock, Record, SystemClock, Timestamp};
use duramen_ops::settings::ByteSize;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic,
};
use kafka_protocol::messages::*;
use uuid::Uuid;

pub const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
pub const EARLIEST: (&str, &str) = ("share.auto.offset.reset", "earliest");
const LONG_LOCKS: (&str, &str) = ("share.record.lock.duration.ms", "3600000");

/// The first and the last offset of ranges, each with a count of deliveries or a kind of acknowledgement.
type Ranges<T> = Vec<(i64, i64, T)>;

pub fn configuring(
    name: &str,
    settings: &[(&'static str, &'static str)],
) -> IncrementalAlterConfigsRequest {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let configs = settings.iter().map(|(name, value)| {
        AlterableConfig::default().with_name((*name).into()).with_value(Some((*value).into()))
    });
    let resource = AlterConfigsResource::default().with_resource_type(32);
    let resource =
        resource.with_resource_name(name.to_owned().into()).with_configs(configs.collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

pub fn configure(client: &mut Client, settings: &[(&'static str, &'static str)]) {
    let request = configuring("work", settings);
    until("the group has its settings", || {
        block_on(client.ask(1, &request)).responses[0].error_code == 0
    });
}

/// The value of a setting of the group `work`.
pub fn setting(node: &TestNode, name: &str) -> String {
    let group = describe_configs_request::DescribeConfigsResource::default().with_resource_type(32);
    let group = group.with_resource_name("work".into()).with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![group]);
    let answer = block_on(block_on(Client::connect(node.kafka_addr())).ask(4, &request));
    let found = answer.results[0].configs.iter().find(|it| it.name.as_str() == name);
    found.unwrap().value.as_deref().unwrap().to_owned()
}

pub fn joining(name: &str, member: &'static str, reads: &str) -> ShareGroupHeartbeatRequest {
    let request = ShareGroupHeartbeatRequest::default().with_group_id(group(name));
    request.with_member_id(member.into()).with_subscribed_topic_names(Some(vec![topic(reads)]))
}

pub fn fetching(
    name: &str,
    member: &'static str,
    topic: Uuid,
    acks: &[(i64, i64, i8)],
) -> ShareFetchRequest {
    let acks = acks.iter().map(|&(first, last, kind)| {
        let batch = AcknowledgementBatch::default().with_acknowledge_types(vec![kind]);
        batch.with_first_offset(first).with_last_offset(last)
    });
    let partition = FetchPartition::default().with_acknowledgement_batches(acks.collect());
    ShareFetchRequest::default()
        .with_group_id(Some(group(name)))
        .with_member_id(Some(member.into()))
        .with_max_records(500)
        .with_topics(vec![
            FetchTopic::default().with_topic_id(topic).with_partitions(vec![partition]),
        ])
}

/// A member of the group `work`.
pub struct Member {
    pub client: Client,
    id: &'static str,
    topic: Uuid,
    epoch: i32,
}

impl Member {
    /// Joins at one of these nodes, and fetches `log` from the first.
    pub fn join(nodes: &[&TestNode], id: &'static str) -> Self {
        Self::join_topic(nodes, id, "log")
    }

    pub fn join_topic(nodes: &[&TestNode], id: &'static str, name: &str) -> Self {
        let mut clients: Vec<_> =
            nodes.iter().map(|it| block_on(Client::connect(it.kafka_addr()))).collect();
        let joins = |client: &mut Client| {
            block_on(client.ask(1, &joining("work", id, name))).error_code == 0
        };
        until("it has joined", || clients.iter_mut().any(joins));
        let topic = block_on(clients[0].ask(12, &metadata(name))).topics[0].topic_id;
        Self { client: clients.remove(0), id, topic, epoch: 0 }
    }

    fn request(&mut self, acks: &[(i64, i64, i8)]) -> ShareFetchRequest {
        self.epoch += 1;
        fetching("work", self.id, self.topic, acks).with_share_session_epoch(self.epoch - 1)
    }

    fn fetch_with(
        &mut self,
        acks: &[(i64, i64, i8)],
        change: fn(ShareFetchRequest) -> ShareFetchRequest,
    ) -> Ranges<i16> {
        let request = change(self.request(acks));
        acquired(&block_on(self.client.ask(1, &request)))
    }

    pub fn fetch(&mut self, acks: &[(i64, i64, i8)]) -> Ranges<i16> {
        self.fetch_with(acks, |request| request)
    }

    /// Sends a fetch for the first partitions of the topic, whose response may have errors.
    pub fn fetch_partitions(
        &mut self,
        count: i32,
        records_max: i32,
        wait_ms: i32,
    ) -> ShareFetchResponse {
        let mut request = self.request(&[]).with_max_records(records_max).with_max_wait_ms(wait_ms);
        request.topics[0].partitions =
            (0..count).map(|index| FetchPartition::default().with_partition_index(index)).collect();
        block_on(self.client.ask(1, &request))
    }

    /// Accepts records in a request of its own, and returns the error code.
    fn commit(&mut self, partition: i32, first: i64, last: i64) -> i16 {
        use share_acknowledge_request::{
            AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
        };
        let batch = AcknowledgementBatch::default()
            .with_first_offset(first)
            .with_last_offset(last)
            .with_acknowledge_types(vec![ACCEPT]);
        let partition = AcknowledgePartition::default()
            .with_partition_index(partition)
            .with_acknowledgement_batches(vec![batch]);
        let topic =
            AcknowledgeTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(group("work")))
            .with_member_id(Some(self.id.into()))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![topic]);
        self.epoch += 1;
        block_on(self.client.ask(1, &request)).responses[0].partitions[0].error_code
    }
}

/// The locked ranges of a response, each with its partition.
pub fn locked(response: &ShareFetchResponse) -> Vec<(i32, (i64, i64, i16))> {
    let mut all = Vec::new();
    for part in response.responses.iter().flat_map(|topic| &topic.partitions) {
        for range in &part.acquired_records {
            all.push((
                part.partition_index,
                (range.first_offset, range.last_offset, range.delivery_count),
            ));
        }
    }
    all
}

fn acquired(answer: &ShareFetchResponse) -> Ranges<i16> {
    assert_eq!(answer.error_code, 0, "{answer:?}");
    let parts = answer.responses.iter().flat_map(|topic| &topic.partitions);
    let parts = parts
        .inspect(|it| assert_eq!((it.error_code, it.acknowledge_error_code), (0, 0), "{it:?}"));
    let ranges = parts.flat_map(|part| &part.acquired_records);
    ranges.map(|it| (it.first_offset, it.last_offset, it.delivery_count)).collect()
}

fn append_at(node: &TestNode, count: usize, at: Timestamp) {
    let records = vec![Record::of_value(vec![b'x'; 100], at); count];
    block_on(node.log().propose_records(records).unwrap()).unwrap();
}

fn append(node: &TestNode, count: usize) {
    append_at(node, count, SystemClock::new().wall());
}

fn started(settings: &[(&'static str, &'static str)]) -> (TestNode, Member) {
    let node = TestNode::start();
    let mut member = Member::join(&[&node], "a");
    configure(&mut member.client, &[settings, &[LONG_LOCKS]].concat());
    (node, member)
}

/// Leaves the group `work` with four records, of which the second and third are accepted and the others locked.
pub fn fill(node: &TestNode) -> Member {
    append(node, 4);
    let mut member = Member::join(&[node], "a");
    configure(&mut member.client, &[EARLIEST, LONG_LOCKS]);
    assert_eq!(member.fetch(&[]), [(0, 3, 1)]);
    assert_eq!(member.fetch(&[(1, 2, ACCEPT)]), []);
    member
}

/// Checks a restored copy of what [`fill`] has left.
pub fn assert_restored(node: &TestNode) {
    assert_eq!(Member::join(&[node], "b").fetch(&[]), [(0, 0, 1), (3, 3, 1)]);
}

#[test]
fn a_group_begins_at_the_end_or_at_a_time() {
    for (begin, first) in [("latest", 4), ("by_duration:PT1H", 2)] {
        let (node, mut member) = started(&[("share.auto.offset.reset", begin)]);
        append_at(&node, 2, Timestamp(7));
        append(&node, 2);
        let mut got = member.fetch(&[]);
        append(&node, 1);
        got.extend(member.fetch(&[]));
        assert_eq!((got[0].0, got.last().unwrap().1), (first, 4), "{begin}: {got:?}");
    }
}

#[test]
fn a_fetch_gets_whole_batches_and_what_does_not_fit_is_not_counted() {
    let (node, mut member) = started(&[EARLIEST]);
    (0..4).for_each(|_| append(&node, 4));
    assert_eq!(member.fetch_with(&[], |it| it.with_max_records(5)), [(0, 7, 1)]);
    assert_eq!(member.fetch_with(&[], |it| it.with_max_bytes(1)), [(8, 11, 1)]);
    assert_eq!(member.fetch(&[(1, 1, RELEASE)]), [(1, 1, 2), (12, 15, 1)]);
}

/// Creates the topic `jobs`, in which these partitions have 50 batches of one record.
fn fill_jobs(node: &TestNode, partitions: i32, filled: &[i32]) {
    printed(node, &format!("topic create jobs --partitions {partitions}"), "");
    for partition in filled {
        printed(
            node,
            &format!("produce jobs --batch 1 --partition {partition}"),
            &"job\n".repeat(50),
        );
    }
    for partition in 0..partitions as u32 {
        node.until("the partition has a leader", |node| {
            node.partitions().get("jobs", partition).is_some_and(|here| here.leads().is_some())
        });
    }
}

#[test]
fn partitions_with_records_take_turns_whatever_requests_lie_between_the_fetches() {
    let node = TestNode::start();
    fill_jobs(&node, 6, &[0, 1, 3]);
    let mut member = Member::join_topic(&[&node], "a", "jobs");
    configure(&mut member.client, &[EARLIEST, LONG_LOCKS]);
    for commits in [0, 1, 2, 5] {
        let mut served = [0; 6];
        for _ in 0..6 {
            let (partition, (first, last, _)) = locked(&member.fetch_partitions(6, 1, 0))[0];
            served[partition as usize] += 1;
            for _ in 0..commits {
                member.commit(partition, first, last);
            }
        }
        assert_eq!(served, [2, 2, 0, 2, 0, 0], "with {commits} commits after each fetch");
    }
}

#[test]
fn a_worker_that_opens_a_session_for_each_fetch_gets_records_of_all_partitions() {
    let node = TestNode::start();
    fill_jobs(&node, 2, &[0, 1]);
    let mut member = Member::join_topic(&[&node], "a", "jobs");
    configure(&mut member.client, &[EARLIEST, LONG_LOCKS]);
    let mut served = [0; 2];
    for _ in 0..40 {
        member.epoch = 0;
        let (partition, (first, last, _)) = locked(&member.fetch_partitions(2, 1, 0))[0];
        served[partition as usize] += 1;
        assert_eq!(member.commit(partition, first, last), 0);
    }
    assert!(!served.contains(&0), "{served:?}");
}

#[test]
fn a_partition_begins_by_time_although_another_always_has_records() {
    let node = TestNode::start();
    fill_jobs(&node, 2, &[0, 1]);
    let mut member = Member::join_topic(&[&node], "a", "jobs");
    configure(&mut member.client, &[("share.auto.offset.reset", "by_duration:PT1H"), LONG_LOCKS]);
    assert_eq!(locked(&member.fetch_partitions(1, 1, 0)), [(0, (0, 0, 1))]);
    let served = [0; 2].map(|_| locked(&member.fetch_partitions(2, 1, 0))[0].0);
    assert_eq!(served, [0, 1]);
}

#[test]
fn a_quota_delays_the_next_locks_and_no_acknowledgement() {
    duramen_sim::simulate(|| {
        let node = TestNode::builder()
            .settings(|settings| settings.quota.bytes_per_second = Some(ByteSize(1024)))
            .start();
        let mut member = Member::join(&[&node], "a");
        configure(&mut member.client, &[EARLIEST, ("share.record.lock.duration.ms", "5000")]);
        // Each batch takes ten seconds of the quota, which is twice as long as a lock.
        (0..3).for_each(|_| append(&node, 100));
        let clock = SystemClock::new();
        let began = clock.monotonic();
        for first in [0, 100, 200] {
            let got = loop {
                let response = member.fetch_partitions(1, 500, 500);
                if let [(_, got), ..] = locked(&response)[..] {
                    break got;
                }
            };
            assert_eq!(got, (first, first + 99, 1));
            assert_eq!(member.commit(0, got.0, got.1), 0);
        }
        assert!((clock.monotonic() - began).as_secs() >= 18, "the quota is kept");
    });
}

#[test]
fn markers_are_never_delivered_and_aborted_records_only_if_the_group_reads_uncommitted() {
    for (level, before, after, unsettled) in [
        ("read_committed", vec![(2, 2, 1)], vec![(3, 4, 1)], "1 record to settle"),
        ("read_uncommitted", vec![(0, 0, 1), (2, 4, 1)], vec![], "4 records to settle"),
    ] {
        let (node, mut member) = started(&[EARLIEST, ("share.isolation.level", level)]);
        begin(node.log(), 1, "aborted");
        end(node.log(), 1, false);
        append(&node, 1);
        begin(node.log(), 2, "open");
        append(&node, 1);
        let first = member.fetch_with(&[], |it| it.with_max_records(1));
        let all: Vec<_> = first.into_iter().chain(member.fetch(&[])).collect();
        assert_eq!(all, before, "{level}");
        let explained = printed(&node, "explain group work", "");
        assert!(explained.contains(unsettled), "{level}: {explained}");
        end(node.log(), 2, true);
        assert_eq!(member.fetch(&[]), after, "{level}");
        let acks: Vec<_> = all.iter().chain(&after).map(|it| (it.0, it.1, ACCEPT)).collect();
        member.fetch(&acks);
        assert!(
            printed(&node, "group describe work", "").contains(r#""position":6,"end":6,"lag":0"#)
        );
    }
}

#[test]
fn a_waiting_fetch_gets_the_records_of_a_member_whose_connection_ends_while_it_waits_too() {
    let node = TestNode::start();
    let mut first = fill(&node);
    let mut second = Member::join(&[&node], "b");
    for member in [&mut second, &mut first] {
        let request = member.request(&[]).with_max_wait_ms(600_000);
        block_on(member.client.send(1, 7, &request));
    }
    drop(first);
    let answer = block_on(second.client.answer::<ShareFetchRequest>(1, 7));
    assert_eq!(acquired(&answer), [(0, 0, 2), (3, 3, 2)]);
}

#[test]
fn records_that_are_locked_for_a_client_that_has_left_do_not_count_as_delivered() {
    duramen_sim::simulate(|| {
        let (node, mut leaving) = started(&[EARLIEST]);
        append(&node, 2);
        let request = leaving.request(&[]);
        block_on(leaving.client.send(1, 7, &request));
        drop(leaving);
        let mut staying = Member::join(&[&node], "b");
        let of_group =
            describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup::default()
                .with_group_id(group("work"))
                .with_topics(None);
        let offsets = DescribeShareGroupOffsetsRequest::default().with_groups(vec![of_group]);
        until("the fetch has reached the coordinator", || {
            !block_on(staying.client.ask(0, &offsets)).groups[0].topics.is_empty()
        });
        let got = node.until_some("the records arrive", |_| staying.fetch(&[]).pop());
        assert_eq!(got, (0, 1, 1));
    });
}

#[test]
fn any_node_takes_settings_and_acknowledgements() {
    let cluster = Cluster::start(3);
    let mut nodes: Vec<_> = (1..=3).map(|number| cluster.node(number)).collect();
    for node in &nodes {
        configure(&mut block_on(Client::connect(node.kafka_addr())), &[EARLIEST, LONG_LOCKS]);
    }
    printed(nodes[0], "produce log a b c", "");
    let code_of = |member: &mut Member, acks: &[(i64, i64, i8)]| {
        let request = member.request(acks);
        let answer = block_on(member.client.ask(1, &request));
        let part = &answer.responses[0].partitions[0];
        (
            Code::try_from_code(part.error_code),
            part.acquired_records.len(),
            part.acknowledge_error_code,
        )
    };
    let mut holders = Vec::new();
    until("the leader has delivered", || {
        nodes.rotate_left(1);
        holders.push(Member::join(&nodes, "a"));
        code_of(holders.last_mut().unwrap(), &[]) == (None, 1, 0)
    });
    nodes.rotate_left(1);
    let mut elsewhere = Member::join(&nodes, "a");
    // Leadership may move here meanwhile.
    assert!(matches!(code_of(&mut elsewhere, &[]), (Some(Code::NotLeaderOrFollower) | None, 0, 0)));
    assert_eq!(code_of(&mut elsewhere, &[(0, 2, ACCEPT)]).2, 0);
    assert!(printed(nodes[0], "group describe work", "").contains(r#""position":3"#));
}

#[test]
fn a_fetch_at_a_follower_names_the_leader() {
    duramen_sim::simulate(|| {
        let cluster = Cluster::start(3);
        cluster.until_healthy();
        let leader = cluster.leader_of("log", 0);
        let nodes = [1, 2, 0].map(|ahead| cluster.node((leader - 1 + ahead) % 3 + 1));
        let mut member = Member::join(&nodes, "a");
        let request = member.request(&[]);
        let answer = block_on(member.client.ask(1, &request));
        let part = &answer.responses[0].partitions[0];
        let named = &answer.node_endpoints[0];
        assert_eq!(part.error_code, Code::NotLeaderOrFollower.code());
        assert_eq!(part.current_leader.leader_id, named.node_id.0);
        assert_eq!(named.port, i32::from(nodes[2].kafka_addr().port()));
    });
}

#[test]
fn operators_see_what_is_in_flight_and_dropped_and_can_reset_and_delete_the_group() {
    let node = TestNode::start();
    let mut member = fill(&node);
    configure(&mut member.client, &[("share.delivery.count.limit", "2")]);
    assert_eq!(member.fetch(&[(0, 0, RELEASE), (3, 3, RELEASE)]), [(0, 0, 2), (3, 3, 2)]);
    assert_eq!(member.fetch(&[(0, 0, RELEASE)]), []);
    let words =
        |line: &str| printed(&node, line, "").split_whitespace().collect::<Vec<_>>().join(" ");
    let described = words("group describe work --table");
    for part in ["log 0 3 4 0 1 2 1 ", "log 0 0 dropped ", "log 0 3 in flight 2 of 2 a "] {
        assert!(described.contains(part), "{part}: {described}");
    }
    assert!(words("group list --table").contains("work share Stable 1 1 1 "));
    let explained = words("explain group work");
    assert!(explained.contains("record 3 of log/0 keeps coming back"), "{explained}");
    assert!(explained.contains("duramen consume log --partition 0 -o 0 -n 1"), "{explained}");
    let series = r#"duramen_share_group_dropped_records_total{group="work",topic="log"} 1"#;
    until("the metric counts it", || {
        http(&node.http_addr().to_string(), "GET", "/metrics", "").1.contains(series)
    });
    block_on(member.client.ask(1, &joining("work", "a", "log").with_member_epoch(-1)));
    printed(&node, "group reset work --to 2", "");
    assert_eq!(Member::join(&[&node], "a").fetch(&[]), [(2, 3, 1)]);
    block_on(member.client.ask(1, &joining("work", "a", "log").with_member_epoch(-1)));
    printed(&node, "group delete work --yes", "");
    assert!(!words("group list").contains("work"));
}
