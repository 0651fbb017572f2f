//! Implements `duramen log` and `duramen explain` on a node: changes its log levels, and gathers the state from which
//! explanations are derived.

use crate::diagnosis::explain::{
    ClusterStateSeenByNode, EarlyWarningInputs, Explanation, MemoryPoolUsage,
    NodeDiagnosticSnapshot, PartitionFacts, PortConnectionUsage, RemotePartitionInfo, Subject,
    ThrottledClientInfo, explain, problems,
};
use crate::metrics::space::DiskSpaceMonitor;
use crate::metrics::throughput::AppendThroughputCounter;
use crate::ports::{RunningFrontendPort, RunningFrontendPorts};
use duramen_actors::log::history::NodeHistoryState;
use duramen_actors::log::{IoPool, OversizedReplicaReport};
use duramen_actors::partition::rollback::RollbackFlag;
use duramen_actors::tiering::SharedObjectStoreHandle;
use duramen_api::observe::{LogLevelControl, ShardsReport, Usage, WaitReasonExplainer};
use duramen_api::partition::PartitionState;
use duramen_backup::node::LastBackupTimeFile;
use duramen_cluster::kafka_labels::{KAFKA_ADVERTISED_LABEL, KAFKA_LABEL, listener_label};
use duramen_cluster::view::describe_handover;
use duramen_log::journal::LogKey;
use duramen_metadata::cluster::{Catalogue, INTERNAL, NodeState};
use duramen_model::GroupId;
use duramen_model::memory::MemoryBudget;
use duramen_net::authenticator::Authenticator;
use duramen_net::quota::{ClientQuotaEnforcer, ThrottledClient};
use duramen_observe::problem::Problem;
use duramen_observe::{Hub, InvalidRequestLog};
use duramen_ops::logger::{LevelSpec, LogControl};
use duramen_ops::settings::Settings;
use duramen_runtime::clustering::advertise::is_loopback;
use duramen_runtime::hosting::groups::metrics::GroupMetrics;
use duramen_runtime::hosting::queues::failures::JobResultAppendFailures;
use duramen_runtime::integrity::IntegrityChecker;
use duramen_runtime::replicas::LocalReplicaRegistry;
use duramen_runtime::replicas::group_health::{RaftGroupHealth, name_of};
use duramen_runtime::replicas::shards::ShardThreadsView;
use duramen_runtime::security::certificates::NodeCertificates;
use duramen_runtime::transactions::metrics::TransactionMetrics;
use duramen_supervision::TreeHandle;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Lets `duramen log` control the levels of this node's logger.
pub(crate) struct NodeLogLevelControl(pub LogControl);

impl LogLevelControl for NodeLogLevelControl {
    fn spec(&self) -> String {
        self.0.spec().to_string()
    }

    fn set_spec(&self, spec: &str) -> Result<(), String> {
        let spec: LevelSpec =
            spec.parse().map_err(|error: duramen_ops::logger::LevelSpecError| error.to_string())?;
        self.0.set_spec(spec);
        Ok(())
    }

    fn dropped(&self) -> u64 {
        self.0.dropped_count()
    }
}

/// Gathers the node state from which `duramen explain` derives its explanations.
pub(crate) struct NodeDiagnosticsCollector {
    pub tree: TreeHandle,
    pub hub: Arc<Hub>,
    pub partitions: LocalReplicaRegistry,
    pub checker: Arc<IntegrityChecker>,
    pub groups: RaftGroupHealth,
    pub consumer_groups: Arc<GroupMetrics>,
    pub history: Arc<NodeHistoryState>,
    /// The node's access to the object store, or `None` if it has no store.
    pub store: Option<Arc<SharedObjectStoreHandle>>,
    pub result_failures: Arc<JobResultAppendFailures>,
    pub transactions: Arc<TransactionMetrics>,
    pub invalid_requests: Arc<InvalidRequestLog>,
    pub settings: Arc<Settings>,
    pub ports: RunningFrontendPorts,
    pub shards: ShardThreadsView,
    pub rollback: Arc<RollbackFlag>,
    pub io_pool: Arc<IoPool>,
    pub memory: MemoryBudget,
    pub quotas: ClientQuotaEnforcer,
    pub space: Arc<DiskSpaceMonitor>,
    pub throughput: AppendThroughputCounter,
    pub backup: Arc<LastBackupTimeFile>,
    pub certificates: Option<Arc<NodeCertificates>>,
    pub authenticator: Arc<Authenticator>,
}

impl NodeDiagnosticsCollector {
    /// Collects the state of each local replica, including that of the controller's Raft group.
    fn local_partition_facts(&self) -> Vec<PartitionFacts> {
        let mut all = self.partitions.all();
        // Skip topics that are being restored. Clients cannot see them, and the restore command reports their progress.
        all.retain(|(_, _, local)| !local.is_hidden());
        // Sort internal topics last, because only the first few partitions with the same problem are listed.
        all.sort_by_key(|(_, _, local)| local.plan.settings.0.contains_key(INTERNAL));
        let started = all.iter().filter_map(|(_, _, local)| {
            local.started().map(|started| (local.plan.group, started.handle.clone()))
        });
        let controller = self.groups.controller.get().cloned();
        let controller = controller.map(|replica| (GroupId::CONTROLLER, replica));
        let facts = started.chain(controller).map(|(group, replica)| PartitionFacts {
            group: self.groups.facts(group, &replica),
            ..replica.facts()
        });
        facts.collect()
    }

    fn oversized_replicas(&self) -> BTreeMap<String, OversizedReplicaReport> {
        let all = self.partitions.all().into_iter();
        all.filter_map(|(_, _, local)| Some((local.plan.name(), local.started()?.plan.excess()?)))
            .collect()
    }

    fn journal_holders(&self) -> Vec<String> {
        let holders = self.io_pool.journal().map(|it| it.holders_of_expired()).unwrap_or_default();
        let all = self.partitions.all().into_iter().map(|(_, _, local)| local);
        let down = all.filter(|local| {
            holders.contains(&LogKey::new(local.plan.group, local.plan.replica_id))
                && !matches!(local.state().0, PartitionState::Serving | PartitionState::Recovering)
        });
        down.map(|local| local.plan.name()).collect()
    }

    fn cluster(&self) -> ClusterStateSeenByNode {
        let view = &self.groups.view;
        let catalogue = view.control.catalogue();
        let me = view.control.node();
        let state = me.and_then(|me| Some(catalogue.nodes.get(&me)?.state));
        let leaves = if state == Some(NodeState::Leaving) { me } else { None };
        let snapshot = view.snapshot(&catalogue);
        let elsewhere = catalogue.partitions().filter_map(|(group, name, _, placement)| {
            let (_, number) = group.partition()?;
            let is_here = self.partitions.local(name.as_str(), number).is_some();
            (!is_here).then(|| RemotePartitionInfo {
                name: format!("{name}/{number}"),
                leader: view.leader(group).node,
                lacks_majority: snapshot.reachable_minority(placement.voters()).is_some(),
                nodes: placement.replicas.iter().map(|replica| replica.id.node()).collect(),
            })
        });
        let own = me.and_then(|me| catalogue.nodes.get(&me));
        let own = own.filter(|own| !own.labels.contains_key(KAFKA_ADVERTISED_LABEL));
        let kafka = own.and_then(|own| {
            let address = own.labels.get(KAFKA_LABEL)?;
            (is_loopback(address) && !is_loopback(&own.rpc_addr)).then(|| address.clone())
        });
        let names = catalogue.nodes.keys().map(|node| (*node, name_of(&catalogue, *node)));
        ClusterStateSeenByNode {
            nodes: names.collect(),
            is_behind: !view.control.image().has_loaded(),
            is_removed: state == Some(NodeState::Removed),
            memory: MemoryPoolUsage::of_all(&self.memory),
            is_disk_stalled: view.live.conditions.is_own_disk_stalled(),
            is_rolled_back: self.rollback.is_set(),
            is_on_probation: view.live.conditions.own().is_on_probation,
            leaving: leaves.map(|me| describe_handover(&catalogue, me)),
            policy_problem: view.gate.rejects_all(),
            waits_for_policy: view.gate.waits_for().is_some(),
            loopback_kafka_addr: kafka,
            missing_listeners: missing_listeners(&catalogue),
            throttled_clients: self
                .quotas
                .throttled_clients()
                .into_iter()
                .map(throttled_client_info)
                .collect(),
            heavy_clients: super::client_load::heavy_clients(self.quotas.clients()),
            duplicates: view.presence.duplicates(),
            wrong_clocks: view.wrong_clocks(),
            remote_partitions: elsewhere.collect(),
            result_failures: self.result_failures.list(),
            damage: self.checker.facts(),
            oversized_replicas: self.oversized_replicas(),
            journal_holders: self.journal_holders(),
            stuck_markers: self.transactions.failures.lock().values().cloned().collect(),
            transactions: self.transactions.names.lock().clone(),
        }
    }
}

fn throttled_client_info(
    ThrottledClient { client, quota, per_second, throttled_for: lasts }: ThrottledClient,
) -> ThrottledClientInfo {
    ThrottledClientInfo {
        client: client.describe(),
        quota: format!("{per_second} {}", quota.unit()),
        throttled_for: lasts,
    }
}

/// Returns the Kafka listeners that only some members have, each with the names of the members that lack it.
fn missing_listeners(catalogue: &Catalogue) -> BTreeMap<String, Vec<String>> {
    let prefix = listener_label("");
    let members = || catalogue.nodes.values().filter(|node| node.state != NodeState::Removed);
    // Recognise listener labels by the colon in their `host:port` value. User-defined labels never contain a colon.
    let labels = members().flat_map(|node| &node.labels).filter(|(_, value)| value.contains(':'));
    let listeners: BTreeMap<&str, &String> =
        labels.filter_map(|(label, _)| Some((label.strip_prefix(&prefix)?, label))).collect();
    let missing = listeners.into_iter().filter_map(|(name, label)| {
        let without = members().filter(|node| !node.labels.contains_key(label));
        let without: Vec<_> = without.map(|node| node.name.clone()).collect();
        (!without.is_empty()).then(|| (name.to_owned(), without))
    });
    missing.collect()
}

impl NodeDiagnosticsCollector {
    /// Returns the problems that `cluster health` currently reports, followed by the more detailed ones that
    /// `explain node` reports.
    pub fn problems(&self) -> Vec<Problem> {
        let view = &self.groups.view;
        [view.problems(&view.control.catalogue()), problems(&self.facts())].concat()
    }

    fn early_warning_inputs(&self) -> EarlyWarningInputs {
        let (free_bytes, trend) = self.space.last_measurement();
        let now = self.groups.clock.monotonic();
        let certificate =
            self.certificates.as_ref().and_then(|all| all.first_expiring_certificate());
        let ca = self.certificates.as_ref().and_then(|all| all.first_expiring_ca());
        EarlyWarningInputs {
            free_bytes,
            full_for: trend.full_since().map(|since| now.saturating_sub(since)),
            lacks_inodes: self.space.lacks_inodes(),
            full_in: trend.full_in().filter(|_| !self.space.is_growth_contained()),
            certificate: certificate.map(|own| own.not_before..own.not_after),
            ca: ca.map(|ca| (ca.subject, ca.not_before..ca.not_after)),
            tls_problem: self.certificates.as_ref().and_then(|all| all.problem()),
            provider_keys_problem: self.authenticator.provider_keys_problem(),
            backup_age: self.backup.age_ms().map(Duration::from_millis),
            first_backup_awaited_for: self
                .backup
                .uptime_without_backup()
                .filter(|_| self.settings.alerts.expect_backups),
            backup_age_max: self.settings.alerts.backup_age_max,
        }
    }

    fn facts(&self) -> NodeDiagnosticSnapshot {
        let recorders = self.hub.recorders();
        let readings =
            recorders.iter().map(|known| (known.path_text().to_string(), known.reading()));
        let ports =
            self.ports.0.iter().filter_map(|RunningFrontendPort { port, counters, .. }| {
                let connections_max =
                    (port.connections_max)(&self.settings)? as usize + counters.extra();
                Some(PortConnectionUsage {
                    name: port.section,
                    connections: counters.open(),
                    connections_max,
                })
            });
        let clock = &self.groups.clock;
        NodeDiagnosticSnapshot {
            now: clock.monotonic(),
            wall: clock.wall(),
            tree: self.tree.status(),
            actor_activity: readings.collect(),
            partitions: self.local_partition_facts(),
            joining: self.groups.view.control.image().joining().cloned(),
            cluster: self.cluster(),
            ports: ports.collect(),
            shards: self.shards(),
            journal: self.io_pool.journal().map(|journal| journal.status()).unwrap_or_default(),
            slowest_flush: self.io_pool.background().slowest(),
            early_warning_inputs: self.early_warning_inputs(),
            invalid_requests: self.invalid_requests.list(),
            hang_after: self.settings.supervision.hang_after,
        }
    }
}

impl WaitReasonExplainer for NodeDiagnosticsCollector {
    fn explain(&self, subject: &Subject) -> Option<Explanation> {
        explain(subject, &self.facts())
    }

    fn shards(&self) -> ShardsReport {
        let mut report = ShardsReport::default();
        report.each = self.shards.report(&self.partitions);
        report.actors = self.tree.shards();
        report
    }

    fn usage(&self) -> Usage {
        let appended = self.throughput.read(&self.partitions);
        Usage {
            disk: self.space.usage(),
            appended_records: appended.records,
            appended_bytes: appended.bytes,
        }
    }

    fn describe_resources(&self, path: &str) -> Option<String> {
        let (_root, below_root) = path.split_once('/')?;
        match below_root {
            "coordinator" => self.consumer_groups.summary_text(),
            "compactor" => self.history.compactor.as_ref()?.activity(),
            "tiering" => self.store.as_ref()?.activities.summary(),
            _ => None,
        }
    }
}
