//! Changes the overrides, on an operator's request or because the catalogue has changed. Every node repeats this when
//! it replays the controller's log, so the results must never change once they are released.

use super::{NodeMaintenance, PartitionPin, PinState, PlacementChange, PlacementOverrides};
use crate::cluster::acknowledged_copies;
use crate::cluster::apply::not_now;
use crate::cluster::catalogue::{Catalogue, NodeState, Placement, ReplicaState, Topic};
use crate::cluster::command::{Command, Rejection, RejectionKind};
use duramen_model::Feature;
use duramen_model::{AUDIT_TOPIC, GroupId, NodeId, TopicName};
use std::collections::BTreeSet;

impl PlacementOverrides {
    /// Applies an operator's change. A rejected change has no effect.
    pub(in crate::cluster) fn apply(
        &mut self,
        catalogue: &mut Catalogue,
        change: &PlacementChange,
    ) -> Result<(), Rejection> {
        match change {
            PlacementChange::Move { group, target } => {
                self.start_move(catalogue, *group, target)?;
                self.adopt_factor(catalogue, *group, |old, new| new > old);
            }
            PlacementChange::CancelMove { group } => {
                let cancelled = self.pins.get(group).map(|pin| pin.target.len() as u32);
                self.cancel_move(catalogue, *group)?;
                self.adopt_factor(catalogue, *group, |old, _| Some(old) == cancelled);
            }
            PlacementChange::Release { group } => {
                self.pins.remove(group);
            }
            PlacementChange::CancelLeave { node } => {
                self.cancel_leave(catalogue, *node)?;
                self.follow_catalogue(catalogue);
            }
            PlacementChange::StartMaintenance { node, maintenance, counted } => {
                self.start_maintenance(catalogue, *node, *maintenance, counted)?;
            }
            PlacementChange::EndMaintenance { node } => {
                self.maintenance.remove(node);
            }
        }
        Ok(())
    }

    /// Follows a command that the catalogue has accepted, and returns whether the overrides changed.
    pub(in crate::cluster) fn follow_command(
        &mut self,
        catalogue: &Catalogue,
        command: &Command,
    ) -> bool {
        match command {
            // A new replication factor applies to pinned partitions too.
            Command::AlterTopic { name, replication_factor: Some(factor), .. } => {
                let Some(topic) = catalogue.topics.get(name) else { return false };
                let before = self.pins.len();
                self.pins.retain(|group, pin| {
                    let partition = GroupId::from_raw(*group).and_then(|it| it.partition());
                    partition.is_none_or(|(id, _)| id != topic.id)
                        || pin.target.len() == *factor as usize
                });
                self.pins.len() != before
            }
            Command::GroupIs { .. }
            | Command::GroupsAre { .. }
            | Command::DeleteTopic { .. }
            | Command::DeleteTopicById { .. }
            | Command::PurgeTopic { .. }
            | Command::PurgeDeleted { .. }
            | Command::Register(_)
            | Command::Leave { .. }
            | Command::Remove { .. } => self.follow_catalogue(catalogue),
            _ => false,
        }
    }

    /// Ends the moves that have reached their target, and forgets deleted partitions and removed nodes. Returns whether
    /// the overrides changed.
    pub(in crate::cluster) fn follow_catalogue(&mut self, catalogue: &Catalogue) -> bool {
        if self.is_empty() {
            return false;
        }
        let counts = (self.pins.len(), self.maintenance.len());
        self.maintenance.retain(|node, _| catalogue.node_state(*node) != NodeState::Removed);
        let partition_of = |group: u64| {
            let (id, number) = GroupId::from_raw(group)?.partition()?;
            let (name, topic) = catalogue.topics.by_id(id)?;
            Some((name, topic, topic.partitions.get(number as usize)?))
        };
        let goals = catalogue.replica_goals();
        let mut has_changed = false;
        self.pins.retain(|group, pin| {
            let Some((name, topic, placement)) = partition_of(*group) else { return false };
            // A pin must not keep an internal topic from growing with the cluster.
            if is_internal(name, topic) && pin.target.len() < goals.of(topic) {
                return false;
            }
            if !pin.is_reached(catalogue, placement) {
                return true;
            }
            has_changed |= pin.is_moving();
            has_changed |= pin.adopt_substitutes(catalogue, placement);
            pin.end_move()
        });
        has_changed || counts != (self.pins.len(), self.maintenance.len())
    }

    /// Checks that an operator may give a node new replicas.
    ///
    /// # Errors
    /// Fails if the node is in maintenance.
    pub fn check_accepts_replicas(
        &self,
        catalogue: &Catalogue,
        node: NodeId,
    ) -> Result<(), Rejection> {
        if !self.maintenance.contains_key(&node) {
            return Ok(());
        }
        Err(Rejection::invalid(format!(
            "{} is in maintenance and accepts no replicas: choose another node, or run `duramen node \
             maintenance {} off`",
            catalogue.node_name(node),
            catalogue.node_argument(node)
        )))
    }

    /// If all partitions of the topic of `group` are pinned to the same number of nodes, makes that number the topic's
    /// replication factor. This is how Kafka's tools raise a factor, and added partitions must get it too. `is_wanted`
    /// judges the old and the new factor.
    fn adopt_factor(
        &self,
        catalogue: &mut Catalogue,
        group: u64,
        is_wanted: impl Fn(u32, u32) -> bool,
    ) {
        let Ok((name, topic, _)) = find_partition(catalogue, group) else { return };
        if !catalogue.supports(Feature::FactorFollowsMoves) || is_internal(name, topic) {
            return;
        }
        let count_of = |group: u64| self.pins.get(&group).map(|pin| pin.target.len() as u32);
        let Some(factor) = count_of(group) else { return };
        let mut groups =
            (0..topic.partitions.len() as u32).map(|it| GroupId::partition_of(topic.id, it));
        if is_wanted(topic.replication_factor, factor)
            && topic.settings.copies_min(factor) <= acknowledged_copies(factor)
            && groups.all(|group| count_of(group.raw()) == Some(factor))
        {
            let id = topic.id;
            if let Some(mut topic) = catalogue.topics.by_id_mut(id) {
                topic.replication_factor = factor;
            }
        }
    }

    /// Stores a pin. Its move ends at once if the partition is on the target's nodes already.
    fn set_pin(
        &mut self,
        catalogue: &Catalogue,
        group: u64,
        placement: &Placement,
        mut pin: PartitionPin,
    ) {
        if !pin.is_reached(catalogue, placement) || pin.end_move() {
            self.pins.insert(group, pin);
        } else {
            self.pins.remove(&group);
        }
    }

    fn start_move(
        &mut self,
        catalogue: &Catalogue,
        group: u64,
        target: &[NodeId],
    ) -> Result<(), Rejection> {
        let (name, topic, placement) = find_partition(catalogue, group)?;
        catalogue.check_named(&[target.to_vec()], target.len(), &[])?;
        let goal = catalogue.replica_goals().of(topic);
        if target.len() < goal {
            catalogue.check_replica_limit(name, target.len() as u32)?;
        }
        if is_internal(name, topic) && target.len() < goal {
            return Err(Rejection::invalid(format!(
                "{name} is an internal topic that needs {goal} replicas: name at least that many nodes"
            )));
        }
        for node in target.iter().filter(|node| placement.on(**node).is_none()) {
            self.check_accepts_replicas(catalogue, *node)?;
        }
        let state = match self.pins.remove(&group) {
            Some(PartitionPin { state: state @ PinState::Moving { .. }, .. }) => state,
            Some(PartitionPin { target: original, state }) => {
                let was_pinned = state != PinState::Cancelling { stays_pinned: false };
                PinState::Moving { original, was_pinned }
            }
            None => {
                let mut original: Vec<_> = placement.nodes_in(ReplicaState::Member).collect();
                let missing = goal.saturating_sub(original.len());
                original.extend(placement.nodes_in(ReplicaState::Joining).take(missing));
                PinState::Moving { original, was_pinned: false }
            }
        };
        self.set_pin(catalogue, group, placement, PartitionPin { target: target.to_vec(), state });
        Ok(())
    }

    fn cancel_move(&mut self, catalogue: &Catalogue, group: u64) -> Result<(), Rejection> {
        let (_, topic, placement) = find_partition(catalogue, group)?;
        let (target, stays_pinned) = match self.pins.get(&group).map(|pin| &pin.state) {
            Some(PinState::Cancelling { .. }) => return Ok(()),
            Some(PinState::Moving { original, was_pinned }) => (original.clone(), *was_pinned),
            _ if placement.nodes_in(ReplicaState::Joining).next().is_none() => {
                return Err(Rejection::new(
                    RejectionKind::NotFound,
                    "the partition has no move to cancel: `duramen partition moves` lists all moves",
                ));
            }
            // Without a pin, the planner would start the same move again.
            None if has_spare_copy(catalogue, topic, placement) => {
                (placement.nodes_in(ReplicaState::Member).collect(), true)
            }
            _ => {
                return Err(not_now(
                    "the copy replaces a missing or leaving replica, so it cannot be cancelled: slow it down with \
                     `duramen quota copies`, or keep a leaving node with `duramen node leave NODE --cancel`",
                ));
            }
        };
        let state = PinState::Cancelling { stays_pinned };
        self.set_pin(catalogue, group, placement, PartitionPin { target, state });
        Ok(())
    }

    /// Makes a leaving node active again, and cancels the copies that were to replace its replicas.
    fn cancel_leave(&mut self, catalogue: &mut Catalogue, node: NodeId) -> Result<(), Rejection> {
        if catalogue.expect_node(node)?.state == NodeState::Active {
            return Ok(());
        }
        // From here on the node leaves the controller's group, and its removal may already be proposed.
        if catalogue.hosted_by(node).next().is_none() {
            return Err(not_now(format!(
                "{} has handed over all its replicas, and is being removed: start it with an empty --data-dir to \
                 join as a new node",
                catalogue.node_name(node)
            )));
        }
        catalogue.nodes.entry(node).and_modify(|entry| entry.state = NodeState::Active);
        for (group, _, topic, placement) in catalogue.partitions() {
            if placement.on(node).is_some() && has_spare_copy(catalogue, topic, placement) {
                let target = placement.nodes_in(ReplicaState::Member).collect();
                let state = PinState::Cancelling { stays_pinned: false };
                self.pins.entry(group.raw()).or_insert(PartitionPin { target, state });
            }
        }
        Ok(())
    }

    fn start_maintenance(
        &mut self,
        catalogue: &Catalogue,
        node: NodeId,
        maintenance: NodeMaintenance,
        counted: &BTreeSet<NodeId>,
    ) -> Result<(), Rejection> {
        catalogue.expect_node(node)?;
        let is_uncounted = |other: &NodeId| *other != node && !counted.contains(other);
        if let Some(other) = self.maintenance.keys().copied().find(is_uncounted) {
            let other = catalogue.node_name(other);
            return Err(not_now(format!("{other} has just entered maintenance too: try again")));
        }
        self.maintenance.entry(node).or_insert(maintenance).is_forced = maintenance.is_forced;
        Ok(())
    }
}

impl PartitionPin {
    /// Returns the active nodes of the target that have no voting replica yet.
    pub fn missing_nodes(
        &self,
        catalogue: &Catalogue,
        placement: &Placement,
    ) -> impl Iterator<Item = NodeId> {
        self.target.iter().copied().filter(move |node| {
            catalogue.node_state(*node) == NodeState::Active
                && placement.on(*node).is_none_or(|it| it.state != ReplicaState::Member)
        })
    }

    /// Marks the target as reached, and returns whether the partition stays pinned.
    fn end_move(&mut self) -> bool {
        let state = std::mem::replace(&mut self.state, PinState::Reached);
        state != PinState::Cancelling { stays_pinned: false }
    }

    fn is_reached(&self, catalogue: &Catalogue, placement: &Placement) -> bool {
        placement.replicas.len() <= self.target.len()
            && placement.replicas.iter().all(|replica| replica.state == ReplicaState::Member)
            && self.missing_nodes(catalogue, placement).next().is_none()
    }

    /// Replaces the target's removed nodes with those that the planner chose, and returns whether there were any.
    fn adopt_substitutes(&mut self, catalogue: &Catalogue, placement: &Placement) -> bool {
        let members = placement.nodes_in(ReplicaState::Member);
        let substitutes: Vec<_> = members.filter(|node| !self.target.contains(node)).collect();
        let is_removed = |node: &&mut NodeId| catalogue.node_state(**node) == NodeState::Removed;
        let mut has_changed = false;
        for (node, substitute) in self.target.iter_mut().filter(is_removed).zip(substitutes) {
            *node = substitute;
            has_changed = true;
        }
        has_changed
    }
}

/// Returns whether a replica is joining a partition that has all its replicas without it.
fn has_spare_copy(catalogue: &Catalogue, topic: &Topic, placement: &Placement) -> bool {
    let members = placement.nodes_in(ReplicaState::Member);
    let active = members.filter(|node| catalogue.node_state(*node) == NodeState::Active);
    placement.nodes_in(ReplicaState::Joining).next().is_some()
        && active.count() >= catalogue.replica_goals().of(topic)
}

fn is_internal(name: &TopicName, topic: &Topic) -> bool {
    topic.internal().is_some() || name.as_str() == AUDIT_TOPIC
}

fn find_partition(
    catalogue: &Catalogue,
    group: u64,
) -> Result<(&TopicName, &Topic, &Placement), Rejection> {
    let found = GroupId::from_raw(group).and_then(GroupId::partition).and_then(|(id, number)| {
        let (name, topic) = catalogue.topics.by_id(id)?;
        Some((name, topic, topic.partitions.get(number as usize)?))
    });
    let Some((name, topic, placement)) = found else {
        return Err(Rejection::invalid("the partition's topic has been deleted"));
    };
    if placement.nodes_in(ReplicaState::Member).next().is_none() {
        return Err(not_now("the partition is being recovered: try again when it has a leader"));
    }
    Ok((name, topic, placement))
}
