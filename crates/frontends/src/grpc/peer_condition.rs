//! Decodes the reports that a peer sends about its own clock, disk, ports, links and replicas.

use duramen_api::cluster_time::ClockReport;
use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::CONDITION_REPLICAS_MAX;
use duramen_metadata::cluster::CLUSTER_NODES_MAX;
use duramen_metadata::cluster::view::{MemoryPoolStatus, NodeStatusReport, ReplicaStatus};
use duramen_model::{GroupId, NodeId, ReplicaId, Term, Timestamp};

/// The maximum number of ports that are read from one peer's health report.
const PORTS_MAX: usize = 16;
/// The maximum length of a port name.
const PORT_NAME_BYTES_MAX: usize = 32;

/// Converts a peer's health report. Port names are printed to terminals, so names that are too long or not printable
/// ASCII are dropped.
pub(super) fn from_pb(report: pb::NodeCondition) -> NodeSelfReportedHealth {
    let is_name = |name: &String| {
        name.len() <= PORT_NAME_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic())
    };
    let ports = report.ports_out_of_service.into_iter().filter(is_name).take(PORTS_MAX);
    let groups = |raw: Vec<u64>| {
        raw.into_iter().filter_map(GroupId::from_raw).take(CONDITION_REPLICAS_MAX).collect()
    };
    NodeSelfReportedHealth {
        is_disk_stalled: report.disk_stalled,
        is_disk_delayed: report.disk_delayed,
        is_disk_slow: report.disk_slow,
        is_disk_full: report.disk_full,
        is_on_probation: report.on_probation,
        ports_out_of_service: ports.collect(),
        failed_replicas: groups(report.failed_replicas),
        damaged_replicas: groups(report.damaged_replicas),
        loading_replicas: groups(report.loading_replicas),
        has_broken_link: report.broken_link,
        is_not_serving: report.not_serving,
        is_in_maintenance: false,
    }
}

pub(super) fn clock_from_pb(clock: pb::ClockReport) -> ClockReport {
    ClockReport {
        machine: Timestamp(clock.machine_ms),
        agreed: clock.agreed_ms.map(Timestamp),
        former_error_ms: clock.former_error_ms,
    }
}

fn pool_from_pb(pool: pb::MemoryPoolStatus) -> MemoryPoolStatus {
    MemoryPoolStatus { bytes_max: pool.bytes_max, fill_percent: pool.fill_percent }
}

/// Applies a change to the status that a peer has reported so far. Returns the Raft groups that the peer no longer
/// leads, if it ever did.
pub fn apply_status_change(
    status: &mut NodeStatusReport,
    change: pb::NodeStatusChange,
) -> Vec<GroupId> {
    let nodes = |raw: Vec<u32>| raw.into_iter().take(CLUSTER_NODES_MAX).map(NodeId);
    status.capacity_bytes = change.capacity_bytes;
    status.connected_peers = nodes(change.connected_peers).collect();
    status.serves_clients = change.serves_clients;
    status.queue_memory = change.queue_memory.map(pool_from_pb);
    status.services_memory = change.services_memory.map(pool_from_pb);
    for group in change.removed_replicas.into_iter().filter_map(GroupId::from_raw) {
        status.replicas.remove(&group);
    }
    let mut withdrawn = Vec::new();
    for changed in change.replicas {
        let Some(group) = GroupId::from_raw(changed.group) else { continue };
        withdrawn.extend(changed.leaderless.then_some(group));
        if status.replicas.len() < CONDITION_REPLICAS_MAX {
            let mut lagging: Vec<_> = nodes(changed.lagging_nodes).collect();
            lagging.shrink_to_fit();
            let learners = changed.caught_up_learners.iter().take(CLUSTER_NODES_MAX);
            let replica = ReplicaStatus {
                bytes: changed.bytes,
                copy_bytes_per_second: changed.copy_bytes_per_second,
                state_bytes: changed.state_bytes,
                term: Term(changed.term),
                is_leaderless: changed.leaderless,
                lagging,
                caught_up_learners: learners.copied().filter_map(ReplicaId::from_raw).collect(),
            };
            status.replicas.insert(group, replica);
        }
    }
    withdrawn
}
