//! Groups whose coordinator assigns the partitions (`group.protocol=consumer`), on a real node.

use super::kafka::Client;
use super::kafka_groups::{group, join, metadata, topic};
use duramen::testing::{TestNode, block_on, until};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
    DescribeGroupsRequest, ListGroupsRequest, OffsetCommitRequest, OffsetFetchRequest,
};

fn bare(name: &str, member: &'static str, epoch: i32) -> ConsumerGroupHeartbeatRequest {
    let request = ConsumerGroupHeartbeatRequest::default().with_group_id(group(name));
    request.with_member_id(member.into()).with_member_epoch(epoch).with_rebalance_timeout_ms(-1)
}

/// The first heartbeat of a member that subscribes to one topic.
pub fn joining(name: &str, member: &'static str, reads: &str) -> ConsumerGroupHeartbeatRequest {
    bare(name, member, 0)
        .with_rebalance_timeout_ms(600_000)
        .with_subscribed_topic_names(Some(vec![topic(reads)]))
        .with_topic_partitions(Some(Vec::new()))
}

/// Sends a heartbeat until there is a coordinator.
pub fn beat(
    client: &mut Client,
    request: &ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let mut answer = ConsumerGroupHeartbeatResponse::default();
    let again = [Code::NotCoordinator.code(), Code::CoordinatorLoadInProgress.code()];
    until("the coordinator answers", || {
        answer = block_on(client.ask(1, request));
        !again.contains(&answer.error_code)
    });
    answer
}

/// A member of the group `g`.
struct Member {
    id: &'static str,
    epoch: i32,
    owned: Vec<TopicPartitions>,
}

impl Member {
    fn join(client: &mut Client, id: &'static str, request: ConsumerGroupHeartbeatRequest) -> Self {
        let mut member = Self { id, epoch: 0, owned: Vec::new() };
        member.follow(beat(client, &request));
        member
    }

    /// Reports what it reads, and returns of how many topics it reads then.
    fn beat(&mut self, client: &mut Client) -> usize {
        let owned = Some(self.owned.clone());
        self.follow(beat(client, &bare("g", self.id, self.epoch).with_topic_partitions(owned)));
        self.owned.len()
    }

    fn follow(&mut self, answer: ConsumerGroupHeartbeatResponse) {
        assert_eq!((answer.error_code, answer.error_message), (0, None));
        self.epoch = answer.member_epoch;
        let Some(assignment) = answer.assignment else { return };
        let owned = assignment.topic_partitions.into_iter().map(|one| {
            TopicPartitions::default().with_topic_id(one.topic_id).with_partitions(one.partitions)
        });
        self.owned = owned.collect();
    }
}

/// The codes of a commit and of a fetch of positions by the member `a`.
fn commit_and_fetch(client: &mut Client, epoch: i32) -> [i16; 2] {
    let of = OffsetCommitRequestTopic::default().with_name(topic("log"));
    let commit = OffsetCommitRequest::default()
        .with_group_id(group("g"))
        .with_member_id("a".into())
        .with_generation_id_or_member_epoch(epoch)
        .with_topics(vec![of.with_partitions(vec![Default::default()])]);
    let of = OffsetFetchRequestGroup::default().with_group_id(group("g")).with_topics(None);
    let of = of.with_member_id(Some("a".into())).with_member_epoch(epoch);
    let fetch = OffsetFetchRequest::default().with_groups(vec![of]);
    [
        block_on(client.ask(9, &commit)).topics[0].partitions[0].error_code,
        block_on(client.ask(9, &fetch)).groups[0].error_code,
    ]
}

#[test]
fn a_partition_goes_to_a_new_member_after_the_old_one_has_released_it() {
    let node = TestNode::start();
    let client = &mut block_on(Client::connect(node.kafka_addr()));
    let pattern = joining("g", "a", "log").with_subscribed_topic_regex(Some("new.*".into()));
    let mut a = Member::join(client, "a", pattern);
    let create = metadata("news").with_allow_auto_topic_creation(true);
    until("there is a topic", || block_on(client.ask(12, &create)).topics[0].error_code == 0);
    until("the pattern has found it", || a.beat(client) == 2);
    let all = a.owned.clone();
    let mut b = Member::join(client, "b", joining("g", "b", "news"));
    until("one is revoked", || a.beat(client) == 1);
    let revoking = a.epoch;
    a.owned = all;
    assert_eq!((a.beat(client), b.beat(client)), (1, 0), "it has not released it yet");
    assert_eq!(commit_and_fetch(client, revoking), [0, 0]);
    assert_eq!((a.beat(client), b.beat(client)), (1, 1));
    let mut by_id = metadata("");
    by_id.topics.as_mut().unwrap()[0].topic_id = b.owned[0].topic_id;
    assert_eq!(block_on(client.ask(12, &by_id)).topics[0].name, Some(topic("news")));
    let stale = Code::StaleMemberEpoch.code();
    assert_eq!(commit_and_fetch(client, revoking), [0, stale], "it has kept this partition");
    assert_eq!(commit_and_fetch(client, a.epoch + 1), [stale; 2]);
    assert_eq!(commit_and_fetch(client, a.epoch), [0, 0]);
}

#[test]
fn tools_tell_the_two_types_of_group_apart() {
    let node = TestNode::start();
    let client = &mut block_on(Client::connect(node.kafka_addr()));
    Member::join(client, "a", joining("g", "a", "log"));
    super::kafka_groups::member(client, "old", "log");
    let mut worker = join("g", "log");
    worker.protocol_type = "connect".into();
    let rejected = block_on(client.ask(3, &worker));
    assert_eq!(rejected.error_code, Code::InconsistentGroupProtocol.code());
    let mut streams = join("streams", "log");
    streams.protocols[0].name = "stream".into();
    assert_eq!(block_on(client.ask(3, &streams)).error_code, 0);
    let rejected = beat(client, &joining("streams", "a", "log"));
    assert_eq!(rejected.error_code, Code::GroupIdNotFound.code());
    assert!(rejected.error_message.unwrap().contains("group.protocol=classic"));

    let list = ListGroupsRequest::default().with_types_filter(vec!["Consumer".into()]);
    let mut listed = Vec::new();
    until("all coordinators answer", || {
        listed = block_on(client.ask(5, &list)).groups;
        !listed.is_empty()
    });
    let listed: Vec<_> = listed.iter().map(|it| (&**it.group_id, &*it.group_type)).collect();
    assert_eq!(listed, [("g", "consumer")]);
    let both = vec![group("g"), group("old")];
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(both.clone());
    let [new, old] = &block_on(client.ask(1, &request)).groups[..] else { panic!() };
    assert_eq!((&*new.group_state, &*new.assignor_name), ("Stable", "uniform"));
    assert_eq!(new.members[0].assignment.topic_partitions[0].topic_name, topic("log"));
    assert_eq!(old.error_code, Code::GroupIdNotFound.code());
    let classic =
        block_on(client.ask(5, &DescribeGroupsRequest::default().with_groups(both))).groups;
    assert_eq!([&*classic[0].group_state, &*classic[1].group_state], ["Dead", "Stable"]);

    let address = node.rpc_addr().to_string();
    let native = block_on(duramen_client::Client::connect(&address, Default::default()));
    let native = block_on(native.unwrap().groups().describe("g")).unwrap();
    assert_eq!((&*native.group_type, &*native.partitions[0].member), ("consumer", "a"));
}
