//! The rule that keeps a Raft group able to lose any zone while its voters change.
//!
//! Four voters in three zones cannot lose the zone that has two of them. A leader therefore does not pass through such a
//! set, but waits until it can take several steps in one joint change. `planner/joint_changes.rs` supplies those steps.

use super::catalogue::{Catalogue, NodeState};
use super::overrides::{PartitionPin, PlacementOverrides};
use super::placement::rack;
use super::voters::{FAULT_TOLERANT_VOTERS_MIN, controller_group};
use duramen_model::{GroupId, NodeId, ReplicaId};
use std::collections::BTreeSet;

/// A membership change that a leader could propose on the way to its targets.
#[derive(Debug, Clone, Copy)]
pub struct VoterChange<'a> {
    pub group: GroupId,
    pub before: &'a BTreeSet<ReplicaId>,
    pub after: &'a BTreeSet<ReplicaId>,
    /// The leader's target voters. They may come from an older catalogue than the one that judges the change.
    pub wanted: &'a [ReplicaId],
}

impl VoterChange<'_> {
    /// Returns whether the change would give one zone half of the votes, although a later joint change can avoid that.
    pub fn must_wait(&self, catalogue: &Catalogue, overrides: &PlacementOverrides) -> bool {
        let is_lost = |id: &ReplicaId| catalogue.node_state(id.node()) == NodeState::Removed;
        // Nothing may delay the replacement of a voter that is gone for good.
        if !loses_tolerance(catalogue, self.before, self.after) || self.before.iter().any(is_lost) {
            return false;
        }
        // Only promotions wait for the planner. A repair has to remove a replica before the planner can add it again.
        let only_promotes = self.before.iter().all(|voter| self.wanted.contains(voter));
        survives_zone_loss(catalogue, self.wanted.iter().map(|id| id.node()))
            || only_promotes && self.awaits_other_targets(catalogue, overrides)
    }

    fn awaits_other_targets(&self, catalogue: &Catalogue, overrides: &PlacementOverrides) -> bool {
        let Some((id, _)) = self.group.partition() else {
            // The controller's targets keep additional voters while one is not running.
            let voters = controller_group(catalogue);
            return survives_zone_loss(catalogue, voters.iter().map(|id| id.node()));
        };
        catalogue.topics.values().find(|topic| topic.id == id).is_some_and(|topic| {
            let goal = catalogue.replica_goals().of_partition(self.group, topic, overrides);
            is_intermediate(catalogue, self.wanted, goal, overrides.pin(self.group))
        })
    }
}

/// Returns whether the voters `before` survive the loss of any zone, and those `after` do not.
pub(super) fn loses_tolerance(
    catalogue: &Catalogue,
    before: &BTreeSet<ReplicaId>,
    after: &BTreeSet<ReplicaId>,
) -> bool {
    !survives_zone_loss(catalogue, after.iter().map(|id| id.node()))
        && survives_zone_loss(catalogue, before.iter().map(|id| id.node()))
}

/// Returns whether the planner will go on from the replicas `wanted`, to a placement that may survive the loss of a zone.
pub(super) fn is_intermediate(
    catalogue: &Catalogue,
    wanted: &[ReplicaId],
    goal: usize,
    pin: Option<&PartitionPin>,
) -> bool {
    let Some(PartitionPin { target, .. }) = pin else {
        return goal >= FAULT_TOLERANT_VOTERS_MIN && wanted.len() != goal;
    };
    let is_missing = |node: &NodeId| {
        catalogue.node_state(*node) == NodeState::Active
            && wanted.iter().all(|id| id.node() != *node)
    };
    survives_zone_loss(catalogue, target.iter().copied())
        && (!(goal..=target.len()).contains(&wanted.len()) || target.iter().any(is_missing))
}

/// Returns whether each zone has fewer than half of `nodes`. A node without a zone is alone in one.
fn survives_zone_loss(catalogue: &Catalogue, nodes: impl Iterator<Item = NodeId>) -> bool {
    let zones: Vec<_> = nodes.map(|node| rack(catalogue.nodes.get(&node))).collect();
    let labels = || zones.iter().flatten();
    zones.len() >= FAULT_TOLERANT_VOTERS_MIN
        && labels().all(|zone| 2 * labels().filter(|other| *other == zone).count() < zones.len())
}
