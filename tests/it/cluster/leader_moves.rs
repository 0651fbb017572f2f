// Leaders begin where they should and move without clients waiting, and replication takes few messages.

use super::other_than;
use crate::frontends::kafka::{Client, fetch};
use crate::frontends::kafka_groups::{metadata, topic};
use crate::frontends::kafka_transactions::Producer;
use crate::harness::binary::http;
use duramen::log::batch::BatchBuilder;
use duramen::testing::{Cluster, block_on};
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Record, Timestamp};
use duramen_observe::MessageFault;
use duramen_observe::metrics::Snapshot;
use duramen_sim::simulate;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{FetchRequest, ProduceRequest, ProduceResponse};
use std::time::{Duration, Instant};

const TOPIC: &str = "moving";

fn cluster(partitions: u32) -> Cluster {
    let cluster = Cluster::start(3);
    cluster.create_topic(TOPIC, partitions, 3);
    cluster
}

fn connect(cluster: &Cluster, number: usize) -> Client {
    block_on(Client::connect(cluster.node(number).kafka_addr()))
}

fn record() -> Record {
    Record::of_value("x", Timestamp(0))
}

fn produce() -> ProduceRequest {
    let mut batch = BatchBuilder::new();
    batch.push(&record()).unwrap();
    let part = PartitionProduceData::default();
    let part = part.with_records(Some(batch.finish().unwrap().into_bytes()));
    let of = TopicProduceData::default().with_name(topic(TOPIC)).with_partition_data(vec![part]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(20_000).with_topic_data(vec![of])
}

/// The port and the epoch of the leader that an answer names; `None` if the records are stored.
fn redirected(answer: &ProduceResponse) -> Option<(i32, i32)> {
    let partition = &answer.responses[0].partition_responses[0];
    assert_eq!(Code::try_from_code(partition.error_code)?, Code::NotLeaderOrFollower);
    let [node] = &answer.node_endpoints[..] else { panic!("no address in {answer:?}") };
    assert_eq!(node.node_id, partition.current_leader.leader_id);
    Some((node.port, partition.current_leader.leader_epoch))
}

/// The same of the present leader.
fn leader(cluster: &Cluster) -> (i32, i32) {
    let node = cluster.node(cluster.leader_of(TOPIC, 0));
    (node.kafka_addr().port().into(), node.partition(TOPIC, 0).leads().unwrap().0 as i32)
}

#[test]
fn a_node_that_stops_sends_its_producers_and_consumers_to_the_next_leader() {
    simulate(|| {
        let mut cluster = cluster(1);
        let old = cluster.leader_of(TOPIC, 0);
        let mut producer = connect(&cluster, old);
        let mut consumer = connect(&cluster, old);
        let mut waiting = fetch(0, 20_000);
        waiting.topics[0].topic = Default::default();
        waiting.topics[0].topic_id =
            block_on(consumer.ask(12, &metadata(TOPIC))).topics[0].topic_id;
        block_on(consumer.send(16, 1, &waiting));
        let node = cluster.take(old);
        let stopping = std::thread::spawn(move || drop(node.stop()));
        let fetched = block_on(consumer.answer::<FetchRequest>(16, 1));
        let partition = &fetched.responses[0].partitions[0];
        let next = leader(&cluster);
        assert_eq!(partition.error_code, Code::NotLeaderOrFollower.code());
        assert_eq!((fetched.node_endpoints[0].port, partition.current_leader.leader_epoch), next);
        assert_eq!(redirected(&block_on(producer.ask(12, &produce()))), Some(next));
        let older = block_on(producer.ask(9, &produce())).responses.remove(0);
        assert_eq!(older.partition_responses[0].error_code, Code::NotLeaderOrFollower.code());
        stopping.join().unwrap();
    });
}

#[test]
fn a_hand_over_leaves_no_outcome_unknown_although_the_leaders_disk_is_the_slowest() {
    simulate(|| {
        let mut cluster = cluster(1);
        let old = cluster.leader_of(TOPIC, 0);
        let slow = MessageFault::Delay(Duration::from_millis(40));
        let flush = cluster.node(old).recorder(&format!("partitions/{TOPIC}/0/log/flush"));
        flush.plan(Some("Write"), slow, u32::MAX);
        let mut producer = connect(&cluster, old);
        let mut ask = move || redirected(&block_on(producer.ask(12, &produce())));
        let producing =
            std::thread::spawn(move || std::iter::repeat_with(&mut ask).flatten().next());
        cluster.until("it produces", |it| it.node(old).partition(TOPIC, 0).high_watermark().0 > 2);
        cluster.stop_node(old);
        assert_eq!(producing.join().unwrap(), Some(leader(&cluster)));
    });
}

#[test]
fn a_transactions_first_batch_follows_its_coordinator() {
    simulate(|| {
        let mut cluster = cluster(1);
        let stays = cluster.leader_of(TOPIC, 0);
        let address = cluster.node(stays).kafka_addr();
        let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
        let producers =
            names.map(|name| (Producer::start(address, name, 60_000), connect(&cluster, stays)));
        cluster.until_healthy();
        let node = cluster.take(other_than(&cluster, stays));
        let stopping = std::thread::spawn(move || drop(node.stop()));
        let sending = producers.map(|(producer, mut client)| {
            std::thread::spawn(move || producer.send(&mut client, TOPIC, 0, "x"))
        });
        sending.into_iter().for_each(|sent| assert_eq!(sent.join().unwrap(), Ok(())));
        stopping.join().unwrap();
    });
}

#[test]
fn new_partitions_wait_for_their_preferred_leader_if_it_starts_late() {
    simulate(|| {
        let cluster = Cluster::start(3);
        let controller = cluster.leader_now(duramen_model::GroupId::CONTROLLER).unwrap();
        cluster.isolate(other_than(&cluster, controller));
        let name = TOPIC.into();
        let partitions = 6;
        let replication_factor = 3;
        let asked = pb::CreateTopicRequest { name, partitions, replication_factor, settings: None };
        let mut admin = cluster.admin(controller);
        let creating = std::thread::spawn(move || block_on(admin.create_topic(asked)).unwrap());
        // Simulated time: longer than any election timeout.
        std::thread::sleep(Duration::from_millis(1_500));
        cluster.heal();
        creating.join().unwrap();
        for partition in 0..partitions {
            let node = cluster.node(cluster.leader_of(TOPIC, partition));
            let catalogue = node.cluster().control.catalogue();
            let preferred = catalogue.topics[TOPIC].partitions[partition as usize].replicas[0].id;
            assert_eq!(Some(preferred.node()), node.cluster().control.node(), "{partition}");
            assert_eq!(node.partition(TOPIC, partition).leads().unwrap().0, 1, "{partition}");
        }
    });
}

pub(super) fn peer_messages(cluster: &Cluster) -> f64 {
    let mut snapshot = Snapshot::default();
    let count = |line: &str| {
        line.strip_prefix("duramen_peer_messages_total")?.rsplit(' ').next()?.parse::<f64>().ok()
    };
    let each = cluster.nodes().map(|(_, node)| {
        node.peers().read(&mut snapshot);
        std::mem::take(&mut snapshot).text().lines().filter_map(count).sum::<f64>()
    });
    each.sum()
}

#[test]
fn followers_learn_of_commits_at_once_by_lists_that_are_not_answered() {
    const PARTITIONS: u32 = 12;
    const ROUNDS: u64 = 50;
    simulate(|| {
        let cluster = cluster(PARTITIONS);
        let led = |number| cluster.node(cluster.leader_of(TOPIC, number)).partition(TOPIC, number);
        let leaders: Vec<_> = (0..PARTITIONS).map(led).collect();
        let replicas = |number| cluster.nodes().map(move |(_, node)| node.partition(TOPIC, number));
        let replicas: Vec<_> = (0..PARTITIONS).flat_map(replicas).collect();
        let before = peer_messages(&cluster);
        let mut waited = Duration::ZERO;
        for round in 1..=ROUNDS {
            let pending = leaders.iter().map(|it| it.propose_records(vec![record()]).unwrap());
            pending.collect::<Vec<_>>().into_iter().for_each(|it| _ = block_on(it).unwrap());
            let acknowledged = Instant::now();
            for replica in &replicas {
                block_on(replica.watch().wait_for(|end| end.0 == round)).unwrap();
            }
            waited += acknowledged.elapsed();
        }
        let each = (peer_messages(&cluster) - before) / (ROUNDS as f64 * f64::from(PARTITIONS));
        assert!((4.0..6.0).contains(&each), "{each} messages for each record");
        let waited = waited / ROUNDS as u32;
        assert!(waited < Duration::from_millis(20), "{waited:?}, as for the next heartbeat");
    });
}

#[test]
fn unread_followers_learn_of_commits_from_later_entries_and_their_first_read_is_current() {
    const PARTITIONS: u32 = 12;
    const ROUNDS: u64 = 50;
    simulate(|| {
        let cluster = cluster(PARTITIONS);
        let replica = |node, number| cluster.node(node).partition(TOPIC, number);
        let leaders: Vec<_> =
            (0..PARTITIONS).map(|it| replica(cluster.leader_of(TOPIC, it), it)).collect();
        let before = peer_messages(&cluster);
        for _ in 0..ROUNDS {
            std::thread::sleep(Duration::from_millis(10));
            let pending = leaders.iter().map(|it| it.propose_records(vec![record()]).unwrap());
            pending.collect::<Vec<_>>().into_iter().for_each(|it| _ = block_on(it).unwrap());
        }
        let each = (peer_messages(&cluster) - before) / (ROUNDS as f64 * f64::from(PARTITIONS));
        assert!((3.9..4.4).contains(&each), "{each} messages for each record");

        std::thread::sleep(Duration::from_millis(10));
        let follower = |number| cluster.leader_of(TOPIC, number) % 3 + 1;
        let is_behind =
            |number: &u32| replica(follower(*number), *number).high_watermark().0 < ROUNDS;
        let behind: Vec<u32> = (0..PARTITIONS).filter(is_behind).collect();
        assert!(behind.len() > 2, "{behind:?}: the notices were not deferred");
        let request =
            pb::FetchRequest { topic: TOPIC.into(), partition: behind[0], ..Default::default() };
        let address = format!("http://{}", cluster.node(follower(behind[0])).rpc_addr());
        let mut client = block_on(pb::log_client::LogClient::connect(address)).unwrap();
        let fetched = block_on(client.fetch_once(request));
        assert_eq!(fetched.unwrap().into_inner().records.len() as u64, ROUNDS);
        let path = format!("/v1/topics/{TOPIC}/records?partition={}", behind[1]);
        let address = cluster.node(follower(behind[1])).http_addr().to_string();
        let (_, page) = http(&address, "GET", &path, "");
        let page: serde_json::Value = serde_json::from_str(&page).unwrap();
        assert_eq!(page["records"].as_array().unwrap().len() as u64, ROUNDS);
        std::thread::sleep(Duration::from_millis(300));
        assert_eq!((0..PARTITIONS).find(is_behind), None);
    });
}

#[test]
fn the_checkpoints_of_a_round_are_spread_over_it() {
    simulate(|| {
        let node = duramen::testing::Cluster::start(1);
        node.create_topic(TOPIC, 8, 1);
        let reminded = |number| {
            let ring = node.node(1).recorder(&format!("partitions/{TOPIC}/{number}/log")).ring();
            ring.iter().find(|entry| entry.message == "Tend").map(|entry| entry.sent_ns)
        };
        let mut times: Vec<u64> =
            node.until_some("all are reminded", |_| (0..8).map(reminded).collect());
        times.sort_unstable();
        assert!(times.is_sorted_by(|one, next| next - one > 100_000_000), "{times:?}");
    });
}

#[test]
fn a_transfer_that_times_out_restores_the_preferred_leader() {
    simulate(|| {
        let cluster = cluster(1);
        let old = cluster.leader_of(TOPIC, 0);
        let target = other_than(&cluster, old);
        // The target cannot catch up while its raft actor gets no messages.
        let raft = cluster.node(target).recorder(&format!("partitions/{TOPIC}/0/raft"));
        raft.plan(None, MessageFault::Drop, u32::MAX);
        let to = format!("n{target}");
        let request = pb::TransferLeaderRequest { topic: TOPIC.into(), partition: 0, to };
        let error = block_on(cluster.admin(old).transfer_leader(request)).unwrap_err();
        assert!(error.to_string().contains("The transfer was cancelled"), "{error}");
        let catalogue = cluster.node(old).cluster().control.catalogue();
        let preferred = catalogue.placement(cluster.group(TOPIC, 0)).unwrap().replicas[0].id;
        assert_eq!(preferred.node().0 as usize, old);
    });
}
