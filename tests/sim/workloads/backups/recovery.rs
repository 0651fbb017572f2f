//! The cluster is lost, and `duramen recover` builds a new one from the disk of one node.

use super::{MACHINES, RECOVERED, start_restored};
use crate::cluster::Cluster;
use crate::story;
use crate::workloads::interleaving::{self, Driver};
use duramen_backup::restore::Survivor;
use duramen_sim::{Machine, PowerCutDataLoss};
use std::path::Path;
use std::time::Duration;

/// In a larger cluster, a node lacks some partitions.
pub const NODES_MAX: usize = 3;
/// These steps leave open transactions, and entries that are durable only in the journal.
const LAST_STEPS: usize = 10;
/// Without faults, a follower that has caught up stores a new entry well within this time.
const REPLICATION_TIME: Duration = Duration::from_secs(2);

pub async fn check(cluster: &Cluster, driver: &mut Driver) {
    let survivor = cluster.any_node();
    driver.end_all_transactions().await;
    // The linearizable reads wait until the survivor has caught up.
    interleaving::check_all(cluster, &driver.model, &[survivor]).await;
    driver.take_steps(LAST_STEPS).await;
    tokio::time::sleep(REPLICATION_TIME).await;

    let node = MACHINES.end;
    story::say(format!("the cluster is lost, and n{survivor} is recovered as n{node}"));
    cluster.nodes().into_iter().for_each(|member| cluster.hold(member));
    Machine::new(survivor).cut_power(PowerCutDataLoss::Lost);
    let old_path = Machine::new(survivor).directory().join("data");
    let store = cluster.shape.has_store.then(|| cluster.tier.0.clone());
    let runtime = tokio::runtime::Handle::current();
    let recover = move |path: &Path| {
        let tier = store.as_ref().map(|store| (store, &runtime));
        Survivor::open(&old_path, &[], tier)?.recover(path, &|_, _| {})
    };
    if let Err(error) = start_restored(cluster, node, recover).await {
        return story::broken("a cluster can be recovered", error);
    }

    let mut model = driver.model.restored();
    if cluster.nodes().len() > 1 {
        // No read shows whether the survivor had caught up with the groups' coordinators.
        model.groups.clear();
    }
    interleaving::check_all(cluster, &model, &[node]).await;
    story::count(RECOVERED, 1);
}
