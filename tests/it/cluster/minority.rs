// A node without a majority does not take what it does not know for "no", and lets its clients find the others.

use crate::frontends::kafka::Client;
use crate::frontends::kafka_groups as kafka;
use duramen::testing::{Cluster, PATIENCE, TestNode, block_on};
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::pb::log::v1::GetServersRequest;
use duramen_client::wire::pb::log::v1::log_client::LogClient;
use duramen_client::{ClientError, ClusterClient, ClusterOptions, Partitioning, ProducerOptions};
use duramen_model::Term;
use duramen_sim::simulate;
use kafka_protocol::error::ResponseError as KafkaCode;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    DescribeClusterRequest, FindCoordinatorRequest, ListGroupsRequest, MetadataRequest,
    ProduceRequest, TopicName,
};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Code;

fn connect(cluster: &Cluster) -> Client {
    block_on(Client::connect(cluster.node(1).kafka_addr()))
}

#[test]
fn a_bootstrapping_node_is_no_minority_and_waits_for_its_coordinator() {
    simulate(|| {
        let node = TestNode::builder().unsettled().start();
        let mut client = block_on(Client::connect(node.kafka_addr()));
        assert!(node.cluster().control.catalogue().nodes.is_empty());
        let find = FindCoordinatorRequest::default().with_key("g".into());
        assert_eq!(block_on(client.ask(3, &find)).error_code, 0);
    });
}

/// Isolates node 1 while it waits for the election of a coordinator on `topic`, and expects a prompt response.
fn isolate_during_find_coordinator(key_type: i8, topic: &str) {
    let mut cluster = Cluster::start(3);
    let find = FindCoordinatorRequest::default().with_key("g".into()).with_key_type(key_type);
    cluster.until("there is a coordinator", |cluster| {
        block_on(connect(cluster).ask(3, &find)).error_code == 0
    });
    cluster.until_healthy();
    cluster.crash(3);
    cluster.until_settled();
    let live = &cluster.node(1).cluster().live;
    for partition in 0..8 {
        live.leaders.learn(cluster.group(topic, partition), Term(1000), None);
    }
    let mut client = connect(&cluster);
    block_on(client.send(3, 0, &find));
    // Gossip and Raft need longer than this to notice a lost node.
    let mut prompt_response = || {
        let response = client.answer::<FindCoordinatorRequest>(3, 0);
        block_on(async { timeout(Duration::from_millis(120), response).await })
    };
    assert!(prompt_response().is_err(), "a node of the majority waits for the election");
    cluster.crash(2);
    assert_eq!(prompt_response().unwrap().error_code, KafkaCode::CoordinatorNotAvailable.code());
}

#[test]
fn isolation_ends_the_wait_for_a_group_coordinator() {
    simulate(|| isolate_during_find_coordinator(0, "__consumer_offsets"));
}

#[test]
fn isolation_ends_the_wait_for_a_transaction_coordinator() {
    simulate(|| isolate_during_find_coordinator(1, "__transaction_state"));
}

#[test]
fn it_names_all_nodes_ends_connections_that_wait_for_a_leader_and_lists_no_part_of_the_groups() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        let brokers = |cluster: &Cluster| {
            let none = MetadataRequest::default().with_topics(Some(Vec::new()));
            block_on(connect(cluster).ask(9, &none)).brokers.len()
        };
        cluster.until("groups have coordinators", |cluster| {
            let find = FindCoordinatorRequest::default().with_key("g".into());
            block_on(connect(cluster).ask(3, &find)).error_code == 0 && brokers(cluster) == 3
        });
        cluster.crash(3);
        let described = |cluster: &Cluster| {
            block_on(connect(cluster).ask(0, &DescribeClusterRequest::default())).brokers.len()
        };
        cluster.until("the majority leaves out a lost node", |cluster| described(cluster) == 2);
        assert_eq!(brokers(&cluster), 3, "but not yet in Metadata: librdkafka would hang");
        let log = block_on(connect(&cluster).ask(9, &kafka::metadata("log"))).topics.remove(0);
        assert!(log.partitions.iter().all(|one| one.leader_id.0 != 3 && one.isr_nodes.len() < 3));
        cluster.crash(2);
        cluster.until("a minority names all", |cluster| described(cluster) == 3);
        assert_eq!(brokers(&cluster), 3);
        let servers = block_on(async {
            let proglog =
                LogClient::connect(format!("http://{}", cluster.node(1).rpc_addr())).await;
            proglog.unwrap().get_servers(GetServersRequest {}).await.unwrap().into_inner().servers
        });
        assert_eq!(servers.len(), 3);

        let mut client = cluster.until_some("it knows no leader", |cluster| {
            let mut client = connect(cluster);
            let answer = block_on(client.ask(9, &kafka::metadata("log")));
            (answer.topics[0].partitions[0].leader_id.0 == -1).then_some(client)
        });
        assert_eq!(block_on(async { timeout(PATIENCE, client.is_closed()).await }), Ok(true));
        let listed = block_on(connect(&cluster).ask(4, &ListGroupsRequest::default()));
        assert_eq!(listed.error_code, KafkaCode::CoordinatorLoadInProgress.code());
        let listed = block_on(cluster.client(1).groups().list());
        assert_eq!(listed.unwrap_err().code(), Some(Code::Unavailable));
    });
}

#[test]
fn after_a_restart_it_does_not_say_that_a_topic_that_it_has_missed_does_not_exist() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.crash(1);
        let late =
            pb::CreateTopicRequest { name: "late".into(), partitions: 4, ..Default::default() };
        cluster.until("the others have a new topic", |cluster| {
            let created = block_on(cluster.admin(2).create_topic(late.clone()));
            created.err().is_none_or(|error| error.code() == Some(Code::AlreadyExists))
        });
        cluster.crash(2);
        cluster.crash(3);
        cluster.restart(1);
        let mut grpc = cluster.client(1);
        let known = cluster.until_some("it has read its own catalogue", |_| {
            block_on(grpc.metadata(vec!["log".into()])).ok()
        });
        assert!(known.incomplete);

        let mut named = connect(&cluster);
        let mut all = connect(&cluster);
        let (named, is_closed) = block_on(async {
            all.send(9, 1, &MetadataRequest::default().with_topics(None)).await;
            (named.ask(9, &kafka::metadata("late")).await, all.is_closed().await)
        });
        assert_eq!(
            (named.topics[0].error_code, is_closed),
            (KafkaCode::LeaderNotAvailable.code(), true)
        );
        let code = kafka::commit(&mut connect(&cluster), "g", None, ("late", 0));
        let http = cluster.node(1).http_addr().to_string();
        let (status, explained) =
            crate::harness::binary::http(&http, "GET", "/observe/explain", "");
        assert!(status == 200 && !explained.contains("bad_client"), "no mistake: {explained}");
        let again = [KafkaCode::NotCoordinator, KafkaCode::CoordinatorLoadInProgress];
        assert!(again.iter().any(|again| again.code() == code), "{code}");

        let mut admin = grpc.admin();
        let mut groups = grpc.groups();
        let (topic, access, listed) = block_on(futures_util::future::join3(
            grpc.metadata(vec!["late".into()]),
            admin.get_access(pb::GetAccessRequest {}),
            groups.list(),
        ));
        for error in [topic.unwrap_err(), access.unwrap_err(), listed.unwrap_err()] {
            assert_eq!(error.code(), Some(Code::Unavailable), "{error}");
        }
        let error = block_on(send_with_key(&cluster)).to_string();
        assert!(error.contains("how many partitions late has"), "{error}");
    });
}

/// Why a record with a key is not appended to `late`.
async fn send_with_key(cluster: &Cluster) -> ClientError {
    let addresses = [cluster.node(1).rpc_addr().to_string()];
    let client = ClusterClient::connect(&addresses, ClusterOptions::default(), None).await.unwrap();
    let options = ProducerOptions { deadline: Duration::from_millis(1), ..Default::default() };
    let mut producer = client.producer("late", options);
    producer
        .send(Partitioning::Key(b"k"), crate::access::batch("x"))
        .await
        .unwrap()
        .await
        .unwrap_err()
}

/// librdkafka would remember a missing leader, and fail `query_watermark_offsets` long after the election.
#[test]
fn a_consumer_of_librdkafka_is_given_a_replica_while_there_is_no_leader() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.until_healthy();
        let known_epoch = cluster.node(1).log().published().term().0 as i32;
        cluster.crash(2);
        cluster.crash(3);
        let describe = |software: &'static str, is_producer: bool| {
            let mut client = connect(&cluster);
            let greeting = kafka_protocol::messages::ApiVersionsRequest::default();
            block_on(client.ask(3, &greeting.with_client_software_name(software.into())));
            let request = kafka::metadata("log").with_allow_auto_topic_creation(is_producer);
            let partition = block_on(client.ask(9, &request)).topics.remove(0).partitions.remove(0);
            (partition.leader_id.0, partition.leader_epoch, partition.error_code)
        };
        let code = KafkaCode::LeaderNotAvailable.code();
        cluster.until("the survivor misses the others", |cluster| {
            (2..=3).all(|id| !cluster.node(1).cluster().is_there(duramen_model::NodeId(id)))
        });
        cluster.until("there is no leader", |_| describe("apache-kafka-java", false).0 == -1);
        let (_, epoch, error_code) = describe("apache-kafka-java", false);
        assert!(epoch >= known_epoch, "clients would forget their epoch at {epoch}");
        assert_eq!(error_code, code);
        assert_eq!(describe("librdkafka", true), (-1, epoch, code));
        assert_eq!(describe("librdkafka", false), (1, epoch, code));
        assert_eq!(describe("confluent-kafka-python", false), (1, epoch, code));
    });
}

/// Sends two records to `log` with `acks=0`, as librdkafka.
fn produce_without_acks(cluster: &Cluster, node: usize) -> Client {
    let mut client = block_on(Client::connect(cluster.node(node).kafka_addr()));
    let greeting = kafka_protocol::messages::ApiVersionsRequest::default();
    block_on(client.ask(3, &greeting.with_client_software_name("librdkafka".into())));
    let partition = PartitionProduceData::default().with_records(Some(crate::access::batch("x")));
    let topic = TopicProduceData::default()
        .with_name(TopicName("log".into()))
        .with_partition_data(vec![partition]);
    let request = ProduceRequest::default().with_acks(0).with_topic_data(vec![topic]);
    for number in 0..2 {
        block_on(client.send(9, number, &request));
    }
    client
}

#[test]
fn records_that_librdkafka_sends_without_acks_to_a_false_leader_are_stored() {
    simulate(|| {
        let cluster = Cluster::start(3);
        cluster.until_healthy();
        (1..=3).for_each(|node| cluster.isolate(node));
        cluster.until("no replica knows a leader", |cluster| {
            cluster.nodes().all(|(_, node)| node.log().describe().leader.is_none())
        });
        // One of the nodes wins the election, and the others must forward.
        let _connections = [1, 2, 3].map(|node| produce_without_acks(&cluster, node));
        cluster.heal();
        cluster.until("all records are stored", |cluster| {
            cluster.node(1).log().high_watermark().0 == 6
        });
    });
}
