//! Checks that `cluster health` tells the truth. The command reports a healthy cluster only if every node does.

use super::{Probes, promptly};
use crate::cluster::{ANSWER_MAX, Cluster, status};
use crate::faults::{Impairment, until};
use crate::plan::pick;
use crate::story;
use duramen::testing::Chance;
use duramen_sim::elapsed;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::timeout;

pub const REPORTED: &str = "lasting faults that health reported";
pub const STOPS: &str = "nodes stopped because health allowed it";

/// Checks that some node reports the fault that has lasted since `began`. Nodes that do not respond do not count,
/// because the others must notice their absence.
pub async fn expect_unhealthy(cluster: &Cluster, began: Duration) {
    let requests = cluster.nodes().into_iter().map(|node| timeout(ANSWER_MAX, status(node)));
    let mut statuses = join_all(requests).await.into_iter().flatten().flatten();
    // A restart ends some faults, and makes a node forget others for a while.
    let may_have_restarted =
        cluster.history.affected_any(Impairment::HitAtPoint, began..=elapsed());
    if statuses.any(|status| !status.healthy) {
        story::count(REPORTED, 1);
    } else if !may_have_restarted {
        let detail = format!("no node reports a problem after {:?}", elapsed() - began);
        story::broken("health reports a lasting fault", detail);
    }
}

/// Checks that the cluster counts as healthy, and that all services then survive the stop of one of `candidates`.
pub async fn expect_safe_stop(
    cluster: &Cluster,
    probes: &Probes<'_>,
    candidates: &[usize],
    chance: &mut Chance,
) {
    promptly(cluster, "a harmless fault leaves the cluster healthy", cluster.until_whole()).await;
    if !cluster.is_redundant() {
        return;
    }
    let node = pick(chance, candidates);
    story::say(format!("the cluster is healthy, so n{node} is stopped"));
    story::count(STOPS, 1);
    if let Some(process) = cluster.process(node) {
        process.state().must_stop = true;
        until(ANSWER_MAX, || process.state().has_stopped).await;
    }
    cluster.hold(node);
    let round = probes.round(pick(chance, &cluster.nodes_except(&[node])));
    promptly(cluster, "a healthy cluster survives the stop of a node", round).await;
    cluster.release(node);
}
