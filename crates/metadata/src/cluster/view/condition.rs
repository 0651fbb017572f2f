//! A node's report on its own health, and what follows from it for its replicas.

use duramen_model::GroupId;
use std::collections::BTreeSet;

/// The name of Kafka's port in [`NodeSelfReportedHealth::ports_out_of_service`].
const KAFKA_PORT: &str = "kafka";

/// A node's report about its own health. The default value describes a healthy node, or a node whose release sends no
/// report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeSelfReportedHealth {
    /// Whether a disk call has been pending for at least `cluster.disk_stall_after`.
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
    /// The Raft groups whose replica on the node is quarantined, has crashed, hangs, or cannot open its log.
    pub failed_replicas: BTreeSet<GroupId>,
    /// The Raft groups whose replica on the node has damaged files.
    pub damaged_replicas: BTreeSet<GroupId>,
    /// The Raft groups whose replica on the node is still reading a large log into memory.
    pub loading_replicas: BTreeSet<GroupId>,
    /// The node cannot reach a member that its other peers reach.
    pub has_broken_link: bool,
    /// The node cannot serve clients although another node can, for example because it cannot confirm its ACLs.
    pub is_not_serving: bool,
    /// The node is in maintenance. This is not sent: each node takes it from the controller's log, so that it also holds
    /// while the node is down or starting.
    pub is_in_maintenance: bool,
}

/// A problem that makes a node or one of its replicas a worse leader than others, ordered from least to most serious.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeImpairment {
    /// The node is healthy.
    None,
    /// The node has only recently recovered. It keeps the partitions that it leads, but does not take any back yet.
    Probation,
    /// The node's disk is slow; see [`NodeSelfReportedHealth::is_disk_slow`].
    SlowDisk,
    /// Some of the replica's records cannot be read.
    DamagedReplica,
    /// An operator is about to stop the node. Until then it serves every request, unlike the nodes ranked after it.
    Maintenance,
    /// The replica is still reading its log into memory, for a service or a key index.
    LoadingReplica,
    /// A running member cannot replicate from this node, or forward requests to it.
    BrokenLink,
    /// The node's Kafka port is out of service, so Kafka clients cannot reach the partitions that the node leads.
    KafkaPort,
    /// See [`NodeSelfReportedHealth::is_not_serving`].
    NotServing,
    /// The disk has no room for records.
    FullDisk,
    /// The disk has stalled, so the partitions that the node leads acknowledge nothing.
    StalledDisk,
    /// The replica is quarantined, has crashed, hangs, or cannot open its log.
    FailedReplica,
}

impl NodeSelfReportedHealth {
    /// Returns the most serious of the problems that concern all of this node's leaderships. A full disk is not among
    /// them, because the controller can still lead on it.
    pub fn impairment(&self) -> NodeImpairment {
        if self.is_disk_stalled {
            NodeImpairment::StalledDisk
        } else if self.is_not_serving {
            NodeImpairment::NotServing
        } else if self.lacks_kafka_port() {
            NodeImpairment::KafkaPort
        } else if self.has_broken_link {
            NodeImpairment::BrokenLink
        } else if self.is_in_maintenance {
            NodeImpairment::Maintenance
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
        self.impairment() > NodeImpairment::Probation
    }

    /// Returns the most serious reason why the node should not lead `group`. A lower rank makes a better leader.
    pub fn leader_rank(&self, group: GroupId) -> NodeImpairment {
        let of_replica = if self.failed_replicas.contains(&group) {
            NodeImpairment::FailedReplica
        } else if self.is_disk_full {
            NodeImpairment::FullDisk
        } else if self.loading_replicas.contains(&group) {
            NodeImpairment::LoadingReplica
        } else if self.damaged_replicas.contains(&group) {
            NodeImpairment::DamagedReplica
        } else {
            NodeImpairment::None
        };
        of_replica.max(self.impairment())
    }

    pub fn lacks_kafka_port(&self) -> bool {
        self.ports_out_of_service.contains(KAFKA_PORT)
    }

    pub fn serves_kafka_clients(&self) -> bool {
        self.impairment() < NodeImpairment::KafkaPort
    }

    pub fn has_writable_disk(&self) -> bool {
        !self.is_disk_stalled && !self.is_disk_full
    }

    /// Returns whether the node's replica of `group` can vote and be read.
    pub fn is_running(&self, group: GroupId) -> bool {
        !self.is_disk_stalled && !self.failed_replicas.contains(&group)
    }

    /// Returns whether the node's replica of `group` can store records. On a full disk only the controller's can: it may
    /// use the reserved space, because freeing space requires the controller.
    pub fn can_store(&self, group: GroupId) -> bool {
        self.is_running(group) && (!self.is_disk_full || group == GroupId::CONTROLLER)
    }

    /// Returns the reason why the node should not lead `group`, as a phrase such as "its disk is full".
    pub fn why_not_leader(&self, group: GroupId) -> Option<&'static str> {
        self.why_not_successor_of(&Self::default(), group)
    }

    /// Returns the reason why the node should not take over leadership of the Raft group `group`, if there is one.
    /// `leader` is the condition of the current leader. An impairment that both nodes have is ignored.
    pub fn why_not_successor_of(&self, leader: &Self, group: GroupId) -> Option<&'static str> {
        match self.leader_rank(group) {
            NodeImpairment::FailedReplica => Some("its replica is quarantined or has failed"),
            NodeImpairment::StalledDisk => Some("its disk has stalled"),
            rank if rank <= leader.leader_rank(group) => None,
            NodeImpairment::FullDisk => Some("its disk is full"),
            NodeImpairment::NotServing => Some("it cannot serve clients"),
            NodeImpairment::Maintenance => Some("it is in maintenance"),
            NodeImpairment::LoadingReplica => Some("its replica is still loading its state"),
            NodeImpairment::BrokenLink => Some("it cannot reach a node that is running"),
            NodeImpairment::DamagedReplica => Some("its replica is damaged"),
            NodeImpairment::KafkaPort => Some("its Kafka port is quarantined"),
            NodeImpairment::SlowDisk => Some("its disk is slow"),
            NodeImpairment::Probation => Some(
                "it was unhealthy recently, and leads again once it has been healthy for a while",
            ),
            NodeImpairment::None => None,
        }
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
        assert!(!without_port("kafka").serves_kafka_clients());
        assert!(!without_port("dns").must_hand_over());
        assert!(without_port("dns").serves_kafka_clients());
    }

    #[test]
    fn a_failed_replica_concerns_its_group_and_a_full_disk_all_groups() {
        let failed =
            NodeSelfReportedHealth { failed_replicas: [GROUP].into(), ..Default::default() };
        assert!(!failed.can_store(GROUP));
        assert!(failed.can_store(GroupId::CONTROLLER));
        let full = NodeSelfReportedHealth { is_disk_full: true, ..Default::default() };
        assert!(!full.can_store(GROUP));
        assert!(!full.must_hand_over());
    }

    #[test]
    fn a_loading_replica_stores_records_but_takes_no_leadership_even_from_maintenance() {
        let loading =
            NodeSelfReportedHealth { loading_replicas: [GROUP].into(), ..Default::default() };
        let leader = NodeSelfReportedHealth { is_in_maintenance: true, ..Default::default() };
        assert!(loading.can_store(GROUP) && !loading.must_hand_over());
        assert!(loading.why_not_successor_of(&leader, GROUP).is_some());
        assert_eq!(loading.why_not_leader(GroupId::CONTROLLER), None);
    }

    #[test]
    fn a_shared_impairment_prevents_no_transfer_unless_it_is_a_stall() {
        let on_probation = NodeSelfReportedHealth { is_on_probation: true, ..Default::default() };
        assert!(on_probation.why_not_leader(GROUP).is_some());
        assert_eq!(on_probation.why_not_successor_of(&on_probation, GROUP), None);
        let stalled = NodeSelfReportedHealth { is_disk_stalled: true, ..Default::default() };
        assert!(stalled.why_not_successor_of(&stalled, GROUP).is_some());
    }
}
