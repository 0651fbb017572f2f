// Node heartbeats stand in for those of partitions with few records, and do not delay their failover. All times are
// simulated.

use super::leader_moves::peer_messages;
use duramen::testing::{Cluster, block_on};
use duramen_api::partition::PartitionApi;
use duramen_model::{Record, Timestamp};
use duramen_sim::simulate;
use duramen_supervision::Fault;
use std::thread::sleep;
use std::time::Duration;

const TOPIC: &str = "orders";
const PARTITIONS: u32 = 18;
/// The longest election timeout, and two ticks.
const DETECTION_MAX: Duration = Duration::from_millis(1100);

/// Starts a cluster in which all leaders have just paused their heartbeats.
fn paused_cluster() -> Cluster {
    let cluster = Cluster::start_with(3, |settings| settings.node.shards = Some(5));
    cluster.until_healthy();
    cluster.create_topic(TOPIC, PARTITIONS, 3);
    cluster.until_settled();
    sleep(Duration::from_secs(3)); // a new node sends no node heartbeats
    append_to_all(&cluster);
    sleep(Duration::from_millis(300));
    cluster
}

fn append_to_all(cluster: &Cluster) {
    for number in 0..PARTITIONS {
        let leader = cluster.node(cluster.leader_of(TOPIC, number)).partition(TOPIC, number);
        let record = Record::of_value("x", Timestamp(0));
        block_on(leader.propose_records(vec![record]).unwrap()).unwrap();
    }
}

/// Applies `fault` to the node that leads partition 0, and checks that the followers give up on that leader in time.
fn assert_followers_time_out(fault: impl FnOnce(&Cluster, usize)) {
    let cluster = paused_cluster();
    let old = cluster.leader_of(TOPIC, 0);
    let known_leader =
        |node: usize| cluster.node(node).partition(TOPIC, 0).published().replica().leader;
    let old_replica = known_leader(old);
    fault(&cluster, old);
    sleep(DETECTION_MAX);
    for follower in (1..=3).filter(|node| *node != old) {
        assert_ne!(known_leader(follower), old_replica);
    }
}

#[test]
fn one_record_a_second_takes_few_messages() {
    const ROUNDS: u32 = 3;
    simulate(|| {
        let cluster = paused_cluster();
        let before = peer_messages(&cluster);
        for _ in 0..ROUNDS {
            append_to_all(&cluster);
            sleep(Duration::from_secs(1));
        }
        let each = (peer_messages(&cluster) - before) / f64::from(ROUNDS * PARTITIONS);
        assert!(each < 15.0, "{each} messages for each record");
    });
}

#[test]
fn a_live_node_does_not_vouch_for_its_stopped_replica() {
    simulate(|| {
        assert_followers_time_out(|cluster, leader| {
            let node = cluster.node(leader);
            let replica = node.path(&format!("partitions/{TOPIC}/0"));
            block_on(node.tree().quarantine(&replica, "a test")).unwrap();
        });
    });
}

#[test]
fn a_live_node_does_not_vouch_for_its_hung_shard_thread() {
    simulate(|| {
        assert_followers_time_out(|cluster, leader| {
            let actor = format!("partitions/{TOPIC}/0/raft");
            cluster.node(leader).inject(&actor, Fault::Hang(2 * DETECTION_MAX));
        });
    });
}

#[test]
fn followers_notice_a_silent_node_whose_connections_stay_open() {
    simulate(|| assert_followers_time_out(Cluster::isolate));
}
