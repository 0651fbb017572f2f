//! Plans the placement of replicas, one step at a time. Each step leaves the cluster in a safe state, even if no
//! further step follows. This module only computes the steps, and the controller's leader proposes them as commands.
//!
//! Safety comes first (`repair.rs`), then zones, then disk space, then even numbers of replicas (`moves.rs`) and of
//! leaders (`leaders.rs`). For a pinned partition, the operator's choice replaces all but safety (`pins.rs`).
//!
//! The planner remembers nothing between plans. A move only adds a replica, and a later step drops the replica that is
//! then the worst. Both choices use the same measures in the same order, so every move improves the first measure that
//! it changes, and moving comes to an end.

mod joint_changes;
mod leaders;
mod moves;
mod new_partitions;
mod pins;
mod purges;
mod repair;
mod space;

pub use super::voters::ControllerTargets;
pub use new_partitions::nodes_to_avoid;
pub use purges::due_purges;

use super::balance::{BalanceParameters, ClusterBalancingMode, Tolerance};
use super::catalogue::{Catalogue, Node, NodeState, Placement, Replica, ReplicaState, Topic};
use super::command::Command;
use super::overrides::PartitionPin;
use super::placement::{NodeLoads, lost_without, rack};
use super::restoring::RestoreStep;
use super::view::{ClusterSnapshot, NodeView};
use duramen_model::{Feature, GroupId, NodeId, TopicId};
use joint_changes::may_need_joined_step;
use space::{DiskLoads, PartitionSizes};
use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// What the planner knows besides the catalogue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlannerInputs {
    pub snapshot: ClusterSnapshot,
    /// Unreachable nodes that may be back in a moment. They get no new replicas, but remain preferred leaders.
    pub doubtful: BTreeSet<NodeId>,
    /// Nodes that have been down for so long that they should be removed.
    pub given_up: BTreeSet<NodeId>,
}

impl PlannerInputs {
    /// Returns up to `steps_max` consecutive steps that can be taken now: all repairs, and as much balancing as
    /// `balance` allows. Only the steps of one joint change can exceed the limit, because they must be stored together.
    pub fn plan(
        &self,
        catalogue: &Catalogue,
        balance: &BalanceParameters,
        steps_max: usize,
    ) -> Vec<Command> {
        let mut ahead = Cow::Borrowed(catalogue);
        let mut sizes = OnceCell::new();
        let mut steps: Vec<Command> = Vec::new();
        let mut backlog = Backlog::new(steps_max);
        loop {
            let unfinished = steps.last().filter(|step| may_need_joined_step(&ahead, step));
            if unfinished.is_none() && steps.len() >= steps_max {
                break;
            }
            let planner = PlacementPlanner { sizes, ..PlacementPlanner::new(&ahead, self) };
            let mut next = unfinished.and_then(|previous| planner.step_joined_to(previous));
            if next.is_none() && steps.len() < steps_max {
                next = planner.next_step_with(balance, &mut backlog);
            }
            let Some(step) = next else { break };
            sizes = planner.sizes;
            // Do not propose a step that the catalogue rejects, because it would be planned again forever.
            if ahead.to_mut().apply(&step).is_err() {
                break;
            }
            steps.push(step);
        }
        steps
    }

    /// Returns the partitions whose next step has to wait for an operator or for a failed node, each with the reason.
    pub fn blocked_partitions(&self, catalogue: &Catalogue) -> Vec<(GroupId, String)> {
        let planner = PlacementPlanner::new(catalogue, self);
        planner.partitions().filter_map(|it| Some((it.group, planner.why_blocked(it)?))).collect()
    }
}

/// The work that a scan of all partitions has found, so that the next steps of the same plan need no scan.
struct Backlog {
    len_max: usize,
    unrepaired: VecDeque<GroupId>,
    transfers: VecDeque<Command>,
}

impl Backlog {
    fn new(len_max: usize) -> Self {
        Self { len_max, unrepaired: VecDeque::new(), transfers: VecDeque::new() }
    }
}

/// A partition, and the number of replicas that it should have.
#[derive(Clone, Copy)]
struct PlannedPartition<'a> {
    group: GroupId,
    topic: &'a Topic,
    placement: &'a Placement,
    goal: usize,
    pin: Option<&'a PartitionPin>,
}

impl PlannedPartition<'_> {
    fn add_replica(self, node: NodeId) -> Command {
        Command::AddReplica { group: self.group.raw(), node }
    }
}

/// The numbers of one topic's replicas and preferred leaders on one node.
#[derive(Clone, Copy, Default)]
struct TopicLoad {
    replicas: usize,
    leaders: usize,
}

/// How moving a replica or a leader changes the spread of its topic, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TopicSpread {
    Improves,
    Stays,
    Worsens,
}

impl TopicSpread {
    fn of_move(on_source: usize, on_target: usize) -> Self {
        match on_source.saturating_sub(on_target) {
            0 => Self::Worsens,
            1 => Self::Stays,
            _ => Self::Improves,
        }
    }
}

/// Chooses one step. The cells are filled on demand, because most steps need only some of them.
pub(super) struct PlacementPlanner<'a> {
    pub catalogue: &'a Catalogue,
    pub inputs: &'a PlannerInputs,
    pub loads: &'a NodeLoads,
    /// The zone of each active node that has one, as the lowest id in that zone.
    zones: BTreeMap<NodeId, NodeId>,
    /// The number of joining replicas on reachable nodes, without `requested_copies` and those that only wait for a vote.
    copies_under_way: usize,
    /// The number of copies that only operators' moves need.
    requested_copies: usize,
    sizes: OnceCell<PartitionSizes>,
    disks: OnceCell<DiskLoads>,
    topic_loads: OnceCell<BTreeMap<(TopicId, NodeId), TopicLoad>>,
}

impl<'a> PlacementPlanner<'a> {
    pub fn new(catalogue: &'a Catalogue, inputs: &'a PlannerInputs) -> Self {
        let mut first_nodes = BTreeMap::new();
        let zones = catalogue.active_nodes().filter_map(|(id, node)| {
            Some((id, *first_nodes.entry(rack(Some(node))?).or_insert(id)))
        });
        let loads = catalogue.topics.loads();
        let copies = loads.joining().filter(|(id, _)| inputs.snapshot.node(*id).is_reachable());
        let mut planner = Self {
            catalogue,
            inputs,
            zones: zones.collect(),
            copies_under_way: copies.map(|(_, count)| count).sum(),
            requested_copies: 0,
            loads,
            sizes: OnceCell::new(),
            disks: OnceCell::new(),
            topic_loads: OnceCell::new(),
        };
        if planner.copies_under_way > 0 {
            let waiting: usize =
                planner.partitions().map(|it| planner.waiting_nodes(it).len()).sum();
            planner.copies_under_way -= waiting;
        }
        planner.requested_copies = planner.count_requested_copies();
        planner.copies_under_way -= planner.requested_copies;
        planner
    }

    pub fn next_step(&self, balance: &BalanceParameters) -> Option<Command> {
        self.next_step_with(balance, &mut Backlog::new(1))
    }

    fn next_step_with(
        &self,
        balance: &BalanceParameters,
        backlog: &mut Backlog,
    ) -> Option<Command> {
        self.next_in(backlog)
            .or_else(|| self.next_node_removal())
            .or_else(|| self.catalogue.raise_shared_topic())
            .or_else(|| self.unblock_restore())
            .or_else(|| {
                let unrepaired = self.partitions().filter(|it| self.repair(*it).is_some());
                backlog.unrepaired.extend(unrepaired.map(|it| it.group).take(backlog.len_max));
                self.next_in(backlog)
            })
            .or_else(|| self.separate_zones())
            .or_else(|| self.balance(balance, backlog))
    }

    /// A partition stays in the backlog until it needs no further repair.
    fn next_in(&self, backlog: &mut Backlog) -> Option<Command> {
        while let Some(group) = backlog.unrepaired.front() {
            if let Some(step) = self.partition(*group).and_then(|it| self.repair(it)) {
                return Some(step);
            }
            backlog.unrepaired.pop_front();
        }
        backlog.transfers.pop_front()
    }

    /// Returns a command that lets a restore continue without a node that is down. The backup still has the records.
    fn unblock_restore(&self) -> Option<Command> {
        let mut down = self.inputs.snapshot.members().filter(|(_, node)| node.is_down());
        let (node, _) = down.find(|(node, _)| {
            let mut hidden = self.catalogue.restoring().flat_map(|(_, topic, _)| &topic.partitions);
            hidden.any(|placement| placement.depends_on(*node))
        })?;
        let step = Command::Restore(RestoreStep::Unfill { node });
        self.catalogue.supports(Feature::RestoreUnfill).then_some(step)
    }

    fn balance(&self, balance: &BalanceParameters, backlog: &mut Backlog) -> Option<Command> {
        let mut leaders = || {
            let transfers = self.balance_leaders(balance, Tolerance::Even);
            backlog.transfers.extend(transfers.take(backlog.len_max));
            self.next_in(backlog)
        };
        match balance.scope {
            ClusterBalancingMode::Nothing => None,
            ClusterBalancingMode::Leaders => leaders(),
            ClusterBalancingMode::All => {
                leaders().or_else(|| self.balance_replicas(balance, Tolerance::Even))
            }
        }
    }

    /// Returns a command that removes a node, if one is ready for removal. A node is ready once it has handed over all
    /// its replicas, or if it was declared lost and no Raft group needs it.
    fn next_node_removal(&self) -> Option<Command> {
        let Self { catalogue, inputs: PlannerInputs { snapshot, given_up, .. }, .. } = self;
        let is_ready = |id: NodeId, node: &Node| {
            let has_left = node.state == NodeState::Leaving
                && !catalogue.partitions().any(|(.., placement)| placement.on(id).is_some())
                && !catalogue.controller.voters.iter().any(|voter| voter.node() == id);
            let is_given_up = node.state != NodeState::Removed
                && given_up.contains(&id)
                && snapshot.node(id).is_down()
                && !snapshot.node(id).is_in_maintenance()
                && lost_without(catalogue, id, &snapshot.reachable_nodes()).is_empty()
                && snapshot.partitions_needing(catalogue, id).is_empty();
            (has_left || is_given_up) && catalogue.active_nodes().any(|(other, _)| other != id)
        };
        let (node, _) = catalogue.nodes.iter().find(|(id, node)| is_ready(**id, node))?;
        Some(Command::Remove { node: *node })
    }

    fn partitions(&self) -> impl Iterator<Item = PlannedPartition<'a>> {
        let goals = self.catalogue.replica_goals();
        let overrides = self.inputs.snapshot.overrides();
        self.catalogue.partitions().map(move |(group, _, topic, placement)| PlannedPartition {
            group,
            topic,
            placement,
            goal: goals.of_partition(group, topic, overrides),
            pin: overrides.pin(group),
        })
    }

    fn partition(&self, group: GroupId) -> Option<PlannedPartition<'a>> {
        let (id, number) = group.partition()?;
        let (_, topic) = self.catalogue.topics.by_id(id)?;
        let overrides = self.inputs.snapshot.overrides();
        Some(PlannedPartition {
            group,
            topic,
            placement: topic.partitions.get(number as usize)?,
            goal: self.catalogue.replica_goals().of_partition(group, topic, overrides),
            pin: overrides.pin(group),
        })
    }

    pub fn node(&self, node: NodeId) -> &'a NodeView {
        self.inputs.snapshot.node(node)
    }

    fn is_active(&self, node: NodeId) -> bool {
        self.catalogue.nodes.get(&node).is_some_and(|known| known.state == NodeState::Active)
    }

    /// Returns whether the catalogue allows the replica to be the preferred leader.
    fn may_lead(&self, replica: &Replica) -> bool {
        replica.state == ReplicaState::Member && self.is_active(replica.id.node())
    }

    fn can_lead(&self, replica: &Replica) -> bool {
        self.may_lead(replica) && self.node(replica.id.node()).is_reachable()
    }

    /// Counts the partition's staying replicas on other active nodes in the zone of `node`, except for the one on
    /// `besides`. A node without a zone is alone in one.
    fn zone_mates(&self, placement: &Placement, node: NodeId, besides: Option<NodeId>) -> usize {
        let Some(zone) = self.zones.get(&node) else { return 0 };
        let others = placement.staying().map(|replica| replica.id.node());
        let others = others.filter(|other| *other != node && Some(*other) != besides);
        others.filter(|other| self.zones.get(other) == Some(zone)).count()
    }

    fn sizes(&self) -> &PartitionSizes {
        self.sizes.get_or_init(|| PartitionSizes::of(self.catalogue, &self.inputs.snapshot))
    }

    fn disks(&self) -> &DiskLoads {
        self.disks
            .get_or_init(|| DiskLoads::of(self.catalogue, &self.inputs.snapshot, self.sizes()))
    }

    fn topic_load(&self, topic: &Topic, node: NodeId) -> TopicLoad {
        let loads = self.topic_loads.get_or_init(|| {
            let mut loads = BTreeMap::<_, TopicLoad>::new();
            for (_, _, topic, placement) in self.catalogue.partitions() {
                for (position, replica) in placement.staying().enumerate() {
                    let load = loads.entry((topic.id, replica.id.node())).or_default();
                    load.replicas += 1;
                    load.leaders += usize::from(position == 0);
                }
            }
            loads
        });
        loads.get(&(topic.id, node)).copied().unwrap_or_default()
    }
}
