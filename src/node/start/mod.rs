//! Starts a node. All its components are built from one [`NodeStartupDeps`], in dependency order: partitions, the
//! cluster, the APIs of the front ends, and the listeners.

mod dry_run;
mod frontends;
pub mod offline;
mod services;
#[cfg(test)]
mod tests;

use super::{ClusterView, MirrorPlan, Node, Surroundings, housekeeping};
use crate::diagnosis::alerts::AlertEvaluator;
use crate::diagnosis::condition::{NodeConditionMonitor, clock_error};
use crate::diagnosis::explainer::{NodeDiagnosticsCollector, NodeLogLevelControl};
use crate::diagnosis::health::HealthCheck;
use crate::diagnosis::observer::NodeObservabilityService;
use crate::metrics::space::DiskSpaceMonitor;
use crate::metrics::{NodeMetrics, instruments, open_files};
use crate::ports::limits::NodeWideRequestLimits;
use crate::ports::{
    BoundListenerSockets, FrontendDeps, FrontendPortDefinition, InjectedFrontendFaults,
    RunningFrontendPorts,
};
use arc_swap::ArcSwapOption;
use duramen_actors::compactor::Compactor;
use duramen_actors::groups::Groups;
use duramen_actors::log::IoPool;
use duramen_actors::log::history::NodeHistoryState;
use duramen_actors::membership::fallback_addresses;
use duramen_actors::partition::entry_memory::EntryMemory;
use duramen_actors::partition::peers::PeerPost;
use duramen_actors::partition::table::IndexMemory;
use duramen_actors::replicator::Peers;
use duramen_actors::tiering::SharedObjectStoreHandle;
use duramen_api::control::ControlApi;
use duramen_api::live::LiveCluster;
use duramen_api::observe::{LogLevelControl, ObserveApi};
use duramen_api::presence::PresenceBoard;
use duramen_backup::recovery::eviction;
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_frontends::dns::DnsFaults;
use duramen_frontends::kafka::KafkaFaults;
use duramen_guards::tls::{ExpectedServer, Tls};
use duramen_guards::{OpenFiles, chance_of_machine};
use duramen_log::SpaceAccount;
use duramen_log::disk::{Disk, DiskWriteStallTracker, StallTrackingDisk};
use duramen_model::Clock;
use duramen_model::Durability;
use duramen_observe::metrics::MetricsSource;
use duramen_observe::{CrashSink, Hub, HubLimits, Instruments, InvalidRequestLog, MessageFilter};
use duramen_ops::audit::AuditLog;
use duramen_ops::crash::CrashStore;
use duramen_ops::data_dir::{self, DataDir, DataDirError};
use duramen_ops::logger::LogControl;
use duramen_ops::settings::Settings;
use duramen_ops::telemetry::TelemetryExporterHandle;
use duramen_runtime::clustering::handover::ShutdownLeadershipTransfer;
use duramen_runtime::clustering::membership::advertised_rpc;
use duramen_runtime::clustering::peers::{KnownMembers, PeerEvidence};
use duramen_runtime::clustering::{ClusterComponents, advertise};
use duramen_runtime::hosting::groups::metrics::GroupMetrics;
use duramen_runtime::integrity::IntegrityChecker;
use duramen_runtime::mirror;
use duramen_runtime::mirror::{MirrorProgressTracker, ReadOnlyMirrorCatalogue, TopicMirrorTask};
use duramen_runtime::replicas::group_health::RaftGroupHealth;
use duramen_runtime::replicas::partition::{SharedReplicaDeps, log_options};
use duramen_runtime::replicas::shards::NodeShardThreads;
use duramen_runtime::replicas::startup_sync::StartupSync;
use duramen_runtime::replicas::topics::NodeTopicService;
use duramen_runtime::replicas::uploads::RestoreStagingArea;
use duramen_runtime::replicas::{
    LocalReplicaRegistry, Partitions, journal, plugins, reconcile, rollback,
};
use duramen_runtime::security::audit::{AuditLogCopier, report_truncated_log};
use duramen_runtime::security::certificates::NodeCertificates;
use duramen_runtime::security::{AccessControlManager, peer_proof};
use duramen_runtime::tree::{NodeError, supervisor};
use duramen_supervision::{Environment, Exhausted, Strategy, Supervisor, TreeHandle};
use slog::{Logger, info, o};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};

/// The shared state from which all components of a node are built.
struct NodeStartupDeps {
    settings: Arc<Settings>,
    data_dir: Arc<DataDir>,
    clock: Arc<dyn Clock>,
    logger: Logger,
    log_control: Option<LogControl>,
    certificates: Option<Arc<NodeCertificates>>,
    instruments: Instruments,
    telemetry: Option<TelemetryExporterHandle>,
    hub: Arc<Hub>,
    crashes: Arc<CrashStore>,
    root: Supervisor,
    /// The supervisor of the actors that host replicated services, such as the work queue. It is created on first use.
    services: std::sync::OnceLock<Supervisor>,
    peers: Arc<Peers>,
    links: PeerConnectionPool,
    partition_context: SharedReplicaDeps,
    pending_writes: Arc<DiskWriteStallTracker>,
    ports: RunningFrontendPorts,
    limits: NodeWideRequestLimits,
    rpc_addr: SocketAddr,
    kafka_advertised: Arc<ArcSwapOption<String>>,
    /// Whether the node is not a member of a cluster yet and is not configured to join one.
    is_new: bool,
    startup_sync: Arc<StartupSync>,
}

impl Node {
    /// Like [`Node::start`], but with a given disk, clock, logger and seed, or as a mirror.
    ///
    /// # Errors
    /// See [`Node::start`].
    pub fn start_with(settings: &Settings, surroundings: Surroundings) -> Result<Self, NodeError> {
        Self::start_with_ports(settings, surroundings, &[])
    }

    /// Like [`Node::start_with`], but with additional protocols.
    pub fn start_with_ports(
        settings: &Settings,
        mut surroundings: Surroundings,
        more: &[&'static FrontendPortDefinition],
    ) -> Result<Self, NodeError> {
        let mirrored = surroundings.mirror.take();
        let store = services::open_store(settings)?;
        let (base, sockets) =
            NodeStartupDeps::open(settings, surroundings, mirrored.as_ref(), more)?;
        let partitions = base.partitions(mirrored.is_some())?;
        let registry = partitions.registry();
        let (audit, access) = base.audit_and_access(mirrored.is_some());
        let read_only = mirrored.as_ref().map(MirrorPlan::read_only);
        let (cluster, copies) = base.cluster(mirrored, &partitions, &access);
        access.clone().spawn(&base.root, Arc::clone(&cluster.control), base.limits.quotas.clone());
        let metrics = base.metrics(registry, copies, &access, &cluster);
        let view = base.view(&cluster, &access);
        let invalid_requests = base.invalid_request_log();
        let groups = base.group_health(&view, &cluster);
        let explainer = base.explainer(groups.clone(), &invalid_requests, &metrics);
        let health = base.health_check(groups.clone(), &metrics);
        let alerter = base.alerter(&metrics, &explainer);
        base.spawn_maintenance(&partitions, &cluster, store.clone(), alerter);
        base.spawn_condition_monitor(&cluster, &view, &metrics);
        let topics = NodeTopicService { partitions: registry.clone(), groups, read_only };
        base.copy_audit(&audit, &topics, &access);
        let observer = base.observer(explainer, &metrics);
        let files = base.compaction_and_integrity_apis(&topics, &metrics);
        let groups =
            base.start_consumer_groups(&topics, base.end_offsets_api(&cluster, &topics), &metrics);
        let transactions = base.start_transactions(&topics, &groups, &metrics);
        base.start_recovery(&partitions, &topics, &groups, &transactions, store);
        let context = FrontendDeps {
            root: base.root.clone(),
            logger: base.logger.clone(),
            peer: base.peer_service(
                &cluster,
                &files.compaction,
                &groups,
                &transactions,
                &files.integrity,
            ),
            queue: base.start_queue(&topics, &metrics),
            admin: base.admin_service(
                &cluster,
                files,
                (&groups, transactions),
                &health,
                &topics,
                &metrics,
            ),
            groups,
            topics,
            info: base.info(),
            clock: Arc::clone(&base.clock),
            invalid_requests,
            observer: Arc::clone(&observer),
            settings: Arc::clone(&base.settings),
            authenticator: access.authenticator,
            instruments: base.instruments.clone(),
            metrics: Arc::clone(&metrics) as Arc<dyn MetricsSource>,
            limits: base.limits.clone(),
            faults: base.requested_faults(),
            tls: base.tls().cloned(),
            links: base.links.clone(),
            kafka_advertised: Arc::clone(&base.kafka_advertised),
            loaded_settings: Arc::default(),
        };
        base.listen(&context, sockets);
        Ok(Self {
            tree: base.start_tree(&metrics, &cluster.control),
            is_new: base.is_new,
            partitions,
            observer,
            rpc_addr: base.rpc_addr,
            http_addr: base.ports.addr("http").unwrap_or(settings.http.addr),
            view,
            formation_host: cluster.formation_host,
            hand_over: base.hand_over(),
            ports: base.ports,
            kafka_advertised: base.kafka_advertised,
            loaded_settings: context.loaded_settings,
            audit,
            shard_threads: base.partition_context.shards.view.threads.clone(),
            hub: base.hub,
            crashes: base.crashes,
            data_dir: base.data_dir,
            logger: base.logger,
            telemetry: base.telemetry,
            peers: base.peers,
            certificates: base.certificates,
        })
    }
}

impl NodeStartupDeps {
    /// Checks the settings, locks the data directory and opens the ports.
    fn open(
        settings: &Settings,
        surroundings: Surroundings,
        mirrored: Option<&MirrorPlan>,
        more: &[&'static FrontendPortDefinition],
    ) -> Result<(Self, BoundListenerSockets), NodeError> {
        log_options(&settings.log).validate()?;
        data_dir::check_ownership(&settings.data_dir)?;
        let data_dir = Arc::new(DataDir::open(&settings.data_dir)?);
        if settings.log.durability != Durability::Os && !data_dir.keeps_names() {
            let reason = "its file system cannot sync directories (shared folders, 9p and old CIFS), so \
                          a power cut could lose records: use a local disk, or pass --durability os";
            return Err(duramen_log::LogError::InvalidOption {
                field: "data_dir",
                reason: reason.into(),
            }
            .into());
        }
        mirror::check(&data_dir, mirrored)?;
        eviction::check_directory(&*surroundings.disk, &settings.data_dir)?;
        check_controller_directory(&*surroundings.disk, &settings.data_dir, data_dir.cluster())?;
        let has_peers = mirrored.is_none() && dry_run::has_peers(settings, data_dir.cluster());
        duramen_runtime::security::start::check(settings, has_peers)?;
        let actor_logger = surroundings.logger.new(o!("actor" => "node"));
        let certificates = NodeCertificates::open(
            settings,
            mirrored.is_some(),
            &surroundings.clock,
            actor_logger,
        )?;
        let files = Arc::new(OpenFiles::new(open_files::usage));
        let (ports, sockets) = RunningFrontendPorts::open(settings, more, &files)?;
        Ok((
            Self::new(
                settings,
                surroundings,
                mirrored.is_some(),
                data_dir,
                certificates,
                ports,
                files,
            )?,
            sockets,
        ))
    }

    fn new(
        settings: &Settings,
        surroundings: Surroundings,
        is_mirror: bool,
        data_dir: Arc<DataDir>,
        certificates: Option<Arc<NodeCertificates>>,
        ports: RunningFrontendPorts,
        files: Arc<OpenFiles>,
    ) -> Result<Self, NodeError> {
        let Surroundings { disk, clock, logger, log_control, seed, mirror: _ } = surroundings;
        let pending_writes = Arc::<DiskWriteStallTracker>::default();
        let disk: Arc<dyn Disk> = Arc::new(StallTrackingDisk::new(disk, &pending_writes));
        let disk = open_files::with_cache(disk, Arc::clone(&files), Arc::clone(&clock));
        let own = logger.new(o!("actor" => "node"));
        let rpc_addr = ports.addr("rpc").unwrap_or(settings.rpc.addr);
        let mut settings =
            advertise::with_advertised_addresses(settings, rpc_addr, &ports.addresses(), &own);
        let memory = duramen_runtime::memory::budget(&settings);
        settings.kafka.connections_max =
            duramen_runtime::memory::kafka_connections_max(&settings, &memory, open_files::limit());
        let settings = Arc::new(settings);
        let (instruments, telemetry) = instruments::make(&settings, &data_dir, &clock, &logger)?;
        let hub = new_hub(&settings, &logger, log_control.clone());
        let crashes = CrashStore::new(&settings, logger.clone());
        // The seed must not come from the time, because services combine it with the time and the two would cancel out.
        let seed = seed.unwrap_or_else(|| chance_of_machine().next_u64());
        let reserve_bytes = settings.log.reserve_free_bytes.bytes();
        let space = SpaceAccount::new(Arc::clone(&disk), &settings.data_dir, reserve_bytes);
        let space = Arc::new(space.with_ballast(settings.node.ballast_bytes.bytes()));
        let is_single_node = KnownMembers::of(&settings.data_dir).is_single_node();
        if journal::check_for_deletion(&*disk, &settings.data_dir, is_single_node, &own)? {
            duramen_log::journal::marker::remove(&*disk, &settings.data_dir);
        }
        let journal =
            journal::open(&settings, &disk, &space, &memory.entries, &data_dir, is_mirror, seed)?;
        let io_pool = IoPool::new(files, journal, settings.log.journal_bypass_bytes.bytes());
        let spec = supervisor("node", Strategy::OneForOne, Exhausted::Quarantine, &settings);
        let root = Supervisor::new(spec, environment(&clock, seed, &logger, &hub, &crashes));
        let shards = NodeShardThreads::new(&root, &settings);
        let live = Arc::new(LiveCluster::new(clock));
        // Certificates, traces and crash reports keep the machine's clock. All other components get the cluster's.
        let clock = Arc::clone(&live.time) as Arc<dyn Clock>;
        let compactor = Compactor::spawn(&root);
        let peers = Arc::new(Peers::with_memory(memory.peers.clone()));
        let partition_context = SharedReplicaDeps {
            single_node: Arc::new(PeerEvidence::new(is_single_node, &peers)),
            settings: Arc::clone(&settings),
            presence: PresenceBoard::default(),
            uploads: Arc::new(RestoreStagingArea::new(
                Arc::clone(&disk),
                Arc::clone(&space),
                &settings,
            )),
            space,
            disk,
            clock: Arc::clone(&clock),
            logger: logger.clone(),
            instruments: instruments.clone(),
            shard: shards.thread(0),
            shards,
            io_pool: Arc::new(io_pool),
            history: Arc::new(NodeHistoryState::new(
                live.image.clone(),
                compactor,
                memory.maintenance.clone(),
            )),
            memory: memory.clone(),
            entry_memory: EntryMemory::new(&memory.entries),
            index_memory: Arc::new(IndexMemory::new(memory.indexes.clone())),
            store: settings
                .store
                .url
                .is_some()
                .then(|| Arc::new(SharedObjectStoreHandle::new(&memory))),
            suspect_files: Arc::default(),
            rollback: Arc::default(),
            ack_hold: Arc::default(),
            groups: Arc::<Groups>::default(),
            live,
            peer_sender: Arc::clone(&peers) as Arc<dyn PeerPost>,
            plugins: plugins::spawn(&root, &settings, &logger),
            tls: certificates.as_ref().map(|it| it.tls.client().expecting(ExpectedServer::Node)),
            seed,
        };
        let advertised = settings.kafka.advertised_addr.as_ref().map(ToString::to_string);
        Ok(Self {
            links: node_links(&partition_context),
            kafka_advertised: Arc::new(ArcSwapOption::from_pointee(advertised)),
            limits: NodeWideRequestLimits::new(&settings, &memory, &clock),
            startup_sync: Arc::new(StartupSync::new(
                data_dir.cluster().is_none(),
                settings.cluster.stable_names,
            )),
            is_new: data_dir.cluster().is_none() && !settings.gossip.joins(),
            settings,
            data_dir,
            clock,
            logger,
            log_control,
            certificates,
            instruments,
            telemetry,
            hub,
            crashes,
            root,
            services: Default::default(),
            peers,
            partition_context,
            pending_writes,
            ports,
            rpc_addr,
        })
    }

    fn named_logger(&self, actor: &'static str) -> Logger {
        self.logger.new(o!("actor" => actor))
    }

    fn requested_faults(&self) -> InjectedFrontendFaults {
        let kafka = if self.settings.kafka.allow_faults {
            KafkaFaults::allowed(self.named_logger("node/frontends/kafka"))
        } else {
            KafkaFaults::default()
        };
        InjectedFrontendFaults { dns: DnsFaults::new(chance_of_machine().next_u64()), kafka }
    }

    fn tls(&self) -> Option<&Arc<Tls>> {
        self.certificates.as_ref().map(|certificates| &certificates.tls)
    }

    fn partitions(&self, is_mirror: bool) -> Result<Partitions, NodeError> {
        let context = self.partition_context.clone();
        let data_dir = Arc::clone(&self.data_dir);
        context.live.time.set_former_error(clock_error::read(&context));
        rollback::spawn(&self.root, &context)?;
        let partitions = Partitions::start_recorded(&self.root, context, data_dir)?;
        journal::spawn(&self.root, &partitions);
        if self.is_new && !is_mirror {
            partitions.create_first_partition()?;
        }
        open_files::check(
            &self.settings,
            &self.ports,
            partitions.list().len(),
            &self.named_logger("node"),
        );
        Ok(partitions)
    }

    /// Starts the partitions' background tasks: tiering, housekeeping, alerts, and the task that starts and stops
    /// partitions.
    fn spawn_maintenance(
        &self,
        partitions: &Partitions,
        cluster: &ClusterComponents,
        store: Option<duramen_store::Store>,
        alerter: AlertEvaluator,
    ) {
        self.spawn_tiering(store, partitions.registry(), &cluster.control);
        let space = Arc::clone(&self.partition_context.space);
        housekeeping::spawn(
            &self.root,
            partitions.registry().clone(),
            cluster.formation_host.clone(),
            space,
        );
        let control = Arc::clone(&cluster.control);
        let actor_logger = self.named_logger("node/planter");
        reconcile::spawn(&self.root, partitions.clone(), control, actor_logger);
        alerter.spawn(&self.root);
    }

    fn spawn_condition_monitor(
        &self,
        cluster: &ClusterComponents,
        view: &ClusterView,
        metrics: &Arc<NodeMetrics>,
    ) {
        let monitor = NodeConditionMonitor {
            context: self.partition_context.clone(),
            pending_writes: Arc::clone(&self.pending_writes),
            metrics: Arc::clone(metrics),
            view: view.clone(),
            controller: Arc::clone(&cluster.controller),
            logger: self.named_logger("node/condition"),
        };
        monitor.spawn(&self.root);
    }

    /// Starts the components that provide the catalogue: the controller or, on a mirror, the task that reads the
    /// catalogue from the source cluster.
    fn cluster(
        &self,
        mirrored: Option<MirrorPlan>,
        partitions: &Partitions,
        access: &AccessControlManager,
    ) -> (ClusterComponents, Option<Arc<MirrorProgressTracker>>) {
        let context = &self.partition_context;
        let Some(plan) = mirrored else {
            let peers = Arc::clone(&self.peers);
            let cluster =
                ClusterComponents::spawn(&self.root, context, &self.data_dir, peers, self.rpc_addr);
            return (cluster, None);
        };
        let name = self.settings.node.shown_name();
        let rpc_addr = advertised_rpc(&self.settings, self.rpc_addr);
        let control = ReadOnlyMirrorCatalogue::new(
            &plan,
            self.data_dir.node_id(),
            name,
            rpc_addr,
            context.live.image.clone(),
        );
        let control = Arc::new(control);
        let cluster = ClusterComponents::none(context, Arc::clone(&control) as Arc<dyn ControlApi>);
        let data_dir = Arc::clone(&self.data_dir);
        let mirror = TopicMirrorTask::new(
            plan,
            context.clone(),
            data_dir,
            partitions.clone(),
            control,
            access.gate.clone(),
        );
        let copies = Arc::clone(&mirror.progress);
        mirror.spawn(&self.root);
        (cluster, Some(copies))
    }

    fn view(&self, cluster: &ClusterComponents, access: &AccessControlManager) -> ClusterView {
        ClusterView {
            control: Arc::clone(&cluster.control),
            live: Arc::clone(&self.partition_context.live),
            presence: cluster.presence.clone(),
            peers: Arc::clone(&self.peers) as _,
            gate: access.gate.clone(),
        }
    }

    fn group_health(&self, view: &ClusterView, cluster: &ClusterComponents) -> RaftGroupHealth {
        RaftGroupHealth {
            view: view.clone(),
            clock: Arc::clone(&self.clock),
            is_new: self.is_new,
            startup_sync: Arc::clone(&self.startup_sync),
            controller: Arc::clone(&cluster.controller),
        }
    }

    fn audit_and_access(&self, is_mirror: bool) -> (AuditLog, AccessControlManager) {
        let directory = self.data_dir.path();
        let audit = AuditLog::new(directory, Arc::clone(&self.clock), self.named_logger("node"));
        report_truncated_log(&audit, directory, &self.named_logger("node/audit"));
        let logger = self.named_logger("node/access");
        let access = AccessControlManager::new(
            &self.settings,
            &self.data_dir,
            is_mirror,
            &self.clock,
            &audit,
            logger,
        );
        (audit, access)
    }

    /// Copies the audit log to its topic, unless `access.audit_topic` is off or the node is read-only.
    fn copy_audit(
        &self,
        audit: &AuditLog,
        topics: &NodeTopicService,
        access: &AccessControlManager,
    ) {
        if !self.settings.access.audit_topic || topics.read_only.is_some() {
            return;
        }
        AuditLogCopier {
            audit: audit.clone(),
            route: self.route(topics),
            control: Arc::clone(&topics.groups.view.control),
            gate: access.gate.clone(),
            clock: Arc::clone(&self.clock),
            logger: self.named_logger("node/audit"),
        }
        .spawn(&self.root);
    }

    fn health_check(&self, groups: RaftGroupHealth, metrics: &NodeMetrics) -> Arc<HealthCheck> {
        Arc::new(HealthCheck::new(
            groups,
            metrics.partitions.clone(),
            &self.root,
            Arc::clone(&metrics.checker),
            Arc::clone(&self.partition_context.space),
            &self.settings,
        ))
    }

    fn alerter(
        &self,
        metrics: &Arc<NodeMetrics>,
        explainer: &Arc<NodeDiagnosticsCollector>,
    ) -> AlertEvaluator {
        AlertEvaluator {
            explainer: Arc::clone(explainer),
            settings: self.settings.alerts.clone(),
            metrics: Arc::clone(metrics),
            control: Arc::clone(&explainer.groups.view.control),
            clock: Arc::clone(&self.clock),
            logger: self.named_logger("node/alerts"),
        }
    }

    fn invalid_request_log(&self) -> Arc<InvalidRequestLog> {
        InvalidRequestLog::new(Arc::clone(&self.clock), self.named_logger("node/frontends"))
    }

    fn hand_over(&self) -> ShutdownLeadershipTransfer {
        ShutdownLeadershipTransfer {
            groups: Arc::clone(&self.partition_context.groups),
            live: Arc::clone(&self.partition_context.live),
            kafka_connections: self.ports.connections("kafka"),
            logger: self.named_logger("node"),
        }
    }

    fn metrics(
        &self,
        registry: &LocalReplicaRegistry,
        copies: Option<Arc<MirrorProgressTracker>>,
        access: &AccessControlManager,
        cluster: &ClusterComponents,
    ) -> Arc<NodeMetrics> {
        let context = &self.partition_context;
        let controller = Arc::clone(&cluster.controller);
        // Register each protocol's metrics now, so that they exist even before the front ends start.
        for state in &self.ports.0 {
            self.instruments.metrics.protocol(state.port.protocol);
        }
        let metrics = Arc::new(NodeMetrics {
            memory: context.memory.clone(),
            partitions: registry.clone(),
            instruments: self.instruments.clone(),
            checker: IntegrityChecker::spawn(&self.root, context, registry.clone(), controller),
            hub: Arc::clone(&self.hub),
            log_control: self.log_control.clone(),
            ports: self.ports.clone(),
            shards: self.partition_context.shards.view.clone(),
            limits: self.limits.clone(),
            started_at: self.clock.wall(),
            io_pool: Arc::clone(&self.partition_context.io_pool),
            crashes: Arc::clone(&self.crashes),
            peers: Arc::clone(&self.peers),
            mirror_progress: copies,
            cluster: self.view(cluster, access),
            tree: OnceLock::new(),
            certificates: self.certificates.clone(),
            authenticator: Arc::clone(&access.authenticator),
            groups: Arc::new(GroupMetrics::new(Arc::clone(&self.clock))),
            queue: Arc::default(),
            transactions: Arc::default(),
            backup: duramen_backup::node::LastBackupTimeFile::load(
                &self.partition_context,
                &self.clock,
            ),
            space: DiskSpaceMonitor::new(context),
            alerts: Arc::default(),
            plugins: Arc::clone(&self.partition_context.plugins),
        });
        if let Some(telemetry) = &self.telemetry {
            telemetry.set_metrics_source(Arc::clone(&metrics) as Arc<dyn MetricsSource>);
        }
        metrics
    }

    fn explainer(
        &self,
        groups: RaftGroupHealth,
        invalid_requests: &Arc<InvalidRequestLog>,
        metrics: &NodeMetrics,
    ) -> Arc<NodeDiagnosticsCollector> {
        Arc::new(NodeDiagnosticsCollector {
            memory: metrics.memory.clone(),
            tree: self.root.handle(),
            hub: Arc::clone(&self.hub),
            partitions: metrics.partitions.clone(),
            groups,
            consumer_groups: Arc::clone(&metrics.groups),
            history: Arc::clone(&self.partition_context.history),
            store: self.partition_context.store.clone(),
            checker: Arc::clone(&metrics.checker),
            result_failures: Arc::clone(&metrics.queue.failures),
            transactions: Arc::clone(&metrics.transactions),
            invalid_requests: Arc::clone(invalid_requests),
            settings: Arc::clone(&self.settings),
            ports: self.ports.clone(),
            shards: metrics.shards.clone(),
            rollback: Arc::clone(&self.partition_context.rollback),
            io_pool: Arc::clone(&metrics.io_pool),
            quotas: self.limits.quotas.clone(),
            space: Arc::clone(&metrics.space),
            throughput: Default::default(),
            backup: Arc::clone(&metrics.backup),
            certificates: self.certificates.clone(),
            authenticator: Arc::clone(&metrics.authenticator),
        })
    }

    fn observer(
        &self,
        explainer: Arc<NodeDiagnosticsCollector>,
        metrics: &NodeMetrics,
    ) -> Arc<dyn ObserveApi> {
        let own_logger = self.log_control.clone().map(NodeLogLevelControl);
        Arc::new(NodeObservabilityService {
            tree: self.root.handle(),
            hub: Arc::clone(&self.hub),
            clock: Arc::clone(&self.clock),
            log_levels: own_logger.map(|logger| Arc::new(logger) as Arc<dyn LogLevelControl>),
            explainer,
            alerts: Arc::clone(&metrics.alerts),
            plugins: Arc::clone(&self.partition_context.plugins),
            operator_frontend: self.root.path().child("frontends").child("grpc"),
            logger: self.named_logger("node"),
        })
    }

    /// Starts all actors, and logs where the node listens.
    fn start_tree(&self, metrics: &NodeMetrics, control: &Arc<dyn ControlApi>) -> TreeHandle {
        if let Some(certificates) = self.certificates.clone() {
            certificates.warn_of_missing_host(&advertised_rpc(&self.settings, self.rpc_addr));
            certificates.spawn(&self.root, self.data_dir.node_id(), Arc::clone(control));
        }
        let tree = metrics.tree.get_or_init(|| self.root.start()).clone();
        info!(self.logger, "listening"; &self.ports, "tls" => self.certificates.is_some());
        tree
    }
}

fn node_links(
    SharedReplicaDeps { tls, settings, presence, .. }: &SharedReplicaDeps,
) -> PeerConnectionPool {
    PeerConnectionPool::with_fallback(
        tls.clone(),
        peer_proof(settings),
        fallback_addresses(presence),
    )
}

fn environment(
    clock: &Arc<dyn Clock>,
    seed: u64,
    logger: &Logger,
    hub: &Arc<Hub>,
    crashes: &Arc<CrashStore>,
) -> Environment {
    Environment {
        clock: Arc::clone(clock),
        seed,
        logger: logger.clone(),
        hub: Arc::clone(hub),
        crashes: Some(Arc::clone(crashes) as Arc<dyn CrashSink>),
    }
}

fn new_hub(settings: &Settings, logger: &Logger, log_control: Option<LogControl>) -> Arc<Hub> {
    let filter = log_control.map(|control| Arc::new(control) as Arc<dyn MessageFilter>);
    let limits = HubLimits {
        entries_max: settings.recorder.messages_max as usize,
        lines_per_second_max: u64::from(settings.logger.messages_per_second_max),
    };
    Hub::new(logger.clone(), filter, limits)
}

/// Rejects a cluster member's data directory if `controller/` is missing. Without that folder, the member no longer
/// knows how it voted in the controller's Raft group.
pub(super) fn check_controller_directory(
    disk: &dyn Disk,
    directory: &Path,
    member_of: Option<&data_dir::Cluster>,
) -> Result<(), DataDirError> {
    const CONTROLLER: &str = "controller";
    match member_of {
        Some(cluster) if !disk.exists(&directory.join(CONTROLLER)).unwrap_or(true) => {
            Err(cluster.wiped(directory, CONTROLLER))
        }
        _ => Ok(()),
    }
}
