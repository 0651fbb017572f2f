//! The condition of each node that is up: whether its disk, its ports and its replicas work.
//!
//! Each node measures its own condition, and sends it to its peers along with the Raft messages. Reporting needs no
//! disk write, so it works even while a disk hangs. The condition only influences which replica leads, and which
//! replicas are moved or dropped. None of Raft's guarantees depend on it.

use duramen_model::{GroupId, NodeId};
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// The name of Kafka's port in [`NodeSelfReportedHealth::ports_out_of_service`].
const KAFKA_PORT: &str = "kafka";

/// A node's report about its own health. The default value describes a healthy node, or a node whose release sends no
/// report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeSelfReportedHealth {
    /// Whether a disk write or sync has been pending for at least `cluster.disk_stall_after`.
    pub is_disk_stalled: bool,
    /// Whether the disk may be about to stall. This is set if a current or recent write or sync has taken at least half
    /// of `cluster.disk_stall_after`.
    pub is_disk_delayed: bool,
    /// The alert `slow_disk` is active, and `alerts.hand_over_leadership` is on.
    pub is_disk_slow: bool,
    /// The disk has no room for records.
    pub is_disk_full: bool,
    /// The node has recovered, but has not been healthy for long enough to regain leaderships.
    pub is_on_probation: bool,
    /// The actor names of the client ports that are quarantined.
    pub ports_out_of_service: BTreeSet<String>,
    /// The Raft groups whose replica on the node is quarantined, has crashed, or cannot open its log.
    pub failed_replicas: BTreeSet<GroupId>,
}

/// A problem that makes a node a worse leader than others, ordered from least to most serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeImpairment {
    /// The node is healthy.
    None,
    /// The node has only recently recovered. It keeps the partitions that it leads, but does not take any back yet.
    Probation,
    /// The node's disk is slow; see [`NodeSelfReportedHealth::is_disk_slow`].
    SlowDisk,
    /// The node's Kafka port is out of service, so Kafka clients cannot reach the partitions that the node leads.
    KafkaPort,
    /// The disk has stalled, so the partitions that the node leads acknowledge nothing.
    StalledDisk,
}

impl NodeSelfReportedHealth {
    /// Returns the most serious of the problems that make this node a worse leader than others.
    pub fn handicap(&self) -> NodeImpairment {
        if self.is_disk_stalled {
            NodeImpairment::StalledDisk
        } else if self.ports_out_of_service.contains(KAFKA_PORT) {
            NodeImpairment::KafkaPort
        } else if self.is_disk_slow {
            NodeImpairment::SlowDisk
        } else if self.is_on_probation {
            NodeImpairment::Probation
        } else {
            NodeImpairment::None
        }
    }

    /// Returns whether the node must hand its leaderships over to healthier nodes.
    pub fn must_hand_over(&self) -> bool {
        self.handicap() > NodeImpairment::Probation
    }

    /// Whether the node's replica of `group` can store records.
    pub fn can_store(&self, group: GroupId) -> bool {
        !self.is_disk_stalled && !self.is_disk_full && !self.failed_replicas.contains(&group)
    }

    /// Returns whether the node's replica of `group` counts as in sync for Kafka clients.
    pub fn is_in_sync(&self, group: GroupId) -> bool {
        self.can_store(group) && self.handicap() < NodeImpairment::KafkaPort
    }

    /// Returns the reason why the node should not lead `group`, as a phrase such as "its disk is full".
    pub fn why_not_leader(&self, group: GroupId) -> Option<&'static str> {
        self.why_not_successor_of(&Self::default(), group)
    }

    /// Returns the reason why the node should not take over leadership of the Raft group `group`, if there is one.
    /// `leader` is the condition of the current leader. A handicap that both nodes have is ignored.
    pub fn why_not_successor_of(&self, leader: &Self, group: GroupId) -> Option<&'static str> {
        if self.failed_replicas.contains(&group) {
            return Some("its replica is quarantined or has failed");
        }
        if self.is_disk_full && !leader.is_disk_full {
            return Some("its disk is full");
        }
        match self.handicap() {
            NodeImpairment::StalledDisk => Some("its disk has stalled"),
            handicap if handicap <= leader.handicap() => None,
            NodeImpairment::KafkaPort => Some("its Kafka port is quarantined"),
            NodeImpairment::SlowDisk => Some("its disk is slow"),
            NodeImpairment::Probation => Some(
                "it was unhealthy recently, and leads again once it has been healthy for a while",
            ),
            NodeImpairment::None => None,
        }
    }
}

/// The latest health report that this node has from each node, including itself. It can be used from any thread.
#[derive(Debug, Default)]
pub struct NodeHealthTable {
    local: watch::Sender<Arc<NodeSelfReportedHealth>>,
    /// A lock-free copy of this node's `is_disk_stalled`, which replicas read for each message.
    is_local_disk_stalled: AtomicBool,
    /// Whether any node in `unhealthy` has a full disk. The flag is cached because leaders read it for each proposal.
    is_any_disk_full: AtomicBool,
    /// The health reports of all unhealthy nodes, which may include this node.
    unhealthy: RwLock<BTreeMap<NodeId, Arc<NodeSelfReportedHealth>>>,
    healthy: Arc<NodeSelfReportedHealth>,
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
    pub fn set_own(&self, me: Option<NodeId>, condition: NodeSelfReportedHealth) {
        if let Some(me) = me {
            self.learn(me, condition.clone());
        }
        self.is_local_disk_stalled.store(condition.is_disk_stalled, Ordering::Relaxed);
        if *self.own() != condition {
            self.local.send_replace(Arc::new(condition));
        }
    }

    /// Returns a node's latest health report, even if that node is now unreachable.
    pub fn of(&self, node: NodeId) -> Arc<NodeSelfReportedHealth> {
        Arc::clone(self.unhealthy.read().get(&node).unwrap_or(&self.healthy))
    }

    /// Records the condition that a cluster member has reported about itself.
    pub fn learn(&self, node: NodeId, condition: NodeSelfReportedHealth) {
        let mut unwell = self.unhealthy.write();
        if condition == *self.healthy {
            unwell.remove(&node);
        } else {
            unwell.insert(node, Arc::new(condition));
        }
        let is_any_full = unwell.values().any(|condition| condition.is_disk_full);
        self.is_any_disk_full.store(is_any_full, Ordering::Relaxed);
    }

    /// Whether any member has reported a full disk. Takes no lock.
    pub fn is_any_disk_full(&self) -> bool {
        self.is_any_disk_full.load(Ordering::Relaxed)
    }

    /// Returns the health reports of all nodes that currently report a problem.
    pub fn unwell(&self) -> BTreeMap<NodeId, Arc<NodeSelfReportedHealth>> {
        self.unhealthy.read().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId::LOG;

    fn without_port(name: &str) -> NodeSelfReportedHealth {
        NodeSelfReportedHealth {
            ports_out_of_service: [name.to_owned()].into(),
            ..Default::default()
        }
    }

    #[test]
    fn only_the_kafka_port_costs_a_node_its_leaders() {
        assert!(without_port("kafka").must_hand_over());
        assert!(!without_port("kafka").is_in_sync(GROUP));
        assert!(!without_port("dns").must_hand_over());
        assert!(without_port("dns").is_in_sync(GROUP));
    }

    #[test]
    fn a_failed_replica_concerns_its_group_and_a_full_disk_all_groups() {
        let failed =
            NodeSelfReportedHealth { failed_replicas: [GROUP].into(), ..Default::default() };
        assert!(!failed.is_in_sync(GROUP));
        assert!(failed.is_in_sync(GroupId::CONTROLLER));
        let full = NodeSelfReportedHealth { is_disk_full: true, ..Default::default() };
        assert!(!full.is_in_sync(GROUP));
        assert!(!full.must_hand_over());
    }

    #[test]
    fn a_shared_handicap_prevents_no_transfer_unless_it_is_a_stall() {
        let on_probation = NodeSelfReportedHealth { is_on_probation: true, ..Default::default() };
        assert!(on_probation.why_not_leader(GROUP).is_some());
        assert_eq!(on_probation.why_not_successor_of(&on_probation, GROUP), None);
        let stalled = NodeSelfReportedHealth { is_disk_stalled: true, ..Default::default() };
        assert!(stalled.why_not_successor_of(&stalled, GROUP).is_some());
    }
}
