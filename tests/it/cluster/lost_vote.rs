// Replicas whose vote file is gone. Node 1 is the only initial voter of the first topic, so without that file it would
// lead the partition alone, beside the others' leader.

use super::append;
use duramen::log::batch::BatchBuilder;
use duramen::log::disk::RealDisk;
use duramen::log::{Entry, EntryPayload, Log, LogOptions};
use duramen::testing::{Cluster, TestNode, block_on};
use duramen_model::{FIRST_TOPIC, RaftIndex, Record, SystemClock, Term, Timestamp};
use duramen_sim::simulate;
use std::fs;
use std::path::Path;
use std::sync::Arc;

const REPLICA: &str = "partitions/log/0";
const VOTE: &str = "partitions/log/0/vote";

fn until_quarantined(cluster: &Cluster) {
    cluster.until("the replica of node 1 is quarantined", |cluster| {
        block_on(cluster.client(1).describe(FIRST_TOPIC)).is_ok_and(|described| {
            let mut replicas = described.partitions.iter();
            replicas.any(|it| it.state == "quarantined" && it.reason.contains("must not vote"))
        })
    });
    assert!(!cluster.node(1).data_dir().join(VOTE).exists());
}

fn restart_without(cluster: &mut Cluster, files: &[&str]) {
    let data_dir = cluster.node(1).data_dir().to_owned();
    cluster.stop_node(1);
    for file in files {
        fs::remove_file(data_dir.join(file)).unwrap();
    }
    cluster.restart_unsettled(1);
}

fn is_quarantined_without(files: &'static [&str]) {
    simulate(move || {
        let mut cluster = Cluster::start(3);
        append(&cluster, "one");
        restart_without(&mut cluster, files);
        until_quarantined(&cluster);
    });
}

#[test]
fn the_replica_is_quarantined_when_its_node_starts() {
    is_quarantined_without(&[VOTE]);
}

#[test]
fn the_replica_is_quarantined_if_the_member_list_is_gone_too() {
    is_quarantined_without(&[VOTE, "members.json"]);
}

#[test]
fn the_replica_is_quarantined_if_the_cluster_file_is_gone_too() {
    is_quarantined_without(&[VOTE, "CLUSTER"]);
}

#[test]
fn the_replica_is_not_adopted_as_a_new_nodes_log() {
    is_quarantined_without(&[VOTE, "CLUSTER", "replicas.json"]);
}

#[test]
fn the_replica_is_quarantined_on_a_node_that_had_no_peers_when_it_started() {
    simulate(|| {
        let cluster = Cluster::start(3);
        append(&cluster, "one");
        let node = cluster.node(1);
        let replica = node.path(REPLICA);
        block_on(node.tree().quarantine(&replica, "for maintenance")).unwrap();
        fs::remove_file(node.data_dir().join(VOTE)).unwrap();
        // The release fails if the replica is quarantined again before it runs.
        let _ = block_on(node.tree().release(&replica));
        until_quarantined(&cluster);
    });
}

#[test]
fn a_single_node_keeps_its_records_and_accepts_more() {
    simulate(|| {
        let mut cluster = Cluster::start(1);
        append(&cluster, "one");
        restart_without(&mut cluster, &[VOTE]);
        cluster.until_settled();
        append(&cluster, "two");
        assert_eq!(cluster.node(1).values().unwrap(), [b"one", b"two"]);
    });
}

#[test]
fn a_new_node_adopts_a_log_that_the_library_wrote() {
    simulate(|| {
        let stopped = TestNode::start().stop();
        let data_dir = stopped.data_dir();
        let version = fs::read(data_dir.join("VERSION")).unwrap();
        fs::remove_dir_all(data_dir).unwrap();
        fs::create_dir_all(data_dir.join(REPLICA)).unwrap();
        fs::write(data_dir.join("VERSION"), version).unwrap();
        write_one_record(&data_dir.join(REPLICA), "one");
        let node = stopped.start();
        node.append("two").unwrap();
        assert_eq!(node.values().unwrap(), [b"one", b"two"]);
    });
}

fn write_one_record(directory: &Path, value: &'static str) {
    let disk = Arc::new(RealDisk);
    let clock = Arc::new(SystemClock::new());
    let options = LogOptions::default();
    let (mut log, _) = Log::open(disk, clock, directory, options, &mut |_, _| {}).unwrap();
    let mut batch = BatchBuilder::new();
    batch.push(&Record::of_value(value, Timestamp(1))).unwrap();
    let payload = EntryPayload::Data(vec![batch.finish().unwrap()]);
    log.append(&[Entry { term: Term(1), index: RaftIndex(1), payload }]).unwrap();
    log.close().unwrap();
}
