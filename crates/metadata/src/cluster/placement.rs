//! Plans the placement of replicas, one step at a time. Each step leaves the cluster in a safe state, even if no
//! further step follows. This module only computes the steps, and the controller's leader proposes them as commands.

use super::balance::{BalanceParameters, ClusterBalancingMode};
use super::catalogue::{
    Catalogue, Node, NodeState, Placement, Replica, ReplicaState, SLOW_DISK_LABEL, Topic,
};
use super::command::Command;
use duramen_model::{GroupId, NodeId, ReplicaId};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of voters in the controller's group. More voters would make the group slower, not safer.
pub const CONTROLLER_VOTERS_MAX: usize = 7;
/// The maximum number of nodes in a cluster. All are members of the controller's Raft group, which cannot be larger.
pub const CLUSTER_NODES_MAX: usize = 64;
/// The maximum number of new replicas that may be joining their Raft groups at once. Each of them copies a partition
/// over the network.
const JOINING_MAX: usize = 64;
/// The node label that names a node's rack. The planner spreads each partition's replicas across racks.
const RACK: &str = "rack";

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

/// Returns the next step towards a balanced placement, or `None` if the placement is balanced or no step is possible
/// now.
pub fn next_step(catalogue: &Catalogue, liveness: &NodeLiveness) -> Option<Command> {
    PlacementPlanner::new(catalogue, liveness)
        .next_step(&BalanceParameters::from(ClusterBalancingMode::All))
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
    let mut ahead = Cow::Borrowed(catalogue);
    let mut steps = Vec::new();
    while steps.len() < steps_max {
        let planner = PlacementPlanner::new(&ahead, liveness).with_unwritable(unwritable);
        let Some(step) = planner.next_step(balance) else { break };
        // Do not propose a step that the catalogue rejects, because it would be planned again forever.
        if ahead.to_mut().apply(&step).is_err() {
            break;
        }
        steps.push(step);
    }
    steps
}

/// Returns the desired voters of the controller's own Raft group. The list starts with the undamaged replicas whose
/// nodes are staying in the cluster.
pub fn controller_group(catalogue: &Catalogue) -> Vec<ReplicaId> {
    let mut members = controller_members(catalogue);
    members.truncate(CONTROLLER_VOTERS_MAX);
    members
}

/// Returns all desired members of the controller's Raft group, starting with those of [`controller_group`]. The others
/// stay learners. Every node needs a replica, because it reads the catalogue from it.
pub fn controller_members(catalogue: &Catalogue) -> Vec<ReplicaId> {
    let holds = |id: NodeId| catalogue.hosted_by(id).next().is_some();
    let leaving =
        catalogue.nodes.iter().filter(|(id, node)| node.state == NodeState::Leaving && holds(**id));
    let nodes = catalogue.active_nodes().map(|(id, _)| id).chain(leaving.map(|(id, _)| *id));
    let mut members: Vec<_> =
        nodes.take(CLUSTER_NODES_MAX).map(|node| ReplicaId::new(node, 1)).collect();
    let voters = members.len().min(CONTROLLER_VOTERS_MAX);
    members[..voters].sort_by_key(|member| catalogue.is_damaged(GroupId::CONTROLLER, *member));
    members
}

/// Returns the Raft groups that would lose their majority if `node` were removed now, because too few of their voters
/// are alive on other nodes.
pub fn lost_without(catalogue: &Catalogue, node: NodeId, alive: &BTreeSet<NodeId>) -> Vec<GroupId> {
    let is_lost = |voters: &[ReplicaId]| {
        let left =
            voters.iter().filter(|voter| voter.node() != node && alive.contains(&voter.node()));
        voters.iter().any(|voter| voter.node() == node) && left.count() < majority(voters.len())
    };
    let controller = is_lost(&catalogue.controller.voters).then_some(GroupId::CONTROLLER);
    // Partitions that are being restored do not count, because their records can be copied from the backup again.
    let visible = catalogue.partitions().filter(|(_, _, it, _)| it.settings.restoring().is_none());
    let partitions =
        visible.filter(|(.., placement)| is_lost(&placement.voters().collect::<Vec<_>>()));
    controller.into_iter().chain(partitions.map(|(group, ..)| group)).collect()
}

pub(super) fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The numbers of replicas and leaders on each node. The placement decisions of this type must never change between
/// releases, because [`Catalogue::apply`] repeats them whenever it replays the creation of a partition.
pub(super) struct NodeLoads {
    replicas: BTreeMap<NodeId, usize>,
    leaders: BTreeMap<NodeId, usize>,
    joining: Vec<NodeId>,
}

impl NodeLoads {
    pub fn of(catalogue: &Catalogue) -> Self {
        let mut loads =
            Self { replicas: BTreeMap::new(), leaders: BTreeMap::new(), joining: Vec::new() };
        for (.., placement) in catalogue.partitions() {
            for (place, replica) in placement.staying().enumerate() {
                loads.add(replica.id.node(), place == 0);
                if replica.state == ReplicaState::Joining {
                    loads.joining.push(replica.id.node());
                }
            }
        }
        loads
    }

    pub fn add(&mut self, node: NodeId, is_first: bool) {
        *self.replicas.entry(node).or_default() += 1;
        *self.leaders.entry(node).or_default() += usize::from(is_first);
    }

    pub fn replicas(&self, node: NodeId) -> usize {
        self.replicas.get(&node).copied().unwrap_or_default()
    }

    pub fn leaders(&self, node: NodeId) -> usize {
        self.leaders.get(&node).copied().unwrap_or_default()
    }

    /// Chooses the best of `nodes` for an additional replica, preferring first a different rack and then the least
    /// loaded node.
    pub fn choose(
        &self,
        catalogue: &Catalogue,
        placement: &Placement,
        nodes: &BTreeSet<NodeId>,
        is_first: bool,
    ) -> Option<NodeId> {
        let free = nodes.iter().copied().filter(|node| placement.on(*node).is_none());
        free.min_by_key(|node| {
            let leaders = if is_first { self.leaders(*node) } else { 0 };
            (rack_mates(catalogue, placement, *node, None), leaders, self.replicas(*node), *node)
        })
    }
}

fn rack(node: Option<&Node>) -> Option<&String> {
    node.and_then(|node| node.labels.get(RACK))
}

/// Counts the partition's replicas on other nodes in the same rack as `node`. Ignores the node `besides`, leaving
/// nodes and leaving replicas. A node without a rack label is treated as alone in its rack.
pub(super) fn rack_mates(
    catalogue: &Catalogue,
    placement: &Placement,
    node: NodeId,
    besides: Option<NodeId>,
) -> usize {
    let Some(own) = rack(catalogue.nodes.get(&node)) else { return 0 };
    let others = placement.staying().map(|replica| replica.id.node());
    let others = others.filter(|other| *other != node && Some(*other) != besides);
    let others = others.filter_map(|other| catalogue.nodes.get(&other));
    let others = others.filter(|other| other.state == NodeState::Active);
    others.filter(|other| rack(Some(other)) == Some(own)).count()
}

pub(super) struct PlacementPlanner<'a> {
    pub catalogue: &'a Catalogue,
    liveness: &'a NodeLiveness,
    /// The nodes whose disks are full or have stalled.
    unwritable: BTreeSet<NodeId>,
    pub loads: NodeLoads,
}

impl<'a> PlacementPlanner<'a> {
    pub fn new(catalogue: &'a Catalogue, liveness: &'a NodeLiveness) -> Self {
        Self { catalogue, liveness, unwritable: BTreeSet::new(), loads: NodeLoads::of(catalogue) }
    }

    pub fn with_unwritable(self, nodes: &BTreeSet<NodeId>) -> Self {
        Self { unwritable: nodes.clone(), ..self }
    }

    pub fn next_step(&self, balance: &BalanceParameters) -> Option<Command> {
        self.next_node_removal()
            .or_else(|| self.catalogue.raise_shared_topic())
            .or_else(|| self.next_repair())
            .or_else(|| self.balance(balance))
    }

    pub fn is_alive(&self, node: NodeId) -> bool {
        self.liveness.alive.contains(&node)
    }

    pub fn can_store(&self, node: NodeId) -> bool {
        self.is_alive(node) && !self.unwritable.contains(&node)
    }

    fn is_active(&self, node: NodeId) -> bool {
        self.catalogue.nodes.get(&node).is_some_and(|known| known.state == NodeState::Active)
    }

    fn has_majority(&self, voters: impl Iterator<Item = ReplicaId>) -> bool {
        let mut all = 0;
        let mut alive = 0;
        for voter in voters {
            all += 1;
            alive += usize::from(self.is_alive(voter.node()));
        }
        all > 0 && alive >= majority(all)
    }

    /// Returns whether a majority of the partition's voters can store records now, but not without `dropped`.
    fn is_needed_for_writes(&self, placement: &Placement, dropped: ReplicaId) -> bool {
        let is_writable = |voters: &[ReplicaId]| {
            let storing = voters.iter().filter(|voter| self.can_store(voter.node()));
            storing.count() >= majority(voters.len())
        };
        let before: Vec<_> = placement.voters().collect();
        let after: Vec<_> = before.iter().copied().filter(|voter| *voter != dropped).collect();
        is_writable(&before) && !is_writable(&after)
    }

    /// Returns the nodes that can be given a replica now, which are those that are active and alive.
    pub fn eligible_nodes(&self) -> BTreeSet<NodeId> {
        let active = self.catalogue.active_nodes().map(|(id, _)| id);
        active.filter(|id| self.is_alive(*id)).collect()
    }

    /// Returns a command that removes a node, if one is ready for removal. A node is ready once it has handed over all
    /// its replicas, or if it was declared lost and no Raft group needs it for a majority.
    fn next_node_removal(&self) -> Option<Command> {
        let others = |id: NodeId| self.catalogue.active_nodes().any(|(other, _)| other != id);
        let goes = |(id, node): &(&NodeId, &Node)| {
            let is_out = node.state == NodeState::Leaving
                && !self.catalogue.partitions().any(|(.., p)| p.on(**id).is_some())
                && !self.catalogue.controller.voters.iter().any(|voter| voter.node() == **id);
            let is_given_up = node.state != NodeState::Removed
                && self.liveness.given_up.contains(id)
                && !self.is_alive(**id)
                && lost_without(self.catalogue, **id, &self.liveness.alive).is_empty();
            (is_out || is_given_up) && others(**id)
        };
        let (node, _) = self.catalogue.nodes.iter().find(goes)?;
        Some(Command::Remove { node: *node })
    }

    fn next_repair(&self) -> Option<Command> {
        let takers = self.eligible_nodes();
        let active = self.catalogue.active_nodes().count();
        self.catalogue.partitions().find_map(|(group, _, topic, placement)| {
            self.repair_partition(group, topic, placement, &takers, active)
        })
    }

    /// Returns the next step that repairs a partition's placement. Repairs need a majority of its voters to be alive.
    fn repair_partition(
        &self,
        group: GroupId,
        topic: &Topic,
        placement: &Placement,
        takers: &BTreeSet<NodeId>,
        active: usize,
    ) -> Option<Command> {
        if !self.has_majority(placement.voters()) {
            return None;
        }
        let raw = group.raw();
        let factor = topic.replication_factor as usize;
        let goal = factor.min(active);
        let good = || placement.staying().filter(|replica| self.is_active(replica.id.node()));
        let has = good().count();
        let taker = self.node_for_new_replica(placement, takers);
        if has < goal
            && let Some(node) = taker
        {
            let joining = self.loads.joining.iter().filter(|node| self.is_alive(**node)).count();
            return (joining < JOINING_MAX).then_some(Command::AddReplica { group: raw, node });
        }
        let first = placement.staying().next()?;
        let is_silent_for_a_moment =
            self.may_lead(first) && self.liveness.doubtful.contains(&first.id.node());
        if !self.can_lead(first)
            && !is_silent_for_a_moment
            && let Some(replica) = self.successor(group, placement, None)
        {
            return Some(Command::PreferLeader { group: raw, replica });
        }
        // Move leadership off a slow or damaged replica only after any surplus replica has been dropped. If the surplus
        // replica is the only fast one, it must hand leadership to a slow replica before it leaves.
        let handicap = self.leader_penalty(group, first.id);
        if handicap > 0
            && has <= factor
            && let Some(replica) = self.successor(group, placement, None)
            && self.leader_penalty(group, replica) < handicap
        {
            return Some(Command::PreferLeader { group: raw, replica });
        }
        // Remove one replica at a time: a leaving replica must be gone before the next one leaves.
        if placement.replicas.iter().any(|replica| replica.state == ReplicaState::Leaving) {
            return None;
        }
        let is_joining = placement.staying().any(|replica| {
            let node = replica.id.node();
            replica.state == ReplicaState::Joining && self.is_alive(node) && self.is_active(node)
        });
        if is_joining {
            return None;
        }
        let goes = self
            .leaving_replica(placement, goal, taker.is_none())
            .or_else(|| (has > factor).then(|| self.surplus_replica(placement)).flatten())?;
        let left = placement
            .staying()
            .filter(|replica| replica.state == ReplicaState::Member && replica.id != goes.id);
        if !self.has_majority(left.map(|replica| replica.id)) {
            return None;
        }
        if goes.id == first.id {
            let replica = self.successor(group, placement, Some(goes.id))?;
            return Some(Command::PreferLeader { group: raw, replica });
        }
        Some(Command::DropReplica { group: raw, replica: goes.id })
    }

    /// Chooses one of `nodes` for an additional replica. A node with a full or stalled disk is the last resort, because
    /// the replica cannot catch up until that disk works again.
    fn node_for_new_replica(
        &self,
        placement: &Placement,
        nodes: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let best = self.loads.choose(self.catalogue, placement, nodes, false)?;
        if self.can_store(best) {
            return Some(best);
        }
        let writable = nodes - &self.unwritable;
        self.loads.choose(self.catalogue, placement, &writable, false).or(Some(best))
    }

    fn may_lead(&self, replica: &Replica) -> bool {
        replica.state == ReplicaState::Member && self.is_active(replica.id.node())
    }

    pub fn can_lead(&self, replica: &Replica) -> bool {
        self.may_lead(replica) && self.is_alive(replica.id.node())
    }

    /// Returns a score for how unsuitable a replica is as a leader, which is 0 for a healthy replica. Damage is worse
    /// than a slow disk.
    pub fn leader_penalty(&self, group: GroupId, replica: ReplicaId) -> u8 {
        let node = self.catalogue.nodes.get(&replica.node());
        let is_slow = node.is_some_and(|node| node.labels.contains_key(SLOW_DISK_LABEL));
        2 * u8::from(self.catalogue.is_damaged(group, replica)) + u8::from(is_slow)
    }

    /// Returns the best next leader. Among the members with the lowest leader penalty, this is the replica whose node
    /// leads the fewest partitions.
    fn successor(
        &self,
        group: GroupId,
        placement: &Placement,
        besides: Option<ReplicaId>,
    ) -> Option<ReplicaId> {
        let able = placement.staying().filter(|r| self.can_lead(r) && Some(r.id) != besides);
        able.map(|replica| replica.id)
            .min_by_key(|id| (self.leader_penalty(group, *id), self.loads.leaders(id.node()), *id))
    }

    /// Returns a replica on a leaving node that can be dropped, because enough other replicas are able to lead and
    /// the partition does not need it to accept writes.
    fn leaving_replica<'p>(
        &self,
        placement: &'p Placement,
        goal: usize,
        is_nowhere_free: bool,
    ) -> Option<&'p Replica> {
        let able = placement.staying().filter(|replica| self.can_lead(replica)).count();
        let is_covered = able >= goal || is_nowhere_free && able >= 1;
        let mut there = placement.staying().filter(|replica| !self.is_active(replica.id.node()));
        if is_covered {
            there.find(|replica| !self.is_needed_for_writes(placement, replica.id))
        } else {
            None
        }
    }

    /// Chooses the replica to drop when a partition has more replicas than its replication factor. Replicas that
    /// cannot store records go first, so the drop never costs the partition its writable majority.
    fn surplus_replica<'p>(&self, placement: &'p Placement) -> Option<&'p Replica> {
        placement.staying().max_by_key(|replica| {
            let node = replica.id.node();
            let mates = rack_mates(self.catalogue, placement, node, None);
            (!self.is_alive(node), !self.can_store(node), mates, self.loads.replicas(node), node)
        })
    }
}
