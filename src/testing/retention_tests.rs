//! Tests retention in a running cluster, with access to the replicas' internals.

use super::{Cluster, TestNode, block_on};
use duramen_actors::log::RunRetention;
use duramen_api::partition::PartitionApi;
use duramen_history::ClosingTimes;
use duramen_metadata::cluster::{Command, TopicSettings};
use duramen_model::{GroupId, Record, Timestamp, TopicName};
use duramen_observe::Outcome;

/// Makes the topics that are created next count as older than cluster protocol 17.
fn count_topics_as_upgraded(cluster: &Cluster) {
    let command = Command::AlterTopic {
        name: TopicName::new("log").unwrap(),
        partitions: None,
        replication_factor: None,
        settings: TopicSettings([("last_upgraded_topic".into(), "99".into())].into()),
    };
    let control = &cluster.node(1).cluster().control;
    cluster.until("the setting is stored", |_| block_on(control.change(command.clone())).is_ok());
}

/// Starts a replica's housekeeping, and returns the closing times that the replica has saved so far.
fn run_housekeeping(node: &TestNode, group: GroupId) -> Option<ClosingTimes> {
    let local = node.partitions().registry().of_group(group)?;
    let replica = local.started()?;
    let _ = replica.log.tell(RunRetention);
    ClosingTimes::read(&*replica.plan.disk, &replica.plan.directory).unwrap()
}

#[test]
fn a_replica_that_lags_at_the_upgrade_exempts_the_records_that_it_lacks() {
    let cluster = Cluster::start(3);
    cluster.until_healthy();
    count_topics_as_upgraded(&cluster);
    // Retention notices the upgrade only when these holds end.
    let hold = |(_, node): (usize, &TestNode)| {
        let local = node.partitions().registry().of_group(GroupId::LOG).unwrap();
        local.started().unwrap().plan.shared.history.backup_holds.acquire()
    };
    let holds: Vec<_> = cluster.nodes().map(hold).collect();
    cluster.create_topic("old", 1, 3);
    let group = cluster.group("old", 0);
    let number = cluster.leader_of("old", 0) % 3 + 1;
    let lagging = cluster.node(number);

    cluster.isolate(number);
    let end = cluster.until_some("a record is stored", |cluster| {
        let leader = cluster.node(cluster.leader_now(group)?).partition("old", 0);
        let record = Record::of_value("x", Timestamp(-1));
        block_on(leader.propose_records(vec![record]).ok()?).ok()?;
        Some(leader.high_watermark())
    });
    drop(holds);
    run_housekeeping(lagging, group);
    lagging.await_message("partitions/old/0/raft", "Tended", Outcome::Done);
    cluster.heal();
    let saved = lagging.until_some("the times are saved", |node| run_housekeeping(node, group));
    assert_eq!(saved, ClosingTimes::new(end));
}
