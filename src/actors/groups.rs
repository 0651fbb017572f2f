//! Routes messages from other nodes to this node's replica of the addressed Raft group.

pub use duramen_api::replicas::Undelivered;

use super::raft::{Committed, FromPeer, RaftActor, SharedHeartbeats, TargetMembersChanged};
use arc_swap::ArcSwap;
use duramen_model::{CommitNotice, GroupId, PeerMessage, ReplicaId};
use duramen_raft::TargetMembers;
use duramen_supervision::ActorRef;
use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

/// This node's replicas, keyed by Raft group. Any thread may use it.
#[derive(Debug, Default)]
pub struct Groups {
    replicas: RwLock<FxHashMap<GroupId, LocalReplica>>,
    /// The highest replica incarnation that the catalogue had assigned when the [`Wanted`] lists were last updated.
    /// A Raft member with a higher incarnation is newer than those lists, so a leader must not remove it for being
    /// absent from them.
    pub planned_incarnation: Arc<AtomicU32>,
    pub heartbeats: Arc<SharedHeartbeats>,
}

/// A Raft replica that this node hosts.
#[derive(Debug, Clone)]
pub struct LocalReplica {
    pub replica: ReplicaId,
    /// The replica's raft actor. The reference stays valid across restarts.
    pub raft: ActorRef<RaftActor>,
    /// The replicas that the Raft group should have.
    pub wanted: Wanted,
}

/// A Raft group's [`TargetMembers`], which survive restarts of the raft actor.
pub type Wanted = Arc<ArcSwap<TargetMembers>>;

impl LocalReplica {
    /// Sets the replicas that the Raft group should have, and notifies the raft actor if the list has changed. If the
    /// actor is down, it reads the list when it starts.
    pub fn desire(&self, replicas: Vec<ReplicaId>) {
        self.set_targets(TargetMembers { voters: replicas, learners: Vec::new() });
    }

    /// Like [`LocalReplica::desire`], but with learners.
    pub fn set_targets(&self, targets: TargetMembers) {
        if **self.wanted.load() == targets {
            return;
        }
        self.wanted.store(Arc::new(targets));
        let _ = self.raft.tell(TargetMembersChanged);
    }
}

impl Groups {
    /// Registers this node's replica of a Raft group, replacing any earlier one.
    pub fn add(&self, group: GroupId, local: LocalReplica) {
        self.replicas.write().insert(group, local);
    }

    pub fn remove(&self, group: GroupId) {
        self.replicas.write().remove(&group);
    }

    /// Returns this node's replica of a Raft group, if it has one.
    pub fn get(&self, group: GroupId) -> Option<LocalReplica> {
        self.replicas.read().get(&group).cloned()
    }

    /// Returns all replicas, in the order of their groups.
    pub fn all(&self) -> Vec<(GroupId, LocalReplica)> {
        let mut all: Vec<_> = self.replicas.read().clone().into_iter().collect();
        all.sort_unstable_by_key(|(group, _)| *group);
        all
    }

    /// Delivers a peer's message to the replica that it is addressed to.
    ///
    /// # Errors
    /// Returns the reason why the message was not delivered. It is then lost, as any message between peers may be.
    pub fn deliver(&self, message: PeerMessage) -> Result<(), Undelivered> {
        let replicas = self.replicas.read();
        let local = replicas.get(&message.group).ok_or(Undelivered::NoReplica)?;
        if local.replica != message.to {
            return Err(Undelivered::OtherReplica(local.replica));
        }
        local.raft.tell(FromPeer(message)).map_err(|_| Undelivered::Refused)
    }

    /// Delivers a commit notice. If it is lost, the next heartbeat carries the commit index.
    pub fn deliver_commit(&self, notice: CommitNotice) {
        if let Some(local) = self.replicas.read().get(&notice.group) {
            let _ = local.raft.tell(Committed(notice));
        }
    }
}
