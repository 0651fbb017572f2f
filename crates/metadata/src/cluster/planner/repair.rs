//! Gives each partition its number of replicas and a usable preferred leader. Every replica that the planner drops is
//! chosen here.

use super::{PlacementPlanner, PlannedPartition};
use crate::cluster::catalogue::{Replica, ReplicaState};
use crate::cluster::command::Command;
use crate::cluster::view::{NodeImpairment, RemovalRisk, ReplicaCondition, Room, check_removal};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_model::{GroupId, NodeId, ReplicaId};
use std::cmp::Reverse;

/// The maximum number of new replicas that may be joining their Raft groups at once. Each of them copies a partition
/// over the network.
const JOINING_MAX: usize = 64;

impl PlacementPlanner<'_> {
    /// Returns the next step that repairs a partition's placement. Repairs need a reachable majority of its voters.
    pub(super) fn repair(&self, partition: PlannedPartition<'_>) -> Option<Command> {
        let PlannedPartition { group, placement, goal, .. } = partition;
        let lacks_majority = self.inputs.snapshot.reachable_minority(placement.voters()).is_some();
        if lacks_majority || placement.voters().next().is_none() {
            return None;
        }
        if let Some(node) = self.wrongly_dropped(partition) {
            return Some(partition.add_replica(node));
        }
        if self.replica_count(partition) < goal {
            if self.copies_under_way >= JOINING_MAX && self.free_nodes(partition).next().is_some() {
                return None;
            }
            if let Some(node) = self.node_for_new_replica(partition) {
                return Some(partition.add_replica(node));
            }
        }
        if let Some(node) = self.next_target_node(partition) {
            return Some(partition.add_replica(node));
        }
        if let Some(replica) =
            self.pinned_leader(partition).or_else(|| self.better_leader(partition))
        {
            return Some(Command::PreferLeader { group: group.raw(), replica });
        }
        self.drop_step(partition)
    }

    /// Returns the step that drops a replica, or that first chooses another preferred leader.
    pub(super) fn drop_step(&self, partition: PlannedPartition<'_>) -> Option<Command> {
        let PlannedPartition { group, placement, .. } = partition;
        let prefer = |replica| Command::PreferLeader { group: group.raw(), replica };
        let replica = self.replica_to_drop(partition).ok()??;
        if placement.staying().next()?.id == replica {
            return self.successor(partition, Some(replica)).map(prefer);
        }
        Some(Command::DropReplica { group: group.raw(), replica })
    }

    /// Returns the reason why a partition cannot get or drop a replica, although it should.
    pub(super) fn why_blocked(&self, partition: PlannedPartition<'_>) -> Option<String> {
        if let Some(reason) = self.why_target_is_blocked(partition) {
            return Some(reason);
        }
        let is_measured = |node: NodeId| self.node(node).capacity_bytes().is_some();
        if self.replica_count(partition) < partition.goal
            && self.free_nodes(partition).any(is_measured)
            && self.node_for_new_replica(partition).is_none()
        {
            let remedy = match partition.topic.internal() {
                Some(_) => "free disk space, raise node.memory_bytes",
                None => "free disk space",
            };
            return Some(format!("no node has room for another replica; {remedy}, or add a node"));
        }
        let PlannedPartition { group, placement, goal, .. } = partition;
        let is_handing_over = placement.staying().any(|replica| !self.is_active(replica.id.node()));
        if is_handing_over
            && self.replica_count(partition) < goal
            && self.free_nodes(partition).next().is_none()
        {
            return Some(
                "the nodes that could take another replica are down or in maintenance; bring them back, or add \
                 a node"
                    .into(),
            );
        }
        let joining = placement.staying().filter(|replica| replica.state == ReplicaState::Joining);
        let is_stuck = |node: &NodeId| self.is_copy_stuck(group, *node);
        if let Some(node) = joining.map(|replica| replica.id.node()).find(is_stuck) {
            return Some(format!(
                "the new replica on {} cannot store records",
                self.catalogue.node_name(node)
            ));
        }
        let leaving = leaving_replicas(partition);
        let risk = if leaving.is_empty() {
            self.replica_to_drop(partition).err()
        } else {
            check_removal(&self.conditions(partition), &leaving).err()
        };
        risk.map(|risk| format!("a replica stays, because without it {risk}"))
    }

    /// Describes the replicas. Those on nodes in maintenance count as stopped, because they may stop at any time.
    /// Learners that have caught up count as voters, because a leader promotes them no later than it removes a voter.
    pub(super) fn conditions(&self, partition: PlannedPartition<'_>) -> Vec<ReplicaCondition> {
        let PlannedPartition { group, placement, .. } = partition;
        let mut replicas = self.inputs.snapshot.replicas(group, placement);
        for replica in &mut replicas {
            replica.is_running &= !self.node(replica.id.node()).is_in_maintenance();
            if !replica.is_voter && self.inputs.snapshot.is_promotable(group, placement, replica.id)
            {
                replica.is_voter = true;
                replica.is_complete = true;
            }
        }
        replicas
    }

    /// Counts the replicas that count towards the partition's goal.
    pub(super) fn replica_count(&self, partition: PlannedPartition<'_>) -> usize {
        partition.placement.staying().filter(|replica| self.is_active(replica.id.node())).count()
    }

    /// Returns the node of a healthy replica that is leaving, but has become necessary since it was chosen. Its leader
    /// refuses to remove it. Adding it again lets a later step make a better choice.
    fn wrongly_dropped(&self, partition: PlannedPartition<'_>) -> Option<NodeId> {
        let leaving = leaving_replicas(partition);
        if leaving.is_empty() {
            return None;
        }
        let replicas = self.conditions(partition);
        let is_unsafe =
            check_removal(&replicas, &leaving).is_err() && !self.awaits_learner_report(partition);
        let healthy = replicas.iter().filter(|it| leaving.contains(&it.id) && it.is_in_sync());
        healthy.map(|replica| replica.id.node()).find(|node| {
            self.is_active(*node) && (is_unsafe || self.has_lost_replacement(partition, *node))
        })
    }

    /// Returns the reachable, active nodes that have no replica of the partition, and are not in maintenance.
    fn free_nodes(&self, partition: PlannedPartition<'_>) -> impl Iterator<Item = NodeId> {
        let active = self.catalogue.active_nodes().map(|(id, _)| id);
        active.filter(move |id| {
            let node = self.node(*id);
            node.is_reachable()
                && !node.is_in_maintenance()
                && partition.placement.on(*id).is_none()
        })
    }

    /// Chooses the node for a missing replica. A copy that cannot fit is not started, because it would only fill a disk
    /// that other partitions need. A node that cannot store now is the last resort.
    pub(super) fn node_for_new_replica(&self, partition: PlannedPartition<'_>) -> Option<NodeId> {
        let nodes = self.free_nodes(partition);
        self.best_node(partition, nodes.filter(|node| self.room(partition, *node) < Room::Lacking))
    }

    pub(super) fn room(&self, partition: PlannedPartition<'_>, node: NodeId) -> Room {
        let PlannedPartition { group, topic, .. } = partition;
        let on_disk = self.disks().get(node).room_for(self.sizes().get(group).bytes);
        on_disk.max(self.inputs.snapshot.memory_room(self.catalogue, topic, group, node))
    }

    /// Returns the best of `nodes` for an additional replica.
    pub(super) fn best_node(
        &self,
        partition: PlannedPartition<'_>,
        nodes: impl Iterator<Item = NodeId>,
    ) -> Option<NodeId> {
        nodes.min_by_key(|&node| {
            (
                !self.node(node).can_host(partition.group),
                !partition.is_pinned_to(node),
                self.zone_mates(partition.placement, node, None),
                self.room(partition, node),
                self.disks().get(node).pressure_adding(self.sizes().get(partition.group)),
                self.loads.replicas(node),
                self.topic_load(partition.topic, node).replicas,
            )
        })
    }

    /// Returns a new preferred leader, if the current one is gone, slow, damaged or in maintenance.
    fn better_leader(&self, partition: PlannedPartition<'_>) -> Option<ReplicaId> {
        let first = partition.placement.staying().next()?;
        let may_return = self.may_lead(first) && self.inputs.doubtful.contains(&first.id.node());
        let snapshot = &self.inputs.snapshot;
        if !self.can_lead(first) && !may_return {
            // A leaving node keeps leading while it has the only intact copy, because new replicas copy from the leader.
            let is_intact = |id: ReplicaId| snapshot.voter(partition.group, id).has_intact_copy();
            let is_needed = first.state == ReplicaState::Member && is_intact(first.id);
            return self.successor(partition, None).filter(|id| !is_needed || is_intact(*id));
        }
        // Move leadership off a slow or damaged replica only after any surplus replica has been dropped. If the surplus
        // replica is the only fast one, it must hand leadership to a slow replica before it leaves.
        let impairment = snapshot.lasting_impairment(partition.group, first.id);
        if impairment == NodeImpairment::None
            || matches!(self.replica_to_drop(partition), Ok(Some(_)))
        {
            return None;
        }
        let is_better = |id: &ReplicaId| snapshot.leader_rank(partition.group, *id) < impairment;
        self.successor(partition, None).filter(is_better)
    }

    /// Returns the best next leader. Among the members of the best rank, this is the replica whose node leads the
    /// fewest partitions.
    fn successor(
        &self,
        partition: PlannedPartition<'_>,
        besides: Option<ReplicaId>,
    ) -> Option<ReplicaId> {
        let able =
            partition.placement.staying().filter(|it| self.can_lead(it) && Some(it.id) != besides);
        able.map(|replica| replica.id).min_by_key(|id| {
            let rank = self.inputs.snapshot.leader_rank(partition.group, *id);
            (rank, self.loads.leaders(id.node()), *id)
        })
    }

    /// Returns the replica to drop next, if any. Fails if one should be dropped, but none can be spared.
    fn replica_to_drop(
        &self,
        partition: PlannedPartition<'_>,
    ) -> Result<Option<ReplicaId>, RemovalRisk> {
        let PlannedPartition { placement, goal, .. } = partition;
        let has_surplus = self.has_surplus(partition);
        let is_settled = !has_surplus && placement.staying().all(|replica| self.may_lead(replica));
        if is_settled {
            return Ok(None);
        }
        let joining = || placement.staying().filter(|it| it.state == ReplicaState::Joining);
        if let Some(stuck) = joining().find(|it| self.should_cancel(partition, it)) {
            return Ok(Some(stuck.id));
        }
        // A leaving replica must be gone before the next one leaves, unless they have to leave together.
        let leaving = leaving_replicas(partition);
        if leaving.is_empty() {
            if let Some(copy) = self.unwanted_copy(partition) {
                return Ok(Some(copy));
            }
        } else if !self.needs_further_drop(partition) {
            return Ok(None);
        }
        // An old replica stays until its successor has copied everything, and votes or waits for a joint change.
        let waiting = self.waiting_nodes(partition);
        if joining().any(|it| !self.is_absent(it.id.node()) && !waiting.contains(&it.id.node())) {
            return Ok(None);
        }
        let able = placement.staying().filter(|it| self.can_lead(it)).count() + waiting.len();
        let members = placement.staying().filter(|it| self.may_lead(it)).count() + waiting.len();
        // A leaving node's replica waits for its successor even if the only node for that is down, unless it is useless.
        let is_due = |replica: &ReplicaCondition| {
            let is_waiting_futile = (members >= goal || !replica.is_running)
                && self.free_nodes(partition).next().is_none();
            !self.is_active(replica.id.node()) && (able >= goal || is_waiting_futile)
        };
        let replicas = self.conditions(partition);
        let mut candidates = replicas.clone();
        candidates.retain(|it| has_surplus && !partition.is_pinned_to(it.id.node()) || is_due(it));
        // If only a learner could succeed the preferred leader, another replica has to make way for that learner first.
        let first = placement.staying().next().map(|replica| replica.id);
        let kept =
            first.filter(|_| !waiting.is_empty() && self.successor(partition, first).is_none());
        candidates.retain(|it| !leaving.contains(&it.id) && Some(it.id) != kept);
        candidates.sort_by_cached_key(|replica| {
            Reverse((is_due(replica), self.drop_priority(partition, replica)))
        });
        let mut outcome = Ok(None);
        for candidate in candidates {
            let removed: Vec<_> = leaving.iter().copied().chain([candidate.id]).collect();
            match check_removal(&replicas, &removed) {
                Ok(()) => return Ok(Some(candidate.id)),
                Err(risk) => outcome = outcome.and(Err(risk)),
            }
        }
        outcome
    }

    /// Returns whether a node has been unreachable for more than a moment.
    fn is_absent(&self, node: NodeId) -> bool {
        !self.node(node).is_reachable() && !self.inputs.doubtful.contains(&node)
    }

    /// Returns whether the joining replica on `node` cannot finish its copy, because it or its node has failed.
    pub(super) fn is_copy_stuck(&self, group: GroupId, node: NodeId) -> bool {
        let view = self.node(node);
        self.is_absent(node) || view.is_reachable() && view.has_reported() && !view.can_host(group)
    }

    /// Returns whether to give up a copy, because its node is leaving, or because it cannot end and the partition does
    /// as well without it.
    fn should_cancel(&self, partition: PlannedPartition<'_>, joining: &Replica) -> bool {
        let node = joining.id.node();
        let is_as_good = |other: NodeId| {
            self.node(other).can_host(partition.group)
                && self.room(partition, other) == Room::Ample
                && self.zone_mates(partition.placement, other, Some(node))
                    <= self.zone_mates(partition.placement, node, None)
        };
        let is_dispensable = || {
            self.replica_count(partition) > partition.goal
                || self.free_nodes(partition).any(is_as_good)
        };
        !self.is_active(node)
            || self.is_copy_stuck(partition.group, node)
                && !self.awaits_target_node(partition, node)
                && is_dispensable()
    }

    /// Ranks a partition's replicas for removal. The highest is the one that the partition misses least.
    fn drop_priority(
        &self,
        partition: PlannedPartition<'_>,
        replica: &ReplicaCondition,
    ) -> impl Ord + use<> {
        let node = replica.id.node();
        let is_damaged = replica.is_damaged && !is_injected(InjectedBug::DropIntactReplicas);
        (
            !self.is_needed_for_zones(partition, replica.id),
            (!replica.is_running, is_damaged, !replica.can_store, !replica.is_complete),
            self.zone_mates(partition.placement, node, None),
            self.disks().get(node).pressure_removing(self.sizes().get(partition.group)),
            self.loads.replicas(node),
            self.topic_load(partition.topic, node).replicas,
            node,
        )
    }
}

fn leaving_replicas(partition: PlannedPartition<'_>) -> Vec<ReplicaId> {
    let replicas = partition.placement.replicas.iter();
    replicas.filter(|it| it.state == ReplicaState::Leaving).map(|it| it.id).collect()
}
