//! Plans for clusters of which a test only says which nodes are alive.

use crate::cluster::balance::{BalanceParameters, ClusterBalancingMode};
use crate::cluster::planner::PlannerInputs;
use crate::cluster::view::{
    NodeSelfReportedHealth, NodeStatusReport, NodeView, Reachability, ReplicaStatus,
};
use crate::cluster::{Catalogue, Command};
use duramen_model::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The nodes, grouped by whether they are reachable, as input for planning the placement of replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeLiveness {
    /// Nodes that are alive.
    pub alive: BTreeSet<NodeId>,
    /// Nodes that became unreachable only recently. They get no new replicas, but remain preferred leaders.
    pub doubtful: BTreeSet<NodeId>,
    /// Nodes that have been unreachable for so long that they should be removed.
    pub given_up: BTreeSet<NodeId>,
}

impl PlannerInputs {
    /// Describes a cluster with empty partitions and huge disks, some of which are full all the same.
    pub(super) fn from_liveness(
        catalogue: &Catalogue,
        liveness: &NodeLiveness,
        unwritable: &BTreeSet<NodeId>,
    ) -> Self {
        let members = catalogue.nodes.iter().map(|(id, entry)| {
            let is_alive = liveness.alive.contains(id);
            let reachability = if is_alive { Reachability::Reachable } else { Reachability::Down };
            let is_disk_full = unwritable.contains(id);
            let condition = Arc::new(NodeSelfReportedHealth { is_disk_full, ..Default::default() });
            let empty =
                ReplicaStatus { bytes: Some(0), state_bytes: Some(0), ..Default::default() };
            let replicas = catalogue.hosted_by(*id).map(|it| (it.group, empty.clone()));
            let status = Some(Arc::new(NodeStatusReport {
                capacity_bytes: Some(u64::MAX),
                connected_peers: liveness.alive.clone(),
                serves_clients: true,
                replicas: replicas.collect(),
                ..NodeStatusReport::default()
            }));
            (*id, NodeView { condition, status, ..NodeView::of(entry, reachability) })
        });
        Self {
            snapshot: members.collect(),
            doubtful: liveness.doubtful.clone(),
            given_up: liveness.given_up.clone(),
        }
    }
}

/// Returns the next step towards a balanced placement, or `None` if the placement is balanced or no step is possible
/// now.
pub fn next_step(catalogue: &Catalogue, liveness: &NodeLiveness) -> Option<Command> {
    plan(catalogue, liveness, 1).pop()
}

/// Returns up to `steps_max` consecutive steps towards a balanced placement that can be taken now.
pub fn plan(catalogue: &Catalogue, liveness: &NodeLiveness, steps_max: usize) -> Vec<Command> {
    plan_with(catalogue, liveness, &BTreeSet::new(), &ClusterBalancingMode::All.into(), steps_max)
}

/// Like [`plan`], with all repairs but only as much balancing as `balance` allows. `unwritable` has the nodes whose
/// disks are full or have stalled.
pub fn plan_with(
    catalogue: &Catalogue,
    liveness: &NodeLiveness,
    unwritable: &BTreeSet<NodeId>,
    balance: &BalanceParameters,
    steps_max: usize,
) -> Vec<Command> {
    let inputs = PlannerInputs::from_liveness(catalogue, liveness, unwritable);
    let mut steps = inputs.plan(catalogue, balance, steps_max);
    steps.truncate(steps_max);
    steps
}
