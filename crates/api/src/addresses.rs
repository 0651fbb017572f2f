//! Looks up the addresses of the other nodes. An address comes from the catalogue, unless gossip reports a newer one.
//!
//! A starting node has no catalogue, or an incomplete one, until it hears from a leader, and it needs addresses to
//! reach that leader. For nodes that are missing from its catalogue, it therefore uses the addresses that it received
//! when it joined or that it knew in its previous run. These addresses may be stale, but they never belong to another
//! node, because node ids are not reused.

use super::control::ControlApi;
use super::image::ImageReceiver;
use super::presence::{Presence, PresenceBoard, Seen};
use duramen_metadata::cluster::NodeState;
use duramen_model::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;

/// This node's identity in its cluster. Never changes while the process runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalIdentity {
    pub cluster_id: String,
    /// The node's id.
    pub node: NodeId,
    /// The UUID of the node's data directory.
    pub uuid: String,
}

/// The address and the identity of a node.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NodeLocation {
    /// The UUID of the node's data directory.
    pub uuid: String,
    /// The node's RPC address.
    pub rpc_addr: String,
    /// The node's name, or an empty string if it is unknown.
    #[serde(default)]
    pub name: String,
}

impl NodeLocation {
    /// Returns whether both locations refer to the same node at the same address.
    pub fn is_same_place(&self, other: &Self) -> bool {
        (&self.uuid, &self.rpc_addr) == (&other.uuid, &other.rpc_addr)
    }
}

/// Whether another node is a member of the cluster, as far as this node knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberState {
    /// The node is a member.
    Member {
        /// The UUID of the node's data directory.
        uuid: String,
    },
    /// The node was removed from the cluster.
    Removed,
    /// Nothing is known about the node yet.
    Unknown,
}

/// Looks up the addresses of the cluster's members. Callable from any thread.
pub struct Addresses {
    control: Arc<dyn ControlApi>,
    presence: PresenceBoard,
    /// The member addresses that this node received when it joined the cluster, or knew before it restarted. They are
    /// used only for nodes that are missing from the catalogue.
    fallback_locations: Mutex<BTreeMap<NodeId, NodeLocation>>,
}

impl Addresses {
    /// Creates a lookup that reads addresses from the catalogue and from gossip.
    pub fn new(control: Arc<dyn ControlApi>, presence: PresenceBoard) -> Self {
        Self { control, presence, fallback_locations: Mutex::default() }
    }

    /// Sets the fallback addresses, which this node received when it joined the cluster or knew before it restarted.
    /// This method must be called before the replicators are started.
    pub fn set_listed(&self, members: impl IntoIterator<Item = (NodeId, NodeLocation)>) {
        *self.fallback_locations.lock() = members.into_iter().collect();
    }

    /// Records that this node has been removed from the cluster, as reported by another member.
    pub fn told_of_removal(&self) {
        self.control.told_of_removal();
    }

    /// Records a member's report that a recovery has given this node up.
    pub fn mark_given_up(&self) {
        self.control.mark_given_up();
    }

    /// Returns whether `node` is a cluster member, has been removed, or is unknown to this node.
    pub fn standing(&self, node: NodeId) -> MemberState {
        match self.control.catalogue().nodes.get(&node) {
            Some(known) if known.state == NodeState::Removed => MemberState::Removed,
            Some(known) => MemberState::Member { uuid: known.uuid.clone() },
            None => {
                let listed = self.fallback_locations.lock();
                listed.get(&node).map_or(MemberState::Unknown, |place| MemberState::Member {
                    uuid: place.uuid.clone(),
                })
            }
        }
    }

    /// The name of a member; `None` if it is not known.
    pub fn name_of(&self, node: NodeId) -> Option<String> {
        match self.control.catalogue().nodes.get(&node) {
            Some(known) => Some(known.name.clone()),
            None => {
                let listed = self.fallback_locations.lock();
                listed.get(&node).map(|place| place.name.clone()).filter(|name| !name.is_empty())
            }
        }
    }

    /// Returns all members with their addresses, including this node.
    pub fn members(&self) -> BTreeMap<NodeId, NodeLocation> {
        let mut members = self.fallback_locations.lock().clone();
        for (node, known) in &self.control.catalogue().nodes {
            if known.state == NodeState::Removed {
                members.remove(node);
            } else {
                let uuid = known.uuid.clone();
                let rpc_addr = known.rpc_addr.clone();
                members.insert(*node, NodeLocation { uuid, rpc_addr, name: known.name.clone() });
            }
        }
        let presence = self.presence.now();
        for (node, place) in &mut members {
            // Prefer the address from gossip. Gossip learns a node's new address first, because updating the catalogue
            // needs a controller leader.
            let moved = presence.get(&place.uuid).filter(|seen| {
                seen.node == Some(*node) && seen.seen == Seen::Alive && !seen.rpc_addr.is_empty()
            });
            if let Some(moved) = moved {
                place.rpc_addr.clone_from(&moved.rpc_addr);
            }
        }
        members
    }

    /// The address of a member; `None` if it is not known.
    pub fn of(&self, node: NodeId) -> Option<NodeLocation> {
        self.members().remove(&node)
    }

    pub fn presence(&self) -> &PresenceBoard {
        &self.presence
    }

    /// Returns the cluster's protocol version, or `None` until this node has a catalogue.
    pub fn protocol(&self) -> Option<u32> {
        let catalogue = self.control.catalogue();
        (!catalogue.cluster_id.is_empty()).then_some(catalogue.protocol)
    }

    /// Subscribes to changes of the catalogue and of gossip.
    pub fn changes(&self) -> AddressChanges {
        AddressChanges { catalogue: self.control.watch(), presence: self.presence.watch() }
    }
}

/// A subscription to changes of the members' addresses, created by [`Addresses::changes`].
#[derive(Debug)]
pub struct AddressChanges {
    catalogue: ImageReceiver,
    presence: watch::Receiver<Arc<Presence>>,
}

impl AddressChanges {
    /// Waits for the next change of the catalogue or of gossip. Never resolves once either watch channel has closed.
    pub async fn next(&mut self) {
        let changed = tokio::select! {
            changed = self.catalogue.changed() => changed,
            changed = self.presence.changed() => changed,
        };
        if changed.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl fmt::Debug for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Addresses")
    }
}
