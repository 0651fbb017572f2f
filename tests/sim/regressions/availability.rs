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

/// A deposed leader's append is rejected while the entry that replaces an earlier one is already buffered. The replica
/// must not mistake the entry on its disk for the new one.
async fn deposed_leader_with_a_full_disk(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[("segment_bytes_max", "64KiB")]).await;
    let leader = leader_of(cluster, TOPIC).await;
    let other = leader % 3 + 1;
    let machine = Machine::new(leader);
    append(cluster, leader, 0, 10).await;
    let mut client = connect(leader, client_options()).await.unwrap();
    isolate(cluster, leader, true);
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
    isolate(cluster, leader, false);
    sleep(Duration::from_millis(1500)).await;

    machine.set_disk_fault(Some(SimulatedDiskFault::Full));
    machine.set_disk_stalled(false);
    sleep(Duration::from_secs(1)).await;
    machine.set_disk_fault(None);
    let end = append(cluster, other, 0, 10).await;
    expect_end(cluster, leader, 0, end).await;
}
