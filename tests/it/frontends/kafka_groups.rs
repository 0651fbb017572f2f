//! Requests of Kafka's consumers to a real node.

use super::kafka::Client;
use duramen::testing::{TestNode, block_on, until};
use duramen_api::groups::consumer;
use duramen_client::wire::pb::duramen::v1 as pb;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    FindCoordinatorRequest, GroupId, JoinGroupRequest, JoinGroupResponse, MetadataRequest,
    OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest, SyncGroupRequest, TopicName,
};

pub fn topic(name: &str) -> TopicName {
    TopicName(name.to_owned().into())
}

pub fn group(name: &str) -> GroupId {
    GroupId(name.to_owned().into())
}

/// Asks for one topic, which is not to be created.
pub fn metadata(name: &str) -> MetadataRequest {
    let asked = MetadataRequestTopic::default().with_name(Some(topic(name)));
    MetadataRequest::default().with_topics(Some(vec![asked])).with_allow_auto_topic_creation(false)
}

/// Joins with a session that outlasts the test.
pub fn join(name: &str, reads: &str) -> JoinGroupRequest {
    let subscription = consumer::subscription(&[duramen_model::TopicName::new(reads).unwrap()]);
    let protocol = JoinGroupRequestProtocol::default().with_name("range".into());
    JoinGroupRequest::default()
        .with_group_id(group(name))
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type("consumer".into())
        .with_protocols(vec![protocol.with_metadata(subscription.0)])
}

/// Assigns partition 0 to the member itself.
pub fn sync(name: &str, member: &JoinGroupResponse, reads: &str) -> SyncGroupRequest {
    let partitions = [(duramen_model::TopicName::new(reads).unwrap(), vec![0])];
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(member.member_id.clone())
        .with_assignment(consumer::assignment(&partitions).0);
    SyncGroupRequest::default()
        .with_group_id(group(name))
        .with_generation_id(member.generation_id)
        .with_member_id(member.member_id.clone())
        .with_assignments(vec![assignment])
}

/// Becomes the only member of a group.
pub fn member(client: &mut Client, name: &str, reads: &str) -> JoinGroupResponse {
    let mut joined = JoinGroupResponse::default();
    until("the member has joined", || {
        joined = block_on(client.ask(3, &join(name, reads)));
        joined.error_code == 0
    });
    assert_eq!(block_on(client.ask(3, &sync(name, &joined, reads))).error_code, 0);
    joined
}

/// Commits a position in partition 0, and returns the code.
pub fn commit(
    client: &mut Client,
    name: &str,
    by: Option<&JoinGroupResponse>,
    (of, offset): (&str, i64),
) -> i16 {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let of = OffsetCommitRequestTopic::default().with_name(topic(of));
    let request = OffsetCommitRequest::default()
        .with_group_id(group(name))
        .with_generation_id_or_member_epoch(by.map_or(-1, |member| member.generation_id))
        .with_member_id(by.map(|member| member.member_id.clone()).unwrap_or_default())
        .with_topics(vec![of.with_partitions(vec![partition])]);
    block_on(client.ask(7, &request)).topics[0].partitions[0].error_code
}

/// The position in partition 0, or the code of the group or the partition.
pub fn position(client: &mut Client, name: &str, of: &str) -> Result<i64, i16> {
    let of = OffsetFetchRequestTopic::default().with_name(topic(of));
    let topics = Some(vec![of.with_partition_indexes(vec![0])]);
    let request = OffsetFetchRequest::default().with_group_id(group(name)).with_topics(topics);
    let answer = block_on(client.ask(5, &request));
    let found = &answer.topics.first().ok_or(answer.error_code)?.partitions[0];
    if found.error_code == 0 { Ok(found.committed_offset) } else { Err(found.error_code) }
}

/// Deletes the position in partition 0, and returns the code of the group or the partition.
pub fn delete_position(client: &mut Client, name: &str, of: &str) -> i16 {
    let of = OffsetDeleteRequestTopic::default().with_name(topic(of));
    let topics = vec![of.with_partitions(vec![OffsetDeleteRequestPartition::default()])];
    let request = OffsetDeleteRequest::default().with_group_id(group(name)).with_topics(topics);
    let answer = block_on(client.ask(0, &request));
    answer.topics.first().map_or(answer.error_code, |topic| topic.partitions[0].error_code)
}

#[test]
fn the_first_group_can_commit_as_soon_as_its_coordinator_is_named() {
    let node = TestNode::start();
    let mut client = block_on(Client::connect(node.kafka_addr()));
    let find = FindCoordinatorRequest::default().with_key("g".into());
    until("it is named", || block_on(client.ask(1, &find)).error_code == 0);
    assert_eq!(commit(&mut client, "g", None, ("log", 5)), 0);
}

#[test]
fn a_running_group_gives_up_the_positions_of_a_topic_that_it_no_longer_reads() {
    let node = TestNode::start();
    let mut client = block_on(Client::connect(node.kafka_addr()));
    let create = metadata("old").with_allow_auto_topic_creation(true);
    until("there is a topic", || block_on(client.ask(9, &create)).topics[0].error_code == 0);
    let joined = member(&mut client, "g", "log");
    for of in ["log", "old"] {
        assert_eq!(commit(&mut client, "g", Some(&joined), (of, 5)), 0);
    }
    let codes = ["log", "old"].map(|of| delete_position(&mut client, "g", of));
    assert_eq!(codes, [Code::GroupSubscribedToTopic.code(), 0]);
    assert_eq!(["log", "old"].map(|of| position(&mut client, "g", of)), [Ok(5), Ok(-1)]);
}

#[test]
fn a_namespace_of_the_queue_is_found_by_its_name_and_by_no_pattern() {
    let cluster = duramen::testing::Cluster::start(1);
    let namespace = pb::CreateNamespaceRequest { name: "shop-jobs".into(), shards: 1 };
    block_on(cluster.client(1).queue().create_namespace(namespace)).unwrap();
    let mut client = block_on(Client::connect(cluster.node(1).kafka_addr()));
    let all = block_on(client.ask(9, &MetadataRequest::default().with_topics(None))).topics;
    assert_eq!(all.into_iter().map(|one| one.name).collect::<Vec<_>>(), [Some(topic("log"))]);
    let named = block_on(client.ask(9, &metadata("shop-jobs"))).topics.remove(0);
    assert_eq!((named.error_code, named.is_internal, named.partitions.len()), (0, true, 1));
}
