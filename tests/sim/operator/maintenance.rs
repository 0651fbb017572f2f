//! Takes nodes out for maintenance: one of them under load and faults, or as many as the cluster allows in a drill.

use super::moves::draw_nodes;
use super::{apply_conclusively, is_accepted};
use crate::cluster::{Cluster, machine_of, status};
use crate::drills::losses::{expect_to_survive, health_at_rest};
use crate::plan::{pick, up_to};
use crate::scenario::{PATIENCE, within};
use crate::story;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, ClientError};
use std::time::Duration;
use tokio::time::sleep;

pub const STOPPED: &str = "nodes stopped for maintenance";
pub const REFUSED: &str = "requests for maintenance refused";
const DOWNTIME_MAX: Duration = Duration::from_secs(2);

pub async fn restart_one_node(cluster: &Cluster, chance: &mut Chance) {
    let _topology = cluster.topology.lock().await;
    let node = pick(chance, &cluster.nodes());
    // Some workloads have topics with a single replica.
    begin_forced(cluster, node).await;
    until_it_may_stop(cluster, node).await;
    cluster.hold(node);
    cluster.wake.send_replace(());
    sleep(up_to(chance, DOWNTIME_MAX)).await;
    cluster.release(node);
    end(cluster, node).await;
    cluster.until_whole().await;
}

/// Requests maintenance for every node. The cluster must survive the loss of all those that it accepts.
pub async fn stop_all_that_may(cluster: &Cluster, chance: &mut Chance) {
    health_at_rest(cluster).await;
    let mut accepted = Vec::new();
    for node in draw_nodes(cluster, cluster.nodes().len(), chance) {
        let begin = async |admin: Admin| is_accepted(set(admin, node, true, false).await);
        if cluster.administer("maintenance is requested", begin).await {
            until_it_may_stop(cluster, node).await;
            accepted.push(node);
        } else {
            story::count(REFUSED, 1);
        }
    }
    let attempt = async || {
        let status = status(cluster.next_node()).await?;
        let leader = status
            .nodes
            .iter()
            .find(|node| node.leaders > 0 && accepted.contains(&machine_of(&status, node.id)));
        leader.map_or(Ok(()), |node| Err(format!("{node:?}")))
    };
    cluster.retry("nodes in maintenance lead nothing", attempt).await;
    expect_to_survive(cluster, &accepted).await;
    for node in accepted {
        end(cluster, node).await;
    }
}

async fn set(admin: Admin, node: usize, on: bool, force: bool) -> Result<(), ClientError> {
    let request = pb::SetMaintenanceRequest { node: format!("n{node}"), on, force };
    admin.placement().set_maintenance(request).await.map(drop)
}

async fn until_it_may_stop(cluster: &Cluster, node: usize) {
    story::say(format!("n{node} is in maintenance"));
    let attempt = async || {
        let request = pb::DescribeMaintenanceRequest { node: format!("n{node}") };
        let described = cluster.admin().await?.placement().describe_maintenance(request).await;
        let described = described.map_err(|error| error.to_string())?;
        if described.may_stop { Ok(()) } else { Err(format!("{described:?}")) }
    };
    let drained = cluster.retry("the node may be stopped", attempt);
    within(PATIENCE, "a node in maintenance hands over", drained).await;
    story::say(format!("n{node} may be stopped"));
    story::count(STOPPED, 1);
}

/// Retries while faults make the cluster refuse.
pub async fn begin_forced(cluster: &Cluster, node: usize) {
    let begin = async |admin: Admin| set(admin, node, true, true).await;
    within(
        PATIENCE,
        "a healthy cluster allows maintenance",
        apply_conclusively(cluster, "maintenance begins", begin),
    )
    .await;
}

pub async fn end(cluster: &Cluster, node: usize) {
    let end = async |admin: Admin| set(admin, node, false, false).await;
    cluster.administer("maintenance ends", end).await;
}
