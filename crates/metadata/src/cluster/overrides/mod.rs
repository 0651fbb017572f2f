//! An operator's instructions to the planner: partitions that are pinned to nodes, and nodes in maintenance.
//!
//! `apply.rs` has the rules by which they change.

mod apply;

use super::catalogue::{Catalogue, Placement, ReplicaState};
use duramen_model::{GroupId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlacementOverrides {
    /// The pins, by [`GroupId::raw`].
    pins: BTreeMap<u64, PartitionPin>,
    maintenance: BTreeMap<NodeId, NodeMaintenance>,
}

/// The nodes that an operator has chosen for a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PartitionPin {
    /// The nodes, the preferred leader first. The planner chooses a substitute for one that leaves the cluster.
    pub target: Vec<NodeId>,
    pub state: PinState,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum PinState {
    /// The fields describe the placement that cancelling the move restores.
    Moving { original: Vec<NodeId>, was_pinned: bool },
    /// The partition is returning to its original nodes.
    Cancelling { stays_pinned: bool },
    /// The partition has reached its target.
    Reached,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeMaintenance {
    /// The cluster's time at the start, in milliseconds since 1970.
    pub since_ms: i64,
    /// Whether the operator has accepted the outage of Raft groups that are too small to lose a voter.
    pub is_forced: bool,
}

/// A change of the overrides. Each `group` is a [`GroupId::raw`], so a change never affects a topic's successor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum PlacementChange {
    Move {
        group: u64,
        target: Vec<NodeId>,
    },
    CancelMove {
        group: u64,
    },
    Release {
        group: u64,
    },
    CancelLeave {
        node: NodeId,
    },
    StartMaintenance {
        node: NodeId,
        maintenance: NodeMaintenance,
        /// The nodes in maintenance that the proposer counted as stopped. The change is rejected if there is another.
        counted: BTreeSet<NodeId>,
    },
    EndMaintenance {
        node: NodeId,
    },
}

/// The nodes that a moving partition has yet to gain and to lose.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PendingMove {
    pub adding: Vec<NodeId>,
    pub removing: Vec<NodeId>,
}

impl PlacementOverrides {
    pub fn is_empty(&self) -> bool {
        self.pins.is_empty() && self.maintenance.is_empty()
    }

    pub fn pin(&self, group: GroupId) -> Option<&PartitionPin> {
        self.pins.get(&group.raw())
    }

    /// Returns whether an operator's move, or its cancellation, is under way.
    pub fn has_moves(&self) -> bool {
        self.pins.values().any(PartitionPin::is_moving)
    }

    /// Returns a partition's move, whoever started it. An operator's move also lasts between the planner's steps.
    pub fn pending_move(
        &self,
        catalogue: &Catalogue,
        group: GroupId,
        placement: &Placement,
    ) -> Option<PendingMove> {
        if let Some(pin) = self.pin(group).filter(|pin| pin.is_moving()) {
            let nodes = placement.replicas.iter().map(|replica| replica.id.node());
            return Some(PendingMove {
                adding: pin.missing_nodes(catalogue, placement).collect(),
                removing: nodes.filter(|node| !pin.target.contains(node)).collect(),
            });
        }
        let is_moving = placement.replicas.iter().any(|it| it.state != ReplicaState::Member);
        is_moving.then(|| PendingMove {
            adding: placement.nodes_in(ReplicaState::Joining).collect(),
            removing: placement.nodes_in(ReplicaState::Leaving).collect(),
        })
    }

    pub fn maintenance(&self) -> &BTreeMap<NodeId, NodeMaintenance> {
        &self.maintenance
    }

    /// Returns the number of replicas below which a partition needs a repair. The additional replicas of a move count
    /// only once the move has ended.
    pub(super) fn replica_goal(
        &self,
        group: GroupId,
        topic_goal: usize,
        active_nodes: usize,
    ) -> usize {
        let Some(PartitionPin { target, state }) = self.pin(group) else { return topic_goal };
        let goal = match state {
            PinState::Moving { original, .. } => target.len().min(original.len().max(topic_goal)),
            PinState::Cancelling { .. } | PinState::Reached => target.len(),
        };
        goal.min(active_nodes)
    }
}

impl PartitionPin {
    pub fn is_moving(&self) -> bool {
        self.state != PinState::Reached
    }

    /// Puts the target's nodes first, in its order. Kafka's tool takes a move for unfinished if the order differs.
    pub fn sort_nodes(&self, nodes: &mut [NodeId]) {
        nodes
            .sort_by_key(|node| self.target.iter().position(|it| it == node).unwrap_or(usize::MAX));
    }
}

impl NodeMaintenance {
    pub fn age(&self, now: Timestamp) -> Duration {
        Duration::from_millis(u64::try_from(now.0.saturating_sub(self.since_ms)).unwrap_or(0))
    }
}

impl PlacementChange {
    /// Describes the change for the audit log.
    pub fn describe(&self, catalogue: &Catalogue) -> String {
        let partition = |raw: &u64| {
            GroupId::from_raw(*raw).map_or_else(|| raw.to_string(), |it| catalogue.name_of(it))
        };
        let name = |node: &NodeId| catalogue.node_name(*node);
        match self {
            Self::Move { group, target } => {
                let nodes: Vec<_> = target.iter().map(name).collect();
                format!("move {} to {}", partition(group), nodes.join(", "))
            }
            Self::CancelMove { group } => format!("cancel the move of {}", partition(group)),
            Self::Release { group } => format!("release {}", partition(group)),
            Self::CancelLeave { node } => format!("cancel the leave of {}", name(node)),
            Self::StartMaintenance { node, maintenance, .. } => {
                let forced = if maintenance.is_forced { ", forced" } else { "" };
                format!("maintenance of {}: on{forced}", name(node))
            }
            Self::EndMaintenance { node } => format!("maintenance of {}: off", name(node)),
        }
    }
}
