//! Collects a snapshot of all of a node's metrics from counters and from state that its components already publish. It
//! sends no message to any actor, so it works even while a shard thread hangs.
//!
//! Start with [`NodeMetrics`]. Coordinators and queues keep their metrics in their own folders.

pub(crate) mod cluster;
mod compaction;
mod growth;
pub(crate) mod instruments;
pub(crate) mod journal;
pub(crate) mod open_files;
pub(crate) mod space;
mod tables;
pub(crate) mod throughput;
mod tiering;
mod transactions;

use crate::ports::limits::NodeWideRequestLimits;
use crate::ports::{RunningFrontendPort, RunningFrontendPorts};
use arc_swap::ArcSwap;
use duramen_actors::log::IoPool;
use duramen_actors::plugins::Plugins;
use duramen_actors::replicator::Peers;
use duramen_api::partition::{PartitionState, PartitionStatus};
use duramen_model::memory::MemoryBudget;
use duramen_model::{Timestamp, TopicName};
use duramen_net::authenticator::Authenticator;
use duramen_observe::alerts::Alerts;
use duramen_observe::metrics::{LogMetrics, MetricsSource, Snapshot, catalogue as of};
use duramen_observe::{Hub, Instruments};
use duramen_ops::crash::{CrashCounts, CrashStore};
use duramen_ops::logger::LogControl;
use duramen_ops::telemetry::process;
use duramen_runtime::hosting::groups::metrics::GroupMetrics;
use duramen_runtime::hosting::queues::metrics::QueueMetrics;
use duramen_runtime::mirror::MirrorProgressTracker;
use duramen_runtime::replicas::shards::ShardThreadsView;
use duramen_runtime::replicas::topics::status_of;
use duramen_runtime::replicas::{LocalReplica, LocalReplicaRegistry};
use duramen_runtime::security::certificates::NodeCertificates;
use duramen_runtime::transactions::metrics::TransactionMetrics;
use duramen_supervision::{ExitReason, Kind, State, TreeHandle, TreeStatus};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

pub(crate) const STATES: [PartitionState; 5] = [
    PartitionState::Serving,
    PartitionState::Recovering,
    PartitionState::Restarting,
    PartitionState::Quarantined,
    PartitionState::Stopped,
];

/// The maximum number of partitions that get their own metric series. Further partitions are summed.
const PARTITIONS_SHOWN_MAX: usize = 1000;
/// The labels under which the partitions beyond `PARTITIONS_SHOWN_MAX` are summed. The first label is not a valid topic
/// name.
const OTHERS: [&str; 2] = ["(other)", ""];
/// A node reports its partitions' empty histograms only if it has at most this many partitions.
const EMPTY_HISTOGRAM_PARTITIONS_MAX: usize = 20;

pub(crate) struct NodeMetrics {
    pub partitions: LocalReplicaRegistry,
    pub checker: Arc<duramen_runtime::integrity::IntegrityChecker>,
    pub instruments: Instruments,
    pub hub: Arc<Hub>,
    pub log_control: Option<LogControl>,
    pub ports: RunningFrontendPorts,
    pub shards: ShardThreadsView,
    pub memory: MemoryBudget,
    pub limits: NodeWideRequestLimits,
    pub started_at: Timestamp,
    pub io_pool: Arc<IoPool>,
    pub crashes: Arc<CrashStore>,
    pub peers: Arc<Peers>,
    pub cluster: duramen_cluster::view::ClusterView,
    pub mirror_progress: Option<Arc<MirrorProgressTracker>>,
    /// The node's supervision tree. It is set once the tree has started.
    pub tree: OnceLock<TreeHandle>,
    /// The node's certificates, if the ports use TLS.
    pub certificates: Option<Arc<NodeCertificates>>,
    /// The authenticator, which counts rejected clients.
    pub authenticator: Arc<Authenticator>,
    /// The metrics of the consumer groups that this node coordinates.
    pub groups: Arc<GroupMetrics>,
    /// The metrics of the work queue namespaces that this node leads.
    pub queue: Arc<QueueMetrics>,
    /// The metrics of the transactions that this node coordinates.
    pub transactions: Arc<TransactionMetrics>,
    pub backup: Arc<duramen_backup::node::LastBackupTimeFile>,
    pub space: Arc<space::DiskSpaceMonitor>,
    /// The alerts as of their latest evaluation.
    pub alerts: Arc<ArcSwap<Alerts>>,
    pub plugins: Arc<Plugins>,
}

impl NodeMetrics {
    /// Adds series for each of the first `PARTITIONS_SHOWN_MAX` partitions, and combined series for the rest.
    fn read_partitions(&self, snapshot: &mut Snapshot) {
        read_all(snapshot, &self.partitions.all());
        snapshot.number(&of::LOGS_SHORT, &[], self.io_pool.short_of_files() as f64);
        journal::read(snapshot, &self.io_pool);
        self.instruments.metrics.read(snapshot);
    }

    fn member_names(&self) -> Vec<(duramen_model::NodeId, String)> {
        let catalogue = self.cluster.control.catalogue();
        catalogue.members().map(|(id, node)| (id, node.name.clone())).collect()
    }

    fn read_process(&self, snapshot: &mut Snapshot) {
        let built = [env!("CARGO_PKG_VERSION"), duramen_ops::build_info::COMMIT];
        snapshot.number(&of::BUILD_INFO, &built, 1.0);
        for (node, name) in self.member_names() {
            snapshot.number(&of::NODE_INFO, &[&node.label(), &name], 1.0);
        }
        snapshot.number(&of::START_TIME, &[], self.started_at.0 as f64 / 1000.0);
        for (name, pool) in self.memory.pools() {
            snapshot.number(&of::MEMORY_USED, &[name], pool.used_bytes() as f64);
            snapshot.number(&of::MEMORY_LIMIT, &[name], pool.bytes_max() as f64);
            snapshot.number(&of::MEMORY_SHORTAGES, &[name], pool.shortages() as f64);
        }
        let usage = process::usage();
        let files = open_files::usage();
        for (family, value) in [
            (&of::RESIDENT_MEMORY, usage.resident_bytes.map(|bytes| bytes as f64)),
            (&of::CPU_SECONDS, usage.cpu_seconds),
            (&of::OPEN_FDS, usage.open_fds.map(|fds| fds as f64)),
            (&of::MAX_FDS, files.map(|files| files.limit as f64)),
        ] {
            if let Some(value) = value {
                snapshot.number(family, &[], value);
            }
        }
    }

    fn read_shards(&self, snapshot: &mut Snapshot) {
        for (number, shard) in self.shards.report(&self.partitions).iter().enumerate() {
            let number = number.to_string();
            let busy = shard.busy.unwrap_or_default();
            snapshot.number(&of::SHARD_CPU, &[&number], busy.as_secs_f64());
            snapshot.number(&of::SHARD_CONNECTIONS, &[&number], shard.connections as f64);
            snapshot.number(&of::SHARD_PARTITIONS, &[&number], shard.partitions as f64);
        }
    }

    fn read_connections(&self, snapshot: &mut Snapshot) {
        for RunningFrontendPort { port, counters, .. } in &self.ports.0 {
            let labels = [port.protocol.name];
            snapshot.number(&of::CONNECTIONS_OPEN, &labels, counters.open() as f64);
            snapshot.number(&of::CONNECTIONS, &labels, counters.accepted() as f64);
            snapshot.number(&of::CONNECTIONS_REFUSED, &labels, counters.refused() as f64);
            snapshot.counter(&of::CONNECTIONS_CROWDED, &labels, &counters.evicted);
            snapshot.counter(&of::CONNECTIONS_SHORT, &labels, &counters.short_of_files);
            snapshot.counter(&of::CONNECTIONS_FAILED, &labels, &counters.accept_errors);
            for (outcome, counter) in [
                ("ok", &counters.handshakes_ok),
                ("failed", &counters.handshakes_failed),
                ("crowded", &counters.handshakes_evicted),
            ] {
                snapshot.counter(&of::HANDSHAKES, &[labels[0], outcome], counter);
            }
            snapshot.number(&of::HANDSHAKES_OPEN, &labels, counters.handshakes_open() as f64);
        }
        let protocols = self.instruments.metrics.protocols();
        self.limits.request_budget.collect_metrics(snapshot, &protocols);
        self.limits.quotas.collect_metrics(snapshot, &protocols);
        self.limits.calls.collect_metrics(snapshot);
        self.authenticator.collect_metrics(snapshot, &protocols);
        let certificates = self.certificates.as_ref();
        let failures = certificates.map_or(0, |certificates| certificates.failures.get());
        snapshot.number(&of::RELOAD_FAILURES, &[], failures as f64);
        if let Some(own) = certificates.and_then(|certificates| certificates.served_certificate()) {
            let expires = own.not_after.0 as f64 / 1000.0;
            snapshot.number(&of::CERTIFICATE_EXPIRES, &[], expires);
        }
    }

    /// Adds the supervision tree's counts of restarts, exits and quarantines. Returns each component's kind by its
    /// path.
    fn read_tree(&self, snapshot: &mut Snapshot) -> BTreeMap<String, Kind> {
        let mut kinds = BTreeMap::new();
        let Some(tree) = self.tree.get() else { return kinds };
        let mut by_kind: BTreeMap<String, u64> = BTreeMap::new();
        let root = tree.status();
        let mut places: Vec<&TreeStatus> = vec![&root];
        while let Some(place) = places.pop() {
            places.extend(&place.children);
            kinds.insert(place.path.to_string(), place.kind);
            if place.kind == Kind::Actor {
                let quarantined = by_kind.entry(place.path.name().to_owned()).or_default();
                *quarantined += u64::from(matches!(place.state, State::Quarantined { .. }));
            }
        }
        let tally = tree.tally();
        for (actor, quarantined) in &by_kind {
            snapshot.number(&of::RESTARTS, &[actor], tally.restarts(actor) as f64);
            snapshot.number(&of::QUARANTINED, &[actor], *quarantined as f64);
            for reason in ExitReason::KINDS {
                let count = tally.exits(actor, reason);
                snapshot.number(&of::EXITS, &[actor, reason], count as f64);
            }
        }
        kinds
    }

    fn read_recorders(&self, snapshot: &mut Snapshot, kinds: &BTreeMap<String, Kind>) {
        let mut waiting: BTreeMap<String, u64> = BTreeMap::new();
        let mut messages: BTreeMap<(String, &'static str), (u64, u64)> = BTreeMap::new();
        for recorder in self.hub.recorders() {
            let path = recorder.path_text();
            if kinds.get(&**path) == Some(&Kind::Supervisor) {
                continue;
            }
            let actor = last_path_segment(path);
            let reading = recorder.reading();
            *waiting.entry(actor.to_owned()).or_default() += reading.mailbox;
            for kind in reading.kinds {
                let (handled, busy_ns) =
                    messages.entry((actor.to_owned(), kind.message)).or_default();
                *handled += kind.handled;
                *busy_ns += kind.busy_ns;
            }
        }
        for (actor, waiting) in &waiting {
            snapshot.number(&of::MAILBOX, &[actor], *waiting as f64);
        }
        for ((actor, message), (handled, busy_ns)) in &messages {
            snapshot.number(&of::MESSAGES, &[actor, message], *handled as f64);
            snapshot.number(&of::HANDLING, &[actor, message], *busy_ns as f64 / 1e9);
        }
        snapshot.number(&of::TAPS, &[], self.hub.taps() as f64);
        snapshot.number(&of::TAPS_DROPPED, &[], self.hub.dropped() as f64);
    }
}

impl MetricsSource for NodeMetrics {
    fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        self.read_process(&mut snapshot);
        self.read_shards(&mut snapshot);
        self.read_connections(&mut snapshot);
        let kinds = self.read_tree(&mut snapshot);
        self.read_partitions(&mut snapshot);
        self.checker.add_to_snapshot(&mut snapshot);
        self.peers.read(&mut snapshot);
        self.groups.add_to_snapshot(&mut snapshot);
        self.queue.add_to_snapshot(&mut snapshot);
        self.transactions.add_to_snapshot(&mut snapshot);
        self.backup.collect_metrics(&mut snapshot);
        self.space.add_to_snapshot(&mut snapshot);
        self.plugins.read(&mut snapshot);
        cluster::add_to_snapshot(&mut snapshot, &self.cluster);
        let alerts = self.alerts.load();
        alerts.read(&mut snapshot);
        let names = self.member_names().into_iter().collect();
        alerts.read_culprits(&mut snapshot, self.cluster.control.node(), &names);
        if let Some(copies) = &self.mirror_progress {
            copies.add_to_snapshot(&mut snapshot);
        }
        self.read_recorders(&mut snapshot, &kinds);
        let lines = self.log_control.as_ref().map_or(0, LogControl::dropped_count);
        snapshot.number(&of::LINES_DROPPED, &[], lines as f64);
        // Report how many messages were dropped from the diagnostic log during a burst. The next logged message
        // normally reports that count, but there may not be one.
        self.hub.tell_of_unlogged();
        snapshot.number(&of::UNLOGGED, &[], self.hub.unlogged() as f64);
        let CrashCounts { written, suppressed, dropped, failed } = self.crashes.counts();
        for (outcome, count) in [
            ("written", written),
            ("suppressed", suppressed),
            ("dropped", dropped),
            ("failed", failed),
        ] {
            snapshot.number(&of::CRASH_REPORTS, &[outcome], count as f64);
        }
        snapshot
    }
}

fn read_all(snapshot: &mut Snapshot, all: &[(TopicName, u32, Arc<LocalReplica>)]) {
    let (shown, rest) = all.split_at(all.len().min(PARTITIONS_SHOWN_MAX));
    for (topic, partition, local) in shown {
        let place = [topic.as_str(), &partition.to_string()];
        read_group(snapshot, place, &[local], all.len() <= EMPTY_HISTOGRAM_PARTITIONS_MAX);
    }
    if !rest.is_empty() {
        let rest: Vec<&Arc<LocalReplica>> = rest.iter().map(|(_, _, local)| local).collect();
        read_group(snapshot, OTHERS, &rest, false);
    }
}

/// Adds the series of one partition, or of several combined. Offsets and sizes are summed, and partitions are counted
/// per state.
fn read_group(
    snapshot: &mut Snapshot,
    place: [&str; 2],
    group: &[&Arc<LocalReplica>],
    whole: bool,
) {
    let statuses: Vec<_> = group.iter().map(|local| status_of(local)).collect();
    let sum = |of: fn(&PartitionStatus) -> u64| statuses.iter().map(of).sum::<u64>() as f64;
    snapshot.number(&of::LOG_START_OFFSET, &place, sum(|status| status.start.0));
    snapshot.number(&of::LOG_END_OFFSET, &place, sum(|status| status.high_watermark.0));
    snapshot.number(&of::LOG_SIZE, &place, sum(|status| status.size_bytes));
    snapshot.number(&of::LOG_SEGMENTS, &place, sum(|status| status.segments.into()));
    for state in STATES {
        let count = statuses.iter().filter(|status| status.state == state).count();
        snapshot.number(&of::PARTITION_STATE, &[place[0], place[1], state.name()], count as f64);
    }
    compaction::read(snapshot, place, group);
    tables::read(snapshot, place, group);
    let started = group.iter().filter_map(|local| local.started());
    let handles: Vec<_> = started.clone().map(|started| &started.handle).collect();
    tiering::read(snapshot, place, &handles);
    transactions::read(snapshot, place, &handles, whole);
    let logs: Vec<&LogMetrics> = started.map(|started| &*started.metrics).collect();
    LogMetrics::read(&logs, snapshot, place, whole);
}

fn last_path_segment(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_metadata::cluster::TopicSettings;
    use duramen_model::{GroupId, NodeId, ReplicaId, TopicId};
    use duramen_observe::metrics::Value;
    use duramen_runtime::replicas::RunningOrAbsentReplica;
    use duramen_runtime::replicas::partition::ReplicaStartSpec;

    fn absent(partition: u32) -> (TopicName, u32, Arc<LocalReplica>) {
        let topic = TopicName::new("orders").unwrap();
        let plan = ReplicaStartSpec {
            group: GroupId::partition_of(TopicId(2), partition),
            topic_partition: Some((topic.clone(), partition)),
            replica_id: ReplicaId::new(NodeId(1), partition + 2),
            initial_voters: Vec::new(),
            settings: TopicSettings::default(),
            rebuilt_by: None,
        };
        let slot = RunningOrAbsentReplica::Absent(
            "node/partitions".into(),
            "gone".into(),
            Default::default(),
        );
        (topic, partition, Arc::new(LocalReplica { plan, slot }))
    }

    #[test]
    fn beyond_a_thousand_partitions_the_rest_is_one_series() {
        let all: Vec<_> = (0..1005).map(absent).collect();
        let states = |all: &[_]| {
            let mut snapshot = Snapshot::default();
            read_all(&mut snapshot, all);
            let families: Vec<_> = snapshot.families().collect();
            let of_state =
                families.iter().find(|(family, _)| std::ptr::eq(*family, &of::PARTITION_STATE));
            let (_, samples) = of_state.expect("every partition has a state");
            let quarantined = samples.iter().filter(|sample| sample.labels[2] == "quarantined");
            let read = quarantined.map(|sample| (sample.labels[0].clone(), sample.value.clone()));
            read.collect::<Vec<_>>()
        };
        assert_eq!(states(&all[..1000]).len(), 1000);
        let bounded = states(&all);
        assert_eq!(bounded.len(), 1001);
        assert_eq!(bounded[1000], ("(other)".to_owned(), Value::Number(5.0)));
        assert_eq!(bounded[999], ("orders".to_owned(), Value::Number(1.0)));
    }
}
