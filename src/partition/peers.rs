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
    /// The log with its stored entries; `None` if it has none.
    pub log: Option<Arc<LogView>>,
}

/// Sends messages to other nodes. Never waits: messages that cannot be queued are dropped, and the caller learns it.
pub trait PeerPost: Connections {
    /// Queues messages for a node, in order. False if none was queued, because
    /// the node is unknown or cannot be reached, or too much is waiting for it.
    fn post(&self, to: NodeId, messages: Vec<Outgoing>) -> bool;

    /// The same for one message. It may overtake those of [`PeerPost::post`].
    fn post_one(&self, outgoing: Outgoing) -> bool;

    /// Adds a notice to the next frame for its node, in place of an earlier one of its group.
    fn announce(&self, notice: CommitNotice);
}
