//! What the settings of a topic do when Kafka's clients give them, and the addresses of brokers.

use super::kafka::Client;
use crate::harness::binary::run;
use duramen::log::batch::BatchBuilder;
use duramen::testing::free_port;
use duramen::testing::{Cluster, TestNode, block_on, until};
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_model::{Clock, Offset, Record, SystemClock, Timestamp};
use duramen_ops::settings::{HostPort, Value};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    AlterConfigsRequest, CreateTopicsRequest, DescribeClusterRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest, ProduceRequest, TopicName, alter_configs_request as whole,
    incremental_alter_configs_request as incremental,
};
use kafka_protocol::protocol::{Request, StrBytes};
use std::net::SocketAddr;

const TOPIC: i8 = 2;
pub const SET: i8 = 0;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
const HOUR_MS: i64 = 3_600_000;

/// Asks a node's Kafka port. Settings are written as `a=1 b=2`.
#[derive(Clone, Copy)]
pub struct Admin(pub SocketAddr);

fn text(text: &str) -> StrBytes {
    text.to_owned().into()
}

fn pairs(settings: &str) -> impl Iterator<Item = (StrBytes, Option<StrBytes>)> {
    let pairs = settings.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    pairs.map(|(name, value)| (text(name), Some(text(value))))
}

fn outcome(code: i16) -> Result<(), Code> {
    Code::try_from_code(code).map_or(Ok(()), Err)
}

impl Admin {
    fn ask<Q: Request>(self, version: i16, request: &Q) -> Q::Response {
        block_on(async { Client::connect(self.0).await.ask(version, request).await })
    }

    fn try_create(self, topic: CreatableTopic, is_trial: bool) -> Result<(), Code> {
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        outcome(self.ask(5, &request.with_validate_only(is_trial)).topics[0].error_code)
    }

    pub fn try_create_named(self, name: &str, is_trial: bool) -> Result<(), Code> {
        self.try_create(creatable(name, ""), is_trial)
    }

    pub fn create(self, name: &str, settings: &str) {
        self.try_create(creatable(name, settings), false).unwrap();
    }

    pub fn alter(self, topic: &str, operation: i8, settings: &str) -> Result<(), Code> {
        let configs = pairs(settings).map(|(name, value)| {
            let config = incremental::AlterableConfig::default().with_name(name);
            config.with_value(value).with_config_operation(operation)
        });
        let resource = incremental::AlterConfigsResource::default().with_resource_type(TOPIC);
        let resource = resource.with_resource_name(text(topic)).with_configs(configs.collect());
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        outcome(self.ask(1, &request).responses[0].error_code)
    }

    /// Replaces all settings.
    pub fn replace(self, topic: &str, settings: &str) -> Result<(), Code> {
        let configs = pairs(settings).map(|(name, value)| {
            whole::AlterableConfig::default().with_name(name).with_value(value)
        });
        let resource = whole::AlterConfigsResource::default().with_resource_type(TOPIC);
        let resource = resource.with_resource_name(text(topic)).with_configs(configs.collect());
        let request = AlterConfigsRequest::default().with_resources(vec![resource]);
        outcome(self.ask(1, &request).responses[0].error_code)
    }

    /// The topic's own settings, or all, in the order of their names.
    pub fn read(self, topic: &str, with_defaults: bool) -> String {
        let resource = DescribeConfigsResource::default().with_resource_type(TOPIC);
        let resource = resource.with_resource_name(text(topic)).with_configuration_keys(None);
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let result = self.ask(1, &request).results.remove(0);
        outcome(result.error_code).unwrap();
        let configs = result.configs.into_iter().filter(|c| with_defaults || c.config_source == 1);
        let mut all: Vec<_> = configs.map(|c| format!("{}={}", c.name, c.value.unwrap())).collect();
        all.sort();
        all.join(" ")
    }

    pub fn produce(self, topic: &str, value: &[u8], timestamps: &[i64]) -> Result<i64, Code> {
        let record = |at: &i64| Record {
            key: Some(b"k".to_vec().into()),
            ..Record::of_value(value.to_vec(), Timestamp(*at))
        };
        self.send(topic, &timestamps.iter().map(record).collect::<Vec<_>>())
    }

    /// Sends one batch, once the partition serves. Returns the time of the append.
    pub fn send(self, topic: &str, records: &[Record]) -> Result<i64, Code> {
        let mut builder = BatchBuilder::new();
        for record in records {
            builder.push(record).unwrap();
        }
        let batch = builder.finish().unwrap().into_bytes();
        let partition = PartitionProduceData::default().with_records(Some(batch));
        let topic = TopicProduceData::default().with_name(TopicName(text(topic)));
        let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(20_000);
        let request = request.with_topic_data(vec![topic.with_partition_data(vec![partition])]);
        let mut stored = Ok(0);
        until("the partition serves", || {
            let answer = self.ask(8, &request).responses.remove(0).partition_responses.remove(0);
            stored = outcome(answer.error_code).map(|()| answer.log_append_time_ms);
            !stored.is_err_and(|code| code.is_retriable())
        });
        stored
    }
}

fn creatable(name: &str, settings: &str) -> CreatableTopic {
    let configs = pairs(settings)
        .map(|(name, value)| CreatableTopicConfig::default().with_name(name).with_value(value));
    let topic = CreatableTopic::default().with_name(TopicName(text(name))).with_num_partitions(1);
    topic.with_replication_factor(-1).with_configs(configs.collect())
}

fn now() -> i64 {
    SystemClock::new().wall().0
}

fn typed(node: &TestNode, command: &str) -> String {
    let line = format!("{command} --addr {}", node.rpc_addr());
    let output = run(&line.split(' ').collect::<Vec<_>>(), b"");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn settings_read_back_as_given_also_after_a_restart() {
    let node = TestNode::start();
    let admin = Admin(node.kafka_addr());
    let rest = "compression.type=lz4 local.retention.ms=5 retention.bytes=5000000001 \
                retention.ms=9223372036854775807 segment.bytes=1048576";
    admin.create("t", &format!("cleanup.policy=delete {rest}"));
    admin.alter("t", APPEND, "cleanup.policy=compact").unwrap();
    assert_eq!(admin.read("t", false), format!("cleanup.policy=delete,compact {rest}"));
    admin.alter("t", SUBTRACT, "cleanup.policy=delete").unwrap();
    assert_eq!(admin.alter("t", APPEND, "retention.ms=1"), Err(Code::InvalidConfig));
    let shown = typed(&node, "topic describe t --table");
    assert!(shown.contains("compression.type = lz4 (no effect)"), "{shown}");
    assert!(!shown.contains("segment.bytes"), "{shown}");
    assert!(typed(&node, "topic alter t --set retention.ms=1").contains("set retention_age"));
    let node = node.stop().start();
    node.until("it has read its catalogue", |node| node.cluster().control.image().has_loaded());
    assert_eq!(Admin(node.kafka_addr()).read("t", false), format!("cleanup.policy=compact {rest}"));
}

#[test]
fn only_the_policy_delete_expires_records_and_explain_names_a_timestamp_that_prevents_it() {
    let node = TestNode::start();
    let admin = Admin(node.kafka_addr());
    let kept = [
        ("compact", "cleanup.policy=compact retention.ms=1"),
        ("unlimited", "retention.ms=-1 retention.bytes=-1 cleanup.policy=delete"),
        ("future", "retention.ms=1"),
    ];
    let expiring = ("both", "retention.ms=1 cleanup.policy=compact,delete");
    for (topic, settings) in kept.into_iter().chain([expiring]) {
        admin.create(topic, &format!("segment.ms=1 {settings}"));
        let at = if topic == "future" { now() * 1000 } else { 1 };
        admin.produce(topic, b"x", &[at]).unwrap();
    }
    let start = |topic: &str| node.partition(topic, 0).start_offset();
    until("the newest topic has expired", || start("both") == Offset(1));
    assert_eq!(kept.map(|(topic, _)| start(topic)), [Offset(0); 3]);
    let explained = typed(&node, "explain partition future/0");
    assert!(explained.contains("retention by age may stop at offset 0"), "{explained}");
}

#[test]
fn limits_of_size_and_time_hold_for_every_protocol() {
    let node = TestNode::start();
    let admin = Admin(node.kafka_addr());
    let times = "message.timestamp.before.max.ms=7200000 message.timestamp.after.max.ms=3600000";
    admin.create("t", &format!("max.message.bytes=1000 {times}"));
    let now = now();
    assert_eq!(admin.produce("t", &[0; 900], &[now - HOUR_MS]), Ok(-1));
    assert_eq!(admin.produce("t", b"no timestamp", &[-1]), Ok(-1));
    assert_eq!(admin.produce("t", &[0; 600], &[now, now]), Err(Code::MessageTooLarge));
    for wrong in [now - 3 * HOUR_MS, now + 2 * HOUR_MS] {
        assert_eq!(admin.produce("t", b"x", &[now, wrong, now]), Err(Code::InvalidTimestamp));
    }
    let partition = node.partition("t", 0);
    let append = |bytes, at| {
        partition.propose_records(vec![Record::of_value(vec![0; bytes], Timestamp(at))]).err()
    };
    assert!(matches!(append(1001, now), Some(ProduceError::TooLarge { .. })));
    assert!(matches!(append(1, now * 1000), Some(ProduceError::InvalidTimestamp { .. })));
    assert_eq!(partition.high_watermark(), Offset(2));
}

#[test]
fn the_time_of_the_append_replaces_the_producers_on_every_replica() {
    let cluster = Cluster::start(2);
    Admin(cluster.node(1).kafka_addr()).create("t", "message.timestamp.type=LogAppendTime");
    cluster.until_healthy();
    let leader = cluster.node(cluster.leader_of("t", 0));
    let before = now();
    let first = Admin(leader.kafka_addr()).produce("t", b"x", &[before * 1000, 1]).unwrap();
    let pending =
        leader.partition("t", 0).propose_records(vec![Record::of_value("y", Timestamp(1))]);
    let second = block_on(pending.unwrap()).unwrap().timestamp.0;
    assert!([before, first, second, now()].is_sorted());
    for (_, node) in cluster.nodes() {
        let partition = node.partition("t", 0);
        until("the replica has all records", || partition.high_watermark() == Offset(3));
        let records = block_on(partition.read_records(Offset(0), 3, 1 << 20)).unwrap();
        let times: Vec<_> = records.iter().map(|(_, record)| record.timestamp.0).collect();
        assert_eq!(times, [first, first, second]);
        assert_eq!(block_on(partition.find_time(Timestamp(second + 1))), Ok(Offset(3)));
    }
}

#[test]
fn a_resource_that_a_request_names_twice_is_not_changed() {
    let node = TestNode::start();
    let admin = Admin(node.kafka_addr());
    let resource = |topic| {
        let config = whole::AlterableConfig::default().with_name(text("retention.ms"));
        let resource = whole::AlterConfigsResource::default().with_resource_type(TOPIC);
        resource
            .with_resource_name(text(topic))
            .with_configs(vec![config.with_value(Some(text("7200000")))])
    };
    admin.create("once", "");
    admin.create("twice", "");
    let request = AlterConfigsRequest::default()
        .with_resources(["twice", "once", "twice"].map(resource).into());
    let outcomes: Vec<_> =
        admin.ask(1, &request).responses.iter().map(|it| outcome(it.error_code)).collect();
    assert_eq!(outcomes, [Err(Code::InvalidRequest), Ok(()), Err(Code::InvalidRequest)]);
    let catalogue = node.cluster().control.catalogue();
    let is_changed = |name| !catalogue.topics.get(name).unwrap().settings.0.is_empty();
    assert_eq!([is_changed("once"), is_changed("twice")], [true, false]);
}

#[test]
fn a_trial_judges_a_new_topic_as_its_creation_does() {
    let node = TestNode::start();
    let admin = Admin(node.kafka_addr());
    let topic = || creatable("t", "");
    for is_trial in [true, false] {
        for replicas in [0, 9] {
            let created = admin.try_create(topic().with_replication_factor(replicas), is_trial);
            assert_eq!(created, Err(Code::InvalidReplicationFactor));
        }
        assert!(admin.try_create(topic().with_num_partitions(20_000), is_trial).is_err());
        assert_eq!(
            admin.try_create(creatable("t", "durability=no"), is_trial),
            Err(Code::InvalidConfig)
        );
        assert_eq!(admin.try_create(topic().with_replication_factor(3), is_trial), Ok(()));
    }
}

#[test]
fn an_advertised_loopback_address_is_passed_on_by_other_nodes() {
    let mut cluster = Cluster::start(1);
    let port = free_port();
    let node = cluster.builder().settings(|settings| {
        settings.rpc.addr = ([127, 0, 0, 1], port).into();
        // In capitals it resolves all the same, and counts as the name of another machine.
        settings.cluster.advertise_rpc = HostPort::read(&format!("LOCALHOST:{port}"));
        settings.kafka.advertised_addr = HostPort::read("localhost:19092");
    });
    let node = node.start();
    cluster.admit(node);
    cluster.until_healthy();
    until("the first node lists the second", || {
        let told = Admin(cluster.node(1).kafka_addr()).ask(0, &DescribeClusterRequest::default());
        told.brokers.iter().any(|broker| (&*broker.host, broker.port) == ("localhost", 19092))
    });
}
