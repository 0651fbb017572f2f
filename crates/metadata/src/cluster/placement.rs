//! The fixed rule by which the catalogue places new partitions, and the limits of placement.

use super::catalogue::{Catalogue, Node, NodeState, Placement, ReplicaState};
use duramen_model::{GroupId, NodeId, ReplicaId, is_majority};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of voters in the controller's group. More voters would make the group slower, not safer.
pub const CONTROLLER_VOTERS_MAX: usize = 7;
/// The maximum number of nodes in a cluster. All are members of the controller's Raft group, which cannot be larger.
pub const CLUSTER_NODES_MAX: usize = 64;
/// The node label that names a node's rack. The planner spreads each partition's replicas across racks.
const RACK: &str = "rack";

/// Returns the Raft groups that would lose their majority if `node` were removed now, because too few of their voters
/// are alive on other nodes.
pub fn lost_without(catalogue: &Catalogue, node: NodeId, alive: &BTreeSet<NodeId>) -> Vec<GroupId> {
    let is_lost = |voters: &[ReplicaId]| {
        let left =
            voters.iter().filter(|voter| voter.node() != node && alive.contains(&voter.node()));
        voters.iter().any(|voter| voter.node() == node) && !is_majority(left.count(), voters.len())
    };
    let controller = is_lost(&catalogue.controller.voters).then_some(GroupId::CONTROLLER);
    // Partitions that are being restored do not count, because their records can be copied from the backup again.
    let visible = catalogue.partitions().filter(|(_, _, it, _)| it.settings.restoring().is_none());
    let partitions =
        visible.filter(|(.., placement)| is_lost(&placement.voters().collect::<Vec<_>>()));
    controller.into_iter().chain(partitions.map(|(group, ..)| group)).collect()
}

/// The numbers of replicas and leaders on each node. The placement decisions of this type must never change between
/// releases, because [`Catalogue::apply`] repeats them whenever it replays the creation of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NodeLoads(BTreeMap<NodeId, NodeLoad>);

/// One node's counts. Only `leaving` includes the replicas that are being removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct NodeLoad {
    replicas: usize,
    leaders: usize,
    joining: usize,
    leaving: usize,
}

impl NodeLoads {
    pub fn add_placement(&mut self, placement: &Placement) {
        self.count(placement, |count| *count += 1);
    }

    pub fn remove_placement(&mut self, placement: &Placement) {
        self.count(placement, |count| *count -= 1);
    }

    fn count(&mut self, placement: &Placement, change: impl Fn(&mut usize)) {
        let mut is_first = true;
        for replica in &placement.replicas {
            let load = self.0.entry(replica.id.node()).or_default();
            if replica.state == ReplicaState::Leaving {
                change(&mut load.leaving);
            } else {
                change(&mut load.replicas);
                if std::mem::take(&mut is_first) {
                    change(&mut load.leaders);
                }
                if replica.state == ReplicaState::Joining {
                    change(&mut load.joining);
                }
            }
            if *load == NodeLoad::default() {
                self.0.remove(&replica.id.node());
            }
        }
    }

    pub fn add(&mut self, node: NodeId, is_first: bool) {
        let load = self.0.entry(node).or_default();
        load.replicas += 1;
        load.leaders += usize::from(is_first);
    }

    pub fn replicas(&self, node: NodeId) -> usize {
        self.0.get(&node).map_or(0, |load| load.replicas)
    }

    pub fn leaders(&self, node: NodeId) -> usize {
        self.0.get(&node).map_or(0, |load| load.leaders)
    }

    /// Returns the number of joining replicas on each node.
    pub fn joining(&self) -> impl Iterator<Item = (NodeId, usize)> {
        self.0.iter().map(|(node, load)| (*node, load.joining))
    }

    pub fn has_moving_replicas(&self) -> bool {
        self.0.values().any(|load| load.joining + load.leaving > 0)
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
            (rack_mates(catalogue, placement, *node), leaders, self.replicas(*node), *node)
        })
    }
}

impl Catalogue {
    /// Counts the zones that these nodes span. All nodes without a zone together count as one.
    pub fn zone_count(&self, nodes: &[NodeId]) -> usize {
        let zones: BTreeSet<_> = nodes.iter().map(|node| rack(self.nodes.get(node))).collect();
        zones.len()
    }
}

pub(super) fn rack(node: Option<&Node>) -> Option<&String> {
    node.and_then(|node| node.labels.get(RACK))
}

/// Counts the partition's replicas on other nodes in the same rack as `node`. Ignores leaving nodes and leaving
/// replicas. A node without a rack label is treated as alone in its rack.
///
/// Stored commands are replayed with this count, so it must never change. The planner has its own, `zone_mates`.
fn rack_mates(catalogue: &Catalogue, placement: &Placement, node: NodeId) -> usize {
    let Some(own) = rack(catalogue.nodes.get(&node)) else { return 0 };
    let others = placement.staying().map(|replica| replica.id.node());
    let others = others.filter(|other| *other != node);
    let others = others.filter_map(|other| catalogue.nodes.get(&other));
    let others = others.filter(|other| other.state == NodeState::Active);
    others.filter(|other| rack(Some(other)) == Some(own)).count()
}
