//! The parts of a node that its front ends are built from, and the limits that they share.

use super::readiness::NodeReadiness;
use crate::api::observe::ObserveApi;
use crate::api::queue::QueueApi;
use crate::api::readiness::NodeInfo;
use crate::frontends::backend::Backend;
use crate::frontends::dns::DnsFaults;
use crate::frontends::grpc::{AdminService, GroupParts, PeerService};
use crate::guards::chance_of_machine;
use crate::guards::tls::Tls;
use crate::model::Clock;
use crate::net::authenticator::Authenticator;
use crate::net::call_limit::CallLimit;
use crate::net::listener::ConnectionCounters;
use crate::net::quota::{QuotaLimits, Quotas};
use crate::net::request_body::RequestBudget;
use crate::node::metrics::Readings;
use crate::node::partitions::topics::NodeTopics;
use crate::observe::{Complaints, Instruments};
use crate::ops::settings::{Loaded, Settings};
use crate::supervision::Supervisor;
use arc_swap::ArcSwapOption;
use slog::{Logger, o};
use std::sync::Arc;

/// What front ends are built from.
pub struct FrontendContext {
    pub(crate) root: Supervisor,
    pub(crate) logger: Logger,
    pub(crate) topics: NodeTopics,
    pub(crate) groups: GroupParts,
    pub(crate) queue: Option<Arc<dyn QueueApi>>,
    pub(crate) peer: PeerService,
    pub(crate) admin: AdminService,
    pub(crate) info: Arc<NodeInfo>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) complaints: Arc<Complaints>,
    pub(crate) observer: Arc<dyn ObserveApi>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) instruments: Instruments,
    pub(crate) readings: Arc<Readings>,
    pub(crate) tls: Option<Arc<Tls>>,
    /// The address that Kafka's clients get for the node; `None`: the one that they used.
    pub(crate) kafka_advertised: Arc<ArcSwapOption<String>>,
    /// The settings with their origin, once they are known.
    pub(crate) loaded: Arc<ArcSwapOption<Loaded>>,
}

impl FrontendContext {
    /// The memory for incomplete requests, which all ports share.
    pub(super) fn request_budget(&self) -> RequestBudget {
        let bytes_max = self.settings.admission.incoming_bytes_max.len();
        self.readings.request_budget.get_or_init(|| RequestBudget::new(bytes_max)).clone()
    }

    /// What each client may append and read, at all ports together.
    fn quotas(&self) -> Quotas {
        let wanted = &self.settings.quota;
        let bytes = wanted.bytes_per_second;
        let limits = QuotaLimits {
            requests: wanted.requests_per_second,
            bytes: bytes.map(|bytes| u32::try_from(bytes.0).unwrap_or(u32::MAX)),
        };
        let new = || Quotas::new(limits, Arc::clone(&self.clock));
        self.readings.quotas.get_or_init(new).clone()
    }

    /// The rules for answers of the DNS port.
    pub(super) fn dns_faults(&self) -> DnsFaults {
        let new = || DnsFaults::new(chance_of_machine().next_u64());
        self.readings.dns_faults.get_or_init(new).clone()
    }

    /// Calls that may be open at once.
    pub(super) fn calls(&self) -> CallLimit {
        let calls_max = self.settings.rpc.calls_max as usize;
        self.readings.calls.get_or_init(|| CallLimit::new(calls_max)).clone()
    }

    /// Gives a port room for the workers of the queue, each of which may have a connection, once a namespace exists.
    pub(super) fn admit_workers(&self, counters: &ConnectionCounters) {
        let Some(queue) = self.queue.as_ref().map(Arc::downgrade) else { return };
        let workers_max = self.settings.admission.workers_max as usize;
        counters.allow_extra(move || {
            // Workers come back while a node that has just started does not know its namespaces yet.
            let is_unused = queue
                .upgrade()
                .is_none_or(|queue| queue.namespaces().is_ok_and(|all| all.is_empty()));
            if is_unused { 0 } else { workers_max }
        });
    }

    /// The node as the front end with this name and these counters sees it.
    pub(super) fn backend(
        &self,
        name: &str,
        counters: &Arc<ConnectionCounters>,
    ) -> Backend<NodeTopics> {
        let (partitions, groups) = (self.topics.partitions.clone(), self.topics.groups.clone());
        Backend {
            topics: self.topics.clone(),
            node: Arc::clone(&self.info),
            readiness: Arc::new(NodeReadiness::new(partitions, groups)),
            clock: Arc::clone(&self.clock),
            counters: Arc::clone(counters),
            complaints: Arc::clone(&self.complaints),
            observer: Some(Arc::clone(&self.observer)),
            authenticator: Arc::clone(&self.authenticator),
            quotas: self.quotas(),
            instruments: self.instruments.clone(),
            tls: self.tls.clone(),
            logger: self.logger.new(o!("actor" => format!("node/frontends/{name}"))),
        }
    }
}
