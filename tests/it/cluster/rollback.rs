// A node that comes back with less than it had acknowledged.

use super::{append, status};
use duramen::log::disk::sim::{CrashMode, SimDisk};
use duramen::testing::{Cluster, TestNode, block_on};
use duramen_api::partition::{PartitionApi, PartitionState};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Durability, GroupId, NodeId};
use duramen_sim::simulate;

/// Returns nodes 1 and 2, and node 3, which has restarted without its last record of the topic `log`.
fn after_losing_a_record(durability: Durability) -> (Cluster, TestNode) {
    let mut cluster = Cluster::start_with(2, move |settings| settings.log.durability = durability);
    let disk = SimDisk::new();
    cluster.admit(cluster.builder().sim_disk(&disk).start());
    cluster.create_topic("idle", 1, 3);
    cluster.until_healthy();
    cluster.until_settled();
    assert_ne!(cluster.leader_of("log", 0), 3);
    let snapshot = disk.after_crash(0, CrashMode::Lost);
    append(&cluster, "late");
    cluster.until("all replicas have the record", |cluster| {
        let node = cluster.node(3);
        node.log().published().is_quiet() && node.values().is_ok_and(|values| values.len() == 1)
    });
    let mut stopped = cluster.take(3).crash();
    stopped.sim_disk(snapshot);
    (cluster, stopped.start_unsettled())
}

fn until_out_of_service(node: &TestNode) {
    node.until("all replicas are quarantined", |node| {
        let failed = &node.cluster().live.conditions.own().failed_replicas;
        failed.contains(&GroupId::CONTROLLER)
            && ["log", "idle"].iter().all(|topic| {
                let status = node.partition(topic, 0).describe();
                status.state == PartitionState::Quarantined
                    && status.reason.contains("replace this node")
            })
    });
}

#[test]
fn a_rolled_back_node_never_votes_again() {
    simulate(|| {
        let (mut cluster, node) = after_losing_a_record(Durability::Fsync);
        until_out_of_service(&node);
        cluster.until("the other nodes know", |cluster| {
            cluster.node(1).cluster().live.conditions.of(NodeId(3)).failed_replicas.len() >= 3
        });
        append(&cluster, "without the node");

        // After these restarts, no leader remembers what the node had acknowledged.
        let stopped = node.power_cut(CrashMode::Lost);
        for number in [1, 2] {
            cluster.crash(number);
            cluster.restart_unsettled(number);
        }
        let node = stopped.start_unsettled();
        until_out_of_service(&node);
        let _ = block_on(node.tree().release(&node.path("partitions/log/0")));
        until_out_of_service(&node);
    });
}

#[test]
fn a_replica_that_loses_unsynced_records_catches_up() {
    simulate(|| {
        let (cluster, node) = after_losing_a_record(Durability::Os);
        node.until("it has the record", |node| node.values().is_ok_and(|values| values.len() == 1));
        assert_eq!(node.log().describe().state, PartitionState::Serving);
        cluster.until("health passes", |cluster| status(&mut cluster.admin(1)).healthy);
    });
}

#[test]
fn a_damaged_last_write_is_copied_again_and_is_no_rollback() {
    simulate(|| {
        const VALUE: &str = "the last record";
        let mut cluster = Cluster::start(3);
        assert_ne!(cluster.leader_of("log", 0), 3);
        let has_record = |node: &TestNode| node.values().is_ok_and(|values| values.len() == 1);
        append(&cluster, VALUE);
        cluster.node(3).until("it has the record", has_record);
        let stopped = cluster.take(3).crash();
        let file = stopped.data_dir().join(format!("partitions/log/0/{:020}.store", 0));
        let mut bytes = std::fs::read(&file).unwrap();
        let position = bytes.windows(VALUE.len()).position(|it| it == VALUE.as_bytes()).unwrap();
        bytes[position] ^= 1;
        std::fs::write(&file, bytes).unwrap();

        // The start that cuts the damaged write off ends before it hears from the leader.
        let leader = cluster.node(cluster.leader_of("log", 0));
        leader.peers().cut(NodeId(3), true);
        let node = stopped.start_unsettled();
        node.until("the log is recovered", |node| node.log().published().view().is_some());
        let stopped = node.crash();
        leader.peers().cut(NodeId(3), false);

        let node = stopped.start_unsettled();
        node.until("it has the record again", has_record);
        assert_eq!(node.log().describe().state, PartitionState::Serving);
    });
}

#[test]
fn a_power_cut_while_the_durability_is_raised_is_no_rollback() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        assert_ne!(cluster.leader_of("log", 0), 3);
        let set_durability = |level: Durability| {
            let values = [("durability".to_owned(), level.name().to_owned())].into();
            let settings = Some(pb::TopicSettings { values });
            let request =
                pb::AlterTopicRequest { name: "log".into(), settings, ..Default::default() };
            block_on(cluster.admin(1).alter_topic(request)).unwrap();
            cluster
                .node(3)
                .until("it has the level", |node| node.log().describe().durability == level);
        };
        let has_record = |node: &TestNode| node.values().is_ok_and(|values| values.len() == 1);
        let directory = cluster.node(3).data_dir().join("partitions/log/0");
        let file = directory.join(format!("{:020}.store", 0));
        set_durability(Durability::Os);
        let synced_bytes = std::fs::read(&file).unwrap();
        append(&cluster, "unsynced");
        cluster.node(3).until("it has the record", has_record);
        set_durability(Durability::Fsync);
        // The node has stored the new level, but the sync of the log has not reached the disk.
        let stopped = cluster.take(3).crash();
        std::fs::write(&file, synced_bytes).unwrap();

        let node = stopped.start_unsettled();
        node.until("it has the record again", has_record);
        assert_eq!(node.log().describe().state, PartitionState::Serving);
        assert!(!directory.join("lossy").exists(), "a later rollback would go unnoticed");
    });
}
