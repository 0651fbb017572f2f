//! The task that measures this node's [`NodeSelfReportedHealth`] and [`NodeStatusReport`], and notifies the replicas
//! when any node's reported health changes.
//!
//! The task waits for no actor and no disk, so it keeps working while the disk or a shard thread hangs.

pub(crate) mod clock_error;
mod copy_rate;
pub(super) mod lag;
mod peers;
mod replicas;
mod stall;
mod threads;

use crate::metrics::NodeMetrics;
use duramen_actors::handle::PartitionHandle;
use duramen_actors::raft::ConditionsChanged;
use duramen_api::conditions::{NodeHealthTable, NodeImpairment, NodeSelfReportedHealth};
use duramen_api::control::until_catalogue;
use duramen_cluster::view::ClusterView;
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_log::disk::DiskWriteStallTracker;
use duramen_metadata::cluster::Catalogue;
use duramen_metadata::cluster::view::{MemoryPoolStatus, NodeStatusReport};
use duramen_model::{GroupId, NodeId};
use duramen_observe::alerts::Cause;
use duramen_runtime::replicas::partition::SharedReplicaDeps;
use duramen_runtime::tree::task::{self, TracedTaskStep};
use duramen_supervision::{ActorPath, State, Supervisor, TreeHandle};
use futures_util::future::{Fuse, FusedFuture, FutureExt};
use peers::{BrokenLinkDetector, LastingDifference, MissingLinks};
use replicas::{HostedReplica, ReplicaMeter};
use slog::{Logger, info, warn};
use stall::{LeaderEligibilityBackoff, StallDetector};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use threads::ShardProbes;
use tokio::time::MissedTickBehavior;

/// The interval between measurements of the node's condition. Detecting a stalled disk takes at most
/// `cluster.disk_stall_after` plus this interval.
const MEASURE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of measurements per scan of all replicas. Scans are less frequent because a node may have thousands of
/// replicas.
const ROUNDS_PER_REPLICA_SCAN: u64 = 4;
/// The interval between measurements of the free disk space.
const CAPACITY_INTERVAL: Duration = Duration::from_secs(2);
/// The children of the root supervisor that a leader needs in order to serve its partitions.
const SERVICE_ACTORS: [&str; 7] =
    ["controller", "services", "coordinator", "transactions", "queues", "directory", "schemas"];

#[derive(Clone)]
pub(crate) struct NodeConditionMonitor {
    pub context: SharedReplicaDeps,
    pub pending_writes: Arc<DiskWriteStallTracker>,
    pub metrics: Arc<NodeMetrics>,
    pub view: ClusterView,
    /// This node's replica of the controller's Raft group.
    pub controller: Arc<OnceLock<PartitionHandle>>,
    pub logger: Logger,
}

/// Resets the node's reported condition when the monitor task exits, because nothing would update the report
/// afterwards.
struct NodeConditionResetGuard<'a>(&'a NodeConditionMonitor);

impl Drop for NodeConditionResetGuard<'_> {
    fn drop(&mut self) {
        self.0.conditions().set_own(self.0.view.control.node(), NodeSelfReportedHealth::default());
        self.0.conditions().set_own_status(&NodeStatusReport::default());
    }
}

impl NodeConditionMonitor {
    pub fn spawn(self, root: &Supervisor) {
        let tree = root.handle();
        let path = root.path().clone();
        let frontends = root.path().child("frontends");
        let ports = self.metrics.ports.listening().map(|(port, _)| port.protocol.name);
        let ports: Vec<_> = ports.map(|name| (name, frontends.child(name))).collect();
        task::spawn(root, "condition", move || {
            self.clone().run(ServingActors {
                tree: tree.clone(),
                root: path.clone(),
                ports: ports.clone(),
            })
        });
    }

    fn conditions(&self) -> &NodeHealthTable {
        &self.context.live.conditions
    }

    async fn run(self, actors: ServingActors) {
        let _withdrawal = NodeConditionResetGuard(&self);
        let capacity_bytes = Cell::default();
        let disk_work = async {
            until_catalogue(&*self.view.control, |catalogue| catalogue.nodes.len() > 1).await;
            tokio::join!(
                self.measure_capacity(&capacity_bytes),
                clock_error::keep_saved(&self.context, &self.logger)
            );
        };
        tokio::join!(disk_work, self.report(&actors, &capacity_bytes));
    }

    async fn report(&self, actors: &ServingActors, capacity_bytes: &Cell<Option<u64>>) {
        let stall_after = self.context.settings.cluster.disk_stall_after;
        let mut detector = StallDetector::new(stall_after);
        let mut probation = LeaderEligibilityBackoff::new(stall_after);
        let mut condition = NodeSelfReportedHealth::default();
        let mut status = NodeStatusReport::default();
        let mut meter = ReplicaMeter::default();
        let mut scan = pin!(Fuse::terminated());
        let mut broken_link = BrokenLinkDetector::new(self.context.settings.supervision.hang_after);
        let mut not_serving = LastingDifference::default();
        let mut probes = ShardProbes::new(&self.context.settings);
        let mut can_serve = true;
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
            let impairment_before = condition.impairment();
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
            condition.ports_out_of_service = actors.ports_out_of_service();
            condition.damaged_replicas = self.metrics.checker.damaged_groups();
            if round.is_multiple_of(ROUNDS_PER_REPLICA_SCAN) && scan.is_terminated() {
                let has_peers = self.has_peers();
                let mut meter = std::mem::take(&mut meter);
                let scanning = self.scan_replicas(move |hosted| {
                    let mut failures = NodeSelfReportedHealth::default();
                    replicas::add_failures(hosted, &mut failures);
                    (failures, has_peers.then(|| meter.measure(hosted, now)), meter)
                });
                scan.set(scanning.fuse());
            }
            // Do not wait for the scan, because a stalled disk may occupy all blocking threads.
            if let Some((failures, statuses, updated_meter)) = scan.as_mut().now_or_never() {
                meter = updated_meter;
                condition.is_disk_full = failures.is_disk_full || self.context.space.is_full();
                condition.failed_replicas = failures.failed_replicas;
                condition.loading_replicas = failures.loading_replicas;
                if let Some(statuses) = statuses {
                    status.replicas = statuses;
                    can_serve = actors.runs_services(&self.view.control.catalogue())
                        && !condition.failed_replicas.contains(&GroupId::CONTROLLER)
                        && self.metrics.certificates.as_ref().is_none_or(|it| it.are_current());
                }
            }
            status.capacity_bytes = capacity_bytes.get();
            status.queue_memory = Some(MemoryPoolStatus::of(&self.context.memory.queue));
            status.services_memory = Some(MemoryPoolStatus::of(&self.context.memory.services));
            let (missing_links, is_not_serving) = self.compare_with_peers(&mut status, can_serve);
            let is_starved = self.context.live.leaders.is_starved();
            let blocked = probes.observe(&self.context.shards, is_starved, now).await;
            condition.has_broken_link =
                broken_link.observe(missing_links, now) || blocked.replication;
            // Report this at once, before the peers hand leaderships back to a node that has just started.
            let cannot_load = condition.failed_replicas.contains(&GroupId::CONTROLLER)
                && !self.view.control.image().has_loaded();
            condition.is_not_serving = not_serving.observe(is_not_serving, now)
                || is_not_serving && cannot_load
                || blocked.serving;
            // A stalled disk and a failed port make the node wait before it may lead again. So do undelivered entries,
            // which show only while it leads. The slow-disk alert has its own delay, and the other problems mostly have
            // a cause outside of the node.
            let is_unhealthy = self.context.live.leaders.take_undelivered_entries()
                || condition.is_disk_stalled
                || condition.lacks_kafka_port();
            condition.is_on_probation = probation.observe(is_unhealthy, now);
            let me = self.view.control.node();
            condition.is_in_maintenance =
                me.is_some_and(|me| self.conditions().of(me).is_in_maintenance);
            self.conditions().set_own(me, condition.clone());
            self.conditions().set_own_status(&status);
            if condition.impairment() != impairment_before {
                coverage_point!("sick.probation-begun", condition.is_on_probation);
                self.log_change(condition.impairment(), probation.length());
            }
            self.announce_changes(&mut announced);
        }
    }

    fn has_peers(&self) -> bool {
        self.view.control.catalogue().nodes.len() > 1
    }

    /// Calls `scan` with this node's replicas, on another thread if they may be many.
    async fn scan_replicas<T: Send + 'static>(
        &self,
        scan: impl FnOnce(&[HostedReplica]) -> T + Send + 'static,
    ) -> T {
        let monitor = self.clone();
        let partitions = self.view.control.catalogue().partition_count();
        task::blocking_if_large(partitions, move || scan(&monitor.hosted_replicas())).await
    }

    fn hosted_replicas(&self) -> Vec<HostedReplica> {
        let partitions = self.metrics.partitions.all().into_iter();
        let partitions = partitions.map(|(_, _, local)| HostedReplica {
            group: local.plan.group,
            handle: local.started().map(|started| started.handle.clone()),
            is_loading: local.is_loading(),
        });
        let controller = self.controller.get().map(|handle| HostedReplica {
            group: GroupId::CONTROLLER,
            handle: Some(handle.clone()),
            is_loading: false,
        });
        partitions.chain(controller).collect()
    }

    /// Keeps measuring [`NodeStatusReport::capacity_bytes`]. This runs beside the other measurements, because it calls the
    /// disk, which may hang.
    async fn measure_capacity(&self, capacity_bytes: &Cell<Option<u64>>) {
        loop {
            let space = Arc::clone(&self.context.space);
            let room_bytes = task::blocking(move || space.room_for_records()).await;
            let used_bytes = self.scan_replicas(replicas::total_bytes).await;
            if let (Ok(room_bytes), Some(used_bytes)) = (room_bytes, used_bytes) {
                capacity_bytes.set(Some(replicas::rounded(used_bytes.saturating_add(room_bytes))));
            }
            let pause =
                if capacity_bytes.get().is_some() { CAPACITY_INTERVAL } else { MEASURE_INTERVAL };
            tokio::time::sleep(pause).await;
        }
    }

    /// Sets the fields of `status` that say whom this node reaches and serves. Returns the links that it lacks, and
    /// whether it is not serving, at this moment.
    fn compare_with_peers(
        &self,
        status: &mut NodeStatusReport,
        can_serve: bool,
    ) -> (MissingLinks, bool) {
        let mut missing_links = MissingLinks::default();
        if let Some(me) = self.view.control.node().filter(|_| self.has_peers()) {
            let snapshot = self.view.snapshot(&self.view.control.catalogue());
            let members = snapshot.members().map(|(id, _)| id);
            status.connected_peers = members.filter(|id| self.view.peers.reaches(*id)).collect();
            status.serves_clients = can_serve
                && self.view.control.image().has_loaded()
                && self.view.gate.rejects_all().is_none();
            missing_links = peers::missing_links(me, status, &snapshot);
        }
        if is_injected(InjectedBug::LeadWithoutController) {
            return (MissingLinks::default(), false);
        }
        (missing_links, !status.serves_clients && self.reaches_serving_peer())
    }

    /// Does not take the peers from the catalogue, because a node's replicas can lead before it has one.
    fn reaches_serving_peer(&self) -> bool {
        self.conditions().serving_peers().into_iter().any(|peer| self.view.peers.reaches(peer))
    }

    /// Notifies the local replicas when any node's condition has changed, because leadership may have to move. Replicas
    /// of idle Raft groups do not tick, so they would not notice the change by themselves.
    fn announce_changes(&self, announced: &mut BTreeMap<NodeId, NodeSelfReportedHealth>) {
        let mut current = BTreeMap::new();
        for (node, condition) in self.conditions().unhealthy() {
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

    fn log_change(&self, impairment: NodeImpairment, probation: Duration) {
        let reason = match impairment {
            NodeImpairment::None => return info!(self.logger, "this node may lead again"),
            NodeImpairment::Probation => {
                return info!(self.logger, "this node has recovered, and regains leadership later";
                    "after_seconds" => probation.as_secs());
            }
            NodeImpairment::Maintenance => {
                return info!(self.logger, "this node is in maintenance, and transfers leadership");
            }
            NodeImpairment::SlowDisk => "its disk is slow, and alerts.hand_over_leadership is on",
            NodeImpairment::BrokenLink => {
                "it has no connection to a node that its peers reach, or a replicator hangs"
            }
            NodeImpairment::NotServing => {
                "it lacks the catalogue, its access policy or a certificate that is valid by its clock, \
                 a service is out of service, or shard 0 hangs"
            }
            // These concern single replicas, which log them.
            NodeImpairment::DamagedReplica
            | NodeImpairment::LoadingReplica
            | NodeImpairment::FullDisk
            | NodeImpairment::FailedReplica => return,
            NodeImpairment::KafkaPort => "its Kafka port is out of service",
            NodeImpairment::StalledDisk => {
                "a disk call has been pending for cluster.disk_stall_after"
            }
        };
        warn!(self.logger, "this node transfers leadership to other nodes where possible";
            "reason" => reason, "advice" => "duramen explain node");
    }
}

/// The actors without which the node cannot serve all clients.
struct ServingActors {
    tree: TreeHandle,
    root: ActorPath,
    ports: Vec<(&'static str, ActorPath)>,
}

impl ServingActors {
    fn is_quarantined(&self, path: &ActorPath) -> bool {
        matches!(self.tree.state(path), Some(State::Quarantined { .. }))
    }

    fn ports_out_of_service(&self) -> BTreeSet<String> {
        let quarantined = self.ports.iter().filter(|(_, path)| self.is_quarantined(path));
        quarantined.map(|(name, _)| (*name).to_owned()).collect()
    }

    /// Returns whether the node follows the catalogue, and can run the services of the internal partitions that it leads.
    fn runs_services(&self, catalogue: &Catalogue) -> bool {
        let services = self.root.child("services");
        let hosts = catalogue.topics.internal().flat_map(|(name, topic)| {
            (0..topic.partitions.len()).map(move |number| format!("{name}-{number}"))
        });
        let mut paths = SERVICE_ACTORS
            .iter()
            .map(|name| self.root.child(name))
            .chain([self.root.child("controller").child("catalogue")])
            .chain(hosts.map(|host| services.child(&host)));
        !paths.any(|path| self.is_quarantined(&path))
    }
}
