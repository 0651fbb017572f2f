//! Tells one peer which Raft groups this node leads, and how the node is doing. The first frame of a connection has
//! everything, and later frames have only what has changed.

use duramen_api::conditions::NodeSelfReportedHealth;
use duramen_api::leadership::{Leadership, LeadershipCursor};
use duramen_api::live::LiveCluster;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::wire::peer::CONDITION_REPLICAS_MAX;
use duramen_metadata::cluster::view::{MemoryPoolStatus, NodeStatusReport};
use duramen_model::GroupId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The reports that were sent on the current connection.
#[derive(Default)]
pub(super) struct SentReports {
    leaderships: LeadershipCursor,
    condition: Option<Arc<NodeSelfReportedHealth>>,
    status: Option<Arc<NodeStatusReport>>,
    has_recent_clock: bool,
}

impl SentReports {
    /// Adds to `frame` whatever has changed since the last frame.
    pub fn add_changes(&mut self, live: &LiveCluster, frame: &mut pb::PeerFrame) {
        let gained = live.leaders.gained_since(&mut self.leaderships).into_iter();
        frame.leads.extend(gained.map(|(group, term, replica)| pb::Leads {
            group: group.raw(),
            term: term.0,
            replica: replica.raw(),
        }));
        if !std::mem::replace(&mut self.has_recent_clock, true) {
            let report = live.time.report();
            frame.clock = Some(pb::ClockReport {
                machine_ms: report.machine.0,
                agreed_ms: report.agreed.map(|time| time.0),
                former_error_ms: report.former_error_ms,
            });
        }
        let condition = live.conditions.own();
        if self.condition.as_ref() != Some(&condition) {
            frame.condition = Some(condition_to_pb(&condition));
            self.condition = Some(condition);
        }
        let status = live.conditions.own_status();
        if self.status.as_ref() != Some(&status) {
            let before = self.status.replace(Arc::clone(&status)).unwrap_or_default();
            frame.status = Some(status_change(&live.leaders, &before, &status));
        }
    }

    /// Makes the next report include this node's clock again.
    pub fn expire_clock(&mut self) {
        self.has_recent_clock = false;
    }
}

fn status_change(
    leaders: &Leadership,
    before: &NodeStatusReport,
    now: &NodeStatusReport,
) -> pb::NodeStatusChange {
    let mut change = pb::NodeStatusChange {
        capacity_bytes: now.capacity_bytes,
        connected_peers: now.connected_peers.iter().map(|node| node.0).collect(),
        serves_clients: now.serves_clients,
        queue_memory: now.queue_memory.map(pool_to_pb),
        services_memory: now.services_memory.map(pool_to_pb),
        ..Default::default()
    };
    for group in now.replicas_changed_since(before) {
        let Some(replica) = now.replicas.get(&group) else {
            change.removed_replicas.push(group.raw());
            continue;
        };
        change.replicas.push(pb::ReplicaStatusChange {
            group: group.raw(),
            bytes: replica.bytes,
            copy_bytes_per_second: replica.copy_bytes_per_second,
            state_bytes: replica.state_bytes,
            term: replica.term.0,
            // The replica may have been elected since it was measured.
            leaderless: replica.is_leaderless
                && leaders.of(group).is_none_or(|known| known.led_here.is_none()),
            lagging_nodes: replica.lagging.iter().map(|node| node.0).collect(),
            caught_up_learners: replica.caught_up_learners.iter().map(|id| id.raw()).collect(),
        });
    }
    change
}

fn pool_to_pb(pool: MemoryPoolStatus) -> pb::MemoryPoolStatus {
    pb::MemoryPoolStatus { bytes_max: pool.bytes_max, fill_percent: pool.fill_percent }
}

fn condition_to_pb(condition: &NodeSelfReportedHealth) -> pb::NodeCondition {
    // The three lists share one limit.
    let raw = |groups: &BTreeSet<GroupId>| {
        groups.iter().take(CONDITION_REPLICAS_MAX / 3).map(|group| group.raw()).collect()
    };
    pb::NodeCondition {
        disk_stalled: condition.is_disk_stalled,
        disk_delayed: condition.is_disk_delayed,
        disk_slow: condition.is_disk_slow,
        disk_full: condition.is_disk_full,
        on_probation: condition.is_on_probation,
        ports_out_of_service: condition.ports_out_of_service.iter().cloned().collect(),
        failed_replicas: raw(&condition.failed_replicas),
        damaged_replicas: raw(&condition.damaged_replicas),
        loading_replicas: raw(&condition.loading_replicas),
        broken_link: condition.has_broken_link,
        not_serving: condition.is_not_serving,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::view::ReplicaStatus;
    use duramen_model::{ReplicaId, Term};

    #[test]
    fn only_changes_are_sent_and_a_leader_withdraws_nothing() {
        let live = LiveCluster::default();
        let mut sent = SentReports::default();
        let mut report = |replicas: &[(GroupId, u64)]| {
            let status = |term| ReplicaStatus {
                term: Term(term),
                is_leaderless: true,
                ..Default::default()
            };
            let replicas = replicas.iter().map(|(group, term)| (*group, status(*term))).collect();
            live.conditions.set_own_status(&NodeStatusReport { replicas, ..Default::default() });
            let mut frame = pb::PeerFrame::default();
            sent.add_changes(&live, &mut frame);
            let change = frame.status?;
            let changed: Vec<_> =
                change.replicas.iter().map(|it| (it.group, it.leaderless)).collect();
            Some((changed, change.removed_replicas))
        };
        let log = GroupId::LOG;
        let both = [(GroupId::CONTROLLER, 1), (log, 1)];
        assert_eq!(report(&both), Some((vec![(0, true), (log.raw(), true)], vec![])));
        assert_eq!(report(&both), None);
        assert_eq!(report(&both[1..]), Some((vec![], vec![0])));
        live.leaders.leads_here(log, Term(2), ReplicaId::FIRST, Arc::default());
        assert_eq!(report(&[(log, 2)]), Some((vec![(log.raw(), false)], vec![])));
    }
}
