//! Decides when balancing is worth the disruption, and what moving a partition costs. The planner chooses the moves.
//! Time is passed in as an argument.

use super::catalogue::{Catalogue, Topic};
use super::planner::{PlacementPlanner, PlannerInputs};
use duramen_model::{GroupId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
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
/// [`BALANCE_AFTER`]. Once started, balancing continues until the nodes are even. Each new leader of the controller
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

    /// Returns how much of the cluster should be balanced now. Call this whenever the catalogue or the nodes' reports
    /// change, and whenever balancing [is due](Self::is_due).
    pub fn update(
        &mut self,
        catalogue: &Catalogue,
        inputs: &PlannerInputs,
        now: Duration,
    ) -> ClusterBalancingMode {
        let plan = PlacementPlanner::new(catalogue, inputs);
        let blind = BalanceParameters::default();
        for (scope, step) in [
            (ClusterBalancingMode::Leaders, plan.balance_leaders(&blind, Tolerance::Margin).next()),
            (ClusterBalancingMode::All, plan.balance_replicas(&blind, Tolerance::Margin)),
        ] {
            if step.is_some() {
                self.uneven_since.entry(scope).or_insert(now);
            } else {
                self.uneven_since.remove(&scope);
            }
        }
        let for_nodes = self.note_nodes(&plan);
        self.scope = self.scope.max(for_nodes).max(self.due(now));
        let is_over = |scope: ClusterBalancingMode| {
            (scope < ClusterBalancingMode::All
                || plan.has_no_replica_moves() && !plan.awaits_reports())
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
    fn note_nodes(&mut self, plan: &PlacementPlanner<'_>) -> ClusterBalancingMode {
        let destinations = BTreeSet::from_iter(plan.move_targets());
        let before = self.nodes.take().unwrap_or_else(|| {
            // The controller's previous leader may have stopped in the middle of balancing. A node therefore counts as
            // having its share only if it has replicas and no replica is moving.
            let all = plan.catalogue.nodes.keys().copied();
            let is_quiet = plan.has_no_replica_moves();
            let known = all.filter(|node| is_quiet && plan.loads.replicas(*node) > 0);
            NodesSeenByBalancer { known: known.collect(), able_to_lead: BTreeSet::new() }
        });
        let fit = plan.catalogue.active_nodes().map(|(id, _)| id).filter(|id| {
            let node = plan.node(*id);
            let may_return = plan.inputs.doubtful.contains(id) && before.able_to_lead.contains(id);
            (node.is_reachable() || may_return) && node.is_fit_to_lead()
        });
        let fit: BTreeSet<_> = fit.collect();
        let scope =
            match (destinations.is_subset(&before.known), fit.is_subset(&before.able_to_lead)) {
                (false, _) => ClusterBalancingMode::All,
                (true, false) => ClusterBalancingMode::Leaders,
                (true, true) => ClusterBalancingMode::Nothing,
            };
        self.nodes =
            Some(NodesSeenByBalancer { known: &before.known | &destinations, able_to_lead: fit });
        scope
    }
}

/// How large a difference between two nodes is tolerated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tolerance {
    /// The difference beyond which balancing starts.
    Margin,
    /// The difference at which balancing ends.
    Even,
}

impl Tolerance {
    /// Returns whether two nodes' numbers of leaders or replicas differ by too much.
    pub fn is_exceeded(self, more: usize, fewer: usize) -> bool {
        let tolerated = match self {
            Self::Margin => MARGIN_MIN.max(more * MARGIN_PERCENT / 100),
            Self::Even => 1,
        };
        fewer + tolerated < more
    }
}

/// The cost class of moving a partition. Partitions in an earlier class are moved first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PartitionMoveCost {
    Idle,
    Busy,
    Coordinator,
    /// A busy partition that would move to a node that leads at least as many busy partitions. Such moves come last,
    /// because a returning node would otherwise get all the load.
    BusyOntoBusyNode,
}

impl BalanceParameters {
    /// Returns the cost of moving a partition: its cost class, and its size in bytes.
    pub(super) fn cost(&self, group: GroupId, topic: &Topic) -> (PartitionMoveCost, u64) {
        let usage = self.usage.get(&group);
        let class = match topic.internal() {
            Some(service) if COORDINATORS.contains(&service) => PartitionMoveCost::Coordinator,
            _ if usage.is_some_and(|usage| usage.is_idle) => PartitionMoveCost::Idle,
            _ => PartitionMoveCost::Busy,
        };
        (class, usage.map_or(u64::MAX, |usage| usage.bytes))
    }
}
