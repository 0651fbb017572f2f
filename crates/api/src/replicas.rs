//! The interfaces that deliver peer messages and control requests to the replicas on this node.

use super::control::Answering;
use duramen_metadata::cluster::Usage;
use duramen_model::{CommitNotice, GroupId, PeerMessage, ReplicaId};
use std::collections::BTreeMap;
use std::fmt;

// An alias that keeps the type name of earlier releases working.
#[doc(hidden)]
pub use ReplicaControl as GroupActs;

/// Receives messages from other nodes.
pub trait PeerMessageInbox: Send + Sync + fmt::Debug {
    /// Delivers a message to the replica that it is addressed to. Never waits.
    ///
    /// # Errors
    /// Returns the reason why the message was not delivered. The message is then lost, as any message between peers may
    /// be.
    fn deliver(&self, message: PeerMessage) -> Result<(), Undelivered>;

    /// Delivers a commit notice. If it is lost, the next heartbeat carries the same information.
    fn deliver_commit(&self, notice: CommitNotice) {
        let _ = self.deliver(notice.to_heartbeat());
    }
}

/// The reason why a peer's message was not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Undelivered {
    /// There is no replica of the group on this node.
    NoReplica,
    /// This node has a replica of the group, but not the one addressed.
    OtherReplica(ReplicaId),
    /// The replica accepts no messages now: it is restarting, out of service or overloaded.
    Refused,
}

/// Requests to the groups that have a replica on this node. None of the methods waits. If a request is refused, the
/// caller retries it or reports the failure.
pub trait ReplicaControl: Send + Sync + fmt::Debug {
    /// Sets the replicas that the group should have; the first is the preferred leader.
    ///
    /// # Errors
    /// Returns the reason why the request was refused.
    fn desire(&self, group: GroupId, replicas: Vec<ReplicaId>) -> Result<(), String>;

    /// Transfers leadership to the replica `to` or, for `None`, to the active voter with the most entries.
    ///
    /// # Errors
    /// Returns the reason why the request was refused.
    fn transfer(&self, group: GroupId, to: Option<ReplicaId>) -> Result<(), String>;

    /// Returns the size and load of the cluster's partitions, as far as they can be determined.
    fn usage(&self) -> Answering<BTreeMap<GroupId, Usage>> {
        Box::pin(std::future::ready(Ok(BTreeMap::new())))
    }
}
