//! A full disk can be freed, whoever has filled it, and the node then accepts records again. `.ci/check full-disk` shows the
//! same with 1,000 partitions on a real file system.

use crate::harness::binary::run;
use crate::holes::done;
use duramen::log::disk::{Disk, SimDisk};
use duramen::testing::{Cluster, TestNode, block_on};
use duramen_api::partition::{PartitionApi, ProduceError};
use duramen_metadata::cluster::{Command, TopicSettings};
use duramen_model::{NodeId, Record, Timestamp, TopicName};
use duramen_ops::settings::{ByteSize, Settings};
use duramen_sim::simulate;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const MIB: u64 = 1 << 20;
const RESERVE: u64 = MIB;
const CAPACITY: u64 = 10 * MIB;
const PARTITIONS: u32 = 12;
const LOWER_RETENTION: &str =
    "topic alter events --yes --set retention_bytes=1KiB --set segment_age_max=1s";

fn small_disk() -> SimDisk {
    let disk = SimDisk::new();
    disk.set_capacity(CAPACITY);
    disk
}

fn small_reserve(settings: &mut Settings) {
    settings.log.reserve_free_bytes = ByteSize(RESERVE);
    settings.node.ballast_bytes = ByteSize(MIB);
}

fn start_on(disk: &SimDisk) -> TestNode {
    let node = TestNode::builder().settings(small_reserve).sim_disk(disk).start();
    let ballast = node.data_dir().join("BALLAST");
    node.until("the ballast file is there", |_| {
        disk.open(&ballast).and_then(|file| file.len()).is_ok_and(|bytes| bytes == MIB)
    });
    node
}

/// Sends lines of 10 kB to all partitions of `events` in turn. Returns whether all were stored.
fn produce(node: &TestNode, count: usize, deadline: &str) -> bool {
    let lines = format!("{}\n", "x".repeat(10_000)).repeat(count);
    let address = node.rpc_addr().to_string();
    let line =
        format!("produce events --partition any --batch 5 --deadline {deadline} --addr {address}");
    run(&line.split(' ').collect::<Vec<_>>(), lines.as_bytes()).status.success()
}

fn is_freed(node: &TestNode) -> bool {
    node.sim_disk().used_bytes() < 3 * MIB
}

fn until_it_stores(node: &TestNode, topic: &str) {
    let address = node.rpc_addr().to_string();
    node.until("a record is stored", |_| {
        run(&["produce", topic, "again", "--addr", &address], b"").status.success()
    });
}

/// Leaves no free block, as another program would, and kills and starts the node.
fn restart_without_a_free_block(node: TestNode) -> TestNode {
    let disk = node.sim_disk().clone();
    let stopped = node.crash();
    disk.set_capacity(disk.used_bytes());
    let node = stopped.start();
    node.sim_disk().set_capacity(node.sim_disk().used_bytes());
    node
}

/// A node with 7 MB in `events`, which was restarted on a disk that another program has filled.
fn filled_by_another_program() -> TestNode {
    let node = start_on(&SimDisk::new());
    done(&node, &format!("topic create events --partitions {PARTITIONS}"), "");
    assert!(produce(&node, 700, "60s"));
    restart_without_a_free_block(node)
}

/// Deletes all records of `events`, up to the ends that its leaders confirm, as Kafka's `DeleteRecords` does.
fn delete_records(nodes: &[&TestNode]) {
    let mut before = BTreeMap::new();
    for number in 0..PARTITIONS {
        let end = nodes[0].until_some("a leader confirms its end", |_| {
            let mut replicas =
                nodes.iter().filter_map(|node| node.partitions().get("events", number));
            let leader = replicas.find(|replica| replica.leads().is_some())?;
            block_on(leader.read_index()).ok()
        });
        before.insert(number, end);
    }
    let command = Command::DeleteRecords { name: TopicName::new("events").unwrap(), before };
    nodes[0].until("the records are deleted", |node| {
        block_on(node.cluster().control.change(command.clone())).is_ok()
    });
}

#[test]
fn partitions_stop_at_the_reserve_together_and_retention_frees_the_disk() {
    let disk = small_disk();
    let node = start_on(&disk);
    done(&node, &format!("topic create events --partitions {PARTITIONS}"), "");
    for number in (0..PARTITIONS).cycle() {
        let record = Record::of_value(vec![7; 40_000], Timestamp(1));
        let partition = node.partition("events", number);
        let stored = partition.propose_records(vec![record]).and_then(block_on);
        if matches!(stored, Err(ProduceError::DiskFull { .. })) {
            break;
        }
    }
    let free_bytes = CAPACITY - disk.used_bytes();
    assert!((RESERVE * 3 / 4..RESERVE * 5 / 4).contains(&free_bytes), "{free_bytes} are free");
    done(&node, LOWER_RETENTION, "");
    node.until("the disk is freed", is_freed);
    until_it_stores(&node, "events");
}

#[test]
fn retention_frees_a_disk_that_another_program_has_filled() {
    let node = filled_by_another_program();
    done(&node, "topic alter events --yes --set retention_age=1s", "");
    node.until("the disk is freed", is_freed);
    until_it_stores(&node, "events");
}

#[test]
fn a_topic_can_be_deleted_on_a_disk_that_another_program_has_filled() {
    let node = filled_by_another_program();
    done(&node, "topic delete events --yes", "");
    node.until("the disk is freed", is_freed);
    until_it_stores(&node, "log");
}

#[test]
fn records_can_be_deleted_on_a_disk_that_another_program_has_filled() {
    let node = filled_by_another_program();
    delete_records(&[&node]);
    node.until("the disk is freed", is_freed);
    until_it_stores(&node, "events");
}

#[test]
fn the_last_cold_file_can_be_removed_from_a_disk_that_another_program_has_filled() {
    let node = start_on(&SimDisk::new());
    done(&node, "topic create events --set record_bytes=10000", "");
    assert!(produce(&node, 700, "60s"));
    done(&node, "topic compact events", "");
    let directory = node.partitions().directory("events", 0).unwrap();
    let has_cold_file = |node: &TestNode| {
        node.sim_disk().list(&directory).unwrap().iter().any(|name| name.ends_with(".cold"))
    };
    node.until("only the cold file has the records", |node| {
        has_cold_file(node) && node.sim_disk().used_bytes() < 9 * MIB
    });
    let node = restart_without_a_free_block(node);
    done(&node, "topic alter events --yes --set retention_age=1s", "");
    node.until("the disk is freed", is_freed);
    assert!(produce(&node, 1, "60s"));
}

fn cluster_on_small_disks() -> Cluster {
    let mut cluster = Cluster::start_with(0, small_reserve);
    for _ in 0..3 {
        cluster.admit(cluster.builder().sim_disk(&small_disk()).start());
    }
    cluster.until_healthy();
    cluster
}

/// Three nodes whose disks `events` has filled.
fn full_cluster() -> Cluster {
    let cluster = cluster_on_small_disks();
    cluster.create_topic("events", PARTITIONS, 3);
    cluster.until("a majority of the disks is full", |cluster| {
        produce(cluster.node(1), 1_000, "2s");
        let is_full = |node: &TestNode| CAPACITY - node.sim_disk().used_bytes() < 2 * RESERVE;
        cluster.nodes().filter(|(_, node)| is_full(node)).count() >= 2
    });
    cluster
}

fn until_all_are_freed(cluster: &Cluster) {
    cluster.until("all disks are freed", |cluster| cluster.nodes().all(|(_, node)| is_freed(node)));
    until_it_stores(cluster.node(2), "events");
}

#[test]
fn records_can_be_deleted_when_all_disks_are_full() {
    let cluster = full_cluster();
    let nodes: Vec<_> = cluster.nodes().map(|(_, node)| node).collect();
    // Records that were not committed at the first attempt keep their segments.
    cluster.until("all disks are freed", |_| {
        delete_records(&nodes);
        nodes.iter().all(|node| is_freed(node))
    });
    until_all_are_freed(&cluster);
}

#[test]
fn retention_frees_three_full_disks_after_a_restart_of_all_nodes() {
    let mut cluster = full_cluster();
    (1..=3).for_each(|number| cluster.crash(number));
    (1..=3).for_each(|number| cluster.restart_unsettled(number));
    cluster.until("the controller has a leader", |cluster| {
        cluster.nodes().all(|(_, node)| node.cluster().control.image().has_loaded())
    });
    done(cluster.node(1), LOWER_RETENTION, "");
    until_all_are_freed(&cluster);
}

#[test]
fn a_leader_with_room_rejects_records_when_its_followers_are_full() {
    let cluster = cluster_on_small_disks();
    cluster.create_topic("events", 1, 3);
    let leader = cluster.leader_of("events", 0);
    for (_, node) in cluster.nodes().filter(|(number, _)| *number != leader) {
        node.sim_disk().set_capacity(node.sim_disk().used_bytes() + RESERVE * 3 / 4);
    }
    let node = cluster.node(leader);
    let error = node.until_some("the leader rejects a record", |node| {
        let record = Record::of_value("x", Timestamp(1));
        let pending = node.partition("events", 0).propose_records(vec![record]).ok()?;
        // A record that was accepted before the followers reported their disks waits for those reports.
        let outcome = block_on(async { timeout(Duration::from_secs(1), pending).await }).ok()?;
        outcome.err().filter(|error| matches!(error, ProduceError::DiskFull { .. }))
    });
    assert!(error.to_string().contains("no majority"), "{error}");
    cluster.nodes().for_each(|(_, node)| node.sim_disk().set_capacity(2 * CAPACITY));
    until_it_stores(node, "events");
}

#[test]
fn an_append_that_full_followers_cannot_store_gets_a_response() {
    simulate(|| {
        let cluster = cluster_on_small_disks();
        cluster.create_topic("events", 1, 3);
        let leader = cluster.leader_of("events", 0);
        for (_, node) in cluster.nodes().filter(|(number, _)| *number != leader) {
            node.sim_disk().set_capacity(node.sim_disk().used_bytes());
        }
        let error = cluster.node(leader).until_some("an append fails", |node| {
            let record = Record::of_value(vec![7; 400_000], Timestamp(1));
            let pending = node.partition("events", 0).propose_records(vec![record]).ok()?;
            block_on(async { timeout(Duration::from_secs(10), pending).await }).unwrap().err()
        });
        assert!(error.to_string().contains("no majority"), "{error}");
    });
}

#[test]
fn leadership_moves_from_a_full_disk_to_a_replica_with_space() {
    simulate(|| {
        let cluster = cluster_on_small_disks();
        cluster.create_topic("events", 1, 3);
        let old_leader = cluster.leader_of("events", 0);
        let disk = cluster.node(old_leader).sim_disk();
        disk.set_capacity(disk.used_bytes() + RESERVE * 3 / 4);

        cluster.until("another leader acknowledges a record", |cluster| {
            let leader = cluster.leader_of("events", 0);
            let partition = cluster.node(leader).partition("events", 0);
            let record = Record::of_value(vec![7; 40_000], Timestamp(1));
            let result = partition.propose_records(vec![record]).and_then(block_on);
            result.is_ok() && leader != old_leader
        });
    });
}

#[test]
fn the_only_replica_gets_peers_although_its_disk_is_full() {
    simulate(|| {
        let cluster = cluster_on_small_disks();
        cluster.create_topic("events", 1, 1);
        let first = cluster.leader_of("events", 0);
        let store_at = |number: usize| {
            let record = Record::of_value(vec![7; 40_000], Timestamp(1));
            let partition = cluster.node(number).partition("events", 0);
            partition.propose_records(vec![record]).and_then(block_on)
        };
        let disk = cluster.node(first).sim_disk();
        disk.set_capacity(disk.used_bytes() + RESERVE * 5 / 4);
        let mut stored = 0;
        while store_at(first).is_ok() {
            stored += 1;
        }

        let raise = Command::AlterTopic {
            name: TopicName::new("events").unwrap(),
            partitions: None,
            replication_factor: Some(3),
            settings: TopicSettings::default(),
        };
        block_on(cluster.node(first).cluster().control.change(raise)).unwrap();
        let ack = cluster.until_some("another leader acknowledges a record", |cluster| {
            let described = cluster.node(first).partition("events", 0).describe();
            assert_eq!(described.restarts, 0);
            store_at(cluster.leader_of("events", 0)).ok()
        });
        assert!(stored > 0);
        assert_eq!(ack.base_offset.0, stored);
    });
}

#[test]
fn a_new_partition_does_not_wait_for_a_preferred_leader_whose_disk_is_full() {
    simulate(|| {
        let cluster = cluster_on_small_disks();
        let node = cluster.node(1).cluster();
        let full = cluster.node(3).cluster().control.node().unwrap();
        let disk = cluster.node(3).sim_disk();
        cluster.until("the disk is known to be full", |_| {
            disk.set_capacity(disk.used_bytes() + RESERVE / 4);
            node.live.conditions.of(full).is_disk_full
        });
        let mut nodes = vec![NodeId(1), NodeId(2), NodeId(3)];
        nodes.sort_by_key(|id| *id != full);
        let create = Command::CreateTopicOn {
            name: TopicName::new("events").unwrap(),
            nodes: vec![nodes],
            settings: TopicSettings::default(),
        };
        let started_at = Instant::now();
        block_on(node.control.change(create)).unwrap();
        cluster.leader_of("events", 0);
        // The time is simulated. A healthy preferred leader gets a head start of six election timeouts.
        let settings = &cluster.node(1).settings().cluster;
        assert!(started_at.elapsed() < settings.tick * settings.election_ticks * 6);
    });
}
