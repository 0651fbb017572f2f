//! Adds and removes nodes as the manual describes.

use crate::cluster::{self, Cluster};
use crate::story;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, ClientError};

/// Starts a new node, and returns its number once it is a member.
pub async fn join(cluster: &Cluster) -> usize {
    let node = cluster.add(|_| {});
    until_state(cluster, node, "active").await;
    node
}

/// Moves a running node's replicas away, and then destroys the node.
pub async fn decommission(cluster: &Cluster, node: usize) {
    cluster.until_whole().await;
    leave(cluster, node).await;
}

/// Like [`decommission`], for a node that may be leaving or have left already.
pub async fn leave(cluster: &Cluster, node: usize) {
    story::say(format!("n{node} is asked to leave"));
    cluster.beginnings.send_replace(node);
    let request = pb::LeaveNodeRequest { node: format!("n{node}"), force: true };
    take_out(cluster, node, async |mut admin| admin.leave_node(request.clone()).await).await;
    cluster.retire(node);
}

/// Repeats a command until the node is no longer active, and waits until it is removed.
pub async fn take_out<T>(
    cluster: &Cluster,
    node: usize,
    command: impl AsyncFn(Admin) -> Result<T, ClientError>,
) {
    let attempt = async |mut admin: Admin| {
        let status = admin.cluster_status(pb::ClusterStatusRequest {}).await?;
        match state_of(&status, node) {
            Some("leaving" | "removed") => Ok(()),
            _ => command(admin).await.map(drop),
        }
    };
    cluster.administer(&format!("n{node} is taken out"), attempt).await;
    until_state(cluster, node, "removed").await;
}

pub async fn until_state(cluster: &Cluster, node: usize, wanted: &str) {
    let attempt = async || {
        let status = cluster::status(cluster.next_node()).await?;
        let state = state_of(&status, node);
        if state == Some(wanted) {
            Ok(())
        } else {
            Err(format!("{state:?}; {:?}", status.troubles))
        }
    };
    let what = format!("n{node} is {wanted}");
    cluster.retry(&what, attempt).await;
    story::say(what);
}

fn state_of(status: &pb::ClusterStatus, node: usize) -> Option<&str> {
    status.nodes.iter().find(|it| it.name == format!("n{node}")).map(|it| it.state.as_str())
}
