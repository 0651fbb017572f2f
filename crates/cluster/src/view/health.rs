//! Health problems that a node has detected in itself and in other running members.

use crate::view::ClusterView;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::NodeState;
use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

/// How long a health probe waits for a majority of the controller's Raft group to confirm its leader. This wait does
/// not delay failover, because a client with several addresses probes its next node in the meantime.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Detects unhealthy nodes and replicas. It can be called from any thread, and never waits for an actor or a disk.
pub trait HealthApi: Send + Sync + fmt::Debug {
    /// Returns the health problems that this node has detected, with one entry for each affected node and cause.
    fn problems(&self) -> Vec<pb::NodeProblem>;

    /// Returns whether clients should prefer another node. Commands ask this as they connect, so it must not take longer
    /// with more partitions.
    fn is_sick(&self) -> bool;

    /// Returns this node's values of the settings that should be the same on all nodes.
    fn shared_settings(&self) -> HashMap<String, String> {
        HashMap::new()
    }
}

/// Returns the status of the cluster, which is healthy only if no node has a problem.
pub fn status(view: &ClusterView, health: &dyn HealthApi) -> pb::ClusterStatus {
    let mut status = view.status();
    status.node_problems = health.problems();
    status.shared_settings = health.shared_settings();
    status.troubles.extend(status.node_problems.iter().map(|problem| problem.sentence.clone()));
    status.healthy = status.troubles.is_empty();
    status
}

/// Checks whether this node can currently serve client requests.
pub async fn check_fitness(view: &ClusterView, health: &dyn HealthApi) -> pb::NodeFitness {
    let control = &view.control;
    let Some(me) = control.node() else { return pb::NodeFitness::default() };
    let state = control.catalogue().nodes.get(&me).map(|node| node.state);
    if state == Some(NodeState::Removed) {
        return pb::NodeFitness { removed: true, ..pb::NodeFitness::default() };
    }
    // Knowing a leader is not enough, because a node does not notice a network partition at once. Have a majority of
    // the controller's Raft group confirm that the leader is still current.
    let has_majority = control.leader().is_some()
        && ConfirmedCatalogue::wait_within(&**control, PROBE_TIMEOUT).await.is_ok();
    pb::NodeFitness { has_majority, sick: health.is_sick(), removed: false }
}
