//! Balances the numbers of leaders and replicas across the nodes. [`Balancer`] decides when balancing is worth the
//! disruption, and the rest of the module chooses which partition moves. Time is passed in as an argument.

use super::catalogue::{Catalogue, Placement, ReplicaState, SLOW_DISK_LABEL, Topic};
use super::command::Command;
use super::damage::DAMAGED_LABEL;
use super::placement::{NodeLiveness, PlacementPlanner, rack_mates};
use duramen_model::{GroupId, NodeId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The time for which an imbalance must exceed the tolerated margin before it is corrected.
pub const BALANCE_AFTER: Duration = Duration::from_secs(5 * 60);
/// The smallest tolerated imbalance. Two nodes may always differ by this many leaders or replicas.
const MARGIN_MIN: usize = 2;
/// The tolerated imbalance between two nodes, as a percentage of the more loaded node's leader or replica count. It
/// applies if the result exceeds `MARGIN_MIN`.
const MARGIN_PERCENT: usize = 10;
/// The internal services whose partition leaders act as group coordinators and transaction coordinators.
const COORDINATORS: [&str; 2] = ["groups", "transactions"];

/// The extent to which the cluster is currently being balanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ClusterBalancingMode {
    /// Nothing is balanced. The planner only repairs partitions.
    #[default]
    Nothing,
    /// Only leaders are balanced, so no records are copied between nodes.
    Leaders,
    /// Leaders and replicas are balanced.
    All,
}

/// The size and activity of a partition, which determine the cost of moving it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The approximate size of a replica.
    pub bytes: u64,
    /// Whether the partition is idle, meaning that no record was appended to it recently.
    pub is_idle: bool,
}

/// Tells the placement planner what it may balance, and how costly each partition is to move.
#[derive(Debug, Clone, Default)]
pub struct BalanceParameters {
    pub scope: ClusterBalancingMode,
    /// The usage of each partition. A partition that is missing here counts as busy.
    pub usage: BTreeMap<GroupId, Usage>,
}

impl From<ClusterBalancingMode> for BalanceParameters {
    fn from(scope: ClusterBalancingMode) -> Self {
        Self { scope, usage: BTreeMap::new() }
    }
}

/// Decides when to balance. A joining node gets its share immediately, and a node that can lead again gets its leaders
/// back immediately. Other imbalances, such as those from creating and deleting topics, must exceed a margin for
/// [`BALANCE_AFTER`]. Once started, balancing continues until the counts are even. Each new leader of the controller
/// starts with a fresh balancer.
#[derive(Debug, Default)]
pub struct Balancer {
    scope: ClusterBalancingMode,
    /// The sets of nodes as of the last update, or `None` before the first update.
    nodes: Option<NodesSeenByBalancer>,
    /// The time since which each scope has had an imbalance beyond the margin.
    uneven_since: BTreeMap<ClusterBalancingMode, Duration>,
}

#[derive(Debug)]
struct NodesSeenByBalancer {
    /// The nodes that have been alive at some point, so that balancing has already offered them their share of
    /// replicas.
    known: BTreeSet<NodeId>,
    /// The nodes that were able to lead at the last update.
    able_to_lead: BTreeSet<NodeId>,
}

impl Balancer {
    /// Returns whether enough time has passed for [`Balancer::update`] to start balancing.
    pub fn is_due(&self, now: Duration) -> bool {
        self.due(now) > self.scope
    }

    /// Returns how much of the cluster should be balanced now. Call this whenever the catalogue or the nodes' liveness
    /// changes, and whenever balancing [is due](Self::is_due).
    pub fn update(
        &mut self,
        catalogue: &Catalogue,
        liveness: &NodeLiveness,
        now: Duration,
    ) -> ClusterBalancingMode {
        let plan = PlacementPlanner::new(catalogue, liveness);
        let blind = BalanceParameters::default();
        for (scope, step) in [
            (ClusterBalancingMode::Leaders, plan.balance_leaders(&blind, margin)),
            (ClusterBalancingMode::All, plan.balance_replicas(&blind, margin)),
        ] {
            if step.is_some() {
                self.uneven_since.entry(scope).or_insert(now);
            } else {
                self.uneven_since.remove(&scope);
            }
        }
        let for_nodes = self.note_nodes(&plan, liveness);
        self.scope = self.scope.max(for_nodes).max(self.due(now));
        let is_over = |scope: ClusterBalancingMode| {
            (scope < ClusterBalancingMode::All || plan.has_no_replica_moves())
                && plan.next_step(&scope.into()).is_none()
        };
        if self.scope > ClusterBalancingMode::Nothing && is_over(self.scope) {
            self.scope = ClusterBalancingMode::Nothing;
        }
        self.scope
    }

    fn due(&self, now: Duration) -> ClusterBalancingMode {
        let has_waited = |since: Duration| now.saturating_sub(since) >= BALANCE_AFTER;
        let due = self.uneven_since.iter().filter(|(_, since)| has_waited(**since));
        due.map(|(scope, _)| *scope).max().unwrap_or_default()
    }

    /// Records the current nodes, and returns how much must be balanced because nodes have joined or become able to
    /// lead since the last update.
    fn note_nodes(
        &mut self,
        plan: &PlacementPlanner<'_>,
        liveness: &NodeLiveness,
    ) -> ClusterBalancingMode {
        let fit = plan.catalogue.active_nodes().filter(|(id, node)| {
            (plan.is_alive(*id) || liveness.doubtful.contains(id))
                && !node.labels.contains_key(SLOW_DISK_LABEL)
                && !node.labels.contains_key(DAMAGED_LABEL)
        });
        let fit: BTreeSet<_> = fit.map(|(id, _)| id).collect();
        let takers = plan.eligible_nodes();
        let before = self.nodes.take().unwrap_or_else(|| {
            // The controller's previous leader may have stopped in the middle of balancing. A node therefore counts as
            // having its share only if it has replicas and no replica is moving.
            let all = plan.catalogue.nodes.keys().copied();
            let is_quiet = plan.has_no_replica_moves();
            let known = all.filter(|node| is_quiet && plan.loads.replicas(*node) > 0);
            NodesSeenByBalancer { known: known.collect(), able_to_lead: BTreeSet::new() }
        });
        let scope = match (takers.is_subset(&before.known), fit.is_subset(&before.able_to_lead)) {
            (false, _) => ClusterBalancingMode::All,
            (true, false) => ClusterBalancingMode::Leaders,
            (true, true) => ClusterBalancingMode::Nothing,
        };
        self.nodes =
            Some(NodesSeenByBalancer { known: &before.known | &takers, able_to_lead: fit });
        scope
    }
}

/// A function that takes a node's leader or replica count, and returns the largest tolerated difference between that
/// count and the count of a less loaded node.
type ImbalanceTolerance = fn(usize) -> usize;

fn margin(most: usize) -> usize {
    MARGIN_MIN.max(most * MARGIN_PERCENT / 100)
}

fn even(_: usize) -> usize {
    1
}

/// The cost class of moving a partition. Partitions in an earlier class are moved first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PartitionMoveCost {
    Idle,
    Busy,
    Coordinator,
    /// A busy partition that would move to a node that leads at least as many busy partitions. Such moves come last,
    /// because a returning node would otherwise get all the load.
    BusyOntoBusyNode,
}

impl BalanceParameters {
    /// Returns the cost of moving a partition: its cost class, and its size in bytes.
    fn cost(&self, group: GroupId, topic: &Topic) -> (PartitionMoveCost, u64) {
        let usage = self.usage.get(&group);
        let class = match topic.internal() {
            Some(service) if COORDINATORS.contains(&service) => PartitionMoveCost::Coordinator,
            _ if usage.is_some_and(|usage| usage.is_idle) => PartitionMoveCost::Idle,
            _ => PartitionMoveCost::Busy,
        };
        (class, usage.map_or(u64::MAX, |usage| usage.bytes))
    }
}

/// The cheapest leadership transfer for each pair of source node and target node.
type LeaderTransfers = BTreeMap<NodeId, BTreeMap<NodeId, ((PartitionMoveCost, u64), Command)>>;

impl PlacementPlanner<'_> {
    pub(super) fn balance(&self, balance: &BalanceParameters) -> Option<Command> {
        let leaders = || self.balance_leaders(balance, even);
        match balance.scope {
            ClusterBalancingMode::Nothing => None,
            ClusterBalancingMode::Leaders => leaders(),
            ClusterBalancingMode::All => leaders().or_else(|| self.balance_replicas(balance, even)),
        }
    }

    /// Returns whether no replica is joining or leaving.
    fn has_no_replica_moves(&self) -> bool {
        let mut replicas = self.catalogue.partitions().flat_map(|(.., it)| &it.replicas);
        replicas.all(|replica| replica.state == ReplicaState::Member)
    }

    /// Returns a command that transfers one leadership, if some node leads too many partitions compared with a node
    /// that can take over from it, directly or through a chain of transfers.
    fn balance_leaders(
        &self,
        balance: &BalanceParameters,
        tolerance: ImbalanceTolerance,
    ) -> Option<Command> {
        let ways = self.cheapest_transfers(balance);
        let load = |node: &NodeId| self.loads.leaders(*node);
        let direct = ways.iter().flat_map(|(from, ways)| {
            ways.iter().filter_map(move |(to, ((class, bytes), step))| {
                let gap = load(from).saturating_sub(load(to));
                (gap > tolerance(load(from))).then_some(((*class, Reverse(gap), *bytes), step))
            })
        });
        if let Some((_, step)) = direct.min_by_key(|(order, _)| *order) {
            return Some(step.clone());
        }
        let mut from: Vec<NodeId> = ways.keys().copied().collect();
        from.sort_by_key(|node| Reverse(load(node)));
        from.into_iter().find_map(|node| self.find_leader_transfer(node, &ways, tolerance))
    }

    fn cheapest_transfers(&self, balance: &BalanceParameters) -> LeaderTransfers {
        let led = self.catalogue.partitions().filter_map(|(group, _, topic, placement)| {
            let first = placement.staying().next().filter(|first| self.can_lead(first))?;
            Some((group, placement, first.id.node(), balance.cost(group, topic)))
        });
        let led: Vec<_> = led.collect();
        let mut busy: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (_, _, node, (class, _)) in &led {
            *busy.entry(*node).or_default() += usize::from(*class == PartitionMoveCost::Busy);
        }
        let busy = |node: NodeId| busy.get(&node).copied().unwrap_or_default();
        let mut ways = LeaderTransfers::new();
        for (group, placement, from, (class, bytes)) in led {
            let others = placement.staying().skip(1);
            for other in
                others.filter(|r| self.can_lead(r) && self.leader_penalty(group, r.id) == 0)
            {
                let to = other.id.node();
                let crowds = class == PartitionMoveCost::Busy && busy(to) >= busy(from);
                let cost =
                    (if crowds { PartitionMoveCost::BusyOntoBusyNode } else { class }, bytes);
                let known = ways.entry(from).or_default();
                if known.get(&to).is_none_or(|(least, _)| cost < *least) {
                    let step = Command::PreferLeader { group: group.raw(), replica: other.id };
                    known.insert(to, (cost, step));
                }
            }
        }
        ways
    }

    /// Finds the shortest chain of leadership transfers from `start` to a node that leads too few partitions, and
    /// returns the chain's last transfer. The chain is executed from its end, because making the last transfer never
    /// lengthens the chain that remains.
    fn find_leader_transfer(
        &self,
        start: NodeId,
        ways: &LeaderTransfers,
        tolerance: ImbalanceTolerance,
    ) -> Option<Command> {
        let most = self.loads.leaders(start);
        let mut seen = BTreeSet::from([start]);
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            for (next, (_, step)) in ways.get(&node).into_iter().flatten() {
                if self.loads.leaders(*next) + tolerance(most) < most {
                    return Some(step.clone());
                }
                if seen.insert(*next) {
                    queue.push_back(*next);
                }
            }
        }
        None
    }

    /// Starts moving one replica to a node that has too few. A later repair step removes the surplus replica. Only one
    /// replica moves at a time, because a move copies data without making it safer.
    fn balance_replicas(
        &self,
        balance: &BalanceParameters,
        tolerance: ImbalanceTolerance,
    ) -> Option<Command> {
        if !self.has_no_replica_moves() {
            return None;
        }
        let load = |node: &NodeId| self.loads.replicas(*node);
        let mut by_load: Vec<NodeId> = self.eligible_nodes().into_iter().collect();
        by_load.sort_by_key(load);
        // Consider every node as a source, because the most loaded node may be alone in its rack, and thus unable to
        // give up a replica.
        let moves = by_load.iter().rev().filter_map(|most| {
            let is_lighter = |least: &&NodeId| load(least) + tolerance(load(most)) < load(most);
            let mut lighter = by_load.iter().take_while(is_lighter);
            lighter.find_map(|least| self.move_replica(balance, *most, *least))
        });
        moves.min_by_key(|(class, _)| *class).map(|(_, step)| step)
    }

    /// Returns the command that starts the cheapest replica move from the node `most` to the node `least`. Skips moves
    /// that would put more of a partition's replicas into the same rack.
    fn move_replica(
        &self,
        balance: &BalanceParameters,
        most: NodeId,
        least: NodeId,
    ) -> Option<(PartitionMoveCost, Command)> {
        // The repair that completes a move drops a replica on an unwritable disk first. If that is the new replica, the
        // move repeats forever. If it is on a third node, the move may leave the partition in fewer racks.
        if !self.can_store(least) {
            return None;
        }
        let allows_move = |node: NodeId| node == most || self.can_store(node);
        let is_movable = |topic: &Topic, placement: &Placement| {
            placement.on(most).is_some()
                && placement.on(least).is_none()
                && placement.replicas.len() <= topic.replication_factor as usize
                && placement.replicas.iter().all(|replica| allows_move(replica.id.node()))
                && rack_mates(self.catalogue, placement, least, Some(most))
                    <= rack_mates(self.catalogue, placement, most, None)
        };
        let movable = self.catalogue.partitions().filter(|(_, _, topic, it)| is_movable(topic, it));
        let costs = movable.map(|(group, _, topic, _)| (balance.cost(group, topic), group));
        let ((class, _), group) = costs.min_by_key(|(cost, _)| *cost)?;
        Some((class, Command::AddReplica { group: group.raw(), node: least }))
    }
}
