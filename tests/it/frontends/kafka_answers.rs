//! Fields of Kafka's answers that tools and producers rely on. `.ci/check kafka-answers` compares all with Apache Kafka's.

use super::kafka::{Client, range, versions};
use super::kafka_groups::{group, member, metadata, topic};
use super::kafka_settings::Admin;
use bytes::Bytes;
use duramen::log::batch::{BatchBuilder, Compression};
use duramen::testing::{TestNode, block_on, until};
use duramen_api::partition::RECORD_FAULTS_MAX;
use duramen_model::{Record, Timestamp};
use duramen_ops::settings::ByteSize;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::*;

fn record(key: Option<&str>, value_bytes: usize, time: i64) -> Record {
    let key = key.map(|key| key.as_bytes().to_vec().into());
    Record { key, ..Record::of_value(vec![b'v'; value_bytes], Timestamp(time)) }
}

pub fn batch(records: &[Record], compression: Compression) -> Bytes {
    let mut builder = BatchBuilder::new().with_compression(compression);
    records.iter().for_each(|record| builder.push(record).unwrap());
    builder.finish().unwrap().into_bytes()
}

/// The error of a batch, and the records that the answer names.
pub fn produce(node: &TestNode, name: &str, acks: i16, batch: Bytes) -> (Option<Code>, Vec<i32>) {
    let partition = PartitionProduceData::default().with_records(Some(batch));
    let of = TopicProduceData::default().with_name(topic(name));
    let request = ProduceRequest::default().with_acks(acks).with_timeout_ms(20_000);
    let request = request.with_topic_data(vec![of.with_partition_data(vec![partition])]);
    let client = &mut block_on(Client::connect(node.kafka_addr()));
    let mut found = (None, Vec::new());
    until("the partition serves", || {
        let answer = &block_on(client.ask(9, &request)).responses[0].partition_responses[0];
        let named = answer.record_errors.iter().map(|fault| fault.batch_index);
        found = (Code::try_from_code(answer.error_code), named.collect());
        !matches!(found.0, Some(Code::NotLeaderOrFollower | Code::LeaderNotAvailable))
    });
    found
}

#[test]
fn a_rejected_batch_names_the_records_at_fault_and_no_others() {
    let node = TestNode::builder().settings(|it| it.log.record_bytes_max = ByteSize(1000)).start();
    let admin = Admin(node.kafka_addr());
    admin.create("t", "cleanup.policy=compact message.timestamp.after.max.ms=1000");
    let good = record(Some("k"), 1, 1);
    let keyless = record(None, 1, 1);
    let late = record(Some("k"), 1, i64::MAX / 2);
    let large = record(Some("k"), 1000, 1);
    for compression in [Compression::None, Compression::Gzip] {
        for (first, second, code, named) in [
            (&keyless, &keyless, Code::InvalidRecord, vec![1, 3]),
            (&late, &good, Code::InvalidTimestamp, vec![1]),
            (&keyless, &late, Code::InvalidTimestamp, vec![1, 3]),
            (&keyless, &large, Code::MessageTooLarge, vec![3]),
        ] {
            let records = [&good, first, &good, second, &good].map(Record::clone);
            let answer = produce(&node, "t", -1, batch(&records, compression));
            assert_eq!(answer, (Some(code), named));
        }
    }
    let many = batch(&vec![keyless; RECORD_FAULTS_MAX + 1], Compression::None);
    assert_eq!(produce(&node, "t", -1, many).1.len(), RECORD_FAULTS_MAX);

    let whole = batch(&[good], Compression::None);
    let damaged = [&whole[..whole.len() - 2], &b"X\0"[..]].concat().into();
    assert_eq!(produce(&node, "t", -1, damaged), (Some(Code::CorruptMessage), vec![]));
    assert_eq!(produce(&node, "t", 2, whole.clone()), (Some(Code::InvalidRequiredAcks), vec![]));
    assert_eq!(produce(&node, "t", 1, whole), (None, vec![]));
}

#[test]
fn settings_have_types_and_synonyms_and_their_resources_are_listed() {
    let node = TestNode::start();
    node.until_settled();
    Admin(node.kafka_addr()).create("t", "retention.ms=1000");
    let client = &mut block_on(Client::connect(node.kafka_addr()));
    let mut shown = |kind, name: &'static str, key: &'static str| {
        let of = DescribeConfigsResource::default().with_resource_type(kind);
        let of = of.with_resource_name(name.into()).with_configuration_keys(Some(vec![key.into()]));
        let request = DescribeConfigsRequest::default().with_resources(vec![of]);
        let answer = block_on(client.ask(4, &request.with_include_synonyms(true)));
        let config = &answer.results[0].configs[0];
        let synonyms = config.synonyms.iter();
        let synonyms = synonyms.map(|it| format!(" {}={}", it.name, it.value.as_ref().unwrap()));
        format!("{}{}", config.config_type, synonyms.collect::<String>())
    };
    assert_eq!(shown(2, "t", "retention.ms"), "5 retention.ms=1000 log.retention.ms=-1");
    assert_eq!(shown(2, "t", "cleanup.policy"), "7 log.cleanup.policy=delete");
    assert_eq!(shown(4, "1", "offsets.retention.minutes"), "3 offsets.retention.minutes=10080");
    let listeners = format!("7 advertised.listeners=PLAINTEXT://{}", node.kafka_addr());
    assert_eq!(shown(4, "1", "advertised.listeners"), listeners);

    assert_eq!(range(&block_on(versions(client)), ApiKey::ListConfigResources), 0..=1);
    let mut listed = |version, kinds: &[i8]| {
        let request = ListConfigResourcesRequest::default().with_resource_types(kinds.into());
        let answer = block_on(client.ask(version, &request));
        let names = answer.config_resources.iter().map(|it| format!(" {}", it.resource_name));
        format!("{}{}", answer.error_code, names.collect::<String>())
    };
    assert_eq!([listed(0, &[]), listed(1, &[]), listed(1, &[4])], ["0", "0 log t 1", "0 1"]);
    assert_eq!([listed(1, &[32]), listed(1, &[2, 99])], ["0", "35"]);
}

#[test]
fn metadata_has_each_topic_once_and_members_have_their_host_as_in_kafka() {
    let node = TestNode::start();
    node.until_settled();
    let client = &mut block_on(Client::connect(node.kafka_addr()));
    let named = ["log", "a b", "log"].into_iter().flat_map(|name| metadata(name).topics.unwrap());
    let request = metadata("log").with_topics(Some(named.collect()));
    let topics = block_on(client.ask(12, &request.with_allow_auto_topic_creation(false))).topics;
    let codes: Vec<_> = topics.iter().map(|it| it.error_code).collect();
    assert_eq!(codes, [0, Code::InvalidTopicException.code()]);

    member(client, "g", "log");
    let request = DescribeGroupsRequest::default().with_groups(vec![group("g")]);
    assert_eq!(&*block_on(client.ask(5, &request)).groups[0].members[0].client_host, "/127.0.0.1");
}

#[test]
fn a_deletion_gives_the_topics_id_and_spares_a_topic_whose_id_is_another() {
    let node = TestNode::start();
    node.until_settled();
    Admin(node.kafka_addr()).create("t", "");
    let client = &mut block_on(Client::connect(node.kafka_addr()));
    let [id, other] =
        ["t", "log"].map(|name| block_on(client.ask(12, &metadata(name))).topics[0].topic_id);
    let mut delete = |id| {
        let one = delete_topics_request::DeleteTopicState::default().with_name(Some(topic("t")));
        let request = DeleteTopicsRequest::default().with_topics(vec![one.with_topic_id(id)]);
        let answer = block_on(client.ask(6, &request)).responses.remove(0);
        (answer.error_code, answer.topic_id)
    };
    assert_eq!(delete(other), (Code::InvalidRequest.code(), other));
    assert_eq!(delete(uuid::Uuid::nil()), (0, id));
}
