//! One snapshot of what each node and replica can do. Placement, leadership, health, Kafka's metadata and the metrics
//! all read it, so that they agree on which replicas are usable.
//!
//! The snapshot combines gossip, this node's connections and the nodes' own reports with the operator's overrides.
//! Only the overrides are stored, and none of Raft's guarantees depend on the snapshot.

mod condition;
mod maintenance;
mod memory;
mod progress;
mod removal;
mod status;

pub use condition::{NodeImpairment, NodeSelfReportedHealth};
pub use maintenance::StopImpact;
pub use memory::{Room, SERVICES_POOL_PERCENT};
pub use progress::CopyProgress;
pub use removal::{RemovalRisk, ReplicaCondition, check_removal};
pub use status::{MemoryPoolStatus, NodeStatusReport, ReplicaStatus, ReplicaStatuses};

use super::catalogue::{Catalogue, Node, NodeState, Placement, ReplicaState, SLOW_DISK_LABEL};
use super::damage::{self, DAMAGED_LABEL};
use super::overrides::PlacementOverrides;
use duramen_model::{GroupId, NodeId, ReplicaId, majority};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Whether a node can be reached, ordered from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reachability {
    /// Gossip sees the node, and the connection to it works.
    Reachable,
    /// Gossip and the connection disagree. The node has just failed or returned, or one link is broken.
    Uncertain,
    /// Nothing shows that the node runs.
    #[default]
    Down,
}

/// What is known about one node. The default value describes a node that is not a member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeView {
    pub reachability: Reachability,
    /// Whether this node has a working connection to the node, whatever gossip says.
    pub is_connected: bool,
    /// The node's last report on its health, even if it is unreachable now.
    pub condition: Arc<NodeSelfReportedHealth>,
    /// The node's last report on its disk, links and replicas, if it has sent one since this process started.
    pub status: Option<Arc<NodeStatusReport>>,
    /// The node's label that lists damaged replicas. Unlike a report, it is known while the node is down.
    pub damage_label: Option<String>,
    pub has_slow_disk_label: bool,
}

impl NodeView {
    /// Describes a member from its entry in the catalogue, without any report.
    pub fn of(entry: &Node, reachability: Reachability) -> Self {
        Self {
            reachability,
            damage_label: entry.labels.get(DAMAGED_LABEL).cloned(),
            has_slow_disk_label: entry.labels.contains_key(SLOW_DISK_LABEL),
            ..Self::default()
        }
    }

    pub fn is_reachable(&self) -> bool {
        self.reachability == Reachability::Reachable
    }

    pub fn is_down(&self) -> bool {
        self.reachability == Reachability::Down
    }

    pub fn is_in_maintenance(&self) -> bool {
        self.condition.is_in_maintenance
    }

    /// Returns whether the node's condition is known. A node whose condition is unknown does not count as healthy.
    pub fn has_reported(&self) -> bool {
        self.status.is_some()
    }

    /// Returns whether a new replica on this node could store records. A node that cannot follow the catalogue would
    /// not even start the replica.
    pub fn can_store(&self) -> bool {
        self.is_reachable()
            && self.has_reported()
            && self.condition.has_writable_disk()
            && self.condition.is_running(GroupId::CONTROLLER)
    }

    /// Like [`Self::can_store`], but also demands that the node's replica of `group`, if it has one, has not failed.
    pub(super) fn can_host(&self, group: GroupId) -> bool {
        self.can_store() && self.condition.can_store(group)
    }

    /// Returns whether the node has no problem for which it gets fewer leaders than the others.
    pub(super) fn is_fit_to_lead(&self) -> bool {
        let has_label = self.has_slow_disk_label || self.damage_label.is_some();
        !has_label && self.condition.has_writable_disk() && !self.condition.must_hand_over()
    }

    /// Returns [`NodeStatusReport::capacity_bytes`], if the node has measured it.
    pub fn capacity_bytes(&self) -> Option<u64> {
        self.status.as_ref()?.capacity_bytes
    }

    fn replica_status(&self, group: GroupId) -> Option<&ReplicaStatus> {
        self.status.as_ref()?.replicas.get(&group)
    }

    /// Returns whether the node's replica is known to have damaged files.
    pub fn is_damaged(&self, group: GroupId, replica: ReplicaId) -> bool {
        // A label that is too short for all damaged replicas names every replica. The node's reports are exact.
        let is_superseded = |label: &str| label == damage::ALL && self.capacity_bytes().is_some();
        let label = self.damage_label.as_deref().filter(|label| !is_superseded(label));
        self.condition.damaged_replicas.contains(&group)
            || label.is_some_and(|label| damage::lists(label, group, replica))
    }
}

/// What one node knows about all members at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterSnapshot {
    members: BTreeMap<NodeId, NodeView>,
    non_member: NodeView,
    overrides: Arc<PlacementOverrides>,
}

impl FromIterator<(NodeId, NodeView)> for ClusterSnapshot {
    fn from_iter<I: IntoIterator<Item = (NodeId, NodeView)>>(members: I) -> Self {
        Self { members: members.into_iter().collect(), ..Self::default() }
    }
}

impl ClusterSnapshot {
    #[must_use]
    pub fn with_overrides(self, overrides: Arc<PlacementOverrides>) -> Self {
        Self { overrides, ..self }
    }

    pub fn overrides(&self) -> &PlacementOverrides {
        &self.overrides
    }

    /// Describes a node. One that is not a member is down.
    pub fn node(&self, node: NodeId) -> &NodeView {
        self.members.get(&node).unwrap_or(&self.non_member)
    }

    pub fn members(&self) -> impl Iterator<Item = (NodeId, &NodeView)> {
        self.members.iter().map(|(id, view)| (*id, view))
    }

    pub fn reachable_nodes(&self) -> BTreeSet<NodeId> {
        self.members().filter(|(_, view)| view.is_reachable()).map(|(id, _)| id).collect()
    }

    /// Returns whether the two snapshots are equal apart from sizes, lag and links, which change all the time.
    pub fn has_same_conditions(&self, other: &Self) -> bool {
        let summary = |(id, view): (NodeId, &NodeView)| {
            let is_measured = view.capacity_bytes().is_some();
            let learners: Vec<_> =
                view.status.iter().flat_map(|status| status.caught_up_learners()).collect();
            (
                id,
                view.has_reported(),
                is_measured,
                learners,
                NodeView { status: None, ..view.clone() },
            )
        };
        self.overrides == other.overrides
            && self.members().map(summary).eq(other.members().map(summary))
    }

    /// Describes a voter by what its node reports. Only the leader knows whether a replica lags, so the caller must
    /// correct [`ReplicaCondition::is_complete`].
    pub fn voter(&self, group: GroupId, id: ReplicaId) -> ReplicaCondition {
        let node = self.node(id.node());
        let is_known = node.is_reachable() && node.has_reported();
        ReplicaCondition {
            id,
            is_voter: true,
            is_running: is_known && node.condition.is_running(group),
            can_store: is_known && node.condition.can_store(group),
            is_damaged: node.is_damaged(group, id),
            is_complete: true,
        }
    }

    /// Describes the replicas of a partition, in the order of its placement.
    pub fn replicas(&self, group: GroupId, placement: &Placement) -> Vec<ReplicaCondition> {
        // Only the leader of the newest term knows which replicas lag.
        let newest = self.statuses(group, placement).max_by_key(|it| (it.term, it.lagging.len()));
        let lagging = newest.map_or(&[][..], |status| &status.lagging);
        let replicas = placement.replicas.iter().map(|replica| {
            let is_voter = replica.state != ReplicaState::Joining;
            let is_complete = is_voter && !lagging.contains(&replica.id.node());
            ReplicaCondition { is_voter, is_complete, ..self.voter(group, replica.id) }
        });
        replicas.collect()
    }

    /// Returns whether a learner works, and has finished its copy according to the newest leader.
    pub(super) fn is_promotable(
        &self,
        group: GroupId,
        placement: &Placement,
        id: ReplicaId,
    ) -> bool {
        let statuses = self.statuses(group, placement);
        let newest = statuses.max_by_key(|it| (it.term, it.caught_up_learners.len()));
        newest.is_some_and(|status| status.caught_up_learners.contains(&id))
            && self.node(id.node()).can_host(group)
    }

    /// Counts the leaving replicas on active nodes that are in sync, and vote until a joining replica takes over.
    pub fn count_awaiting_replacement(
        &self,
        catalogue: &Catalogue,
        group: GroupId,
        placement: &Placement,
    ) -> usize {
        let replicas = placement.replicas.iter().zip(self.replicas(group, placement));
        let leaving = replicas.filter(|(it, condition)| {
            it.state == ReplicaState::Leaving
                && condition.is_in_sync()
                && catalogue.node_state(it.id.node()) == NodeState::Active
        });
        leaving.count().min(placement.nodes_in(ReplicaState::Joining).count())
    }

    /// Returns the nodes whose replicas are in sync with `leader`. Unlike [`Self::replicas`], this takes the leader's
    /// word for a node behind a broken link, so it is only for display.
    pub fn in_sync_nodes(
        &self,
        group: GroupId,
        placement: &Placement,
        leader: Option<NodeId>,
    ) -> Vec<NodeId> {
        let mut replicas = self.replicas(group, placement);
        for replica in replicas.iter_mut().filter(|replica| !replica.is_running) {
            let node = replica.id.node();
            if leader.is_some_and(|leader| self.bridges_broken_link(leader, node)) {
                replica.is_running = self.node(node).condition.is_running(group);
                replica.can_store = self.node(node).condition.can_store(group);
            }
        }
        replicas.iter().filter(|it| it.is_in_sync()).map(|it| it.id.node()).collect()
    }

    /// Returns whether `leader` is connected to `node`, while another member reports that its link to `node` is broken.
    fn bridges_broken_link(&self, leader: NodeId, node: NodeId) -> bool {
        let is_connected = |view: &NodeView| {
            let status = view.status.as_ref().filter(|_| view.is_reachable());
            status.map(|status| status.connected_peers.contains(&node))
        };
        let is_other_end =
            |view: &NodeView| view.condition.has_broken_link && is_connected(view) == Some(false);
        is_connected(self.node(leader)) == Some(true) && self.members.values().any(is_other_end)
    }

    fn statuses(
        &self,
        group: GroupId,
        placement: &Placement,
    ) -> impl Iterator<Item = &ReplicaStatus> {
        placement.voters().filter_map(move |voter| self.node(voter.node()).replica_status(group))
    }

    /// Returns the size of a partition's largest replica, or `None` if no voter has reported its size.
    pub fn partition_bytes(&self, group: GroupId, placement: &Placement) -> Option<u64> {
        self.statuses(group, placement).filter_map(|status| status.bytes).max()
    }

    /// Returns the most serious reason why a replica should not lead. A lower rank makes a better leader.
    pub fn leader_rank(&self, group: GroupId, replica: ReplicaId) -> NodeImpairment {
        let reported = self.node(replica.node()).condition.leader_rank(group);
        reported.max(self.lasting_impairment(group, replica))
    }

    /// Returns the part of [`Self::leader_rank`] for which the partition gets another preferred leader. For the other
    /// impairments a leader hands over by itself, and leadership returns when they end.
    pub(super) fn lasting_impairment(&self, group: GroupId, replica: ReplicaId) -> NodeImpairment {
        let node = self.node(replica.node());
        if node.is_in_maintenance() {
            NodeImpairment::Maintenance
        } else if node.is_damaged(group, replica) {
            NodeImpairment::DamagedReplica
        } else if node.has_slow_disk_label {
            NodeImpairment::SlowDisk
        } else {
            NodeImpairment::None
        }
    }

    /// Returns the number of reachable voters if they are too few for a majority. A connected voter counts even if gossip
    /// has lost it, because Raft does not depend on gossip.
    pub fn reachable_minority(&self, voters: impl Iterator<Item = ReplicaId>) -> Option<usize> {
        let mut all = 0;
        let mut reachable = 0;
        for voter in voters {
            all += 1;
            let node = self.node(voter.node());
            reachable += usize::from(node.is_reachable() || node.is_connected);
        }
        (all > 0 && reachable < majority(all)).then_some(reachable)
    }

    /// Returns the partitions for which [`check_removal`] forbids removing the replica on `node`.
    pub fn partitions_needing(
        &self,
        catalogue: &Catalogue,
        node: NodeId,
    ) -> Vec<(GroupId, RemovalRisk)> {
        // A partition that is being restored can be copied from the backup again.
        let visible =
            catalogue.partitions().filter(|(_, _, it, _)| it.settings.restoring().is_none());
        let at_risk = visible.filter_map(|(group, .., placement)| {
            let removed = placement.on(node)?.id;
            let risk = check_removal(&self.replicas(group, placement), &[removed]).err()?;
            Some((group, risk))
        });
        at_risk.collect()
    }
}
