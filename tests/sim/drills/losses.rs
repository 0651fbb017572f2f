//! Checks the claims of `cluster health`, by cutting the power of whatever it says may be lost.

use super::REST_TIME;
use crate::availability::OUTAGE_MAX;
use crate::cluster::{Cluster, connect, health, leader_in, status, unless_it_exists};
use crate::plan::pick;
use crate::rights::client_options;
use crate::scenario::within;
use crate::{read, story};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::{Machine, PowerCutDataLoss};
use futures_util::future::try_join_all;
use serde_json::Value;
use std::collections::btree_map::{BTreeMap, Entry};
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const NODES_LOST: &str = "nodes lost within the failure tolerance";
pub const ZONES_LOST: &str = "zones lost because health allowed it";
const READ_TIME_MAX: Duration = Duration::from_secs(1);

pub async fn lose_what_health_allows(cluster: &Cluster, chance: &mut Chance) {
    let report = health_at_rest(cluster).await;
    let zones = report["zones"].as_array().unwrap();
    let expendable: Vec<_> = zones.iter().filter(|zone| zone["survives_loss"] == true).collect();
    let tolerance = report["failure_tolerance"].as_u64().unwrap();
    let mut victims = Vec::new();
    if !expendable.is_empty() && (tolerance == 0 || chance.below(3) != 0) {
        let names = pick(chance, &expendable)["nodes"].as_array().unwrap();
        victims = cluster.nodes();
        victims.retain(|node| names.contains(&format!("n{node}").into()));
        story::count(ZONES_LOST, 1);
    } else {
        for _ in 0..tolerance {
            victims.push(pick(chance, &cluster.nodes_except(&victims)));
        }
        story::count(NODES_LOST, tolerance);
    }
    expect_to_survive(cluster, &victims).await;
}

/// Returns the report of a healthy cluster whose voters are not changing, because a move would outdate the report.
pub async fn health_at_rest(cluster: &Cluster) -> Value {
    loop {
        let before = voters(&cluster.until_whole().await);
        sleep(REST_TIME).await;
        let report = cluster.retry("health", async || health(cluster.next_node()).await).await;
        if report["healthy"] == true && voters(&cluster.until_whole().await) == before {
            story::say(format!("health reports {report}"));
            return report;
        }
    }
}

/// Returns the nodes of each Raft group.
fn voters(status: &pb::ClusterStatus) -> Vec<Vec<u32>> {
    let controller = status.nodes.iter().filter(|node| node.controller_voter);
    let mut groups = vec![controller.map(|node| node.id).collect()];
    for partition in status.topics.iter().flat_map(|topic| &topic.partitions) {
        groups.push(partition.replicas.iter().map(|replica| replica.node).collect());
    }
    groups
}

/// Checks that the controller and all partitions work without the victims, and then starts the victims again.
pub async fn expect_to_survive(cluster: &Cluster, victims: &[usize]) {
    let survivor = cluster.nodes_except(victims)[0];
    let topics = cluster.retry("a status", async || status(survivor).await).await.topics;
    // A transaction that a workload has left open blocks linearizable reads, so its partitions need only a leader.
    let read_all = async || blocked_partitions(survivor, &topics, &[]).await;
    let blocked_before = cluster.retry("all partitions are read", read_all).await;
    story::say(format!("reads of {blocked_before:?} are blocked"));
    story::say(format!("the nodes {victims:?} lose power"));
    for &node in victims {
        Machine::new(node).cut_power(PowerCutDataLoss::Torn);
        cluster.hold(node);
    }
    let served = async {
        let confirm = async || {
            let mut blocked = blocked_partitions(survivor, &topics, victims).await?;
            blocked.retain(|partition| !blocked_before.contains(partition));
            if blocked.is_empty() { Ok(()) } else { Err(format!("{blocked:?} do not respond")) }
        };
        cluster.retry("each partition has a confirmed leader", confirm).await;
        cluster.retry("the controller commits", async || create_topic(survivor).await).await;
    };
    within(OUTAGE_MAX, "the cluster survives a loss that health allows", served).await;
    story::say("the cluster has survived");
    for &node in victims {
        cluster.release(node);
    }
}

/// Makes a linearizable read of each partition, which succeeds only with a majority. Returns the partitions
/// whose reads time out.
async fn blocked_partitions(
    survivor: usize,
    topics: &[pb::TopicDescription],
    victims: &[usize],
) -> Result<Vec<String>, String> {
    let status = status(survivor).await?;
    let mut clients = BTreeMap::new();
    let mut reads = Vec::new();
    for pb::TopicDescription { name, partitions, .. } in topics {
        for partition in 0..partitions.len() as u32 {
            let leader = leader_in(&status, name, partition)?;
            if victims.contains(&leader) {
                return Err(format!("n{leader} is still the leader of {name}/{partition}"));
            }
            let client = match clients.entry(leader) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(connect(leader, client_options()).await?),
            };
            let mut client = client.clone();
            reads.push(async move {
                let read = read::linearizable_end(&mut client, name, partition);
                match timeout(READ_TIME_MAX, read).await {
                    Ok(Some(_)) => Ok(None),
                    Ok(None) => Err(format!("n{leader} does not serve {name}/{partition}")),
                    Err(_) => Ok(Some(format!("{name}/{partition}"))),
                }
            });
        }
    }
    Ok(try_join_all(reads).await?.into_iter().flatten().collect())
}

async fn create_topic(node: usize) -> Result<(), String> {
    let mut admin = connect(node, client_options()).await?.admin();
    let request =
        pb::CreateTopicRequest { name: "drill-loss".into(), partitions: 1, ..Default::default() };
    unless_it_exists(admin.create_topic(request).await).map_err(|error| error.to_string())
}
