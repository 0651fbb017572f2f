//! Computes the node's readiness for health probes. It works even while a shard thread hangs.

use crate::replicas::group_health::RaftGroupHealth;
use crate::replicas::{LocalReplica, LocalReplicaRegistry};
use duramen_api::partition::PartitionState;
use duramen_api::readiness::{ReadinessReporter, SubsystemReadiness, SubsystemStatus};
use duramen_metadata::cluster::NodeState;
use duramen_model::GroupId;
use duramen_supervision::{State, TreeHandle, TreeStatus};
use futures_util::future::BoxFuture;
use std::time::Duration;

/// How long after startup a node without a current catalogue reports itself as not ready.
///
/// The time is limited to avoid a deadlock. Getting the catalogue needs a majority of the nodes, but an orchestrator
/// may start each node only once the previous one is ready.
pub(crate) const CATALOGUE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct NodeReadiness {
    partitions: LocalReplicaRegistry,
    groups: RaftGroupHealth,
    tree: TreeHandle,
    /// The monotonic time at which the node started.
    started: Duration,
}

impl NodeReadiness {
    /// Creates the readiness check of a node that is starting now.
    pub fn new(
        partitions: LocalReplicaRegistry,
        groups: RaftGroupHealth,
        tree: TreeHandle,
    ) -> Self {
        let started = groups.clock.monotonic();
        Self { partitions, groups, tree, started }
    }

    /// Returns the worst effect that one failing partition may have on the node's readiness, given the `conditions` of
    /// all partitions. This is `NotReady` during startup or if no partition works, and otherwise only `Degraded`.
    fn worst_allowed(
        &self,
        conditions: impl Iterator<Item = SubsystemReadiness>,
    ) -> SubsystemReadiness {
        // A node without partitions has none to wait for, so they count as ready.
        let best = conditions.min().unwrap_or(SubsystemReadiness::Ready);
        let serves = best != SubsystemReadiness::NotReady && self.partitions.has_recovered();
        if serves { SubsystemReadiness::Degraded } else { SubsystemReadiness::NotReady }
    }

    /// Returns the node's readiness, judged only by whether its catalogue is current.
    fn catalogue_condition(&self) -> SubsystemReadiness {
        let control = &self.groups.view.control;
        if self.groups.is_new || control.image().has_loaded() {
            return SubsystemReadiness::Ready;
        }
        let since = self.groups.clock.monotonic().saturating_sub(self.started);
        if since < CATALOGUE_TIMEOUT {
            SubsystemReadiness::NotReady
        } else {
            SubsystemReadiness::Degraded
        }
    }

    /// Returns the reason if the node is not a member of its cluster, in which case a load balancer must not send it
    /// clients.
    fn non_member_reason(&self) -> Option<&'static str> {
        let control = &self.groups.view.control;
        if control.image().joining().is_some() {
            return Some("joining: the node is not a member of a cluster yet");
        }
        let is_removed =
            control.catalogue().nodes.get(&control.node()?)?.state == NodeState::Removed;
        is_removed.then_some("removed: the node can join again only with an empty data directory")
    }

    /// Returns a partition's condition and the reason for it. A leaderless partition accepts no records, but does not
    /// make its node unready, because no other node could serve it either, and a rolling restart would wait forever.
    fn of_partition(&self, local: &LocalReplica) -> (SubsystemReadiness, String) {
        let (state, reason) = local.state();
        let condition = condition_of(local, state, &reason);
        if !reason.is_empty() {
            return (condition, format!("{}: {reason}", state.name()));
        }
        match self.groups.problem_of(local) {
            Some(problem) if condition == SubsystemReadiness::Ready => (
                SubsystemReadiness::Degraded,
                format!("{}: {}", problem.reason.code(), problem.sentence),
            ),
            _ => (condition, String::new()),
        }
    }

    /// Returns the status of the disk if it has stalled. The node stays ready, because it directs clients to other nodes.
    fn of_disk(&self) -> Option<SubsystemStatus> {
        self.groups.view.live.conditions.is_own_disk_stalled().then(|| SubsystemStatus {
            subsystem: "disk".into(),
            condition: SubsystemReadiness::Degraded,
            reason:
                "disk_stalled: a read, write or sync has been pending for cluster.disk_stall_after"
                    .into(),
        })
    }

    /// Returns the status of the controller and its catalogue, or `None` if they are healthy.
    fn of_controller(&self) -> Option<SubsystemStatus> {
        let led = self.groups.controller.get();
        let problem = led.and_then(|replica| self.groups.problem(GroupId::CONTROLLER, replica));
        let problem = problem.map(|known| format!("{}: {}", known.reason.code(), known.sentence));
        let subsystem = "controller".into();
        match (self.catalogue_condition(), problem) {
            (SubsystemReadiness::Ready, None) => None,
            (SubsystemReadiness::Ready, Some(reason)) => {
                Some(SubsystemStatus { subsystem, condition: SubsystemReadiness::Degraded, reason })
            }
            (condition, problem) => {
                let behind =
                    "catalogue_behind: not all topics and nodes of the cluster are known yet";
                let because = problem.map(|problem| format!("; {problem}")).unwrap_or_default();
                Some(SubsystemStatus { subsystem, condition, reason: format!("{behind}{because}") })
            }
        }
    }
}

impl ReadinessReporter for NodeReadiness {
    fn readiness(&self) -> Vec<SubsystemStatus> {
        let all = self.partitions.all();
        let mut parts: Vec<SubsystemStatus> = all
            .into_iter()
            .map(|(topic, partition, local)| {
                let (condition, reason) = self.of_partition(&local);
                let subsystem = format!("partitions/{topic}/{partition}");
                SubsystemStatus { subsystem, condition, reason }
            })
            .collect();
        let worst = self.worst_allowed(parts.iter().map(|part| part.condition));
        for part in &mut parts {
            part.condition = part.condition.min(worst);
        }
        parts.extend(self.of_controller());
        parts.extend(self.of_disk());
        parts.extend(self.partitions.is_migrating().then(|| {
            SubsystemStatus {
                subsystem: "partitions".into(),
                condition: SubsystemReadiness::NotReady,
                reason:
                    "migrating: the data is from a release before 0.5.0, and is served once all \
                     members run this version"
                        .into(),
            }
        }));
        let root = self.tree.status();
        let partitions = root.path.child("partitions");
        for part in root.children.iter().filter(|part| part.path != partitions) {
            collect_quarantined(part, &mut parts);
        }
        parts.extend(self.non_member_reason().map(|reason| SubsystemStatus {
            subsystem: "membership".into(),
            condition: SubsystemReadiness::NotReady,
            reason: reason.into(),
        }));
        parts
    }

    fn is_ready(&self) -> bool {
        let all = self.partitions.all();
        let conditions = all.iter().map(|(_, _, local)| {
            let (state, reason) = local.state();
            condition_of(local, state, &reason)
        });
        self.worst_allowed(conditions) != SubsystemReadiness::NotReady
            && self.catalogue_condition() != SubsystemReadiness::NotReady
            && self.non_member_reason().is_none()
    }

    fn check_caught_up(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.groups.startup_sync.check(&self.groups, &self.partitions))
    }
}

/// Adds the component `part` to `found` if it is quarantined. Otherwise adds its quarantined descendants.
fn collect_quarantined(part: &TreeStatus, found: &mut Vec<SubsystemStatus>) {
    let State::Quarantined { reason, .. } = &part.state else {
        return part.children.iter().for_each(|child| collect_quarantined(child, found));
    };
    let path = part.path.as_str();
    found.push(SubsystemStatus {
        subsystem: path.split_once('/').map_or(path, |(_, below_root)| below_root).into(),
        condition: SubsystemReadiness::Degraded,
        reason: format!("quarantined: {reason}"),
    });
}

fn condition_of(local: &LocalReplica, state: PartitionState, reason: &str) -> SubsystemReadiness {
    match state {
        // A log may stay unopened for a long time, and other partitions keep working meanwhile.
        _ if local.is_unopened() => SubsystemReadiness::Degraded,
        PartitionState::Serving if reason.is_empty() => SubsystemReadiness::Ready,
        PartitionState::Serving | PartitionState::Quarantined => SubsystemReadiness::Degraded,
        PartitionState::Recovering | PartitionState::Restarting | PartitionState::Stopped => {
            SubsystemReadiness::NotReady
        }
    }
}
