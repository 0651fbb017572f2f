//! Regression scripts for lasting and partial faults.

use super::{Regression, TOPIC, append, batch, expect_end, leader_of};
use crate::cluster::{Cluster, connect};
use crate::faults::isolate;
use crate::rights::client_options;
use duramen::wire::client::Target;
use duramen_sim::{Machine, SimulatedDiskFault};
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub static ALL: &[Regression] = &[Regression {
    name: "deposed-leader-with-a-full-disk",
    nodes: 3,
    seeds: 1..=3,
    script: |cluster, _| Box::pin(deposed_leader_with_a_full_disk(cluster)),
}];

/// A deposed leader cannot store the new term, while the entry that replaces its own is already buffered. It must not
/// mistake the entry on its disk for the new one.
async fn deposed_leader_with_a_full_disk(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[]).await;
    let leader = leader_of(cluster, TOPIC).await;
    let other = leader % 3 + 1;
    let machine = Machine::new(leader);
    append(cluster, leader, 0, 10).await;
    let mut client = connect(leader, client_options()).await.unwrap();
    isolate(cluster, leader, true);
    let target = Target::topic(TOPIC);
    timeout(Duration::from_millis(100), client.produce_once(&target, batch(10))).await.unwrap_err();
    sleep(Duration::from_millis(1200)).await;

    machine.set_disk_fault(Some(SimulatedDiskFault::Full));
    isolate(cluster, leader, false);
    sleep(Duration::from_secs(1)).await;
    machine.set_disk_fault(None);
    let end = append(cluster, other, 0, 10).await;
    expect_end(cluster, leader, 0, end).await;
}
