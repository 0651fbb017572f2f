//! Sends the requests of `duramen cluster recover`, checks its report, and starts lost nodes again.

use super::Loss;
use crate::cluster::{Cluster, connect};
use crate::faults::{network, until};
use crate::plan::up_to;
use crate::rights::client_options;
use crate::story;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Client, ClientError};
use duramen_sim::{Machine, PowerCutDataLoss};
use std::time::Duration;
use tokio::time::sleep;

pub const RECOVERIES: &str = "recoveries in place";
pub const PARTITIONS: &str = "partitions recovered in place";
pub const INTERNAL_PARTITIONS: &str = "internal partitions recovered in place";
pub const REGISTRIES: &str = "schema registries recovered in place";
pub const EMPTY_PARTITIONS: &str = "partitions recovered without a survivor";
pub const RETURNS: &str = "lost nodes that returned and stopped";

/// A request waits for the lost nodes before it gives them up.
const RESPONSE_MAX: Duration = Duration::from_secs(20);
const RETURN_DELAY_MAX: Duration = Duration::from_secs(2);
/// This allows for the crashes of the survivors.
const STOP_MAX: Duration = Duration::from_secs(20);

fn names(nodes: &[usize]) -> Vec<String> {
    nodes.iter().map(|node| format!("n{node}")).collect()
}

/// Sends a request to some survivor, at which a fault may aim.
async fn send<T>(
    cluster: &Cluster,
    call: impl AsyncFnOnce(Client) -> Result<T, ClientError>,
) -> Result<T, String> {
    let node = cluster.any_node();
    cluster.beginnings.send_replace(node);
    call(connect(node, client_options()).await?).await.map_err(|error| format!("n{node}: {error}"))
}

/// Gives up the victims. Repeating this is harmless.
pub async fn begin(cluster: &Cluster, victims: &[usize]) -> pb::RecoveryReport {
    let request = pb::RecoverRequest {
        lost: names(victims),
        allow_empty: true,
        // No file is damaged, but a replica that still lacks its cold files counts as such.
        if_damaged: pb::IfDamaged::Skip.into(),
        ..Default::default()
    };
    let attempt =
        async || send(cluster, async |client| client.recover(request.clone()).await).await;
    let report = cluster.retry_with_timeout("the recovery begins", RESPONSE_MAX, attempt).await;
    story::say(format!("the recovery reports {report:?}"));
    report
}

/// Waits until nothing is left to recover, and returns the report.
pub async fn finish(cluster: &Cluster, victims: &[usize]) -> pb::RecoveryReport {
    loop {
        let attempt = async || {
            let request = pb::DescribeRecoveryRequest { lost: names(victims) };
            let mut report =
                send(cluster, async |client| client.describe_recovery(request).await).await?;
            report.partitions.retain(|partition| partition.first_new_offset.is_none());
            if report.finished {
                Ok(())
            } else {
                Err(format!("still frozen: {:?}", report.partitions))
            }
        };
        cluster.retry("the recovery finishes", attempt).await;
        // A pending change of its members can cost a partition its majority later.
        let report = begin(cluster, victims).await;
        if report.finished {
            return report;
        }
    }
}

pub async fn release_retained(cluster: &Cluster) {
    let attempt = async || send(cluster, async |client| client.release_retained().await).await;
    cluster.retry("the old replicas are released", attempt).await;
}

pub fn check_report(loss: &Loss, report: &pb::RecoveryReport) {
    story::count(RECOVERIES, 1);
    for recovered in &report.partitions {
        story::count(PARTITIONS, 1);
        story::count(INTERNAL_PARTITIONS, (!recovered.service.is_empty()).into());
        story::count(REGISTRIES, (recovered.service == duramen_api::schemas::SERVICE).into());
        story::count(EMPTY_PARTITIONS, recovered.survivor.is_empty().into());
        if loss.tail_of((recovered.topic.as_str(), recovered.partition as usize)).is_none() {
            story::broken("a partition with a majority is not recovered", format!("{recovered:?}"));
        }
        if recovered.first_new_offset < Some(recovered.end_offset + report.offset_margin) {
            story::broken("a partition skips the printed margin", format!("{recovered:?}"));
        }
    }
}

/// Starts each node on its old disk. It reaches neither clients nor other lost nodes, because the manual allows it to
/// acknowledge writes until it has reached a member.
pub async fn start_lost_nodes(cluster: &Cluster, nodes: &[usize], chance: &mut Chance) {
    for &node in nodes {
        sleep(up_to(chance, RETURN_DELAY_MAX)).await;
        network::set_cut((Machine::TEST.number(), node), true);
        expect_stop(cluster, node, "a lost node stops when it reaches a member").await;
        for member in cluster.nodes() {
            network::set_cut((member, node), true);
        }
        expect_stop(cluster, node, "a lost node stops for good").await;
        story::count(RETURNS, 1);
    }
}

async fn expect_stop(cluster: &Cluster, node: usize, rule: &str) {
    let process = cluster.start_lost(node);
    until(STOP_MAX, || process.state().exit_reason.is_some()).await;
    let reason = process.state().exit_reason.clone();
    if !reason.as_ref().is_some_and(|reason| reason.contains("was given up as lost")) {
        story::broken(rule, format!("the exit reason of n{node} is {reason:?}"));
    }
    Machine::new(node).cut_power(PowerCutDataLoss::Lost);
}
