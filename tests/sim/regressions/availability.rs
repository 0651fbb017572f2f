//! Regression scripts for lasting and partial faults.

use super::{Regression, TOPIC, append, batch, expect_end, leader_of};
use crate::cluster::{ANSWER_MAX, Cluster, connect, rpc_address};
use crate::counters::count_metrics;
use crate::rights::{self, client_options};
use crate::scenario::within;
use duramen_client::wire::pb::duramen::v1::explain_request::Subject;
use duramen_client::{ClusterClient, ClusterOptions, Partitioning, ProducerOptions, Target};
use duramen_sim::{Machine, SimulatedDiskFault};
use futures_util::future::join;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub static ALL: &[Regression] = &[
    Regression {
        name: "deposed-leader-with-a-full-disk",
        nodes: 3,
        seeds: 1..=6,
        script: |cluster, _| Box::pin(deposed_leader_with_a_full_disk(cluster)),
    },
    Regression {
        name: "disk-stalls-under-the-audit-log",
        nodes: 0,
        seeds: 1..=1,
        script: |cluster, _| Box::pin(disk_stalls_under_the_audit_log(cluster)),
    },
    Regression {
        name: "leader-behind-an-mtu-black-hole",
        nodes: 0,
        seeds: 1..=2,
        script: |cluster, _| Box::pin(leader_behind_an_mtu_black_hole(cluster)),
    },
];

/// A deposed leader's append is rejected while the entry that replaces an earlier one is already buffered. The replica
/// must not mistake the entry on its disk for the new one.
async fn deposed_leader_with_a_full_disk(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[("segment_bytes_max", "64KiB")]).await;
    let leader = leader_of(cluster, TOPIC).await;
    let other = leader % 3 + 1;
    let machine = Machine::new(leader);
    append(cluster, leader, 0, 10).await;
    let mut client = connect(leader, client_options()).await.unwrap();
    // The leader still receives, so that its successor's first append reaches it.
    let followers = cluster.nodes_except(&[leader]);
    let cut = cluster.cuts.cut(followers.into_iter().map(|to| (leader, to)).collect());
    let target = Target::topic(TOPIC);
    let mut produce = async || {
        let request = client.produce_once(&target, batch(40_000));
        timeout(Duration::from_millis(100), request).await.unwrap_err();
    };
    produce().await;
    // The second record needs a new segment, so the disk stalls before that record is written.
    machine.set_disk_stalled(true);
    produce().await;
    sleep(Duration::from_millis(1200)).await;

    machine.set_disk_fault(Some(SimulatedDiskFault::Full));
    machine.set_disk_stalled(false);
    sleep(Duration::from_secs(1)).await;
    machine.set_disk_fault(None);
    drop(cut);
    let end = append(cluster, other, 0, 10).await;
    expect_end(cluster, leader, 0, end).await;
}

/// Copying the audit log to its topic includes a sync. That must not block the control thread, which detects stalled
/// disks and serves HTTP.
async fn disk_stalls_under_the_audit_log(cluster: &Cluster) {
    rights::secure();
    cluster.add(|_| {});
    cluster.create_topic(TOPIC, 1, &[]).await;
    sleep(Duration::from_secs(2)).await;
    // The second denial is logged while the copier pauses after the first.
    for name in ["eve", "mallory"] {
        let mut client = connect(1, rights::options_of(name)).await.unwrap();
        client.produce_once(&Target::topic(TOPIC), batch(10)).await.unwrap_err();
        sleep(Duration::from_millis(130)).await;
    }
    Machine::new(1).set_disk_stalled(true);
    sleep(Duration::from_secs(1)).await;
    within(ANSWER_MAX, "the control thread never waits for the disk", count_metrics(1))
        .await
        .unwrap();
    Machine::new(1).set_disk_stalled(false);
}

/// The leader's heartbeats arrive on each new connection, but its records never do. With a long election timeout, the
/// followers do not time out between two connections.
async fn leader_behind_an_mtu_black_hole(cluster: &Cluster) {
    for _ in 0..3 {
        cluster.add(|settings| settings.cluster.tick = Duration::from_secs(1));
    }
    cluster.until_whole().await;
    cluster.create_topic(TOPIC, 1, &[]).await;
    let leader = leader_of(cluster, TOPIC).await;
    append(cluster, leader, 0, 10).await;
    let addresses = [1, 2, 3].map(rpc_address);
    let client = ClusterClient::connect(&addresses, ClusterOptions::default(), None).await.unwrap();
    let options = ProducerOptions { deadline: Duration::from_secs(300), ..Default::default() };
    let mut producer = client.producer(TOPIC, options);
    let set_mtu = |bytes| {
        for follower in cluster.nodes_except(&[leader]) {
            Machine::new(leader).set_path_mtu(Machine::new(follower), bytes);
        }
    };
    set_mtu(Some(1400));
    let receipt = producer.send(Partitioning::Partition(0), batch(10_000)).await.unwrap();
    let mut observer = connect(leader, client_options()).await.unwrap().observer();
    let probation = async {
        while !format!("{:?}", observer.explain(Subject::Node(true)).await).contains("on probation")
        {
            sleep(Duration::from_secs(1)).await;
        }
    };
    let rule = "the followers take over from a leader whose records do not reach them";
    // At this tick, the election after the resignation alone can take 20 s.
    let (stored, ()) = within(Duration::from_secs(35), rule, join(receipt, probation)).await;
    stored.unwrap();
    set_mtu(None);
    expect_end(cluster, leader, 0, 2).await;
}
