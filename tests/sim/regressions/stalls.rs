//! Scripts for stalled disks. Clients use each service once in every round, and all that was acknowledged must be there
//! in the end.

use super::{TOPIC, append, leader_of};
use crate::availability::{OUTAGE_MAX, Probes};
use crate::cluster::{Cluster, rpc_address, status};
use crate::rights::client_options;
use crate::scenario::within;
use crate::story;
use duramen_backup::{self as backup, ClusterBackupOptions, ProgressReporter};
use duramen_sim::{Machine, PowerCutDataLoss};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

/// By this time the stall has been noticed, and a second round meets a cluster that works around it.
const NOTICED_AFTER: Duration = Duration::from_secs(7);
const STALL_OF_ALL: Duration = Duration::from_secs(60);
/// Simulating a minute takes too long for `cargo test`.
const SHORT_STALL_OF_ALL: Duration = Duration::from_secs(10);

/// The disk of each node stalls in turn, so every role is hit. Then the disk returns or the node loses power; the
/// seed decides which nodes get which ending.
pub async fn one_disk_stalls(cluster: &Cluster, seed: u32) {
    let probes = Probes::prepare(cluster, &[]).await;
    for node in cluster.nodes() {
        let machine = Machine::new(node);
        let well_node = node % cluster.nodes().len() + 1;
        story::say(format!("the disk of n{node} stalls"));
        machine.set_disk_stalled(true);
        let rounds = async {
            tokio::join!(probes.round(well_node), sleep(NOTICED_AFTER));
            probes.round(well_node).await;
        };
        within(OUTAGE_MAX, "all services fail over", rounds).await;
        if !(seed as usize + node).is_multiple_of(2) {
            machine.cut_power(PowerCutDataLoss::Lost);
            cluster.hold(node);
            machine.set_disk_stalled(false);
            cluster.release(node);
        } else {
            machine.set_disk_stalled(false);
        }
        cluster.until_whole().await;
        probes.check().await;
    }
}

/// No node can do better than another, so no leader moves. The stall is short with seed 1.
pub async fn all_disks_stall(cluster: &Cluster, seed: u32) {
    let stall = if seed == 1 { SHORT_STALL_OF_ALL } else { STALL_OF_ALL };
    let probes = Probes::prepare(cluster, &[]).await;
    let set_stalled = |is_stalled| {
        for node in cluster.nodes() {
            Machine::new(node).set_disk_stalled(is_stalled);
        }
    };
    let terms_before = terms(cluster).await;
    set_stalled(true);
    let disks_return = async {
        sleep(stall).await;
        set_stalled(false);
    };
    tokio::join!(within(stall + OUTAGE_MAX, "all services recover", probes.round(1)), disks_return);
    probes.check().await;
    let mut terms_after = terms(cluster).await;
    terms_after.retain(|group, _| terms_before.contains_key(group));
    if terms_after != terms_before {
        let detail = format!("the terms went from {terms_before:?} to {terms_after:?}");
        story::broken("a stall of all disks causes no election", detail);
    }
}

/// A backup succeeds although one node cannot save that it has taken part. The next one leaves that node out.
pub async fn backup_with_a_stalled_disk(cluster: &Cluster) {
    let progress = ProgressReporter::default();
    Machine::new(3).set_disk_stalled(true);
    for pause in [Duration::ZERO, NOTICED_AFTER] {
        sleep(pause).await;
        expect_backup(cluster, &progress).await;
    }
    let warnings = progress.take_warnings();
    assert!(warnings.iter().any(|it| it.contains("its disk has stalled")), "{warnings:?}");
    Machine::new(3).set_disk_stalled(false);
}

/// The backup chooses the leader before anybody knows that its reads hang, and must start over without it.
pub async fn backup_from_hanging_reads(cluster: &Cluster) {
    cluster.create_topic(TOPIC, 1, &[]).await;
    append(cluster, 1, 0, 10).await;
    let leader = Machine::new(leader_of(cluster, TOPIC).await);
    leader.set_reads_stalled(true);
    expect_backup(cluster, &ProgressReporter::default()).await;
    assert!(leader.has_blocked_read());
    leader.set_reads_stalled(false);
}

async fn expect_backup(cluster: &Cluster, progress: &ProgressReporter) {
    let source = ClusterBackupOptions {
        addresses: vec![rpc_address(1)],
        options: client_options(),
        is_full: false,
        run: Default::default(),
    };
    let creating = Box::pin(backup::create(&cluster.backups.0, &source, progress));
    if let Err(error) = within(OUTAGE_MAX, "a backup succeeds", creating).await {
        story::broken("a backup succeeds", error);
    }
}

/// Returns the term of each group.
async fn terms(cluster: &Cluster) -> BTreeMap<String, u64> {
    let status = cluster.retry("the cluster's status", async || status(1).await).await;
    let mut terms = BTreeMap::from([("controller".to_owned(), status.controller_term)]);
    for topic in &status.topics {
        for partition in &topic.partitions {
            terms.insert(format!("{}/{}", topic.name, partition.partition), partition.term);
        }
    }
    terms
}
