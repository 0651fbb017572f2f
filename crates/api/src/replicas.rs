//! The replicas on this node: messages of other nodes for them, and requests to them.

use super::control::Answering;
use duramen_metadata::cluster::Usage;
use duramen_model::{CommitNotice, GroupId, PeerMessage, ReplicaId};
use std::collections::BTreeMap;
use std::fmt;

// The name in earlier releases.
#[doc(hidden)]
pub use ReplicaControl as GroupActs;

/// Receives messages from other nodes.
pub trait Inbox: Send + Sync + fmt::Debug {
    /// Delivers a message to the replica that it is addressed to. Never waits.
    ///
    /// # Errors
    /// Why the message was not delivered. It is lost then, as any message between peers may be.
    fn deliver(&self, message: PeerMessage) -> Result<(), Undelivered>;

    /// The same for a notice. If it is lost, the next heartbeat has the news.
    fn deliver_commit(&self, notice: CommitNotice) {
        let _ = self.deliver(notice.to_heartbeat());
    }
}

/// Why a peer's message was not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Undelivered {
    /// There is no replica of the group on this node.
    NoReplica,
    /// This node has a replica of the group, but not the one addressed.
    OtherReplica(ReplicaId),
    /// The replica accepts no messages now: it is restarting, out of service or overloaded.
    Refused,
}

/// Requests to the groups that have a replica on this node. None of
/// them waits. If one is refused, the caller repeats it or reports it.
pub trait ReplicaControl: Send + Sync + fmt::Debug {
    /// Sets the replicas that the group should have; the first is the preferred leader.
    ///
    /// # Errors
    /// Why the request was refused.
    fn desire(&self, group: GroupId, replicas: Vec<ReplicaId>) -> Result<(), String>;

    /// Hands leadership over to a replica; `None` for the active voter with the most entries.
    ///
    /// # Errors
    /// Why the request was refused.
    fn transfer(&self, group: GroupId, to: Option<ReplicaId>) -> Result<(), String>;

    /// How large and how busy the partitions of the cluster are, as far as that can be found out.
    fn usage(&self) -> Answering<BTreeMap<GroupId, Usage>> {
        Box::pin(std::future::ready(Ok(BTreeMap::new())))
    }
}
