//! The interface by which a replica sends messages to its peers on other nodes.

use crate::log::LogView;
use duramen_api::presence::Connections;
use duramen_model::{CommitNotice, NodeId, PeerMessage};
use std::sync::Arc;

/// A message for a peer. If entries are [`duramen_model::PeerPayload::Stored`], the replicator
/// reads them from the log, because that may wait for the disk, and a replica must not.
#[derive(Debug)]
pub struct Outgoing {
    pub message: PeerMessage,
    /// The log that holds the message's stored entries, or `None` if it has none.
    pub log: Option<Arc<LogView>>,
}

/// Sends messages to other nodes without waiting. Messages that cannot be queued are dropped, and the caller is told.
pub trait PeerPost: Connections {
    /// Queues messages for a node, in order. Returns `false` if none was queued, because the node is unknown or
    /// unreachable, or its queue is full.
    fn post(&self, to: NodeId, messages: Vec<Outgoing>) -> bool;

    /// Queues a single message, which may overtake those of [`PeerPost::post`]. Returns whether it was queued.
    fn post_one(&self, outgoing: Outgoing) -> bool;

    /// Adds a commit notice to the next frame for its node, replacing an earlier notice of the same group.
    fn announce(&self, notice: CommitNotice);
}
