//! Builds the APIs that front ends call, and starts the front ends.

use super::NodeStartupDeps;
use crate::diagnosis::health::HealthCheck;
use crate::metrics::NodeMetrics;
use crate::ports::{BoundListenerSockets, FrontendDeps, guard};
use duramen_admin::grpc::AdminService;
use duramen_api::end_offsets::EndOffsetsApi;
use duramen_api::readiness::NodeInfo;
use duramen_api::topics::Topics;
use duramen_cluster::peers::forward::ProduceForwarder;
use duramen_cluster::route::PartitionRouter;
use duramen_cluster::storage::compaction::CompactionApi;
use duramen_cluster::storage::integrity::IntegrityApi;
use duramen_frontends::grpc::{GroupsServiceDeps, PeerService, PeerServiceDeps};
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_runtime::clustering::ClusterComponents;
use duramen_runtime::clustering::membership::advertised_rpc;
use duramen_runtime::clustering::usage::PartitionUsageMeter;
use duramen_runtime::integrity::IntegrityCheckService;
use duramen_runtime::replicas::compaction::NodeCompactionService;
use duramen_runtime::replicas::offset_lookup::PartitionOffsetLookup;
use duramen_runtime::replicas::topics::NodeTopicService;
use duramen_runtime::replicas::{tombstones, topic_settings};
use duramen_runtime::transactions::coordinator::LocalTransactionCoordinators;
use duramen_runtime::tree::supervisor;
use duramen_supervision::{Exhausted, Order, Strategy, SupervisorSpec};
use std::sync::Arc;

/// The APIs that compact and check the files of replicas.
pub(super) struct CompactionAndIntegrityApis {
    pub compaction: Arc<dyn CompactionApi>,
    pub integrity: Arc<dyn IntegrityApi>,
}

impl NodeStartupDeps {
    /// Returns the router through which the node appends its own records to partitions.
    pub(super) fn route(&self, topics: &NodeTopicService) -> PartitionRouter {
        // `rpc.forward` and this node's size limit apply only to clients, which can turn to the leader themselves.
        let forwarder = Some(ProduceForwarder::new(usize::MAX, self.links.clone()));
        PartitionRouter {
            topics: Topics::new(topics.clone()),
            forwarder,
            quotas: ClientQuotaEnforcer::default(),
            client_stream: 0,
        }
    }

    /// Creates the API for partitions' end offsets. The controller uses it too, to find the partitions that are cheap
    /// to move.
    pub(super) fn end_offsets_api(
        &self,
        cluster: &ClusterComponents,
        topics: &NodeTopicService,
    ) -> Arc<dyn EndOffsetsApi> {
        let ends: Arc<dyn EndOffsetsApi> =
            Arc::new(PartitionOffsetLookup::new(topics.clone(), self.links.clone()));
        cluster.usage_meter.get_or_init(|| PartitionUsageMeter {
            control: Arc::downgrade(&cluster.control),
            end_offsets: Arc::downgrade(&ends),
            live: Arc::clone(&topics.groups.view.live),
            clock: Arc::clone(&self.clock),
        });
        ends
    }

    /// Creates the APIs that compact and check the files of replicas. The caller must keep the result alive, because
    /// replicas can start a compaction run or copy cold files only while it exists.
    pub(super) fn compaction_and_integrity_apis(
        &self,
        topics: &NodeTopicService,
        metrics: &NodeMetrics,
    ) -> CompactionAndIntegrityApis {
        let copy_links = super::node_links(&self.partition_context);
        let compaction =
            Arc::new(NodeCompactionService::new(topics.clone(), self.links.clone(), copy_links));
        let history = Arc::clone(&self.partition_context.history);
        history.connect(Arc::downgrade(&compaction) as _);
        tombstones::spawn(&self.root, topics.clone(), Arc::clone(&compaction) as _, history);
        let checker = Arc::clone(&metrics.checker);
        let integrity = IntegrityCheckService::new(checker, topics.clone(), self.links.clone());
        CompactionAndIntegrityApis { compaction, integrity: Arc::new(integrity) }
    }

    pub(super) fn peer_service(
        &self,
        cluster: &ClusterComponents,
        compaction: &Arc<dyn CompactionApi>,
        groups: &GroupsServiceDeps,
        transactions: &LocalTransactionCoordinators,
        integrity: &Arc<dyn IntegrityApi>,
    ) -> PeerService {
        PeerService::new(PeerServiceDeps {
            me: Arc::clone(&cluster.identity),
            inbox: Arc::clone(&self.partition_context.groups) as _,
            live: Arc::clone(&self.partition_context.live),
            addresses: Arc::clone(&cluster.addresses),
            control: Arc::clone(&cluster.control),
            end_offsets: Arc::clone(&groups.end_offsets),
            groups: Some(Arc::clone(&groups.groups)),
            transactions: Some(Arc::new(transactions.clone())),
            compaction: Some(Arc::clone(compaction)),
            integrity: Some(Arc::clone(integrity)),
            clock: Arc::clone(&self.clock),
            logger: self.named_logger("node/frontends/grpc"),
        })
    }

    pub(super) fn admin_service(
        &self,
        cluster: &ClusterComponents,
        files: CompactionAndIntegrityApis,
        (groups, transactions): (&GroupsServiceDeps, LocalTransactionCoordinators),
        health: &Arc<HealthCheck>,
        topics: &NodeTopicService,
        metrics: &NodeMetrics,
    ) -> AdminService {
        let plugins = &self.settings.plugins;
        AdminService {
            view: health.groups.view.clone(),
            health: Arc::clone(health) as _,
            replica_control: Arc::clone(&cluster.replica_control),
            allows_anonymous_admin: self.settings.insecure_listen,
            wait_max: self.settings.rpc.request_deadline,
            replication_default: self.settings.cluster.replication_factor,
            setting_to_store: match self.settings.store.url {
                Some(_) => topic_settings::to_catalogue_value,
                None => topic_settings::without_store,
            },
            topic_defaults: crate::ports::port_limits::topic_defaults(&self.settings),
            plugins: Arc::new(
                plugins.programs.0.keys().chain(plugins.servers.0.keys()).cloned().collect(),
            ),
            topics: Some(Topics::new(topics.clone())),
            end_offsets: Arc::clone(&groups.end_offsets),
            directory: self.start_directory(topics),
            schemas: self.start_schema_registry(topics),
            backups: self.backups(topics, &transactions, metrics),
            transactions: Some(Arc::new(transactions)),
            groups: Some(Arc::clone(&groups.groups)),
            links: self.links.clone(),
            compaction: Some(files.compaction),
            integrity: Some(files.integrity),
        }
    }

    pub(super) fn info(&self) -> Arc<NodeInfo> {
        Arc::new(NodeInfo {
            node_id: self.data_dir.node_id().to_owned(),
            name: self.settings.node.shown_name(),
            rpc_addr: advertised_rpc(&self.settings, self.rpc_addr),
            version: env!("CARGO_PKG_VERSION").into(),
        })
    }

    /// Serves each protocol on its socket.
    pub(super) fn listen(&self, context: &FrontendDeps, sockets: BoundListenerSockets) {
        guard::spawn(&self.root, &self.ports);
        // Stop the front ends together, so that none accepts requests while another drains.
        let frontends = self.root.vital().supervisor(SupervisorSpec {
            order: Order::Together,
            ..supervisor("frontends", Strategy::OneForOne, Exhausted::Quarantine, &self.settings)
        });
        self.ports.serve(sockets, context, &frontends, &self.partition_context.shards);
    }
}
