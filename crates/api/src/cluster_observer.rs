//! Builds the [`ClusterSnapshot`] from what this node knows. This is the only place that decides whether a node is
//! reachable.

use super::conditions::NodeHealthTable;
use super::presence::{Connections, Presence, Seen};
use duramen_metadata::cluster::view::{ClusterSnapshot, NodeView, Reachability};
use duramen_metadata::cluster::{Catalogue, Node, NodeState};
use duramen_model::NodeId;
use std::sync::Arc;

/// The sources of a snapshot. None of them waits for an actor, a disk or another node.
#[derive(Debug)]
pub struct ClusterObserver<'a> {
    pub catalogue: &'a Catalogue,
    pub me: Option<NodeId>,
    /// Gossip's view. It is ignored while it shows no other member.
    pub gossip: Arc<Presence>,
    /// This node's connections, or `None` if it makes none.
    pub connections: Option<&'a dyn Connections>,
    pub reports: &'a NodeHealthTable,
}

impl ClusterObserver<'_> {
    pub fn snapshot(&self) -> ClusterSnapshot {
        let members =
            self.catalogue.nodes.iter().filter(|(_, entry)| entry.state != NodeState::Removed);
        let views = members.map(|(id, entry)| (*id, self.view_of(*id, entry)));
        views.collect::<ClusterSnapshot>().with_overrides(Arc::clone(&self.catalogue.overrides))
    }

    fn view_of(&self, node: NodeId, entry: &Node) -> NodeView {
        let status = if Some(node) == self.me {
            Some(self.reports.own_status())
        } else {
            self.reports.status_of(node)
        };
        NodeView {
            condition: self.reports.of(node),
            status,
            is_connected: self.is_connected(node),
            ..NodeView::of(entry, self.reachability(node))
        }
    }

    pub fn reachability(&self, node: NodeId) -> Reachability {
        if Some(node) == self.me {
            return Reachability::Reachable;
        }
        let is_seen = match self.gossip_state(node) {
            Some(seen) => Some(seen == Seen::Alive),
            None => self.has_gossip_peers().then_some(false),
        };
        let is_connected = self.connections.and_then(|connections| {
            if connections.reaches(node) {
                Some(true)
            } else {
                connections.misses(node).then_some(false)
            }
        });
        match (is_seen, is_connected) {
            (Some(true), Some(false)) | (Some(false), Some(true)) => Reachability::Uncertain,
            (Some(false), _) | (_, Some(false)) => Reachability::Down,
            _ => Reachability::Reachable,
        }
    }

    /// Returns whether clients may be sent to a node. A connection outweighs gossip, because Raft keeps a connected node
    /// as a leader even while gossip is split, as during a change of its key.
    pub fn is_available_to_clients(&self, node: NodeId) -> bool {
        self.is_connected(node) || self.reachability(node) == Reachability::Reachable
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.connections.is_some_and(|connections| connections.reaches(node))
    }

    /// Returns a member's gossip state, or `None` if gossip does not know the member.
    pub fn gossip_state(&self, node: NodeId) -> Option<Seen> {
        if Some(node) == self.me {
            return Some(Seen::Alive);
        }
        // A node that has just joined can vote before gossip has spread its id, so it is found by its UUID.
        let by_uuid =
            self.catalogue.nodes.get(&node).and_then(|entry| self.gossip.get(&entry.uuid));
        let found = by_uuid.or_else(|| self.gossip.values().find(|it| it.node == Some(node)));
        found.map(|present| present.seen)
    }

    pub fn has_gossip_peers(&self) -> bool {
        self.gossip.values().any(|present| present.node.is_some() && present.node != self.me)
    }
}
