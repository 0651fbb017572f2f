//! Lowers a topic's replication factor to 1 at a bad moment. The remaining replicas must serve all records.

use crate::availability::OUTAGE_MAX;
use crate::cluster::{Cluster, connect, leader_in, machine_of, replica_nodes, rpc_address, status};
use crate::faults::{decay, until};
use crate::node::Excuse;
use crate::plan::pick;
use crate::regressions::{batch, restart};
use crate::rights::client_options;
use crate::scenario::{PATIENCE, within};
use crate::{read, replica_state, story};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Target};
use duramen_sim::{Machine, PowerCutDataLoss};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::sleep;

pub const DAMAGED_SHRINKS: &str = "partitions shrunk with a damaged replica";
pub const CRASHES: &str = "crashes just after a shrink to one voter";

const TOPIC: &str = "drill-shrink";
const PARTITIONS: u32 = 3;
/// Each partition gets enough records to close a segment.
const RECORDS: usize = 3;
const RECORD_BYTES: usize = 40_000;
/// A position inside a segment's first record.
const DAMAGE_POSITION: u64 = 5_000;
/// The time in which a node must have reported its damage to the controller.
const REPORT_TIME: Duration = Duration::from_secs(8);
/// Too short for the disk to count as stalled.
const DISK_DELAY_MAX: Duration = Duration::from_millis(800);

pub async fn shrink_damaged_topic(cluster: &Cluster, chance: &mut Chance) {
    create_and_fill(cluster, 3).await;
    let victim = pick(chance, &holders(cluster, 0));
    let _excused = cluster.excuse(victim, Excuse::Damage);
    replica_state::expect_damage();
    for partition in 0..PARTITIONS {
        damage(cluster, victim, partition).await;
    }
    sleep(REPORT_TIME).await;
    shrink(cluster).await;
    let is_shrunk = async || {
        let status = status(cluster.next_node()).await?;
        for partition in 0..PARTITIONS {
            let nodes = replica_nodes(&status, TOPIC, partition as usize)?;
            if nodes.len() > 1 {
                return Err(format!("partition {partition} is on {nodes:?}"));
            }
        }
        Ok(())
    };
    cluster.retry("one replica remains", is_shrunk).await;
    check_and_delete(cluster, "a shrink keeps an intact replica").await;
}

pub async fn crash_after_shrink(cluster: &Cluster, chance: &mut Chance) {
    let status = create_and_fill(cluster, 2).await;
    // A slow disk under the controller's leader would also delay the removal of the other replica.
    let controller = machine_of(&status, status.controller_leader);
    let mut candidates: Vec<_> = (0..PARTITIONS).flat_map(|it| holders(cluster, it)).collect();
    candidates.retain(|node| *node != controller);
    let victim = pick(chance, &candidates);
    let machine = Machine::new(victim);
    machine.set_disk_delay(DISK_DELAY_MAX);
    let crash = async {
        let is_alone = || (0..PARTITIONS).any(|it| holders(cluster, it) == [victim]);
        let is_shrunk = || (0..PARTITIONS).all(|it| holders(cluster, it).len() == 1);
        until(PATIENCE, || is_alone() || is_shrunk()).await;
        story::count(CRASHES, is_alone().into());
        story::say(format!("n{victim} crashes"));
        if chance.coin() {
            machine.cut_power(PowerCutDataLoss::Lost);
        }
        machine.set_disk_delay(Duration::ZERO);
        restart(cluster, victim);
    };
    tokio::join!(shrink(cluster), crash);
    check_and_delete(cluster, "the last replica leads after a crash").await;
}

async fn create_and_fill(cluster: &Cluster, replication_factor: u32) -> pb::ClusterStatus {
    let settings = [("segment_bytes_max", "64KiB")];
    cluster.create_replicated_topic(TOPIC, PARTITIONS, replication_factor, &settings).await;
    for partition in 0..PARTITIONS {
        let target = Target { topic: TOPIC.into(), partition };
        let fill = async || {
            let mut client = connect(cluster.next_node(), client_options()).await?;
            for _ in 0..RECORDS {
                let stored = client.produce_once(&target, batch(RECORD_BYTES)).await;
                stored.map_err(|error| error.to_string())?;
            }
            Ok(())
        };
        cluster.retry("the records are stored", fill).await;
    }
    cluster.until_whole().await
}

fn directory(node: usize, partition: u32) -> PathBuf {
    Machine::new(node).directory().join(format!("data/partitions/{TOPIC}/{partition}"))
}

/// Returns the nodes that have the partition's files, and have not begun to delete them.
fn holders(cluster: &Cluster, partition: u32) -> Vec<usize> {
    let mut nodes = cluster.nodes();
    nodes.retain(|node| {
        let directory = directory(*node, partition);
        directory.exists() && !directory.join("replica.dropped").exists()
    });
    nodes
}

/// Changes a bit in a closed segment if the node has one, and waits until the node has found the damage.
async fn damage(cluster: &Cluster, node: usize, partition: u32) {
    let Some(file) = decay::closed_segments(&directory(node, partition)).pop() else { return };
    story::say(format!("a bit of {} changes", file.display()));
    Machine::new(node).spawn(move || decay::flip_bit(&file, DAMAGE_POSITION));
    let find = async || {
        let found = decay::check(&mut cluster.admin().await?, node, TOPIC, partition).await?;
        let has_moved = !holders(cluster, partition).contains(&node);
        if found.damage.is_empty() && !has_moved { Err(format!("{found:?}")) } else { Ok(()) }
    };
    cluster.retry("the damage is found", find).await;
    story::count(DAMAGED_SHRINKS, 1);
}

async fn shrink(cluster: &Cluster) {
    story::say(format!("{TOPIC} shrinks to one replica"));
    let request =
        pb::AlterTopicRequest { name: TOPIC.into(), replication_factor: 1, ..Default::default() };
    let alter = async |mut admin: Admin| admin.alter_topic(request.clone()).await;
    cluster.administer("the replication factor is lowered", alter).await;
}

async fn check_and_delete(cluster: &Cluster, rule: &str) {
    for partition in 0..PARTITIONS {
        let attempt = async || check_leader(cluster, partition).await;
        within(OUTAGE_MAX, rule, cluster.retry("all records are served", attempt)).await;
    }
    cluster.delete_topic(TOPIC).await;
}

/// Checks that the partition has a leader with intact files and all records.
async fn check_leader(cluster: &Cluster, partition: u32) -> Result<(), String> {
    let leader = leader_in(&status(cluster.next_node()).await?, TOPIC, partition)?;
    let mut client = connect(leader, client_options()).await?;
    let end = read::linearizable_end(&mut client, TOPIC, partition).await;
    end.ok_or(format!("n{leader} does not lead partition {partition}"))?;
    let found = decay::check(&mut client.admin(), leader, TOPIC, partition).await?;
    if !found.damage.is_empty() {
        return Err(format!("n{leader} has the damage {:?}", found.damage));
    }
    let replica = read::read(&rpc_address(leader), TOPIC, partition).await;
    match replica.map_or(0, |replica| replica.values.len()) {
        RECORDS.. => Ok(()),
        count => Err(format!("n{leader} serves {count} records of partition {partition}")),
    }
}
