//! A node's report on its disk space, its links and its replicas. Unlike the node's condition, it changes under normal
//! load, so a change wakes no replica, and only the differences are sent.

use crate::cluster::QUEUE_SERVICE;
use duramen_model::memory::MemoryPool;
use duramen_model::{GroupId, NodeId, ReplicaId, Term};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use std::collections::BTreeSet;

/// The reports on a node's replicas. Copies share their unchanged parts, so copying, comparing and sending them costs
/// time in proportion to what has changed.
pub type ReplicaStatuses = OrdMap<GroupId, ReplicaStatus>;

/// What a node has measured about itself. The default value describes a node that has measured nothing yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeStatusReport {
    /// The bytes that the node's replicas can take in all: their current size, plus the free space above the reserve.
    /// Other users of the file system therefore count as a smaller disk.
    pub capacity_bytes: Option<u64>,
    /// The members to which the node has a connection.
    pub connected_peers: BTreeSet<NodeId>,
    /// Whether the node can check clients' permissions, and runs all services.
    pub serves_clients: bool,
    /// The node's memory for the state of the work queue.
    pub queue_memory: Option<MemoryPoolStatus>,
    /// The node's memory for the state of the other services.
    pub services_memory: Option<MemoryPoolStatus>,
    pub replicas: ReplicaStatuses,
}

impl NodeStatusReport {
    /// Returns the report on the pool that holds the state of `service`.
    pub fn memory_for(&self, service: &str) -> Option<MemoryPoolStatus> {
        if service == QUEUE_SERVICE { self.queue_memory } else { self.services_memory }
    }

    /// Returns the Raft groups whose replica was added, changed or removed since the report `before`.
    pub fn replicas_changed_since<'r>(&'r self, before: &'r Self) -> impl Iterator<Item = GroupId> {
        before.replicas.diff(&self.replicas).map(|change| match change {
            DiffItem::Add(group, _) | DiffItem::Remove(group, _) => *group,
            DiffItem::Update { new: (group, _), .. } => *group,
        })
    }

    /// Returns the learners that have finished their copies, in all groups that the node leads.
    pub fn caught_up_learners(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas.values().flat_map(|replica| &replica.caught_up_learners).copied()
    }
}

/// A node's report on a pool of its memory budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryPoolStatus {
    pub bytes_max: u64,
    pub fill_percent: u64,
}

impl MemoryPoolStatus {
    pub fn of(pool: &MemoryPool) -> Self {
        Self { bytes_max: pool.bytes_max() as u64, fill_percent: pool.fill_percent() }
    }
}

/// A node's report on one of its replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The approximate size of the replica's files, or `None` while its log is not open.
    pub bytes: Option<u64>,
    /// The approximate memory of the service that keeps its state in this partition, once that state is loaded.
    pub state_bytes: Option<u64>,
    /// The rate at which a joining replica has recently grown. It is 0 for other replicas.
    pub copy_bytes_per_second: u64,
    pub term: Term,
    /// Whether the replica knows no leader. In particular, it has stepped down if it was the leader.
    pub is_leaderless: bool,
    /// The nodes whose voters have lacked an entry for too long. Only a leader lists any.
    pub lagging: Vec<NodeId>,
    /// The learners that have finished their copies. Only a leader lists any.
    pub caught_up_learners: Vec<ReplicaId>,
}
