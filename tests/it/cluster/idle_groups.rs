// An idle Raft group has no timer, so an event must wake it whenever it has work again.

use duramen::testing::{Cluster, block_on};
use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_api::partition::PartitionApi;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::NodeId;
use duramen_sim::simulate;
use futures_util::FutureExt;
use std::time::Duration;

const TOPIC: &str = "orders";

fn set_replication_factor(cluster: &Cluster, through: usize, replication_factor: u32) {
    let request =
        pb::AlterTopicRequest { name: TOPIC.into(), replication_factor, ..Default::default() };
    block_on(cluster.admin(through).alter_topic(request)).unwrap();
}

fn transfer_leadership(cluster: &Cluster, to: usize) {
    let request =
        pb::TransferLeaderRequest { topic: TOPIC.into(), partition: 0, to: format!("n{to}") };
    block_on(cluster.admin(to).transfer_leader(request)).unwrap();
    assert_eq!(cluster.leader_of(TOPIC, 0), to);
}

/// A partition whose learner has all entries, but is not promoted, because its leader believes that the learner's disk
/// has stalled.
struct BlockedPromotion {
    cluster: Cluster,
    leader: usize,
    learner: usize,
}

impl BlockedPromotion {
    fn start() -> Self {
        let cluster = Cluster::start(3);
        cluster.until_healthy();
        cluster.create_topic(TOPIC, 1, 2);
        cluster.until_settled();
        let leader = cluster.leader_of(TOPIC, 0);
        let learner = (1..=3).find(|node| cluster.node(*node).partitions().get(TOPIC, 0).is_none());
        let blocked = Self { cluster, leader, learner: learner.unwrap() };

        set_replication_factor(&blocked.cluster, leader, 3);
        blocked.cluster.until("the group is idle with a learner", |_| {
            blocked.report_learners_disk(true);
            blocked.is_idle_with_learner()
        });
        blocked
    }

    fn report_learners_disk(&self, is_disk_stalled: bool) {
        let report = NodeSelfReportedHealth { is_disk_stalled, ..Default::default() };
        let live = &self.cluster.node(self.leader).cluster().live;
        live.conditions.learn(NodeId(self.learner as u32), report);
    }

    fn is_idle_with_learner(&self) -> bool {
        let partition = self.cluster.node(self.leader).partition(TOPIC, 0);
        partition.published().is_quiet()
            && partition.published().replica().members.learners.len() == 1
    }

    fn until_promoted(&self) {
        let partition = self.cluster.node(self.leader).partition(TOPIC, 0);
        self.cluster.until("the learner is a voter", |_| {
            partition.published().replica().members.voters.len() == 3
        });
    }
}

#[test]
fn a_learner_is_promoted_when_its_disk_recovers() {
    simulate(|| {
        let blocked = BlockedPromotion::start();
        blocked.report_learners_disk(false);
        blocked.until_promoted();
    });
}

#[test]
fn a_learner_is_promoted_when_its_node_returns() {
    simulate(|| {
        let mut blocked = BlockedPromotion::start();
        blocked.cluster.crash(blocked.learner);
        let partition = blocked.cluster.node(blocked.leader).partition(TOPIC, 0);
        blocked.cluster.until("the leader misses the learner", |_| {
            // A linearizable read keeps the leader awake, and adds no entry.
            block_on(partition.read_index()).unwrap();
            partition.published().replica().progress.iter().any(|it| it.is_learner && !it.is_active)
        });
        blocked.report_learners_disk(false);
        // Simulated time, in which the leader handles the report.
        std::thread::sleep(Duration::from_secs(1));
        blocked.cluster.until("the group is idle again", |_| blocked.is_idle_with_learner());

        blocked.cluster.restart_unsettled(blocked.learner);
        blocked.until_promoted();
    });
}

#[test]
fn idle_followers_replace_a_quarantined_leader() {
    simulate(|| {
        let cluster = Cluster::start(3);
        cluster.until_healthy();
        cluster.create_topic(TOPIC, 1, 3);
        cluster.until_settled();
        cluster.until("all replicas are idle", |cluster| {
            cluster.nodes().all(|(_, node)| node.partition(TOPIC, 0).published().is_quiet())
        });
        let old_leader = cluster.leader_of(TOPIC, 0);
        let node = cluster.node(old_leader);
        let replica = node.path(&format!("partitions/{TOPIC}/0"));
        block_on(node.tree().quarantine(&replica, "a test")).unwrap();
        cluster.until("a follower leads", |cluster| {
            let mut others = cluster.nodes().filter(|(number, _)| *number != old_leader);
            others.any(|(_, node)| node.partition(TOPIC, 0).leads().is_some())
        });
    });
}

#[test]
fn a_read_that_found_no_leader_is_answered_after_the_group_shrinks_to_one_member() {
    simulate(|| {
        let cluster = Cluster::start(3);
        cluster.until_healthy();
        cluster.create_topic(TOPIC, 1, 2);
        cluster.until_settled();
        // The controller drops the replica on the node with the higher id.
        let mut hosts =
            (1..=3).filter(|node| cluster.node(*node).partitions().get(TOPIC, 0).is_some());
        let leader = hosts.next().unwrap();
        let follower = hosts.next().unwrap();
        transfer_leadership(&cluster, leader);
        let partition = cluster.node(leader).partition(TOPIC, 0);

        // The follower's removal is proposed now, and is committed together with the next leader's first entry.
        cluster.cut(leader, follower);
        set_replication_factor(&cluster, leader, 1);
        cluster.until("the leader steps down", |_| partition.leads().is_none());

        let mut read = Box::pin(partition.read_index());
        assert!(read.as_mut().now_or_never().is_none(), "the read waits for a leader");
        cluster.heal();
        cluster.until("the read is answered", |_| read.as_mut().now_or_never().is_some());
        cluster.until("one member remains", |_| partition.published().leads_alone());
    });
}

#[test]
fn an_idle_leader_keeps_a_surplus_voter_while_another_voter_is_down() {
    simulate(|| {
        let mut cluster = Cluster::start(3);
        cluster.until_healthy();
        cluster.create_topic(TOPIC, 1, 3);
        cluster.until_settled();
        transfer_leadership(&cluster, 1);
        let partition = cluster.node(1).partition(TOPIC, 0);
        let voters = || -> Vec<u32> {
            partition.published().replica().members.voters.iter().map(|it| it.node().0).collect()
        };
        cluster.until("the group is idle", |_| partition.published().is_quiet());

        // Node 2 falls silent with its connections open, so the controller drops the replica on node 3.
        cluster.isolate(2);
        set_replication_factor(&cluster, 1, 2);
        cluster.until("the change wakes the leader", |_| !partition.published().is_quiet());
        for _ in 0..10 {
            block_on(partition.read_index()).unwrap();
        }
        assert_eq!(voters(), [1, 2, 3]);

        cluster.crash(2);
        cluster.until("the controller has revised its choice", |_| voters() == [1, 3]);
        block_on(partition.read_index()).unwrap();
    });
}
