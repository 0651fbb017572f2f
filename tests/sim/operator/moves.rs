//! Moves partitions by hand, and cancels moves and leaves.

use super::actions::GROWING_TOPICS;
use super::{apply_conclusively, is_accepted, nodes};
use crate::cluster::{Cluster, connect, is_not_found, replica_nodes, status};
use crate::plan::{pick, up_to};
use crate::rights::client_options;
use crate::scenario::{PATIENCE, within};
use crate::story;
use duramen::testing::Chance;
use duramen_client::Admin;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::{GROUPS_SERVICE, INTERNAL, TRANSACTIONS_SERVICE};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

pub const MOVED: &str = "partitions moved by hand";
pub const CANCELLED_MOVES: &str = "moves cancelled";
pub const CANCELLED_LEAVES: &str = "leaves cancelled";

/// No workload deletes these topics, or those of [`GROWING_TOPICS`].
const LASTING_TOPICS: [&str; 5] = ["output", "typed", "mixed", "mixed-tiered", "mixed-table"];
const REPLICAS: usize = 3;
/// The upper limits for the time between a request and its cancellation.
const CANCEL_DELAYS_MS: [u64; 3] = [0, 50, 500];

/// Moves one partition of the operator's topic, and of each topic of the workloads that lasts.
pub async fn move_partitions(cluster: &Cluster, own_topic: &str, chance: &mut Chance) {
    let _topology = cluster.topology.lock().await;
    let spare =
        if cluster.nodes().len() > REPLICAS { None } else { Some(nodes::join(cluster).await) };
    let mut topics = cluster.until_whole().await.topics;
    topics.retain(|topic| topic.name == own_topic || is_lasting(topic));
    topics.retain(|topic| topic.replication_factor as usize == REPLICAS);
    let moves = topics.iter().map(|topic| {
        let partition = chance.below(topic.partitions.len() as u64) as u32;
        move_and_cancel(cluster, &topic.name, partition, Chance::new(chance.next_u64()))
    });
    join_all(moves).await;
    // A leave overrides the pins.
    if let Some(node) = spare {
        nodes::decommission(cluster, node).await;
    }
    release_all(cluster).await;
    cluster.until_whole().await;
}

fn is_lasting(topic: &pb::TopicDescription) -> bool {
    let service = topic.settings.as_ref().and_then(|settings| settings.values.get(INTERNAL));
    matches!(service.map(String::as_str), Some(GROUPS_SERVICE | TRANSACTIONS_SERVICE))
        || GROWING_TOPICS.iter().chain(&LASTING_TOPICS).any(|name| *name == topic.name)
}

/// Completes one move, and cancels a second.
async fn move_and_cancel(cluster: &Cluster, topic: &str, partition: u32, mut chance: Chance) {
    let first = draw_nodes(cluster, REPLICAS, &mut chance);
    start(cluster, topic, partition, &first).await;
    expect_pinned(cluster, topic, partition, &[&first]).await;
    story::count(MOVED, 1);

    let mut second = first.clone();
    second[chance.below(REPLICAS as u64) as usize] =
        pick(&mut chance, &cluster.nodes_except(&first));
    start(cluster, topic, partition, &second).await;
    sleep(draw_cancel_delay(&mut chance)).await;
    let cancel = async |admin: Admin| {
        let request = pb::PartitionRequest { topic: topic.into(), partition };
        match admin.placement().cancel_move(request).await {
            Err(error) if is_not_found(&error) => Ok(false),
            cancelled => cancelled.map(|_| true),
        }
    };
    if apply_conclusively(cluster, "a move is cancelled", cancel).await {
        story::say(format!("the move of {topic}/{partition} is cancelled"));
        expect_pinned(cluster, topic, partition, &[&first]).await;
        story::count(CANCELLED_MOVES, 1);
    } else {
        // The move was complete, or an earlier attempt has cancelled it.
        expect_pinned(cluster, topic, partition, &[&first, &second]).await;
    }
}

/// Lets a new node leave, cancels that, and then lets it leave for good.
pub async fn cancel_leave(cluster: &Cluster, chance: &mut Chance) {
    let _topology = cluster.topology.lock().await;
    let node = nodes::join(cluster).await;
    cluster.until_whole().await;
    let name = format!("n{node}");
    story::say(format!("{name} is asked to leave, and then to stay"));
    let leave = async |mut admin: Admin| {
        is_accepted(
            admin.leave_node(pb::LeaveNodeRequest { node: name.clone(), force: true }).await,
        )
    };
    let is_leaving = apply_conclusively(cluster, "a leave begins", leave).await;
    sleep(draw_cancel_delay(chance)).await;
    let cancel = async |admin: Admin| {
        is_accepted(
            admin.placement().cancel_leave(pb::CancelLeaveRequest { node: name.clone() }).await,
        )
    };
    if apply_conclusively(cluster, "a leave is cancelled", cancel).await {
        within(PATIENCE, "a node stays if its leave is cancelled", cluster.until_whole()).await;
        story::count(CANCELLED_LEAVES, is_leaving.into());
    }
    nodes::leave(cluster, node).await;
    cluster.until_whole().await;
}

fn draw_cancel_delay(chance: &mut Chance) -> Duration {
    let max = Duration::from_millis(pick(chance, &CANCEL_DELAYS_MS));
    up_to(chance, max)
}

/// Draws so many different nodes.
pub fn draw_nodes(cluster: &Cluster, count: usize, chance: &mut Chance) -> Vec<usize> {
    let mut nodes = Vec::new();
    for _ in 0..count {
        nodes.push(pick(chance, &cluster.nodes_except(&nodes)));
    }
    nodes
}

/// Starts a move, and does not wait for it.
pub async fn start(cluster: &Cluster, topic: &str, partition: u32, nodes: &[usize]) {
    story::say(format!("{topic}/{partition} is moved to {nodes:?}"));
    let to = nodes.iter().map(|node| format!("n{node}")).collect();
    let request = pb::MovePartitionRequest { topic: topic.into(), partition, to, force: true };
    let send = async |admin: Admin| admin.placement().move_partition(request.clone()).await;
    cluster.beginnings.send_replace(nodes[0]);
    apply_conclusively(cluster, "a move begins", send).await;
}

/// Waits until all nodes report that the partition is pinned, and has the replicas of one of these targets.
pub async fn expect_pinned(cluster: &Cluster, topic: &str, partition: u32, targets: &[&[usize]]) {
    let attempt = async || {
        for node in cluster.nodes() {
            let listed = list(node)
                .await?
                .into_iter()
                .find(|it| it.topic == topic && it.partition == partition);
            if listed.as_ref().is_none_or(|listed| listed.state != "pinned") {
                return Err(format!("n{node} lists {listed:?} for {topic}/{partition}"));
            }
            let found = replica_nodes(&status(node).await?, topic, partition as usize)?;
            if !targets
                .iter()
                .any(|target| BTreeSet::from_iter(*target) == BTreeSet::from_iter(&found))
            {
                return Err(format!(
                    "n{node} has {topic}/{partition} on {found:?}, not {targets:?}"
                ));
            }
        }
        Ok(())
    };
    let pinned = cluster.retry("a move ends", attempt);
    within(PATIENCE, "a partition ends up on the operator's nodes", pinned).await;
}

/// Returns all pinned partitions to the controller's planner.
pub async fn release_all(cluster: &Cluster) {
    let moves =
        cluster.retry("the moves are listed", async || list(cluster.next_node()).await).await;
    for pb::PartitionMove { topic, partition, .. } in
        moves.into_iter().filter(|it| it.state != "automatic")
    {
        let request = pb::PartitionRequest { topic, partition };
        let release =
            async |admin: Admin| admin.placement().release_partition(request.clone()).await;
        cluster.administer("a partition is released", release).await;
    }
}

async fn list(node: usize) -> Result<Vec<pb::PartitionMove>, String> {
    let admin = connect(node, client_options()).await?.admin();
    let listed = admin.placement().list_moves(pb::ListMovesRequest {}).await;
    listed.map(|listed| listed.moves).map_err(|error| format!("n{node}: {error}"))
}
