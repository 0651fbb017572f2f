//! Decodes the health report that a peer sends about its own disk, ports and replicas.

use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::CONDITION_REPLICAS_MAX;
use duramen_model::GroupId;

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
    let groups = report.failed_replicas.into_iter().filter_map(GroupId::from_raw);
    NodeSelfReportedHealth {
        is_disk_stalled: report.disk_stalled,
        is_disk_delayed: report.disk_delayed,
        is_disk_slow: report.disk_slow,
        is_disk_full: report.disk_full,
        is_on_probation: report.on_probation,
        ports_out_of_service: ports.collect(),
        failed_replicas: groups.take(CONDITION_REPLICAS_MAX).collect(),
    }
}
