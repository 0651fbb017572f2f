//! The interfaces through which the controller reaches other nodes and this node's Raft groups.

pub use duramen_api::replicas::ReplicaControl;

use bytes::Bytes;
use duramen_api::control::{Answered, Answering, Joined, NodeJoinRequest};
use duramen_model::NodeId;
use std::fmt;

/// Calls to other nodes. The caller is responsible for timeouts.
pub trait PeerCalls: Send + Sync + fmt::Debug {
    /// Sends a command to the node at an address; see [`duramen_api::control::ControlApi::change_here`].
    fn change(
        &self,
        addr: String,
        cluster_id: String,
        from: NodeId,
        command: Bytes,
    ) -> Answering<Answered<Bytes>>;

    /// Asks the node at an address to let this node join its cluster.
    fn join(&self, addr: String, request: NodeJoinRequest) -> Answering<Answered<Joined>>;
}
