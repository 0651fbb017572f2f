//! What operators' tools learn from Kafka's requests, and reading from a replica in the consumer's rack.

use super::kafka::{Client, fetch, range, versions};
use super::kafka_groups::topic;
use duramen::testing::{Cluster, TestNode, block_on, until};
use duramen_api::partition::PartitionApi;
use duramen_client::Target;
use duramen_metadata::cluster::Command;
use duramen_model::{NodeId, Offset, TopicName};
use duramen_ops::settings::{ByteSize, Settings};
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::*;

pub fn quorum() -> DescribeQuorumRequest {
    let of =
        describe_quorum_request::TopicData::default().with_partitions(vec![Default::default()]);
    DescribeQuorumRequest::default()
        .with_topics(vec![of.with_topic_name(topic("__cluster_metadata"))])
}

pub fn move_of(name: &str) -> AlterPartitionReassignmentsRequest {
    use alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
    let to = ReassignablePartition::default().with_replicas(Some(vec![BrokerId(1)]));
    let of = ReassignableTopic::default().with_name(topic(name)).with_partitions(vec![to]);
    AlterPartitionReassignmentsRequest::default().with_topics(vec![of])
}

fn election(name: &str) -> ElectLeadersRequest {
    let of = elect_leaders_request::TopicPartitions::default().with_partitions(vec![0]);
    let request = ElectLeadersRequest::default().with_timeout_ms(20_000);
    request.with_topic_partitions(Some(vec![of.with_topic(topic(name))]))
}

fn elected(answer: &ElectLeadersResponse) -> i16 {
    answer.replica_election_results[0].partition_result[0].error_code
}

#[test]
fn every_version_says_what_the_node_has_and_invalid_changes_are_rejected() {
    let quota = |settings: &mut Settings| settings.quota.bytes_per_second = Some(ByteSize::mib(1));
    let node = TestNode::builder().settings(quota).start();
    node.until_settled();
    node.append("a record").unwrap();
    block_on(async {
        let client = &mut Client::connect(node.kafka_addr()).await;
        let told = versions(client).await;
        for version in range(&told, ApiKey::DescribeLogDirs) {
            let all = DescribeLogDirsRequest::default().with_topics(None);
            let directory = client.ask(version, &all).await.results.remove(0);
            assert_eq!(Some(&*directory.log_dir), node.data_dir().to_str());
            let size = directory.topics[0].partitions[0].partition_size;
            assert!(size > 0 && size as u64 == node.log().describe().size_bytes);
            assert_eq!((1..=directory.total_bytes).contains(&directory.usable_bytes), version >= 4);
        }
        for version in range(&told, ApiKey::ElectLeaders) {
            let answer = client.ask(version, &election("log")).await;
            assert_eq!(elected(&answer), Code::ElectionNotNeeded.code());
            let answer = client.ask(version, &election("none")).await;
            assert_eq!(elected(&answer), Code::UnknownTopicOrPartition.code());
        }
        for version in range(&told, ApiKey::DescribeQuorum) {
            let group = client.ask(version, &quorum()).await.topics.remove(0).partitions.remove(0);
            assert_eq!((group.leader_id.0, group.current_voters.len()), (1, 1));
            assert!(group.high_watermark > 0);
        }
        for version in range(&told, ApiKey::AlterPartitionReassignments) {
            let answer = client.ask(version, &move_of("log")).await;
            assert_eq!(answer.responses[0].partitions[0].error_code, 0);
            for (name, brokers, expected) in [
                ("none", Some(vec![BrokerId(1)]), Code::UnknownTopicOrPartition),
                ("log", Some(vec![BrokerId(9)]), Code::InvalidReplicaAssignment),
                ("log", Some(vec![BrokerId(1); 2]), Code::InvalidReplicaAssignment),
                ("log", Some(Vec::new()), Code::InvalidReplicaAssignment),
                ("log", None, Code::NoReassignmentInProgress),
            ] {
                let mut request = move_of(name);
                request.topics[0].partitions[0].replicas = brokers;
                let answer = client.ask(version, &request).await;
                assert_eq!(answer.responses[0].partitions[0].error_code, expected.code());
            }
        }
        let all = ListPartitionReassignmentsRequest::default().with_topics(None);
        let moves = client.ask(0, &all).await;
        assert_eq!((moves.error_code, moves.topics.len()), (0, 0));
        for version in range(&told, ApiKey::UpdateFeatures) {
            let updates = vec![Default::default()];
            let request = UpdateFeaturesRequest::default().with_feature_updates(updates);
            let answer = client.ask(version, &request).await;
            assert!(answer.error_message.unwrap().contains("finish-upgrade"));
        }
        let features = client.ask(3, &ApiVersionsRequest::default()).await.finalized_features;
        assert!(features.iter().any(|feature| &*feature.name == "group.version"));
        for version in range(&told, ApiKey::DescribeClientQuotas) {
            let answer = client.ask(version, &DescribeClientQuotasRequest::default()).await;
            assert_eq!(answer.entries.unwrap()[0].values[0].value as u64, 1 << 20);
            let entry = alter_client_quotas_request::EntryData::default()
                .with_entity(vec![
                    alter_client_quotas_request::EntityData::default()
                        .with_entity_type("ip".into()),
                ])
                .with_ops(vec![Default::default()]);
            let change = AlterClientQuotasRequest::default().with_entries(vec![entry]);
            let answer = client.ask(version, &change).await;
            assert_eq!(answer.entries[0].error_code, Code::PolicyViolation.code());
        }
        let of = describe_configs_request::DescribeConfigsResource::default().with_resource_type(4);
        let of = of.with_configuration_keys(Some(vec!["default.replication.factor".into()]));
        let both = ["1", "2"].map(|node| of.clone().with_resource_name(node.into()));
        let answer =
            client.ask(4, &DescribeConfigsRequest::default().with_resources(both.into())).await;
        let factor = node.settings().cluster.replication_factor.to_string();
        assert_eq!(answer.results[0].configs[0].value.as_deref(), Some(&*factor));
        assert_eq!(answer.results[1].error_code, Code::InvalidRequest.code());
    });
}

#[test]
fn pages_of_any_size_describe_each_partition_once() {
    let cluster = Cluster::start(1);
    cluster.create_topic("a", 3, 1);
    cluster.create_topic("b", 2, 1);
    let client = &mut block_on(Client::connect(cluster.node(1).kafka_addr()));
    for limit in 1..=7 {
        let mut seen = String::new();
        let mut cursor = None;
        loop {
            let request = DescribeTopicPartitionsRequest::default().with_cursor(cursor);
            let page = block_on(client.ask(0, &request.with_response_partition_limit(limit)));
            assert!(page.topics.iter().flat_map(|of| &of.partitions).count() <= limit as usize);
            for of in &page.topics {
                let name = of.name.as_ref().unwrap();
                seen.extend(
                    of.partitions.iter().map(|p| format!("{}{} ", &***name, p.partition_index)),
                );
            }
            let Some(next) = page.next_cursor else { break };
            let from = describe_topic_partitions_request::Cursor::default();
            cursor = Some(
                from.with_topic_name(next.topic_name).with_partition_index(next.partition_index),
            );
        }
        assert_eq!(seen, "a0 a1 a2 b0 b1 log0 ", "{limit}");
    }
}

/// A fetch on a new connection: the code, the replica to read from, and whether there are records.
fn read_at(node: &TestNode, rack: &str) -> (i16, i32, bool) {
    read_in_epoch(node, rack, -1)
}

fn read_in_epoch(node: &TestNode, rack: &str, epoch: i32) -> (i16, i32, bool) {
    let mut request = fetch(0, 0).with_rack_id(rack.to_owned().into());
    request.topics[0].topic = topic("t");
    request.topics[0].partitions[0].current_leader_epoch = epoch;
    let answer =
        block_on(async { Client::connect(node.kafka_addr()).await.ask(12, &request).await });
    let part = &answer.responses[0].partitions[0];
    let has_records = part.records.as_ref().is_some_and(|records| !records.is_empty());
    (part.error_code, part.preferred_read_replica.0, has_records)
}

#[test]
fn a_follower_sends_another_racks_consumer_below_the_log_start_to_the_leader() {
    duramen_sim::simulate(|| {
        let cluster = Cluster::start(3);
        cluster.create_topic("t", 1, 3);
        let target = Target::topic("t");
        let mut client = cluster.client(1);
        until("it has a record", || {
            block_on(client.produce_once(&target, crate::access::batch("x"))).is_ok()
        });
        let name = TopicName::new("t").unwrap();
        let delete = Command::DeleteRecords { name, before: [(0, Offset(1))].into() };
        block_on(cluster.node(1).cluster().control.change(delete)).unwrap();
        until("a follower names the leader, which resets the consumer", || {
            let leader = cluster.leader_of("t", 0);
            let Some(term) = cluster.node(leader).partition("t", 0).leads() else { return false };
            let read = |node| read_in_epoch(cluster.node(node), "elsewhere", term.0 as i32);
            read(leader % 3 + 1) == (0, leader as i32, false)
                && read(leader) == (Code::OffsetOutOfRange.code(), -1, false)
        });
    });
}

#[test]
fn leaders_are_elected_and_consumers_read_in_their_rack_while_its_replica_keeps_up() {
    let cluster = Cluster::start_with(3, |settings| {
        let rack = settings.node.name.clone().unwrap();
        settings.node.labels.0.insert("rack".into(), rack);
    });
    cluster.create_topic("t", 1, 3);
    let group = cluster.group("t", 0);
    // Node 1 leads the topic `log`, so the controller leaves this leadership with either of the others.
    let mut leader = 0;
    until("an election has moved the leader", || {
        let before = cluster.leader_of("t", 0);
        leader = if before == 2 { 3 } else { 2 };
        let control = &cluster.node(before).cluster().control;
        let replica =
            control.catalogue().placement(group).unwrap().on(NodeId(leader as u32)).unwrap().id;
        let prefer = Command::PreferLeader { group: group.raw(), replica };
        block_on(control.change(prefer)).is_ok() && {
            let client = &mut block_on(Client::connect(cluster.node(before).kafka_addr()));
            elected(&block_on(client.ask(2, &election("t")))) == 0
        }
    });
    assert_eq!(cluster.leader_of("t", 0), leader);
    until("only the controller's leader describes the quorum, and knows every end", || {
        let mut answers = Vec::from([1, 2, 3].map(|node| {
            let address = cluster.node(node).kafka_addr();
            block_on(async { Client::connect(address).await.ask(2, &quorum()).await })
        }));
        answers.retain(|answer| answer.error_code != Code::NotLeaderOrFollower.code());
        let voters = answers.iter().flat_map(|answer| &answer.topics).flat_map(|of| &of.partitions);
        let voters = voters.flat_map(|group| &group.current_voters);
        answers.len() == 1 && voters.filter(|voter| voter.log_end_offset > 0).count() == 3
    });

    let mut client = cluster.client(leader);
    let target = Target::topic("t");
    until("it has a record", || {
        block_on(client.produce_once(&target, crate::access::batch("x"))).is_ok()
    });
    let at_leader = cluster.node(leader);
    let at_follower = cluster.node(1);
    until("the leader names node 1", || read_at(at_leader, "n1") == (0, 1, false));
    until("node 1 serves its rack", || read_at(at_follower, "n1") == (0, -1, true));
    let sent_back = (Code::NotLeaderOrFollower.code(), -1, false);
    assert_eq!(read_at(at_follower, ""), sent_back);
    assert_eq!(read_in_epoch(at_follower, "elsewhere", 1), sent_back, "a stale epoch");
    until("node 1 serves a consumer of another rack that knows the leader", || {
        let term = at_leader.partition("t", 0).leads();
        term.is_some_and(|term| {
            read_in_epoch(at_follower, "elsewhere", term.0 as i32) == (0, -1, true)
        })
    });
    for rack in ["", "elsewhere", &format!("n{leader}")] {
        until("the leader serves", || read_at(at_leader, rack) == (0, -1, true));
    }
    cluster.isolate(1);
    until("node 1 sends its rack back", || read_at(at_follower, "n1") == sent_back);
    until("the leader serves that rack", || read_at(at_leader, "n1") == (0, -1, true));
}
