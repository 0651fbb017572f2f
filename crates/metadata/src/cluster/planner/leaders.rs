//! Evens out the numbers of partitions that the nodes lead, by choosing other preferred leaders.

use super::{PlacementPlanner, TopicSpread};
use crate::cluster::balance::{BalanceParameters, PartitionMoveCost, Tolerance};
use crate::cluster::command::Command;
use crate::cluster::view::NodeImpairment;
use duramen_model::NodeId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The cost of a leadership transfer: its class, its effect on the topic, and the partition's size in bytes.
type TransferCost = (PartitionMoveCost, TopicSpread, u64);
/// The cheapest leadership transfer for each pair of source node and target node.
type LeaderTransfers = BTreeMap<NodeId, BTreeMap<NodeId, (TransferCost, Command)>>;

impl PlacementPlanner<'_> {
    /// Returns a command that transfers one leadership, if some node leads too many partitions compared with a node
    /// that can take over from it, directly or through a chain of transfers.
    pub fn balance_leaders(
        &self,
        balance: &BalanceParameters,
        tolerance: Tolerance,
    ) -> Option<Command> {
        let ways = self.cheapest_transfers(balance);
        let load = |node: &NodeId| self.loads.leaders(*node);
        let direct = ways.iter().flat_map(|(from, ways)| {
            ways.iter().filter_map(move |(to, ((class, spread, bytes), step))| {
                let gap = load(from).saturating_sub(load(to));
                let order = (*class, Reverse(gap), *spread, *bytes);
                tolerance.is_exceeded(load(from), load(to)).then_some((order, step))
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
            Some((group, topic, placement, first.id.node(), balance.cost(group, topic)))
        });
        let led: Vec<_> = led.collect();
        let mut busy: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (.., node, (class, _)) in &led {
            *busy.entry(*node).or_default() += usize::from(*class == PartitionMoveCost::Busy);
        }
        let busy = |node: NodeId| busy.get(&node).copied().unwrap_or_default();
        let mut ways = LeaderTransfers::new();
        for (group, topic, placement, from, (class, bytes)) in led {
            if self.inputs.snapshot.overrides().pin(group).is_some() {
                continue;
            }
            let others = placement.staying().skip(1);
            let is_fit =
                |id| self.inputs.snapshot.leader_rank(group, id) <= NodeImpairment::Probation;
            let topic_leaders = |node| self.topic_load(topic, node).leaders;
            for other in others.filter(|other| self.can_lead(other) && is_fit(other.id)) {
                let to = other.id.node();
                let crowds = class == PartitionMoveCost::Busy && busy(to) >= busy(from);
                let class = if crowds { PartitionMoveCost::BusyOntoBusyNode } else { class };
                let cost =
                    (class, TopicSpread::of_move(topic_leaders(from), topic_leaders(to)), bytes);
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
        tolerance: Tolerance,
    ) -> Option<Command> {
        let most = self.loads.leaders(start);
        let mut seen = BTreeSet::from([start]);
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            for (next, (_, step)) in ways.get(&node).into_iter().flatten() {
                if tolerance.is_exceeded(most, self.loads.leaders(*next)) {
                    return Some(step.clone());
                }
                if seen.insert(*next) {
                    queue.push_back(*next);
                }
            }
        }
        None
    }
}
