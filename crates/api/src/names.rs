//! The names of nodes, for components that know only node ids.

use duramen_metadata::cluster::{Catalogue, NodeState};
use duramen_model::NodeId;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// Looks up node names in the latest catalogue. Clones share their state. Callable from any thread.
#[derive(Debug, Clone, Default)]
pub struct NodeNameLookup(Arc<OnceLock<watch::Receiver<Arc<Catalogue>>>>);

impl NodeNameLookup {
    /// Sets the catalogue subscription from which node names are read. No names are known until this method has been
    /// called. Only the first call has an effect.
    pub fn follow(&self, catalogue: watch::Receiver<Arc<Catalogue>>) {
        self.0.get_or_init(|| catalogue);
    }

    /// Returns a human-readable name for a node, such as `n3 (node 2)`.
    pub fn of(&self, node: NodeId) -> String {
        self.catalogue().node_name(node)
    }

    /// Returns the id and the name of each member.
    pub fn members(&self) -> Vec<(NodeId, String)> {
        let catalogue = self.catalogue();
        let members = catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        members.map(|(id, node)| (*id, node.name.clone())).collect()
    }

    /// Returns the latest catalogue.
    pub fn catalogue(&self) -> Arc<Catalogue> {
        self.0.get().map(|known| Arc::clone(&known.borrow())).unwrap_or_default()
    }
}
