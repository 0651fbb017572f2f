// A node that is up, but whose disk has stalled or whose Kafka port is out of service, leads nothing.

use crate::frontends::kafka::Client;
use crate::frontends::kafka_groups::metadata;
use crate::harness::binary::{http, run};
use duramen::log::disk::SimDisk;
use duramen::testing::{Cluster, PATIENCE, TestNode, block_on};
use duramen_api::partition::{PartitionApi, PendingAck, ProduceError, ReadError};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::pb::duramen::v1::change_access_request::Change;
use duramen_client::{Consistency, FetchOptions, Position, Target};
use duramen_commands::FailureClass;
use duramen_commands::support::admin::change_failed;
use duramen_model::{NodeId, Offset, Record, Timestamp};
use duramen_ops::settings::Settings;
use duramen_sim::simulate;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::ApiVersionsRequest;
use std::io::Read;
use std::net::TcpStream;
use std::time::{Duration, Instant};

const TOPIC: &str = "orders";
const SICK: usize = 3;
const STALL_AFTER: Duration = Duration::from_secs(1);
/// What follows from `STALL_AFTER`.
const FIRST_PROBATION: Duration = Duration::from_secs(6);

/// Three nodes. Returns the disk of node `SICK`, which leads `TOPIC`.
fn cluster_with(change: fn(&mut Settings)) -> (Cluster, SimDisk) {
    let mut cluster = Cluster::start_with(2, move |settings| {
        settings.cluster.disk_stall_after = STALL_AFTER;
        change(settings);
    });
    let disk = SimDisk::new();
    cluster.admit(cluster.builder().sim_disk(&disk).start());
    cluster.until_healthy();
    cluster.create_topic(TOPIC, 1, 3);
    cluster.until("the node leads", |cluster| transfer(cluster, SICK).is_ok());
    assert_eq!(cluster.leader_of(TOPIC, 0), SICK);
    (cluster, disk)
}

fn transfer(cluster: &Cluster, to: usize) -> Result<(), String> {
    let request =
        pb::TransferLeaderRequest { topic: TOPIC.into(), partition: 0, to: format!("n{to}") };
    let response = block_on(cluster.admin(1).transfer_leader(request));
    response.map(drop).map_err(|error| error.to_string())
}

fn propose(cluster: &Cluster, node: usize) -> PendingAck {
    let record = Record::of_value("x", Timestamp(0));
    cluster.node(node).partition(TOPIC, 0).propose_records(vec![record]).unwrap()
}

fn until_nothing_is_led_by_the_sick_node(cluster: &Cluster) {
    cluster.until("the sick node leads nothing", |cluster| {
        cluster.node(SICK).cluster().live.leaders.led_here().is_empty()
    });
}

/// Waits until the `Metadata` of a node names this leader, and these replicas as in sync.
fn until_metadata(cluster: &Cluster, node: usize, leader: usize, in_sync: &[i32]) {
    let mut client = block_on(Client::connect(cluster.node(node).kafka_addr()));
    cluster.until(&format!("n{node} names leader {leader} and {in_sync:?}"), |cluster| {
        let response = block_on(client.ask(12, &metadata(TOPIC)));
        let partition = &response.topics[0].partitions[0];
        if partition.error_code != 0 {
            // The node may close the connection after such a response.
            client = block_on(Client::connect(cluster.node(node).kafka_addr()));
        }
        let mut listed: Vec<i32> = partition.isr_nodes.iter().map(|id| id.0).collect();
        listed.sort_unstable();
        partition.leader_id.0 == leader as i32 && listed == in_sync
    });
}

#[test]
fn a_leader_whose_disk_stalls_sends_its_clients_on_and_returns_after_a_probation() {
    simulate(|| {
        let (cluster, disk) = cluster_with(|_| {});
        let following = FetchOptions {
            position: Position::End,
            chunk_bytes_max: 0,
            records_max: None,
            follow: true,
            consistency: Consistency::Committed,
        };
        let mut reader = cluster.client(SICK);
        let mut chunks = block_on(reader.fetch(&Target::topic(TOPIC), following)).unwrap();

        let hold = disk.hold_syncs();
        let outcome = block_on(propose(&cluster, SICK));
        assert!(matches!(outcome, Err(ProduceError::Unknown { .. })), "{outcome:?}");
        until_nothing_is_led_by_the_sick_node(&cluster);
        let leader = cluster.leader_of(TOPIC, 0);
        block_on(propose(&cluster, leader)).unwrap();
        for node in [1, SICK] {
            until_metadata(&cluster, node, leader, &[1, 2]);
        }
        let ended = block_on(async {
            loop {
                if let Err(error) = chunks.next().await {
                    return error.to_string();
                }
            }
        });
        assert!(ended.contains("read from another node"), "{ended}");
        let refusal = transfer(&cluster, SICK).unwrap_err();
        assert!(refusal.contains("its disk has stalled"), "{refusal}");

        // The stalled node cannot learn of a new topic, so it neither creates nor denies one.
        let request =
            pb::CreateTopicRequest { name: "new".into(), partitions: 1, ..Default::default() };
        let refusal = block_on(cluster.admin(SICK).create_topic(request.clone())).unwrap_err();
        assert!(refusal.to_string().contains("nothing was changed"), "{refusal}");
        block_on(cluster.admin(1).create_topic(request)).unwrap();
        let mut client = block_on(Client::connect(cluster.node(SICK).kafka_addr()));
        let response = block_on(client.ask(12, &metadata("new")));
        assert_eq!(response.topics[0].error_code, Code::LeaderNotAvailable.code());

        hold.release();
        let returned = Instant::now();
        until_metadata(&cluster, 1, leader, &[1, 2, 3]);
        cluster.until("it leads again", |cluster| cluster.leader_of(TOPIC, 0) == SICK);
        assert!(returned.elapsed() >= FIRST_PROBATION - Duration::from_millis(250));
    });
}

#[test]
fn a_leader_whose_disk_stalls_keeps_leading_if_no_majority_exists_without_it() {
    simulate(|| {
        let (mut cluster, disk) = cluster_with(|_| {});
        let term = cluster.node(SICK).partition(TOPIC, 0).leads();
        cluster.crash(2);
        let hold = disk.hold_syncs();
        let pending = propose(&cluster, SICK);
        cluster.until("the stall is known", |cluster| {
            cluster.node(1).cluster().live.conditions.of(NodeId(3)).is_disk_stalled
        });
        // Simulated time, in which a hand-over would have happened.
        std::thread::sleep(5 * STALL_AFTER);
        hold.release();
        block_on(pending).unwrap();
        assert_eq!(cluster.node(SICK).partition(TOPIC, 0).leads(), term);
    });
}

#[test]
fn a_node_leads_nothing_while_its_kafka_port_is_out_of_service() {
    simulate(|| {
        let (cluster, _) = cluster_with(|_| {});
        cluster.until("the group is idle", |cluster| {
            cluster.node(SICK).partition(TOPIC, 0).published().is_quiet()
        });
        let sick = cluster.node(SICK);
        let port = sick.path("frontends/kafka");
        block_on(sick.tree().quarantine(&port, "a test")).unwrap();
        until_nothing_is_led_by_the_sick_node(&cluster);
        until_metadata(&cluster, 1, cluster.leader_of(TOPIC, 0), &[1, 2]);
        block_on(sick.tree().release(&port)).unwrap();
        until_metadata(&cluster, 1, SICK, &[1, 2, 3]);
    });
}

#[test]
fn a_node_that_cannot_see_its_new_topic_reports_that_it_was_created() {
    simulate(|| {
        let (cluster, _) = cluster_with(|_| {});
        let sick = cluster.node(SICK);
        block_on(sick.tree().quarantine(&sick.path("controller/group"), "a test")).unwrap();
        let request =
            pb::CreateTopicRequest { name: "new".into(), partitions: 1, ..Default::default() };
        let error = block_on(cluster.admin(SICK).create_topic(request)).unwrap_err();
        assert!(error.to_string().contains("topic new was created"), "{error}");
        assert!(cluster.node(1).cluster().control.catalogue().topics.contains_key("new"));
    });
}

#[test]
fn a_node_that_cannot_apply_a_change_does_not_respond_with_the_old_state() {
    simulate(|| {
        let (cluster, _) = cluster_with(|_| {});
        let mut queue = cluster.client(SICK).queue();
        let request = pb::CreateNamespaceRequest { name: "jobs".into(), shards: 1 };
        block_on(queue.create_namespace(request)).unwrap();
        let sick = cluster.node(SICK);
        block_on(sick.tree().quarantine(&sick.path("controller/group"), "a test")).unwrap();

        let request =
            pb::AlterTopicRequest { name: TOPIC.into(), partitions: 2, ..Default::default() };
        let error = block_on(cluster.admin(SICK).alter_topic(request)).unwrap_err();
        assert!(error.to_string().contains("topic orders was altered"), "{error}");
        let failure = change_failed(error);
        assert_eq!(failure.class, FailureClass::Temporary);
        assert!(failure.error.starts_with("the change was made"), "{failure:?}");
        assert!(failure.advice.unwrap().starts_with("do not repeat it"));

        let rule = "p, shop, orders, produce";
        let request =
            pb::ChangeAccessRequest { change: Some(Change::Add(rule.into())), force: true };
        let error = block_on(cluster.admin(SICK).change_access(request)).unwrap_err();
        assert!(error.to_string().contains("access control was changed"), "{error}");

        let request = pb::SetQuotaRequest {
            user: "shop".into(),
            write_bytes_per_second: Some(1 << 20),
            ..Default::default()
        };
        let error = block_on(cluster.admin(SICK).set_quota(request)).unwrap_err();
        assert!(error.to_string().contains("the quota was set"), "{error}");

        let request = pb::ResizeNamespaceRequest { name: "jobs".into(), shards: 2 };
        let error = block_on(queue.resize_namespace(request)).unwrap_err();
        assert!(error.to_string().contains("the namespace was resized"), "{error}");
        assert_eq!(error.code(), Some(tonic::Code::Unavailable), "another node has the result");

        let catalogue = cluster.node(1).cluster().control.catalogue();
        assert_eq!(catalogue.topics["jobs"].shards().active, 2);
        assert_eq!(catalogue.topics[TOPIC].partitions.len(), 2);
        assert!(catalogue.access.policy.to_string().contains(rule));
    });
}

#[test]
fn commands_at_a_lagging_node_report_that_their_change_was_made() {
    let cluster = Cluster::start(3);
    cluster.until_healthy();
    let leader = cluster.until_some("the controller has a leader", |cluster| {
        cluster.node(1).cluster().control.leader()
    });
    let lagging = cluster.node(if leader == NodeId(3) { 2 } else { 3 });
    block_on(lagging.tree().quarantine(&lagging.path("controller/group"), "a test")).unwrap();
    let address = lagging.rpc_addr().to_string();
    let expect = |line: &str, text: &str| {
        let arguments: Vec<&str> = line.split(' ').chain(["--addr", address.as_str()]).collect();
        let errors = String::from_utf8(run(&arguments, b"").stderr).unwrap();
        assert!(errors.contains("the change was made") && errors.contains(text), "{errors}");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| expect("queue namespace create jobs", "the namespace was created"));
        expect("topic create new --replication-factor 2", "warning: ");
    });
}

#[test]
fn a_quarantined_replica_is_not_in_sync() {
    simulate(|| {
        let (cluster, _) = cluster_with(|_| {});
        let follower = cluster.node(2);
        let replica = follower.path(&format!("partitions/{TOPIC}/0"));
        block_on(follower.tree().quarantine(&replica, "a test")).unwrap();
        until_metadata(&cluster, 1, SICK, &[1, 3]);
        block_on(follower.tree().release(&replica)).unwrap();
        until_metadata(&cluster, 1, SICK, &[1, 2, 3]);
    });
}

#[test]
fn a_slow_disk_hands_over_by_its_alert_although_the_node_cannot_apply_the_catalogue() {
    const ROUND: Duration = Duration::from_millis(100);
    simulate(|| {
        let (cluster, disk) = cluster_with(|settings| {
            settings.cluster.disk_stall_after = Duration::from_secs(3600);
            settings.alerts.hand_over_leadership = true;
            settings.alerts.interval = ROUND;
        });
        // The node learns how fast its disk is.
        for _ in 0..20 {
            block_on(propose(&cluster, SICK)).unwrap();
            std::thread::sleep(ROUND);
        }
        let _hold = disk.hold_syncs();
        let _pending = propose(&cluster, SICK);
        until_nothing_is_led_by_the_sick_node(&cluster);
        block_on(propose(&cluster, cluster.leader_of(TOPIC, 0))).unwrap();
    });
}

#[test]
fn a_leader_whose_reads_hang_hands_over_to_a_replica_that_can_read() {
    simulate(|| {
        let (cluster, disk) = cluster_with(|_| {});
        block_on(propose(&cluster, SICK)).unwrap();
        disk.set_cold(true);
        let hold = disk.hold_reads();
        let partition = cluster.node(SICK).partition(TOPIC, 0);
        let hanging =
            std::thread::spawn(move || block_on(partition.read_records(Offset(0), 1, 1024)));
        until_nothing_is_led_by_the_sick_node(&cluster);
        cluster.until("the stall is known", |cluster| {
            cluster.node(1).cluster().live.conditions.of(NodeId(3)).is_disk_stalled
        });
        let leader = cluster.node(cluster.leader_of(TOPIC, 0)).partition(TOPIC, 0);
        cluster.until("the new leader serves the record", |_| {
            block_on(leader.read_records(Offset(0), 1, 1024))
                .is_ok_and(|records| records.len() == 1)
        });
        cluster.until("the hanging read is abandoned", |_| hanging.is_finished());
        let outcome = hanging.join().unwrap();
        assert!(matches!(outcome, Err(ReadError::Unavailable { .. })), "{outcome:?}");
        hold.release();
        cluster.until("it leads again", |cluster| cluster.leader_of(TOPIC, 0) == SICK);
    });
}

#[test]
fn the_verbose_readiness_probe_lists_a_stalled_disk() {
    simulate(|| {
        let (cluster, disk) = cluster_with(|_| {});
        let address = cluster.node(SICK).http_addr().to_string();
        let probe = || http(&address, "GET", "/readyz?verbose", "");
        let hold = disk.hold_syncs();
        let _pending = propose(&cluster, SICK);
        cluster.until("the stall is listed", |_| probe().1.contains("disk_stalled"));
        assert_eq!(probe().0, 200);
        hold.release();
        cluster.until("the stall is over", |_| !probe().1.contains("disk_stalled"));
    });
}

#[test]
fn a_quarantined_port_resets_new_connections_until_it_is_released() {
    let node = TestNode::start();
    for (name, address) in [("kafka", node.kafka_addr()), ("http", node.http_addr())] {
        let port = node.path(&format!("frontends/{name}"));
        node.until("the front end has started", |node| node.generation(port.as_str()) > 0);
        block_on(node.tree().quarantine(&port, "a test")).unwrap();
        // Until it has drained, the front end may still accept a connection itself.
        node.until("the front end has exited", |node| node.last_exit(port.as_str()).is_some());
        let read = TcpStream::connect(address).and_then(|mut client| {
            client.set_read_timeout(Some(PATIENCE))?;
            client.read(&mut [0])
        });
        let read = read.map_err(|error| error.kind());
        assert_eq!(read, Err(std::io::ErrorKind::ConnectionReset), "{name}");
        block_on(node.tree().release(&port)).unwrap();
    }
    assert_eq!(http(&node.http_addr().to_string(), "GET", "/livez", "").0, 200);
}

#[test]
fn a_lagging_follower_is_not_in_sync_at_any_node() {
    simulate(|| {
        let (cluster, _disk) = cluster_with(|_| {});
        cluster.cut(SICK, 2);
        block_on(propose(&cluster, SICK)).unwrap();
        until_metadata(&cluster, 1, SICK, &[1, 3]);
        until_metadata(&cluster, SICK, SICK, &[1, 3]);
        cluster.heal();
        until_metadata(&cluster, 1, SICK, &[1, 2, 3]);
    });
}

#[test]
fn a_node_that_cannot_follow_the_catalogue_hands_over_and_denies_no_topic() {
    simulate(|| {
        let (cluster, _disk) = cluster_with(|_| {});
        let node = cluster.node(SICK);
        block_on(node.tree().quarantine(&node.path("controller/catalogue"), "a test")).unwrap();
        let request = pb::CreateTopicRequest {
            name: "newer".into(),
            partitions: 1,
            replication_factor: 3,
            ..Default::default()
        };
        block_on(cluster.admin(1).create_topic(request)).unwrap();
        let mut client = block_on(Client::connect(node.kafka_addr()));
        let response =
            block_on(client.ask(12, &metadata("newer").with_allow_auto_topic_creation(false)));
        assert_eq!(response.topics[0].error_code, Code::LeaderNotAvailable.code());
        until_nothing_is_led_by_the_sick_node(&cluster);
    });
}

#[test]
fn every_node_shows_librdkafka_that_a_partition_is_offline() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.until_healthy();
        cluster.create_topic(TOPIC, 1, 2);
        cluster.until_settled();
        let leader = cluster.leader_of(TOPIC, 0);
        let follows = |node: &usize| {
            *node != leader && cluster.node(*node).partitions().get(TOPIC, 0).is_some()
        };
        let follower = (1..=3).find(follows).unwrap();
        cluster.crash(follower);
        let hello = ApiVersionsRequest::default()
            .with_client_software_name("librdkafka".into())
            .with_client_software_version("2.0".into());
        for (number, node) in cluster.nodes() {
            let mut client = block_on(Client::connect(node.kafka_addr()));
            block_on(client.ask(3, &hello));
            cluster.until(&format!("n{number} names no leader"), |_| {
                let request = metadata(TOPIC).with_allow_auto_topic_creation(false);
                block_on(client.ask(12, &request)).topics[0].partitions[0].leader_id.0 == -1
            });
        }
    });
}
