//! `duramen cluster health`: checks whether a cluster has all the redundancy that it was configured with.

mod settings;
mod summary;
#[cfg(test)]
mod tests;
mod tolerance;
mod zones;

pub(super) use summary::ClusterHealthSummary;

use crate::support::admin::ClusterCommonArgs;
use crate::support::hook::UpgradeHookArgs;
use crate::support::members::ClusterMembersClient;
use crate::support::shape::json_line;
use crate::support::stdout;
use crate::{Failure, FailureClass};
use clap::Args;
use duramen_client::wire::pb::duramen::v1::{ClusterStatus, ClusterStatusRequest};
use duramen_client::{Client, ClientError, ClientOptions};
use std::time::Duration;

/// The interval at which a watched cluster is polled.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// The number of voters that the controller needs to survive the loss of one.
const FAULT_TOLERANT_VOTERS_MIN: usize = 3;

#[derive(Debug, Args)]
pub(super) struct ClusterHealthArgs {
    /// Keep running and print every change; press Ctrl-C to exit.
    #[arg(long)]
    watch: bool,
    /// Wait until the cluster is healthy.
    #[arg(long)]
    exit_when_healthy: bool,
    /// Minimum number of nodes for the cluster to count as healthy.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    nodes: Option<u16>,
    #[command(flatten)]
    hook: UpgradeHookArgs,
    #[command(flatten)]
    common: ClusterCommonArgs,
}

impl ClusterHealthArgs {
    pub(super) async fn run(&self) -> Result<(), Failure> {
        if self.hook.is_skipped() {
            return Ok(());
        }
        if !self.watch && !self.exit_when_healthy {
            let summary = self.fetch_summary().await?;
            self.print(&summary)?;
            return if summary.is_healthy() { Ok(()) } else { Err(unhealthy_failure()) };
        }
        let mut last_shown = None;
        loop {
            let summary =
                self.fetch_summary().await.unwrap_or_else(ClusterHealthSummary::of_failure);
            if last_shown.as_ref() != Some(&summary) {
                self.print(&summary)?;
            }
            if summary.is_healthy() && self.exit_when_healthy {
                return Ok(());
            }
            last_shown = Some(summary);
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    /// Requests the status from any node and then from the other members, because each node knows the state of its own
    /// disk and replicas best.
    async fn fetch_summary(&self) -> Result<ClusterHealthSummary, Failure> {
        let first = self.common.request_cluster(async |cluster| {
            let entry = cluster.any().await?;
            Ok((status_at(entry.clone()).await?, entry))
        });
        let (status, entry) = first.await?;
        let mut summary = query_members(entry, self.common.cluster.options()?, &status).await;
        summary
            .problems
            .extend(self.nodes.and_then(|nodes| missing_nodes_problem(&status, nodes.into())));
        Ok(summary)
    }

    fn print(&self, summary: &ClusterHealthSummary) -> Result<(), Failure> {
        if self.common.output_format.is_json() {
            return stdout::write(json_line(&summary.as_json()).as_bytes());
        }
        stdout::write_text(&summary.as_text())
    }
}

/// Returns what `cluster health --json` prints when it is connected to `entry`. The simulation calls this function,
/// because it cannot run commands.
///
/// # Errors
/// Fails if `entry` returns no status.
pub async fn health_as_json(
    entry: Client,
    options: ClientOptions,
) -> Result<serde_json::Value, ClientError> {
    let status = status_at(entry.clone()).await?;
    Ok(query_members(entry, options, &status).await.as_json())
}

/// Merges the `status` of the node `entry` with a fresh status from each other member.
async fn query_members(
    entry: Client,
    options: ClientOptions,
    status: &ClusterStatus,
) -> ClusterHealthSummary {
    let others = summary::members_to_query(status);
    let others = ClusterMembersClient::of_status(entry, options, status, others);
    ClusterHealthSummary::of_cluster(status, &others.request_all(status_at).await)
}

async fn status_at(client: Client) -> Result<ClusterStatus, ClientError> {
    client.admin().cluster_status(ClusterStatusRequest {}).await
}

/// Returns a description of the problem if the cluster has fewer than `wanted` active nodes, or if too few of them are
/// voters in the controller's Raft group.
fn missing_nodes_problem(status: &ClusterStatus, wanted: usize) -> Option<String> {
    let active = || status.nodes.iter().filter(|node| node.state == "active");
    let nodes = active().count();
    let voters = active().filter(|it| it.controller_voter).count();
    if nodes < wanted {
        return Some(format!(
            "the cluster has {nodes} of the {wanted} nodes that --nodes requires"
        ));
    }
    (wanted > 1 && voters < wanted.min(FAULT_TOLERANT_VOTERS_MIN))
        .then(|| format!("only {voters} of {nodes} nodes vote in the controller's group yet"))
}

fn unhealthy_failure() -> Failure {
    Failure::new(FailureClass::Temporary, "the cluster is not healthy").advice(
        "`duramen cluster status` shows details; `duramen cluster health --exit-when-healthy` \
         waits until the cluster is healthy",
    )
}
