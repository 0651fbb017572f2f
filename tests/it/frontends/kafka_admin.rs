//! What Kafka's administrative requests do to a real node.

use super::kafka::{Client, range, versions};
use duramen::testing::{TestNode, block_on};
use duramen_api::partition::PartitionApi;
use duramen_model::Offset;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    AlterConfigsRequest, ApiKey, CreatePartitionsRequest, CreateTopicsRequest,
    DeleteRecordsRequest, DeleteTopicsRequest, DescribeClusterRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest, MetadataRequest, TopicName,
    incremental_alter_configs_request as incremental,
};
use kafka_protocol::protocol::StrBytes;

const TOPIC: i8 = 2;

fn creatable(name: &str, partitions: i32) -> CreatableTopic {
    let config = CreatableTopicConfig::default()
        .with_name("retention.ms".into())
        .with_value(Some("86400000".into()));
    CreatableTopic::default()
        .with_name(TopicName(name.to_owned().into()))
        .with_num_partitions(partitions)
        .with_replication_factor(-1)
        .with_configs(vec![config])
}

async fn retention(client: &mut Client, topic: &str, version: i16) -> String {
    setting(client, topic, "retention.ms", version).await
}

async fn setting(client: &mut Client, topic: &str, name: &'static str, version: i16) -> String {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(topic.to_owned().into())
        .with_configuration_keys(Some(vec![StrBytes::from_static_str(name)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let answer = client.ask(version, &request).await;
    assert_eq!(answer.results[0].error_code, 0, "version {version}");
    answer.results[0].configs[0].value.as_ref().unwrap().to_string()
}

async fn partitions(client: &mut Client, topic: &str, may_create: bool) -> Result<usize, i16> {
    let topic = MetadataRequestTopic::default().with_name(Some(TopicName(topic.to_owned().into())));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    let request = request.with_allow_auto_topic_creation(may_create);
    let found = client.ask(9, &request).await.topics.remove(0);
    if found.error_code == 0 { Ok(found.partitions.len()) } else { Err(found.error_code) }
}

#[tokio::test]
async fn topics_are_created_changed_and_deleted_by_every_version_of_the_requests() {
    let node = TestNode::start();
    let mut client = Client::connect(node.kafka_addr()).await;
    let told = versions(&mut client).await;
    for version in range(&told, ApiKey::CreateTopics) {
        let topics = vec![creatable(&format!("t{version}"), 2), creatable("log", 1)];
        let answer = client.ask(version, &CreateTopicsRequest::default().with_topics(topics)).await;
        let codes: Vec<_> = answer.topics.iter().map(|topic| topic.error_code).collect();
        assert_eq!(codes, [0, Code::TopicAlreadyExists.code()]);
    }
    for version in range(&told, ApiKey::CreatePartitions) {
        let topic = CreatePartitionsTopic::default().with_name(TopicName("t2".into()));
        let topic = topic.with_count(i32::from(version) + 3).with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
        assert_eq!(client.ask(version, &request).await.results[0].error_code, 0);
        assert_eq!(partitions(&mut client, "t2", false).await, Ok(version as usize + 3));
    }
    for version in range(&told, ApiKey::DescribeConfigs) {
        assert_eq!(retention(&mut client, "t3", version).await, "86400000");
        // Its only replica is a majority, however many it would have on more nodes.
        assert_eq!(setting(&mut client, "t3", "min.insync.replicas", version).await, "1");
    }
    for version in range(&told, ApiKey::IncrementalAlterConfigs) {
        let config = incremental::AlterableConfig::default().with_name("retention.ms".into());
        let config = config.with_value(Some(format!("{}000", version + 1).into()));
        let resource = incremental::AlterConfigsResource::default().with_resource_type(TOPIC);
        let resource = resource.with_resource_name("t3".into()).with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        assert_eq!(client.ask(version, &request).await.responses[0].error_code, 0);
        let mut null = request;
        null.resources[0].configs[0].value = None;
        let refused = client.ask(version, &null).await.responses[0].error_code;
        assert_eq!(refused, Code::InvalidRequest.code(), "null does not remove a setting");
        assert_eq!(retention(&mut client, "t3", 1).await, format!("{}000", version + 1));
    }
    for version in range(&told, ApiKey::AlterConfigs) {
        let config = AlterableConfig::default().with_name("segment.ms".into());
        let config = config.with_value(Some("60000".into()));
        let resource = AlterConfigsResource::default().with_resource_type(TOPIC);
        let resource = resource.with_resource_name("t3".into()).with_configs(vec![config]);
        let request = AlterConfigsRequest::default().with_resources(vec![resource]);
        assert_eq!(client.ask(version, &request).await.responses[0].error_code, 0);
        assert_eq!(retention(&mut client, "t3", 1).await, "-1", "what is not named goes back");
    }
    for version in range(&told, ApiKey::DescribeCluster) {
        let answer = client.ask(version, &DescribeClusterRequest::default()).await;
        assert_eq!(answer.brokers[0].port, i32::from(node.kafka_addr().port()));
    }
    for version in range(&told, ApiKey::DeleteTopics) {
        let name = format!("t{}", version + 1);
        let named = TopicName(name.clone().into());
        let request = match version {
            6.. => {
                let topic = DeleteTopicState::default().with_name(Some(named));
                DeleteTopicsRequest::default().with_topics(vec![topic])
            }
            _ => DeleteTopicsRequest::default().with_topic_names(vec![named]),
        };
        assert_eq!(client.ask(version, &request).await.responses[0].error_code, 0);
        let unknown = Err(Code::UnknownTopicOrPartition.code());
        assert_eq!(partitions(&mut client, &name, false).await, unknown);
    }
    drop(client);
    node.stop().assert_nothing_left();
}

#[tokio::test]
async fn a_producer_creates_its_topic_on_a_node_that_only_this_machine_can_reach() {
    let node = TestNode::start();
    let mut client = Client::connect(node.kafka_addr()).await;
    let unknown = Err(Code::UnknownTopicOrPartition.code());
    assert_eq!(partitions(&mut client, "new", false).await, unknown, "a consumer does not");
    assert_eq!(partitions(&mut client, "new", true).await, Ok(1));
    assert_eq!(partitions(&mut client, "a/b", true).await, Err(17), "no name for a topic");
    let strict = TestNode::builder()
        .settings(|settings| settings.kafka.auto_create_topics = Some(false))
        .start();
    let mut client = Client::connect(strict.kafka_addr()).await;
    assert_eq!(partitions(&mut client, "new", true).await, unknown);
}

/// The first offset that is left, or the error.
async fn delete_before(client: &mut Client, version: i16, offset: i64) -> Result<i64, i16> {
    let partition = DeleteRecordsPartition::default().with_offset(offset);
    let topic = DeleteRecordsTopic::default().with_name(TopicName("log".into()));
    let topic = topic.with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
    let result = client.ask(version, &request).await.topics.remove(0).partitions.remove(0);
    if result.error_code == 0 { Ok(result.low_watermark) } else { Err(result.error_code) }
}

#[test]
fn a_listed_offset_never_has_a_later_epoch_than_its_record() {
    use kafka_protocol::messages::list_offsets_request::*;
    let node = TestNode::start();
    node.append("old").unwrap();
    let old = node.log().leads().unwrap().0 as i32;
    let node = node.stop().start();
    node.append("new").unwrap();
    let new = node.log().leads().unwrap().0 as i32;
    assert!(old < new);
    let mut client = block_on(Client::connect(node.kafka_addr()));
    let (since_1970, earliest, latest) = (0, -2, -1);
    let found = [since_1970, earliest, latest].map(|time| {
        let partitions = vec![ListOffsetsPartition::default().with_timestamp(time)];
        let topic = ListOffsetsTopic::default().with_name(TopicName("log".into()));
        let request =
            ListOffsetsRequest::default().with_topics(vec![topic.with_partitions(partitions)]);
        let found = block_on(client.ask(5, &request)).topics.remove(0).partitions.remove(0);
        (found.offset, found.leader_epoch)
    });
    assert_eq!(found, [(0, old), (0, -1), (2, new)]);
}

#[test]
fn deleted_records_are_gone_for_every_reader_and_after_a_restart() {
    let node = TestNode::start();
    for value in 0..10 {
        node.append(value.to_string()).unwrap();
    }
    let delete = |node: &TestNode, version, offset| {
        let address = node.kafka_addr();
        block_on(async {
            let mut client = Client::connect(address).await;
            delete_before(&mut client, version, offset).await
        })
    };
    let left = |node: &TestNode| {
        let start = node.log().start_offset();
        let first = block_on(node.log().read_records(start, 1, 1)).unwrap();
        assert!(start == Offset(0) || block_on(node.log().read_batches(Offset(0), 1)).is_err());
        (start, first.into_iter().find_map(|(_, record)| record.value).map(|value| value.0))
    };
    assert_eq!(delete(&node, 0, 4), Ok(4));
    assert_eq!(delete(&node, 1, 2), Ok(4), "what is deleted does not come back");
    assert_eq!(delete(&node, 2, 11), Err(Code::OffsetOutOfRange.code()));
    assert_eq!(left(&node), (Offset(4), Some("4".into())));
    let node = node.stop().start();
    node.until("it knows what was deleted", |node| node.log().start_offset() == Offset(4));
    assert_eq!(delete(&node, 2, -1), Ok(10), "all records");
    assert_eq!(left(&node), (Offset(10), None));
    node.append("next").unwrap();
    assert_eq!(left(&node), (Offset(10), Some("next".into())));
}
