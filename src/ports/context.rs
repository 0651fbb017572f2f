//! The components of a node that its front ends are built from.

use super::limits::NodeWideRequestLimits;
use super::readiness::NodeReadiness;
use arc_swap::ArcSwapOption;
use duramen_admin::grpc::AdminService;
use duramen_api::observe::ObserveApi;
use duramen_api::queue::QueueApi;
use duramen_api::readiness::NodeInfo;
use duramen_api::topics::Topics;
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_frontends::backend::FrontendDependencies;
use duramen_frontends::dns::DnsFaults;
use duramen_frontends::grpc::{GroupsServiceDeps, PeerService};
use duramen_frontends::kafka::KafkaFaults;
use duramen_guards::tls::Tls;
use duramen_model::Clock;
use duramen_net::authenticator::Authenticator;
use duramen_net::listener::ConnectionCounters;
use duramen_observe::metrics::MetricsSource;
use duramen_observe::{Instruments, InvalidRequestLog};
use duramen_ops::settings::{Loaded, Settings};
use duramen_runtime::replicas::topics::NodeTopicService;
use duramen_supervision::Supervisor;
use slog::{Logger, o};
use std::sync::Arc;

/// The dependencies of all front ends.
pub struct FrontendDeps {
    pub(crate) root: Supervisor,
    pub(crate) logger: Logger,
    pub(crate) topics: NodeTopicService,
    pub(crate) groups: GroupsServiceDeps,
    pub(crate) queue: Option<Arc<dyn QueueApi>>,
    pub(crate) peer: PeerService,
    pub(crate) admin: AdminService,
    pub(crate) info: Arc<NodeInfo>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) invalid_requests: Arc<InvalidRequestLog>,
    pub(crate) observer: Arc<dyn ObserveApi>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) instruments: Instruments,
    pub(crate) metrics: Arc<dyn MetricsSource>,
    pub(crate) limits: NodeWideRequestLimits,
    pub(crate) faults: InjectedFrontendFaults,
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) links: PeerConnectionPool,
    /// The address that is advertised to Kafka clients. With `None`, each client is given the address that it connected
    /// to.
    pub(crate) kafka_advertised: Arc<ArcSwapOption<String>>,
    /// The node's settings and the origin of each value. `None` until `Node::show_settings` is called.
    pub(crate) loaded_settings: Arc<ArcSwapOption<Loaded>>,
}

/// The faults that tests have asked the DNS and Kafka ports to inject. All ports share this value, because a fault is
/// requested on a different port than the one that injects it.
pub(crate) struct InjectedFrontendFaults {
    pub dns: DnsFaults,
    pub kafka: KafkaFaults,
}

impl FrontendDeps {
    /// Raises a port's connection limit once a queue namespace exists, because each queue worker may hold a connection.
    pub(super) fn raise_limit_for_queue_workers(&self, counters: &ConnectionCounters) {
        let Some(queue) = self.queue.as_ref().map(Arc::downgrade) else { return };
        let workers_max = self.settings.admission.workers_max as usize;
        counters.allow_extra(move || {
            // Raise the limit also while the namespaces are unknown, because workers reconnect to a restarted node
            // before it has learned them.
            let is_unused = queue
                .upgrade()
                .is_none_or(|queue| queue.namespaces().is_ok_and(|all| all.is_empty()));
            if is_unused { 0 } else { workers_max }
        });
    }

    /// Builds the backend for the front end with the given name and counters.
    pub(super) fn backend(
        &self,
        name: &str,
        counters: &Arc<ConnectionCounters>,
    ) -> FrontendDependencies {
        let partitions = self.topics.partitions.clone();
        let groups = self.topics.groups.clone();
        FrontendDependencies {
            topics: Topics::new(self.topics.clone()),
            node: Arc::clone(&self.info),
            readiness: Arc::new(NodeReadiness::new(partitions, groups, self.root.handle())),
            clock: Arc::clone(&self.clock),
            counters: Arc::clone(counters),
            invalid_requests: Arc::clone(&self.invalid_requests),
            observer: Some(Arc::clone(&self.observer)),
            authenticator: Arc::clone(&self.authenticator),
            quotas: self.limits.quotas.clone(),
            instruments: self.instruments.clone(),
            tls: self.tls.clone(),
            links: self.links.clone(),
            kafka_faults: self.faults.kafka.clone(),
            logger: self.logger.new(o!("actor" => format!("node/frontends/{name}"))),
        }
    }
}
