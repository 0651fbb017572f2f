//! Chooses the voters of the controller's Raft group, so that it survives the loss of any zone if the nodes allow that.
//! Every other node is a learner, because each node reads the catalogue from its own replica.

use super::catalogue::{Catalogue, NodeState};
use super::placement::{CLUSTER_NODES_MAX, CONTROLLER_VOTERS_MAX, rack};
use super::view::ClusterSnapshot;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{GroupId, NodeId, ReplicaId, majority};
use std::collections::BTreeMap;

/// The size of the smallest group that can lose a voter.
pub(super) const FAULT_TOLERANT_VOTERS_MIN: usize = 3;

/// The desired members of the controller's Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControllerTargets {
    /// The voters, starting with the preferred leader.
    pub voters: Vec<ReplicaId>,
    pub learners: Vec<ReplicaId>,
}

impl ControllerTargets {
    /// Returns the members that the group should have now. A learner stands in for a voter of its zone that is down.
    ///
    /// The group gives up no voter for the sake of zones while one of those that would remain is not running, because it
    /// could then survive fewer failures than before.
    pub fn now(catalogue: &Catalogue, snapshot: &ClusterSnapshot) -> Self {
        let mut targets = Self::of(catalogue);
        let is_running = |id: &ReplicaId| snapshot.voter(GroupId::CONTROLLER, *id).is_running;
        let zone = |id: &ReplicaId| rack(catalogue.nodes.get(&id.node()));
        for voter in targets.voters.iter_mut().filter(|id| snapshot.node(id.node()).is_down()) {
            let stands_in = |id: &&mut ReplicaId| {
                zone(id).is_some() && zone(id) == zone(voter) && is_running(id)
            };
            if let Some(learner) = targets.learners.iter_mut().find(stands_in) {
                std::mem::swap(voter, learner);
            }
        }
        if !targets.voters.iter().all(is_running) {
            let is_kept =
                |id: &mut ReplicaId| catalogue.controller.voters.contains(id) && is_running(id);
            let room = CONTROLLER_VOTERS_MAX - targets.voters.len();
            targets.voters.extend(targets.learners.extract_if(.., is_kept).take(room));
        }
        targets
    }

    fn of(catalogue: &Catalogue) -> Self {
        let holds_replicas = |id: NodeId| catalogue.hosted_by(id).next().is_some();
        let leaving = catalogue.nodes.iter().filter(|(_, node)| node.state == NodeState::Leaving);
        let leaving = leaving.map(|(id, _)| *id).filter(|id| holds_replicas(*id));
        let nodes = catalogue.active_nodes().map(|(id, _)| id).chain(leaving);
        let nodes: Vec<_> = nodes.take(CLUSTER_NODES_MAX).collect();
        let chosen = choose_voters(catalogue, &nodes, CONTROLLER_VOTERS_MAX);
        let replicas = nodes.iter().map(|node| ReplicaId::new(*node, 1));
        let (mut voters, learners): (Vec<_>, _) =
            replicas.partition(|id| chosen.contains(&id.node()));
        voters.sort_by_key(|voter| catalogue.is_damaged(GroupId::CONTROLLER, *voter));
        Self { voters, learners }
    }
}

/// Returns the desired voters of the controller's own Raft group. The list starts with the undamaged replicas whose
/// nodes are staying in the cluster.
pub fn controller_group(catalogue: &Catalogue) -> Vec<ReplicaId> {
    ControllerTargets::of(catalogue).voters
}

/// Returns all desired members of the controller's Raft group, starting with those of [`controller_group`]. The others
/// stay learners. Every node needs a replica, because it reads the catalogue from it.
pub fn controller_members(catalogue: &Catalogue) -> Vec<ReplicaId> {
    let ControllerTargets { voters, learners } = ControllerTargets::of(catalogue);
    [voters, learners].concat()
}

/// Returns the largest group of up to `voters_max` of `nodes` in which no zone holds half of the votes. If there is no
/// such group, zones are ignored. Earlier nodes are preferred.
pub(super) fn choose_voters(
    catalogue: &Catalogue,
    nodes: &[NodeId],
    voters_max: usize,
) -> Vec<NodeId> {
    let largest = nodes.len().min(voters_max);
    let mut sizes = (FAULT_TOLERANT_VOTERS_MIN..=largest).rev();
    let spread = sizes.find_map(|size| spread_over_zones(catalogue, nodes, size));
    let spread = spread.filter(|_| !is_injected(InjectedBug::VotersIgnoreZones));
    spread.unwrap_or_else(|| nodes[..largest].to_vec())
}

fn spread_over_zones(catalogue: &Catalogue, nodes: &[NodeId], size: usize) -> Option<Vec<NodeId>> {
    let per_zone_max = size - majority(size);
    let mut seen = BTreeMap::<&String, usize>::new();
    let chosen = nodes.iter().copied().filter(|node| {
        let Some(zone) = rack(catalogue.nodes.get(node)) else { return true };
        let count = seen.entry(zone).or_default();
        *count += 1;
        *count <= per_zone_max
    });
    let chosen: Vec<_> = chosen.take(size).collect();
    (chosen.len() == size).then_some(chosen)
}
