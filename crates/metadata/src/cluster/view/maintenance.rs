//! Determines what stopping a node would do to its Raft groups. The nodes in maintenance count as stopped already.

use super::{ClusterSnapshot, ReplicaCondition};
use crate::cluster::catalogue::{Catalogue, ReplicaState};
use crate::cluster::voters::FAULT_TOLERANT_VOTERS_MIN;
use duramen_model::{GroupId, NodeId, ReplicaId, majority};

/// What stopping a node does to one Raft group, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopImpact {
    KeepsMajority,
    /// The group stops, because it has too few voters to lose one.
    TooFewVoters,
    /// The group stops, because other voters are down, behind, unable to store, or in maintenance.
    LosesMajority,
}

impl StopImpact {
    fn of(voters: usize, working: usize) -> Self {
        if working >= majority(voters) {
            Self::KeepsMajority
        } else if voters < FAULT_TOLERANT_VOTERS_MIN {
            Self::TooFewVoters
        } else {
            Self::LosesMajority
        }
    }
}

impl ClusterSnapshot {
    /// Returns the impact on each Raft group that has a replica on `node`.
    pub fn impacts_of_stopping(
        &self,
        catalogue: &Catalogue,
        node: NodeId,
    ) -> Vec<(GroupId, StopImpact)> {
        let mut impacts = Vec::new();
        let voters = &catalogue.controller.voters;
        if voters.iter().any(|voter| voter.node() == node) {
            let replicas: Vec<_> =
                voters.iter().map(|id| self.voter(GroupId::CONTROLLER, *id)).collect();
            impacts.push((GroupId::CONTROLLER, self.stop_impact(&replicas, node)));
        }
        for (group, .., placement) in
            catalogue.partitions().filter(|(.., it)| it.on(node).is_some())
        {
            let mut replicas = self.replicas(group, placement);
            let now = self.stop_impact(&replicas, node);
            replicas.retain(|it| {
                placement.nodes_in(ReplicaState::Leaving).all(|at| at != it.id.node())
            });
            let after_removals = self.stop_impact(&replicas, node);
            impacts.push((group, now.max(after_removals)));
        }
        impacts
    }

    fn stop_impact(&self, replicas: &[ReplicaCondition], node: NodeId) -> StopImpact {
        let is_stopped = |it: &ReplicaCondition| {
            it.id.node() == node || self.node(it.id.node()).is_in_maintenance()
        };
        // A joining replica may become a voter before its node stops.
        let voters = replicas.iter().filter(|it| it.is_voter || is_stopped(it)).count();
        let working =
            replicas.iter().filter(|it| it.is_complete && it.can_store && !is_stopped(it));
        StopImpact::of(voters, working.count())
    }

    /// Returns the impact of the unreachable `voters`, if there are any and all of them are in maintenance.
    pub fn impact_of_planned_absence(&self, voters: &[ReplicaId]) -> Option<StopImpact> {
        let absent =
            || voters.iter().map(|id| self.node(id.node())).filter(|it| !it.is_reachable());
        let is_planned = absent().next().is_some() && absent().all(|node| node.is_in_maintenance());
        is_planned.then(|| StopImpact::of(voters.len(), voters.len() - absent().count()))
    }
}
