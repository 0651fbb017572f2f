//! The condition of each node that is up: whether its disk, its ports and its replicas work.
//!
//! Each node measures its own condition, and sends it to its peers along with the Raft messages. Reporting needs no
//! disk write, so it works even while a disk hangs. The condition only influences which replica leads, and which
//! replicas are moved or dropped. None of Raft's guarantees depend on it.

pub use duramen_metadata::cluster::view::{NodeImpairment, NodeSelfReportedHealth};

use duramen_metadata::cluster::view::NodeStatusReport;
use duramen_model::NodeId;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// The latest health report that this node has from each node, including itself. It can be used from any thread.
#[derive(Debug, Default)]
pub struct NodeHealthTable {
    local: watch::Sender<Arc<NodeSelfReportedHealth>>,
    /// A lock-free copy of this node's `is_disk_stalled`, which replicas read for each message.
    is_local_disk_stalled: AtomicBool,
    is_stopping: AtomicBool,
    /// Whether any node in `unhealthy` has a full disk. The flag is cached because leaders read it for each proposal.
    is_any_disk_full: AtomicBool,
    /// The health reports of all unhealthy nodes, which may include this node.
    unhealthy: RwLock<BTreeMap<NodeId, Arc<NodeSelfReportedHealth>>>,
    healthy: Arc<NodeSelfReportedHealth>,
    local_status: watch::Sender<Arc<NodeStatusReport>>,
    /// The status of each peer that has sent one since this process started.
    statuses: RwLock<BTreeMap<NodeId, Arc<NodeStatusReport>>>,
    learner_changes: watch::Sender<()>,
    /// The nodes in maintenance. The set changes only while `unhealthy` is locked.
    maintenance: RwLock<BTreeSet<NodeId>>,
}

impl NodeHealthTable {
    /// Returns this node's own health report.
    pub fn own(&self) -> Arc<NodeSelfReportedHealth> {
        Arc::clone(&self.local.borrow())
    }

    /// Returns this node's [`NodeSelfReportedHealth::is_disk_stalled`] without taking a lock.
    pub fn is_own_disk_stalled(&self) -> bool {
        self.is_local_disk_stalled.load(Ordering::Relaxed)
    }

    /// Subscribes to changes of this node's own health report.
    pub fn watch_own(&self) -> watch::Receiver<Arc<NodeSelfReportedHealth>> {
        self.local.subscribe()
    }

    /// Publishes this node's health report. `me` is this node's id, or `None` until it has joined a cluster.
    pub fn set_own(&self, me: Option<NodeId>, mut condition: NodeSelfReportedHealth) {
        condition.is_on_probation |= self.is_stopping.load(Ordering::Relaxed);
        if let Some(me) = me {
            self.learn(me, condition.clone());
        }
        self.is_local_disk_stalled.store(condition.is_disk_stalled, Ordering::Relaxed);
        if *self.own() != condition {
            self.local.send_replace(Arc::new(condition));
        }
    }

    /// Puts this node on probation from its next report on, so that no leadership returns to it while it stops.
    pub fn note_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Returns a node's latest health report, even if that node is now unreachable.
    pub fn of(&self, node: NodeId) -> Arc<NodeSelfReportedHealth> {
        Arc::clone(self.unhealthy.read().get(&node).unwrap_or(&self.healthy))
    }

    /// Records the condition that a cluster member has reported about itself.
    pub fn learn(&self, node: NodeId, condition: NodeSelfReportedHealth) {
        self.store(&mut self.unhealthy.write(), node, condition);
    }

    /// Marks the conditions of exactly these nodes as in maintenance.
    pub fn set_maintenance(&self, nodes: &BTreeSet<NodeId>) {
        let mut unhealthy = self.unhealthy.write();
        let earlier = std::mem::replace(&mut *self.maintenance.write(), nodes.clone());
        for node in earlier.symmetric_difference(nodes) {
            let condition =
                NodeSelfReportedHealth::clone(unhealthy.get(node).unwrap_or(&self.healthy));
            self.store(&mut unhealthy, *node, condition);
        }
    }

    fn store(
        &self,
        unhealthy: &mut BTreeMap<NodeId, Arc<NodeSelfReportedHealth>>,
        node: NodeId,
        mut condition: NodeSelfReportedHealth,
    ) {
        condition.is_in_maintenance = self.maintenance.read().contains(&node);
        if condition == *self.healthy {
            unhealthy.remove(&node);
        } else {
            unhealthy.insert(node, Arc::new(condition));
        }
        let is_any_full = unhealthy.values().any(|condition| condition.is_disk_full);
        self.is_any_disk_full.store(is_any_full, Ordering::Relaxed);
    }

    pub fn own_status(&self) -> Arc<NodeStatusReport> {
        Arc::clone(&self.local_status.borrow())
    }

    pub fn watch_own_status(&self) -> watch::Receiver<Arc<NodeStatusReport>> {
        self.local_status.subscribe()
    }

    pub fn set_own_status(&self, status: &NodeStatusReport) {
        if *self.own_status() != *status {
            let earlier = self.local_status.send_replace(Arc::new(status.clone()));
            self.signal_learner_change(&earlier, status);
        }
    }

    /// Returns a peer's latest status, even if that peer is now unreachable.
    pub fn status_of(&self, peer: NodeId) -> Option<Arc<NodeStatusReport>> {
        self.statuses.read().get(&peer).cloned()
    }

    /// Returns the peers whose latest status says that they serve clients, even if they are now unreachable.
    pub fn serving_peers(&self) -> Vec<NodeId> {
        let statuses = self.statuses.read();
        statuses.iter().filter(|(_, status)| status.serves_clients).map(|(id, _)| *id).collect()
    }

    pub fn learn_status(&self, peer: NodeId, status: NodeStatusReport) {
        let status = Arc::new(status);
        let earlier = self.statuses.write().insert(peer, Arc::clone(&status));
        self.signal_learner_change(&earlier.unwrap_or_default(), &status);
    }

    /// Subscribes to changes of the learners that any node reports as caught up.
    pub fn watch_caught_up_learners(&self) -> watch::Receiver<()> {
        self.learner_changes.subscribe()
    }

    fn signal_learner_change(&self, earlier: &NodeStatusReport, status: &NodeStatusReport) {
        let has_other_learners = |group| {
            let [before, now] = [earlier, status].map(|report| {
                report.replicas.get(&group).map_or(&[][..], |replica| &replica.caught_up_learners)
            });
            before != now
        };
        if status.replicas_changed_since(earlier).any(has_other_learners) {
            self.learner_changes.send_replace(());
        }
    }

    /// Whether any member has reported a full disk. Takes no lock.
    pub fn is_any_disk_full(&self) -> bool {
        self.is_any_disk_full.load(Ordering::Relaxed)
    }

    /// Returns the health reports of all nodes that currently report a problem.
    pub fn unhealthy(&self) -> BTreeMap<NodeId, Arc<NodeSelfReportedHealth>> {
        self.unhealthy.read().clone()
    }
}
