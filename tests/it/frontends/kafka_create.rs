//! `CreateTopics` and `CreatePartitions`: defaults, named replicas, many topics and the timeout.

use super::kafka::Client;
use super::kafka_groups::{join, metadata, topic};
use duramen::testing::{Cluster, TestNode, block_on, until};
use duramen_sim::simulate;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{BrokerId, CreatePartitionsRequest, CreateTopicsRequest};
use std::time::{Duration, Instant};

fn counted(name: &str, partitions: i32, replicas: i16) -> CreatableTopic {
    let new = CreatableTopic::default().with_name(topic(name));
    new.with_num_partitions(partitions).with_replication_factor(replicas)
}

fn brokers(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

fn named(name: &str, partitions: &[(i32, &[i32])]) -> CreatableTopic {
    let lists = partitions.iter().map(|(number, ids)| {
        let list = CreatableReplicaAssignment::default().with_partition_index(*number);
        list.with_broker_ids(brokers(ids))
    });
    counted(name, -1, -1).with_assignments(lists.collect())
}

fn create(client: &mut Client, new: CreatableTopic) -> CreatableTopicResult {
    let request = CreateTopicsRequest::default().with_topics(vec![new]);
    block_on(client.ask(7, &request)).topics.remove(0)
}

fn enlarge(client: &mut Client, count: i32, lists: &[&[i32]]) -> i16 {
    let lists = lists.iter();
    let lists =
        lists.map(|ids| CreatePartitionsAssignment::default().with_broker_ids(brokers(ids)));
    let more = CreatePartitionsTopic::default().with_name(topic("named")).with_count(count);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![more.with_assignments(Some(lists.collect()))]);
    block_on(client.ask(3, &request.with_timeout_ms(60_000))).results[0].error_code
}

fn replicas(client: &mut Client, name: &str) -> Vec<Vec<BrokerId>> {
    let found = block_on(client.ask(9, &metadata(name))).topics.remove(0);
    found.partitions.into_iter().map(|partition| partition.replica_nodes).collect()
}

#[test]
fn replicas_are_placed_as_named_and_nonsense_gets_kafkas_errors() {
    let cluster = Cluster::start(3);
    let client = &mut block_on(Client::connect(cluster.node(2).kafka_addr()));
    // Node 1 leads the first topic. With these lists the nodes stay even, so balancing changes none.
    let created = create(client, named("named", &[(1, &[2, 3]), (0, &[3, 1])]));
    assert_eq!((created.error_code, created.num_partitions, created.replication_factor), (0, 2, 2));
    assert_eq!(enlarge(client, 3, &[&[2, 1]]), 0);
    assert_eq!(replicas(client, "named"), [brokers(&[3, 1]), brokers(&[2, 3]), brokers(&[2, 1])]);

    let wrong = Code::InvalidReplicaAssignment;
    for (new, code) in [
        (named("wrong", &[(0, &[99])]), wrong),
        (named("wrong", &[(0, &[-1])]), wrong),
        (named("wrong", &[(0, &[])]), wrong),
        (named("wrong", &[(0, &[1, 1])]), wrong),
        (named("wrong", &[(0, &[1]), (5, &[1])]), wrong),
        (named("wrong", &[(0, &[1]), (0, &[2])]), wrong),
        (named("wrong", &[(0, &[1]), (1, &[1, 2])]), wrong),
        (named("wrong", &[(0, &[1])]).with_num_partitions(4), Code::InvalidRequest),
        (counted("wrong", -5, 1), Code::InvalidPartitions),
        (counted("wrong", 1, -5), Code::InvalidReplicationFactor),
    ] {
        assert_eq!(create(client, new.clone()).error_code, code.code(), "{new:?}");
    }
    let impossible: [(i32, &[&[i32]]); 3] = [(4, &[&[1, 99]]), (4, &[&[1]]), (5, &[&[1, 2]])];
    for (count, lists) in impossible {
        assert_eq!(enlarge(client, count, lists), wrong.code(), "{lists:?}");
    }
    assert_eq!((replicas(client, "wrong").len(), replicas(client, "named").len()), (0, 3));
}

#[test]
fn the_default_number_of_partitions_and_the_first_wait_of_a_group_are_settings() {
    simulate(|| {
        let delay = Duration::from_millis(1500);
        let node = TestNode::builder().settings(move |settings| {
            settings.kafka.num_partitions = 3;
            settings.kafka.group_initial_rebalance_delay = delay;
        });
        let node = node.start();
        let client = &mut block_on(Client::connect(node.kafka_addr()));
        let trial = CreateTopicsRequest::default().with_topics(vec![counted("asked", -1, -1)]);
        let tried = block_on(client.ask(7, &trial.with_validate_only(true))).topics.remove(0);
        let created = create(client, counted("asked", -1, -1));
        assert_eq!((created.num_partitions, created.replication_factor), (3, 1));
        assert!(created.configs.iter().flatten().any(|config| &*config.name == "retention.ms"));
        assert_eq!(tried.with_topic_id(created.topic_id), created);
        block_on(client.ask(9, &metadata("used").with_allow_auto_topic_creation(true)));
        assert_eq!((replicas(client, "asked").len(), replicas(client, "used").len()), (3, 3));

        let mut began = Instant::now();
        until("the member has joined", || {
            began = Instant::now();
            block_on(client.ask(3, &join("readers", "used"))).error_code == 0
        });
        assert!(began.elapsed() >= delay, "{:?}", began.elapsed());
    });
}

/// Without a majority each change waits 10 s for a leader, and then gets `NOT_CONTROLLER`.
#[test]
fn the_timeout_holds_for_all_topics_of_a_request_together() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        let client = &mut block_on(Client::connect(cluster.node(1).kafka_addr()));
        let many = |prefix: &str| (0..40).map(|n| counted(&format!("{prefix}{n}"), 1, 1)).collect();
        let request = CreateTopicsRequest::default().with_topics(many("early"));
        let answer = block_on(client.ask(7, &request));
        let codes: Vec<_> = answer.topics.iter().map(|topic| topic.error_code).collect();
        assert_eq!(codes, [0; 40]);
        cluster.stop_node(2);
        cluster.stop_node(3);
        let request = CreateTopicsRequest::default().with_topics(many("late")).with_timeout_ms(500);
        let began = Instant::now();
        let answer = block_on(client.ask(7, &request));
        assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
        for topic in answer.topics {
            assert_eq!(topic.error_code, Code::RequestTimedOut.code(), "{topic:?}");
        }
    });
}

#[test]
fn metadata_waits_for_the_first_leaders_of_a_topic_that_another_client_creates() {
    // The longest wait, after which a slow machine may answer without leaders.
    const WAIT_MAX: Duration = Duration::from_secs(2);
    let node = TestNode::start();
    let mut client = block_on(Client::connect(node.kafka_addr()));
    let request = metadata("new").with_allow_auto_topic_creation(false);
    let address = node.rpc_addr().to_string();
    let began = Instant::now();
    std::thread::scope(|scope| {
        let create = ["topic", "create", "new", "--partitions", "32", "--addr", &address];
        scope.spawn(move || assert!(crate::harness::binary::run(&create, b"").status.success()));
        until("all partitions have leaders", || {
            let topic = block_on(client.ask(9, &request)).topics.remove(0);
            let has_leaders = topic.partitions.iter().all(|partition| partition.error_code == 0);
            assert!(has_leaders || began.elapsed() >= WAIT_MAX, "{topic:?}");
            has_leaders && topic.error_code == 0
        });
    });
}

#[test]
fn a_trial_refuses_partitions_that_do_not_fit_into_the_memory() {
    simulate(|| {
        let budget = duramen_ops::settings::ByteSize(16 << 20);
        let node = TestNode::builder().settings(move |it| it.node.memory_bytes = Some(budget));
        let node = node.start();
        node.until("it has reported its memory", |node| {
            node.cluster().live.conditions.own_status().services_memory.is_some()
        });
        let client = &mut block_on(Client::connect(node.kafka_addr()));
        let topics = vec![counted("narrow", 3, 1), counted("wide", 300, 1)];
        let trial = CreateTopicsRequest::default().with_topics(topics).with_validate_only(true);
        let tried = block_on(client.ask(7, &trial)).topics;
        let codes: Vec<_> = tried.iter().map(|topic| topic.error_code).collect();
        assert_eq!(codes, [0, Code::PolicyViolation.code()]);
    });
}
