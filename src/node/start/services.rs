//! Starts the replicated services. Each service has one function here.

use super::NodeStartupDeps;
use crate::metrics::NodeMetrics;
use duramen_actors::tiering::StoreTokenFile;
use duramen_actors::tiering::{self, TieringActor, TieringActorDeps};
use duramen_admin::grpc::BackupAndRestoreApis;
use duramen_admin::schemas::SchemaRegistry;
use duramen_api::control::ControlApi;
use duramen_api::directory::DirectoryApi;
use duramen_api::end_offsets::EndOffsetsApi;
use duramen_api::queue::QueueApi;
use duramen_backup::node::{BackupRequestHandler, TopicRestoreService};
use duramen_backup::recovery::{RecoveryDeps, eviction};
use duramen_frontends::grpc::GroupsServiceDeps;
use duramen_log::LogError;
use duramen_model::with_causes;
use duramen_ops::settings::Settings;
use duramen_runtime::hosting::directory::ServiceDirectoryHandle;
use duramen_runtime::hosting::groups::LocalGroupCoordinators;
use duramen_runtime::hosting::hosts::ServiceActorPlacement;
use duramen_runtime::hosting::queues::WorkQueueService;
use duramen_runtime::hosting::queues::headroom::QueueDiskReserve;
use duramen_runtime::hosting::schemas::SchemaRegistryHandle;
use duramen_runtime::replicas::partition::SharedReplicaDeps;
use duramen_runtime::replicas::topics::NodeTopicService;
use duramen_runtime::replicas::{LocalReplicaRegistry, Partitions};
use duramen_runtime::transactions::coordinator::LocalTransactionCoordinators;
use duramen_runtime::tree::{CLOSE_GRACE, supervisor};
use duramen_services::groups::GroupCoordinatorOptions;
use duramen_store::{Location, Store};
use duramen_supervision::{ActorThread, Exhausted, Order, Shard, Strategy, SupervisorSpec};
use std::sync::Arc;

/// Opens the object store that `store.url` names, without sending a request to it.
pub(super) fn open_store(settings: &Settings) -> Result<Option<Store>, LogError> {
    let invalid =
        |error| LogError::InvalidOption { field: "store.url", reason: with_causes(&error) };
    settings.store().map_err(invalid)
}

impl NodeStartupDeps {
    /// Starts the actor that moves old records to the object store, if the node has a store.
    pub(super) fn spawn_tiering(
        &self,
        store: Option<Store>,
        partitions: &LocalReplicaRegistry,
        control: &Arc<dyn ControlApi>,
    ) {
        let SharedReplicaDeps { store: access, history, .. } = &self.partition_context;
        let Some((store, access)) = store.zip(access.clone()) else { return };
        let is_migrating = partitions.watch_migration();
        let partitions = partitions.clone();
        let replicas = move || {
            let all = partitions.all().into_iter();
            all.filter_map(|(_, _, local)| Some(local.started()?.handle.clone())).collect()
        };
        let context = TieringActorDeps {
            store,
            is_directory: self.settings.store.url.as_ref().is_some_and(Location::is_directory),
            proposed_marker: Arc::default(),
            token: Arc::new(StoreTokenFile::new(
                Arc::clone(&self.partition_context.disk),
                &self.settings.data_dir,
            )),
            is_migrating,
            founders: self.settings.cluster.founders.len(),
            access: Arc::clone(&access),
            replicas: Arc::new(replicas),
            control: Arc::clone(control),
            backup_holds: history.backup_holds.clone(),
            clock: Arc::clone(&self.partition_context.live.time),
            logger: self.named_logger("node/tiering"),
        };
        let thread = ActorThread::Shard(Shard::new("duramen-tiering"));
        let actor = self.root.child(tiering::spec(CLOSE_GRACE), thread, move |_, env| {
            TieringActor::new(env, context.clone())
        });
        access.connect(actor);
    }

    /// Returns the supervisor and thread on which a service's host actors are to run. All services share that
    /// supervisor, which the first call creates.
    fn host_placement(&self, thread: &ActorThread) -> ServiceActorPlacement {
        let parent = self.services.get_or_init(|| {
            let spec =
                supervisor("services", Strategy::OneForOne, Exhausted::Quarantine, &self.settings);
            self.root.supervisor(SupervisorSpec { order: Order::Together, ..spec })
        });
        ServiceActorPlacement::new(parent.clone(), thread, self.partition_context.memory.clone())
    }

    /// Like [`NodeStartupDeps::host_placement`], but runs each host on its partition's thread if the node has several
    /// shard threads. A single shard thread is the node's busiest, so no host moves there from the control thread.
    fn spread_host_placement(&self, thread: &ActorThread) -> ServiceActorPlacement {
        let placement = self.host_placement(thread);
        if self.partition_context.shards.count() == 1 {
            return placement;
        }
        placement.spread_over(&self.partition_context.shards)
    }

    /// Starts the work queue. Returns `None` on a mirror.
    pub(super) fn start_queue(
        &self,
        topics: &NodeTopicService,
        metrics: &NodeMetrics,
    ) -> Option<Arc<dyn QueueApi>> {
        if topics.read_only.is_some() {
            return None;
        }
        let SharedReplicaDeps { seed, shard, memory, .. } = &self.partition_context;
        let headroom = QueueDiskReserve::new(&self.partition_context);
        let queue_metrics = Arc::clone(&metrics.queue);
        let queues = WorkQueueService::new(
            topics.clone(),
            headroom,
            self.settings.cluster.replication_factor,
            queue_metrics,
            Arc::clone(&self.clock),
            *seed,
            memory.caches.clone(),
        )
        .with_response_memory(self.limits.responses.clone());
        let route = self.route(topics);
        let actor_logger = self.named_logger("node/queues");
        let results =
            queues.results_task(route, &metrics.queue, Arc::clone(&self.clock), actor_logger);
        queues.spawn(&self.root, self.spread_host_placement(shard), results, &metrics.queue);
        Some(Arc::new(queues))
    }

    pub(super) fn start_consumer_groups(
        &self,
        topics: &NodeTopicService,
        ends: Arc<dyn EndOffsetsApi>,
        metrics: &NodeMetrics,
    ) -> GroupsServiceDeps {
        let clock = Arc::clone(&self.clock);
        let actor_logger = self.named_logger("node/coordinator");
        let seed = self.partition_context.seed;
        let metrics = Arc::clone(&metrics.groups);
        let session_timeout = self.settings.kafka.group_session_timeout;
        let gather = self.settings.kafka.group_initial_rebalance_delay;
        let options = GroupCoordinatorOptions {
            initial_rebalance_delay: gather,
            session_timeout,
            ..GroupCoordinatorOptions::default()
        };
        let groups = LocalGroupCoordinators::new(
            topics.clone(),
            self.links.clone(),
            clock,
            seed,
            options,
            actor_logger,
            Arc::clone(&metrics),
        );
        // The group coordinator runs even if this node has no Kafka port. Consumers may use another node's port, and
        // the internal topic that stores their groups must still be kept short.
        if topics.read_only.is_none() {
            let placement = self.spread_host_placement(&ActorThread::Control);
            groups.spawn(&self.root, placement, Arc::clone(&ends));
        }
        GroupsServiceDeps { groups: Arc::new(groups), end_offsets: ends, histories: metrics }
    }

    /// Creates the transaction coordinators, and starts them unless the node is a mirror.
    pub(super) fn start_transactions(
        &self,
        topics: &NodeTopicService,
        groups: &GroupsServiceDeps,
        metrics: &NodeMetrics,
    ) -> LocalTransactionCoordinators {
        let transactions = LocalTransactionCoordinators::new(
            topics.clone(),
            Arc::clone(&groups.groups),
            self.links.clone(),
            Arc::clone(&self.peers) as _,
            Arc::clone(&metrics.transactions),
            Arc::clone(&self.clock),
            self.named_logger("node/transactions"),
        );
        if topics.read_only.is_none() {
            let placement = self.spread_host_placement(&self.partition_context.shard);
            transactions.spawn(&self.root, placement);
        }
        transactions
    }

    /// Starts the tasks of recoveries in place, unless the node is a mirror.
    pub(super) fn start_recovery(
        &self,
        partitions: &Partitions,
        topics: &NodeTopicService,
        groups: &GroupsServiceDeps,
        transactions: &LocalTransactionCoordinators,
        store: Option<Store>,
    ) {
        if topics.read_only.is_some() {
            return;
        }
        let context = self.partition_context.clone();
        let control = Arc::clone(&topics.groups.view.control);
        let cluster = (Arc::clone(&control), topics.groups.view.presence.clone());
        eviction::spawn(
            &self.root,
            context.clone(),
            partitions.clone(),
            cluster,
            self.data_dir.was_empty(),
        );
        let recovery = RecoveryDeps {
            context,
            control,
            topics: topics.clone(),
            groups: Arc::clone(&groups.groups),
            transactions: transactions.clone(),
            end_offsets: Arc::clone(&groups.end_offsets),
            links: self.links.clone(),
            store,
            logger: self.named_logger("node/recovery"),
        };
        recovery.spawn(&self.root);
    }

    /// Creates the node's backup and restore APIs. Returns `None` on a mirror.
    pub(super) fn backups(
        &self,
        topics: &NodeTopicService,
        transactions: &LocalTransactionCoordinators,
        metrics: &NodeMetrics,
    ) -> Option<BackupAndRestoreApis> {
        let context = &self.partition_context;
        let last = Arc::clone(&metrics.backup);
        let logger = self.named_logger("node/backups");
        let node =
            BackupRequestHandler::new(context, topics.clone(), transactions.clone(), last, logger);
        let control = Arc::clone(&topics.groups.view.control);
        let restores =
            Arc::new(TopicRestoreService { uploads: Arc::clone(&context.uploads), control });
        topics.read_only.is_none().then(|| BackupAndRestoreApis {
            api: Arc::new(node),
            restores,
            drain: None,
        })
    }

    /// Starts the schema registry. Returns `None` on a mirror.
    pub(super) fn start_schema_registry(
        &self,
        topics: &NodeTopicService,
    ) -> Option<Arc<SchemaRegistry>> {
        if topics.read_only.is_some() {
            return None;
        }
        let schemas = SchemaRegistryHandle::spawn(
            &self.root,
            self.host_placement(&ActorThread::Control),
            topics.clone(),
        );
        Some(Arc::new(SchemaRegistry::new(
            Arc::new(schemas),
            topics.groups.view.clone(),
            self.links.clone(),
        )))
    }

    /// Starts the directory of user-registered services. Returns `None` on a mirror.
    pub(super) fn start_directory(
        &self,
        topics: &NodeTopicService,
    ) -> Option<Arc<dyn DirectoryApi>> {
        if topics.read_only.is_some() {
            return None;
        }
        let directory = ServiceDirectoryHandle::new(topics.clone(), Arc::clone(&self.clock));
        directory.spawn(&self.root, self.host_placement(&ActorThread::Control));
        Some(Arc::new(directory))
    }
}
