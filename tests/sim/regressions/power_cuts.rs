//! Scripts that cut the power at the moment when a missing sync, or a wrong order of files, does harm.

use crate::cluster::{ANSWER_MAX, Cluster};
use crate::faults::until;
use crate::regressions::{TOPIC, append, expect_end, leader_of, restart};
use duramen_sim::{Machine, PowerCutDataLoss};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::timeout;

/// Shorter than the limits of all scripts, because `cargo test` waits this long for each bug that prevents a recovery.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// A node loses power during its first start, and must join without an operator. Each rename has two seeds: the first
/// cuts the power before the rename is synced, and the second at the next disk step.
pub async fn of_a_joining_node(cluster: &Cluster, seed: u32) {
    let machine = Machine::new(2);
    cluster.add(|_| {});
    machine.pause_after_rename(seed.div_ceil(2));
    until(ANSWER_MAX, || machine.is_paused()).await;
    if seed.is_multiple_of(2) {
        machine.resume();
        machine.pause_at_disk_step(1);
        until(ANSWER_MAX, || machine.is_paused()).await;
    }
    machine.cut_power(PowerCutDataLoss::Lost);
    restart(cluster, 2);
    timeout(RECOVERY_MAX, cluster.until_whole()).await.expect("the node joins");
}

/// Partitions that are busy at the same time sync only the journal, which must have all that they acknowledged. With an
/// even seed only the process is killed, which loses the entries that the logs have kept in memory.
pub async fn of_busy_partitions(cluster: &Cluster, seed: u32) {
    const PARTITIONS: u32 = 8;
    const RECORDS: u64 = 6;
    cluster.create_topic(TOPIC, PARTITIONS, &[]).await;
    cluster.until_whole().await;
    let fill = async |partition| {
        for _ in 0..RECORDS {
            append(cluster, 1, partition, 100).await;
        }
    };
    join_all((0..PARTITIONS).map(fill)).await;
    if !seed.is_multiple_of(2) {
        Machine::new(1).cut_power(PowerCutDataLoss::Lost);
    }
    restart(cluster, 1);
    for partition in 0..PARTITIONS {
        expect_end(cluster, 1, partition, RECORDS).await;
    }
}

/// All nodes lose power, and the leader stays down. Its followers must have their votes and the acknowledged record.
pub async fn that_only_followers_survive(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[]).await;
    let leader = leader_of(cluster, TOPIC).await;
    let end = append(cluster, leader, 0, 10).await;
    for node in cluster.nodes() {
        Machine::new(node).cut_power(PowerCutDataLoss::Lost);
        cluster.hold(node);
    }
    for follower in cluster.nodes().into_iter().filter(|node| *node != leader) {
        cluster.release(follower);
    }
    let read = expect_end(cluster, leader % 3 + 1, 0, end);
    timeout(RECOVERY_MAX, read).await.expect("the followers serve the partition");
    cluster.release(leader);
}
