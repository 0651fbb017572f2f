//! The interface by which a replica sends messages to its peers on other nodes.

use duramen_api::presence::Connections;
use duramen_log::LogView;
use duramen_model::{CommitNotice, GroupId, NodeHeartbeat, NodeId, PeerMessage};
use std::sync::Arc;

/// A Raft message for a peer. The replicator reads the payloads of [`duramen_model::PeerPayload::Stored`] entries from
/// the log, so that the raft actor never has to wait for the disk.
#[derive(Debug)]
pub struct Outgoing {
    pub message: PeerMessage,
    /// The log from which to read the payloads, or `None` if the message has no stored entries.
    pub log: Option<Arc<LogView>>,
}

/// Sends messages to other nodes without waiting. Messages that cannot be queued are dropped, and the caller is told.
pub trait PeerPost: Connections {
    /// Queues messages for a node, in order, except that others may overtake appends and snapshots.
    ///
    /// Returns `false` if none was queued, because the node is unknown or
    /// unreachable, or its queue is full.
    fn post(&self, to: NodeId, messages: Vec<Outgoing>) -> bool;

    /// Queues a single message, which may overtake those of [`PeerPost::post`]. Returns whether it was queued.
    fn post_one(&self, outgoing: Outgoing) -> bool;

    /// Adds a commit notice to the next frame that is sent to the receiver's node. It replaces any unsent notice for
    /// the same Raft group.
    fn announce(&self, notice: CommitNotice);

    /// Queues this node's heartbeat, which replaces any unsent one.
    fn post_heartbeat(&self, _to: NodeId, _heartbeat: NodeHeartbeat) {}

    /// Sets whether a Raft group's entries for a node are a copy, which yields to other entries.
    fn set_copying(&self, _to: NodeId, _group: GroupId, _is_copy: bool) {}

    /// Returns whether a Raft group's entries for a node have been waiting to be sent for a while.
    fn has_backlog(&self, _to: NodeId, _group: GroupId) -> bool {
        false
    }
}
