//! Brings a pinned partition to the nodes that an operator has chosen. The old replicas stay until all new ones have
//! caught up, so cancelling a move rarely copies anything back. `repair.rs` takes the steps, with its usual checks.

use super::{PlacementPlanner, PlannedPartition};
use crate::cluster::catalogue::ReplicaState;
use crate::cluster::check::REPLICAS_MAX;
use crate::cluster::overrides::PartitionPin;
use crate::cluster::view::{NodeImpairment, Room, check_removal};
use duramen_model::{NodeId, ReplicaId};

/// The maximum number of copies for operators' moves. They have a limit of their own, so that repairs never wait for them.
const REQUESTED_COPIES_MAX: usize = 32;

impl PlannedPartition<'_> {
    pub fn is_pinned_to(self, node: NodeId) -> bool {
        self.pin.is_some_and(|pin| pin.target.contains(&node))
    }
}

impl PlacementPlanner<'_> {
    /// Counts the joining replicas on reachable nodes that only an operator's move needs.
    pub(super) fn count_requested_copies(&self) -> usize {
        if !self.inputs.snapshot.overrides().has_moves() {
            return 0;
        }
        let moving = self.partitions().filter(|it| it.pin.is_some_and(PartitionPin::is_moving));
        let copies = moving.map(|partition| {
            let joining = partition.placement.nodes_in(ReplicaState::Joining);
            let running = joining.filter(|node| self.node(*node).is_reachable()).count()
                - self.waiting_nodes(partition).len();
            running.min(self.replica_count(partition).saturating_sub(partition.goal))
        });
        copies.sum()
    }

    /// Returns a node of the partition's target on which a copy can start now.
    pub(super) fn next_target_node(&self, partition: PlannedPartition<'_>) -> Option<NodeId> {
        let PlannedPartition { placement, pin, .. } = partition;
        if self.requested_copies >= REQUESTED_COPIES_MAX || placement.replicas.len() >= REPLICAS_MAX
        {
            return None;
        }
        let mut missing = pin?.missing_nodes(self.catalogue, placement);
        missing
            .find(|node| placement.on(*node).is_none() && self.obstacle(partition, *node).is_none())
    }

    /// Returns the reason why a node of the partition's target does not get its replica, if there is one.
    pub(super) fn why_target_is_blocked(&self, partition: PlannedPartition<'_>) -> Option<String> {
        let mut missing = partition.pin?.missing_nodes(self.catalogue, partition.placement);
        missing.find_map(|node| {
            let obstacle = self.obstacle(partition, node)?;
            Some(format!("the target {} {obstacle}", self.catalogue.node_name(node)))
        })
    }

    fn obstacle(&self, partition: PlannedPartition<'_>, node: NodeId) -> Option<&'static str> {
        let view = self.node(node);
        let is_new = partition.placement.on(node).is_none();
        if !view.is_reachable() {
            Some("is unreachable")
        } else if !view.can_host(partition.group) {
            Some("cannot store records")
        } else if is_new && view.is_in_maintenance() {
            Some("is in maintenance")
        } else if is_new && self.room(partition, node) == Room::Lacking {
            Some("has no room for the replica")
        } else {
            None
        }
    }

    /// Returns the replica on the target's first node, if it should become the preferred leader now.
    pub(super) fn pinned_leader(&self, partition: PlannedPartition<'_>) -> Option<ReplicaId> {
        let PlannedPartition { group, placement, pin, .. } = partition;
        let replica = placement.on(*pin?.target.first()?)?;
        let is_due = placement.staying().next()?.id != replica.id
            && self.can_lead(replica)
            && self.inputs.snapshot.leader_rank(group, replica.id) <= NodeImpairment::Probation;
        is_due.then_some(replica.id)
    }

    /// Returns whether the partition has a replica too many.
    pub(super) fn has_surplus(&self, partition: PlannedPartition<'_>) -> bool {
        let PlannedPartition { placement, goal, pin, .. } = partition;
        let Some(pin) = pin else { return self.replica_count(partition) > goal };
        let waiting = self.waiting_nodes(partition);
        let has_arrived =
            pin.missing_nodes(self.catalogue, placement).all(|node| waiting.contains(&node));
        self.replica_count(partition) > pin.target.len()
            && (has_arrived || placement.replicas.len() >= REPLICAS_MAX)
    }

    /// Returns a joining replica that is outside the partition's target, and that the partition can spare.
    pub(super) fn unwanted_copy(&self, partition: PlannedPartition<'_>) -> Option<ReplicaId> {
        if partition.pin.is_none() || self.replica_count(partition) <= partition.goal {
            return None;
        }
        let mut joining = partition.placement.nodes_in(ReplicaState::Joining);
        let node = joining.find(|node| !partition.is_pinned_to(*node))?;
        let mut replicas = self.conditions(partition);
        let copy = replicas.iter_mut().find(|it| it.id.node() == node)?;
        // The leader may have promoted the replica already, so the catalogue counts it as a voter once it is leaving.
        copy.is_voter = true;
        copy.is_complete = true;
        let id = copy.id;
        check_removal(&replicas, &[id]).is_ok().then_some(id)
    }

    /// Returns whether an operator's move keeps its partial copy on an unreachable node, to continue it later.
    pub(super) fn awaits_target_node(&self, partition: PlannedPartition<'_>, node: NodeId) -> bool {
        // A replica that was dropped in favour of this copy still votes.
        let voters = partition.placement.voters().filter(|id| self.is_active(id.node()));
        partition.is_pinned_to(node)
            && !self.node(node).is_reachable()
            && voters.count() >= partition.goal
    }
}
