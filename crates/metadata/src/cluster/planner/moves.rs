//! Starts moving a replica of a complete partition: to another zone, to an emptier disk, or to a node with fewer
//! replicas. `repair.rs` ends the move, by dropping the surplus replica once the new one has caught up.

use super::{PlacementPlanner, PlannedPartition, TopicSpread};
use crate::cluster::balance::{BalanceParameters, PartitionMoveCost, Tolerance};
use crate::cluster::catalogue::ReplicaState;
use crate::cluster::command::Command;
use crate::cluster::view::{ReplicaCondition, Room};
use duramen_model::NodeId;
use std::cmp::Reverse;

/// The number of copies under way at which no further move to another zone starts. The limit is low, because such a
/// partition has all its replicas, and copies compete with clients.
const ZONE_MOVES_MAX: usize = 4;

impl PlacementPlanner<'_> {
    /// Returns the nodes to which a replica may move. Their disks work, and they have reported their capacity.
    pub fn move_targets(&self) -> Vec<NodeId> {
        let active = self.catalogue.active_nodes().map(|(id, _)| id);
        let able = active.filter(|id| {
            let node = self.node(*id);
            node.can_store() && !node.is_in_maintenance() && node.capacity_bytes().is_some()
        });
        able.collect()
    }

    /// Returns whether no replica is being copied or is leaving.
    pub fn has_no_replica_moves(&self) -> bool {
        self.partitions().all(|partition| {
            let members = partition.placement.nodes_in(ReplicaState::Member).count();
            members + self.waiting_nodes(partition).len() == partition.placement.replicas.len()
        })
    }

    /// Returns whether reports are about to arrive, after which there may be more to move.
    pub fn awaits_reports(&self) -> bool {
        let is_unreported =
            |node: NodeId| self.node(node).is_reachable() && !self.node(node).has_reported();
        let lacks_size = |partition: PlannedPartition<'_>| {
            self.sizes().get(partition.group).is_awaited
                && self.conditions(partition).iter().any(ReplicaCondition::is_in_sync)
        };
        !self.inputs.doubtful.is_empty()
            || self.catalogue.active_nodes().any(|(id, _)| is_unreported(id))
            || self.partitions().any(lacks_size)
    }

    /// Starts a move that takes a replica out of a zone that has too many.
    pub(super) fn separate_zones(&self) -> Option<Command> {
        if self.zones.is_empty() || self.copies_under_way >= ZONE_MOVES_MAX {
            return None;
        }
        // A node without a label may be in any zone, for example while an operator is adding the labels.
        let mut targets = self.move_targets();
        targets.retain(|node| self.zones.contains_key(node));
        self.partitions().find_map(|partition| {
            let placement = partition.placement;
            let hosts = placement.voters().map(|voter| voter.node());
            let crowding = hosts.map(|node| (self.zone_mates(placement, node, None), node));
            let movable =
                crowding.filter(|(mates, node)| *mates > 0 && self.can_move(partition, *node));
            let (mates, source) = movable.max()?;
            let better = targets.iter().copied().filter(|target| {
                self.zone_mates(placement, *target, Some(source)) < mates
                    && self.accepts_move(partition, source, *target)
            });
            self.best_node(partition, better).map(|target| partition.add_replica(target))
        })
    }

    /// Starts a move that evens out the nodes' bytes or, failing that, their numbers of replicas. Only one replica
    /// moves at a time, because such a move copies data without making it safer.
    pub fn balance_replicas(
        &self,
        balance: &BalanceParameters,
        tolerance: Tolerance,
    ) -> Option<Command> {
        if !self.has_no_replica_moves() {
            return None;
        }
        self.balance_bytes(tolerance).or_else(|| self.balance_counts(balance, tolerance))
    }

    fn balance_bytes(&self, tolerance: Tolerance) -> Option<Command> {
        let targets = self.move_targets().into_iter();
        let targets: Vec<_> = targets.map(|node| (node, self.disks().get(node))).collect();
        let mut best = None;
        for partition in self.partitions().filter(|it| self.sizes().get(it.group).is_large) {
            let size = self.sizes().get(partition.group);
            let mut targets: Vec<_> = targets.iter().collect();
            targets.sort_by_cached_key(|(_, disk)| disk.pressure_adding(size));
            for source in partition.placement.voters().map(|voter| voter.node()) {
                let disk = self.disks().get(source);
                let mut gains = targets.iter().map_while(|(node, target)| {
                    Some((*node, disk.gain_of_move(size, target, tolerance)?))
                });
                let found = gains.find(|(target, _)| self.accepts_move(partition, source, *target));
                let Some((target, gain)) = found else { continue };
                let order = (self.spread_of_move(partition, source, target), Reverse(gain));
                if best.as_ref().is_none_or(|(least, _)| order < *least)
                    && self.can_move(partition, source)
                {
                    best = Some((order, partition.add_replica(target)));
                }
            }
        }
        best.map(|(_, step)| step)
    }

    fn balance_counts(&self, balance: &BalanceParameters, tolerance: Tolerance) -> Option<Command> {
        let count = |node: NodeId| self.loads.replicas(node);
        let mut targets = self.move_targets();
        targets.sort_by_key(|node| count(*node));
        let mut best = None;
        for partition in self.partitions().filter(|it| !self.sizes().get(it.group).is_large) {
            let bytes = self.sizes().get(partition.group).bytes;
            for source in partition.placement.voters().map(|voter| voter.node()) {
                let is_lighter =
                    |target: &NodeId| tolerance.is_exceeded(count(source), count(*target));
                let found = targets.iter().copied().take_while(is_lighter).find(|target| {
                    self.accepts_move(partition, source, *target)
                        && self.disks().get(*target).accepts_small(bytes, &self.disks().get(source))
                });
                let Some(target) = found else { continue };
                let (class, cost_bytes) = balance.cost(partition.group, partition.topic);
                let order = (
                    class == PartitionMoveCost::Coordinator,
                    Reverse(count(source) - count(target)),
                    self.spread_of_move(partition, source, target),
                    (class, cost_bytes),
                );
                if best.as_ref().is_none_or(|(least, _)| order < *least)
                    && self.can_move(partition, source)
                {
                    best = Some((order, partition.add_replica(target)));
                }
            }
        }
        best.map(|(_, step)| step)
    }

    /// Returns whether the partition is fit for moving its replica on `source`. The move ends by dropping the least
    /// usable replica. If that were another one, the move could leave the partition in fewer zones.
    fn can_move(&self, partition: PlannedPartition<'_>, source: NodeId) -> bool {
        let placement = partition.placement;
        let allows_move = |replica: &ReplicaCondition| {
            if replica.id.node() == source { replica.is_running } else { replica.is_in_sync() }
        };
        let replicas = self.conditions(partition);
        partition.pin.is_none()
            && placement.replicas.len() == partition.goal
            && placement.replicas.iter().all(|replica| self.may_lead(replica))
            && replicas.iter().all(allows_move)
            && replicas.iter().any(ReplicaCondition::has_intact_copy)
            && !self.sizes().get(partition.group).is_awaited
    }

    /// Returns whether `target` has room for the replica on `source`, and is in a zone that is at least as good.
    fn accepts_move(
        &self,
        partition: PlannedPartition<'_>,
        source: NodeId,
        target: NodeId,
    ) -> bool {
        let placement = partition.placement;
        placement.on(target).is_none()
            && self.zone_mates(placement, target, Some(source))
                <= self.zone_mates(placement, source, None)
            && self.room(partition, target) == Room::Ample
            // A node still reports a failed copy for a moment after that was cancelled.
            && self.node(target).can_host(partition.group)
    }

    fn spread_of_move(
        &self,
        partition: PlannedPartition<'_>,
        source: NodeId,
        target: NodeId,
    ) -> TopicSpread {
        let count = |node| self.topic_load(partition.topic, node).replicas;
        TopicSpread::of_move(count(source), count(target))
    }
}
