//! The task that measures this node's [`NodeSelfReportedHealth`], and notifies the replicas when any node's reported
//! health changes.
//!
//! The task reads only in-memory state, so it keeps working while the disk or a shard thread hangs.

mod stall;

use crate::actors::raft::ConditionsChanged;
use crate::log::disk::DiskWriteStallTracker;
use crate::metrics::NodeMetrics;
use crate::partition::handle::PartitionHandle;
use crate::partition::published::Phase;
use crate::replicas::partition::SharedReplicaDeps;
use crate::tree::task::{self, TracedTaskStep};
use duramen_api::conditions::{NodeHealthTable, NodeImpairment, NodeSelfReportedHealth};
use duramen_api::control::ControlApi;
use duramen_api::partition::PartitionState;
use duramen_metadata::coverage_point;
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::{GroupId, NodeId};
use duramen_observe::alerts::Cause;
use duramen_supervision::{ActorPath, State, Supervisor, TreeHandle};
use slog::{Logger, info, warn};
use stall::{LeaderEligibilityBackoff, StallDetector};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// The interval between measurements of the node's condition. Detecting a stalled disk takes at most
/// `cluster.disk_stall_after` plus this interval.
const MEASURE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of measurements per scan of all replicas. Scans are less frequent because a node may have thousands of
/// replicas.
const ROUNDS_PER_REPLICA_SCAN: u64 = 4;

#[derive(Clone)]
pub(crate) struct NodeConditionMonitor {
    pub context: SharedReplicaDeps,
    pub pending_writes: Arc<DiskWriteStallTracker>,
    pub metrics: Arc<NodeMetrics>,
    pub control: Arc<dyn ControlApi>,
    /// This node's replica of the controller's Raft group.
    pub controller: Arc<OnceLock<PartitionHandle>>,
    pub logger: Logger,
}

/// Resets the node's reported condition when the monitor task exits, because nothing would update the report
/// afterwards.
struct NodeConditionResetGuard<'a>(&'a NodeConditionMonitor);

impl Drop for NodeConditionResetGuard<'_> {
    fn drop(&mut self) {
        self.0.conditions().set_own(self.0.control.node(), NodeSelfReportedHealth::default());
    }
}

impl NodeConditionMonitor {
    pub fn spawn(self, root: &Supervisor) {
        let tree = root.handle();
        let frontends = root.path().child("frontends");
        let ports = self.metrics.ports.listening().map(|(port, _)| port.protocol.name);
        let ports: Vec<_> = ports.map(|name| (name, frontends.child(name))).collect();
        task::spawn(root, "condition", move || {
            self.clone().run(FrontendActorPaths { tree: tree.clone(), paths: ports.clone() })
        });
    }

    fn conditions(&self) -> &NodeHealthTable {
        self.context.leadership.conditions()
    }

    async fn run(self, ports: FrontendActorPaths) {
        let _withdrawal = NodeConditionResetGuard(&self);
        let stall_after = self.context.settings.cluster.disk_stall_after;
        let mut detector = StallDetector::new(stall_after);
        let mut probation = LeaderEligibilityBackoff::new(stall_after);
        let mut condition = NodeSelfReportedHealth::default();
        let mut announced = BTreeMap::new();
        let mut now = Duration::ZERO;
        let mut rounds = tokio::time::interval_at(
            tokio::time::Instant::now() + MEASURE_INTERVAL,
            MEASURE_INTERVAL,
        );
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for round in 0u64.. {
            rounds.tick().await;
            now += MEASURE_INTERVAL;
            let handicap_before = condition.handicap();
            let pending_rounds = if is_injected(InjectedBug::IgnoreStalledDisk) {
                Ok(0)
            } else {
                u32::try_from(self.pending_writes.next_round())
            };
            let disk = detector.observe(MEASURE_INTERVAL * pending_rounds.unwrap_or(u32::MAX), now);
            condition.is_disk_stalled = disk.is_stalled;
            condition.is_disk_delayed = disk.is_delayed;
            condition.is_disk_slow = self.context.settings.alerts.hand_over_leadership
                && self.metrics.alerts.load().active.contains_key(&Cause::SlowDisk);
            condition.ports_out_of_service = ports.out_of_service();
            if round.is_multiple_of(ROUNDS_PER_REPLICA_SCAN) {
                self.scan_replicas(&mut condition);
            }
            // Only problems worse than a slow disk make the node wait before it may lead again. The slow-disk alert
            // has its own delay, because it clears only after the disk has been fast for a while.
            let is_unhealthy = condition.handicap() >= NodeImpairment::KafkaPort;
            condition.is_on_probation = probation.observe(is_unhealthy, now);
            self.conditions().set_own(self.control.node(), condition.clone());
            if condition.handicap() != handicap_before {
                coverage_point!("sick.probation-begun", condition.is_on_probation);
                self.log_change(condition.handicap(), probation.length());
            }
            self.announce_changes(&mut announced);
        }
    }

    /// Sets the fields of `condition` that depend on the state of each replica.
    fn scan_replicas(&self, condition: &mut NodeSelfReportedHealth) {
        let partitions = self.metrics.partitions.all();
        let partitions = partitions.iter().map(|(_, _, local)| {
            (local.plan.group, local.started().map(|started| &started.handle))
        });
        let controller = self.controller.get().map(|handle| (GroupId::CONTROLLER, Some(handle)));
        condition.is_disk_full = self.context.space.is_full();
        condition.failed_replicas.clear();
        for (group, handle) in partitions.chain(controller) {
            if handle.is_none_or(has_failed) {
                condition.failed_replicas.insert(group);
            }
            let phase = handle.map(|handle| handle.published().phase());
            condition.is_disk_full |= matches!(phase.as_deref(), Some(Phase::Full { .. }));
        }
    }

    /// Notifies the local replicas when any node's condition has changed, because leadership may have to move. Replicas
    /// of idle Raft groups do not tick, so they would not notice the change by themselves.
    fn announce_changes(&self, announced: &mut BTreeMap<NodeId, NodeSelfReportedHealth>) {
        let mut current = BTreeMap::new();
        for (node, condition) in self.conditions().unwell() {
            // Do not wake the replicas for `is_disk_delayed`, which changes often. Only leaders on unhealthy nodes use
            // it, and they are awake anyway.
            let condition =
                NodeSelfReportedHealth { is_disk_delayed: false, ..(*condition).clone() };
            if condition != NodeSelfReportedHealth::default() {
                current.insert(node, condition);
            }
        }
        if current == *announced {
            return;
        }
        let step = TracedTaskStep::named("AnnounceConditions");
        for (_, replica) in self.context.groups.all() {
            // Ignore a failure to send. Such a replica is busy or restarting, so it does not need to be woken.
            let _ = replica.raft.tell(ConditionsChanged);
        }
        step.end(true);
        *announced = current;
    }

    fn log_change(&self, handicap: NodeImpairment, probation: Duration) {
        let reason = match handicap {
            NodeImpairment::None => return info!(self.logger, "this node may lead again"),
            NodeImpairment::Probation => {
                return info!(self.logger, "this node has recovered, and regains leadership later";
                    "after_seconds" => probation.as_secs());
            }
            NodeImpairment::SlowDisk => "its disk is slow, and alerts.hand_over_leadership is on",
            NodeImpairment::KafkaPort => "its Kafka port is out of service",
            NodeImpairment::StalledDisk => {
                "a write or sync has been pending for cluster.disk_stall_after"
            }
        };
        warn!(self.logger, "this node transfers leadership to other nodes where possible";
            "reason" => reason, "advice" => "duramen explain node");
    }
}

fn has_failed(replica: &PartitionHandle) -> bool {
    matches!(replica.state().0, PartitionState::Quarantined | PartitionState::Restarting)
        || replica.published().is_unopened()
}

/// The actors that serve the node's client ports.
struct FrontendActorPaths {
    tree: TreeHandle,
    paths: Vec<(&'static str, ActorPath)>,
}

impl FrontendActorPaths {
    fn out_of_service(&self) -> BTreeSet<String> {
        let quarantined = self
            .paths
            .iter()
            .filter(|(_, path)| matches!(self.tree.state(path), Some(State::Quarantined { .. })));
        quarantined.map(|(name, _)| (*name).to_owned()).collect()
    }
}
