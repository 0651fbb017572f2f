//! The names of nodes, for the parts of a node that know only their numbers.

use duramen_metadata::cluster::{Catalogue, NodeState};
use duramen_model::NodeId;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// Reads the newest catalogue. Clones share it; callable from any thread.
#[derive(Debug, Clone, Default)]
pub struct Names(Arc<OnceLock<watch::Receiver<Arc<Catalogue>>>>);

impl Names {
    /// Until this is called, no name is known. Further calls change nothing.
    pub fn follow(&self, catalogue: watch::Receiver<Arc<Catalogue>>) {
        self.0.get_or_init(|| catalogue);
    }

    /// A node for people: `n3 (node 2)`.
    pub fn of(&self, node: NodeId) -> String {
        self.catalogue().node_name(node)
    }

    /// The number and the name of each member.
    pub fn members(&self) -> Vec<(NodeId, String)> {
        let catalogue = self.catalogue();
        let members = catalogue.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed);
        members.map(|(id, node)| (*id, node.name.clone())).collect()
    }

    fn catalogue(&self) -> Arc<Catalogue> {
        self.0.get().map(|known| Arc::clone(&known.borrow())).unwrap_or_default()
    }
}
