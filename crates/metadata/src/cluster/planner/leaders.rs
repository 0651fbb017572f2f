//! Evens out the numbers of partitions that the nodes lead, by choosing other preferred leaders.

use super::{PlacementPlanner, TopicSpread};
use crate::cluster::balance::{BalanceParameters, PartitionMoveCost, Tolerance};
use crate::cluster::catalogue::Topic;
use crate::cluster::command::Command;
use crate::cluster::view::NodeImpairment;
use duramen_model::{GroupId, NodeId, ReplicaId, TopicId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

/// The cost of a leadership transfer: its class, its effect on the topic, and the partition's size in bytes.
type TransferCost = (PartitionMoveCost, TopicSpread, u64);
/// The source node and the target node of a transfer.
type Way = (NodeId, NodeId);

/// A partition's leadership, and a replica that could take it.
struct Candidate<'p> {
    group: GroupId,
    topic: &'p Topic,
    from: NodeId,
    to: ReplicaId,
    class: PartitionMoveCost,
    bytes: u64,
}

/// Yields transfers while some node leads too many partitions compared with a node that can take over from it, directly
/// or through a chain of transfers. One scan of the partitions serves all of them, so no partition moves twice.
pub(in crate::cluster) struct LeaderTransfers<'p> {
    planner: &'p PlacementPlanner<'p>,
    tolerance: Tolerance,
    candidates: Vec<Candidate<'p>>,
    /// The positions in `candidates` for each way, by the cost that they had when they were last looked at.
    queues: BTreeMap<Way, BinaryHeap<Reverse<(TransferCost, usize)>>>,
    moved: BTreeSet<GroupId>,
    /// The nodes' numbers of leaders after the transfers so far: of all partitions, of the busy ones, and for each topic.
    leaders: BTreeMap<NodeId, usize>,
    busy_leaders: BTreeMap<NodeId, usize>,
    topic_leaders: BTreeMap<(TopicId, NodeId), usize>,
}

impl PlacementPlanner<'_> {
    pub(in crate::cluster) fn balance_leaders(
        &self,
        balance: &BalanceParameters,
        tolerance: Tolerance,
    ) -> LeaderTransfers<'_> {
        let nodes = self.catalogue.active_nodes().map(|(id, _)| id);
        let reachable = nodes.filter(|id| self.node(*id).is_reachable());
        let mut transfers = LeaderTransfers {
            planner: self,
            tolerance,
            candidates: Vec::new(),
            queues: BTreeMap::new(),
            moved: BTreeSet::new(),
            leaders: reachable.map(|id| (id, self.loads.leaders(id))).collect(),
            busy_leaders: BTreeMap::new(),
            topic_leaders: BTreeMap::new(),
        };
        let counts = || transfers.leaders.values().copied();
        if tolerance.is_exceeded(counts().max().unwrap_or(0), counts().min().unwrap_or(0)) {
            transfers.find_candidates(balance);
        }
        transfers
    }
}

impl LeaderTransfers<'_> {
    fn find_candidates(&mut self, balance: &BalanceParameters) {
        let planner = self.planner;
        let snapshot = &planner.inputs.snapshot;
        for (group, _, topic, placement) in planner.catalogue.partitions() {
            let mut replicas = placement.staying();
            let Some(first) = replicas.next().filter(|it| planner.can_lead(it)) else { continue };
            let from = first.id.node();
            let (class, bytes) = balance.cost(group, topic);
            *self.busy_leaders.entry(from).or_default() +=
                usize::from(class == PartitionMoveCost::Busy);
            if snapshot.overrides().pin(group).is_none() {
                let is_fit = |id| snapshot.leader_rank(group, id) <= NodeImpairment::Probation;
                let others = replicas.filter(|it| planner.can_lead(it) && is_fit(it.id));
                let candidate = |to| Candidate { group, topic, from, to, class, bytes };
                self.candidates.extend(others.map(|other| candidate(other.id)));
            }
        }
        for (position, candidate) in self.candidates.iter().enumerate() {
            let entry = Reverse((self.cost(candidate), position));
            self.queues.entry((candidate.from, candidate.to.node())).or_default().push(entry);
        }
    }

    fn cost(&self, candidate: &Candidate<'_>) -> TransferCost {
        let &Candidate { topic, from, class, bytes, .. } = candidate;
        let to = candidate.to.node();
        let busy = |node| self.busy_leaders.get(&node).copied().unwrap_or_default();
        let crowds = class == PartitionMoveCost::Busy && busy(to) >= busy(from);
        let class = if crowds { PartitionMoveCost::BusyOntoBusyNode } else { class };
        let [on_source, on_target] = [from, to].map(|node| self.leaders_of(topic, node));
        (class, TopicSpread::of_move(on_source, on_target), bytes)
    }

    fn leaders_of(&self, topic: &Topic, node: NodeId) -> usize {
        let changed = self.topic_leaders.get(&(topic.id, node)).copied();
        changed.unwrap_or_else(|| self.planner.topic_load(topic, node).leaders)
    }

    /// Returns the cheapest transfer for each way. Earlier transfers make the others on their way dearer, so a cost is
    /// renewed when it comes to the front.
    fn cheapest(&mut self) -> BTreeMap<Way, (TransferCost, usize)> {
        let mut queues = std::mem::take(&mut self.queues);
        let cheapest = queues.iter_mut().filter_map(|(way, queue)| {
            loop {
                let Reverse((known_cost, position)) = queue.pop()?;
                let candidate = &self.candidates[position];
                if !self.moved.contains(&candidate.group) {
                    let cost = self.cost(candidate);
                    queue.push(Reverse((cost, position)));
                    if cost <= known_cost {
                        return Some((*way, (cost, position)));
                    }
                }
            }
        });
        let cheapest = cheapest.collect();
        self.queues = queues;
        cheapest
    }

    /// Finds the shortest chain of transfers from `start` to a node that leads too few partitions, and returns the chain's
    /// last way. The chain is executed from its end, because making the last transfer never lengthens the chain that
    /// remains.
    fn end_of_chain<T>(&self, start: NodeId, ways: &BTreeMap<Way, T>) -> Option<Way> {
        let mut seen = BTreeSet::from([start]);
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            for (&(_, next), _) in ways.range((node, NodeId(0))..=(node, NodeId(u32::MAX))) {
                if self.tolerance.is_exceeded(self.leaders[&start], self.leaders[&next]) {
                    return Some((node, next));
                }
                if seen.insert(next) {
                    queue.push_back(next);
                }
            }
        }
        None
    }

    fn transfer(&mut self, position: usize) -> Command {
        let Candidate { group, topic, from, to, class, .. } = self.candidates[position];
        self.moved.insert(group);
        for (node, change) in [(from, -1), (to.node(), 1)] {
            let add = |count: &mut usize| *count = count.saturating_add_signed(change);
            add(self.leaders.entry(node).or_default());
            let of_topic = self.leaders_of(topic, node);
            add(self.topic_leaders.entry((topic.id, node)).or_insert(of_topic));
            if class == PartitionMoveCost::Busy {
                add(self.busy_leaders.entry(node).or_default());
            }
        }
        Command::PreferLeader { group: group.raw(), replica: to }
    }
}

impl Iterator for LeaderTransfers<'_> {
    type Item = Command;

    fn next(&mut self) -> Option<Command> {
        let ways = self.cheapest();
        let direct = ways.iter().filter_map(|(way, ((class, spread, bytes), _))| {
            let [more, fewer] = [way.0, way.1].map(|node| self.leaders[&node]);
            let order = (*class, Reverse(more.saturating_sub(fewer)), *spread, *bytes);
            self.tolerance.is_exceeded(more, fewer).then_some((order, *way))
        });
        let way = direct.min().map(|(_, way)| way).or_else(|| {
            let mut sources: Vec<NodeId> = self.leaders.keys().copied().collect();
            sources.sort_by_key(|node| Reverse(self.leaders[node]));
            sources.into_iter().find_map(|node| self.end_of_chain(node, &ways))
        })?;
        let (_, position) = ways[&way];
        Some(self.transfer(position))
    }
}
