//! The interfaces that deliver peer messages and control requests to the replicas on this node.

use super::control::Answering;
use duramen_metadata::cluster::Usage;
use duramen_model::{CommitNotice, GroupId, NodeHeartbeat, NodeId, PeerMessage, ReplicaId};
use std::collections::BTreeMap;
use std::fmt;

/// Receives messages from other nodes.
pub trait PeerMessageInbox: Send + Sync + fmt::Debug {
    /// Delivers a message to the replica that it is addressed to. Never waits.
    ///
    /// # Errors
    /// Returns the reason why the message was not delivered. The message is then dropped, which is safe because Raft
    /// tolerates lost messages.
    fn deliver(&self, message: PeerMessage) -> Result<(), Undelivered>;

    /// Delivers a leader's notice of a new commit index. Failures are ignored, because the next heartbeat carries the
    /// same information.
    fn deliver_commit(&self, notice: CommitNotice) {
        let _ = self.deliver(notice.to_heartbeat());
    }

    /// Records a node's heartbeat.
    fn deliver_heartbeat(&self, _from: NodeId, _heartbeat: NodeHeartbeat) {}
}

/// The reason why a peer's message was not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Undelivered {
    /// This node has no replica of the Raft group.
    NoReplica,
    /// This node has a replica of the Raft group, but the message is addressed to a replica with another id.
    OtherReplica(ReplicaId),
    /// The replica cannot accept messages at the moment, because it is restarting, quarantined or overloaded.
    Refused,
}

/// Controls the Raft groups that have a replica on this node. None of the methods waits. If a request is refused, the
/// caller must retry it or report the failure.
pub trait ReplicaControl: Send + Sync + fmt::Debug {
    /// Sets the replicas that the Raft group should have. The first replica in the list is the preferred leader. In the
    /// controller's group, the replicas after the first seven stay learners.
    ///
    /// # Errors
    /// Returns the reason why the request was refused.
    fn desire(&self, group: GroupId, replicas: Vec<ReplicaId>) -> Result<(), String>;

    /// Like [`ReplicaControl::desire`], but names the replicas that stay learners.
    fn desire_with_learners(
        &self,
        group: GroupId,
        voters: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
    ) -> Result<(), String> {
        self.desire(group, [voters, learners].concat())
    }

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
