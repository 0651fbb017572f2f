//! Plans ahead of a leader that must take several steps in one joint change, as `zone_tolerance.rs` demands.
//!
//! A learner that waits for such a change counts as a member, so the replica that it replaces is dropped before the
//! promotion. Voters that must leave together are dropped in one batch of commands.

use super::{PlacementPlanner, PlannedPartition};
use crate::cluster::catalogue::{Placement, ReplicaState};
use crate::cluster::command::Command;
use crate::cluster::overrides::PartitionPin;
use crate::cluster::zone_tolerance::{is_intermediate, loses_tolerance};
use duramen_model::{NodeId, ReplicaId};
use std::collections::BTreeSet;

impl PlacementPlanner<'_> {
    /// Returns the nodes whose joining replicas have copied everything, but cannot be promoted by themselves.
    pub(super) fn waiting_nodes(&self, partition: PlannedPartition<'_>) -> Vec<NodeId> {
        let PlannedPartition { group, placement, .. } = partition;
        let learners = self.learners_needing_joint_change(placement);
        let waiting =
            learners.filter(|id| self.inputs.snapshot.is_promotable(group, placement, *id));
        waiting.map(ReplicaId::node).collect()
    }

    fn learners_needing_joint_change(
        &self,
        placement: &Placement,
    ) -> impl Iterator<Item = ReplicaId> {
        let joining = placement.replicas.iter().filter(|it| it.state == ReplicaState::Joining);
        joining.map(|replica| replica.id).filter(move |id| {
            let after: BTreeSet<_> = placement.voters().chain([*id]).collect();
            loses_tolerance(self.catalogue, &placement.voters().collect(), &after)
        })
    }

    /// Returns whether another voter should leave together with those that are leaving.
    pub(super) fn needs_further_drop(&self, partition: PlannedPartition<'_>) -> bool {
        let PlannedPartition { placement, goal, pin, .. } = partition;
        let wanted = placement.wanted();
        placement.nodes_in(ReplicaState::Leaving).next().is_some()
            && wanted.len() > goal
            && is_intermediate(self.catalogue, &wanted, goal, pin)
            && loses_tolerance(
                self.catalogue,
                &placement.voters().collect(),
                &wanted.into_iter().collect(),
            )
    }

    /// Returns a step that the partition's leader must learn of together with `previous`.
    pub(super) fn step_joined_to(&self, previous: &Command) -> Option<Command> {
        let group = previous.group()?;
        let partition = self.partitions().find(|partition| partition.group == group)?;
        if self.needs_further_drop(partition) { self.drop_step(partition) } else { None }
    }

    /// Returns whether a working learner of a joint change is not known to have caught up. After a dropped leader has
    /// handed over, that lasts until its successor reports.
    pub(super) fn awaits_learner_report(&self, partition: PlannedPartition<'_>) -> bool {
        let PlannedPartition { group, placement, .. } = partition;
        self.learners_needing_joint_change(placement).any(|id| {
            self.node(id.node()).can_host(group)
                && !self.inputs.snapshot.is_promotable(group, placement, id)
        })
    }

    /// Returns whether the leaving replica on `node` should stay, because the learner that was to replace it has failed
    /// or is no longer wanted.
    pub(super) fn has_lost_replacement(
        &self,
        partition: PlannedPartition<'_>,
        node: NodeId,
    ) -> bool {
        let PlannedPartition { group, placement, pin, .. } = partition;
        let is_lost = |learner: ReplicaId| {
            self.is_copy_stuck(group, learner.node())
                || !self.is_active(learner.node())
                || pin.is_some_and(PartitionPin::is_moving)
                    && !partition.is_pinned_to(learner.node())
        };
        // Any other replica would only be dropped again.
        let may_stay =
            (pin.is_none() || partition.is_pinned_to(node)) && self.node(node).can_host(group);
        may_stay && self.learners_needing_joint_change(placement).any(is_lost)
    }
}
