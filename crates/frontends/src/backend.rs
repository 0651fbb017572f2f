//! The node's components, as seen by the front ends. Every protocol is served from a `FrontendDependencies`.

use super::kafka::KafkaFaults;
use super::keys::KeyValueRequestHandler;
use super::queue::QueueRouter;
use duramen_api::observe::ObserveApi;
use duramen_api::queue::QueueApi;
use duramen_api::readiness::{NodeInfo, ReadinessReporter};
use duramen_api::topics::Topics;
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_cluster::peers::forward::ProduceForwarder;
use duramen_cluster::route::PartitionRouter;
use duramen_guards::tls::Tls;
use duramen_model::Clock;
use duramen_net::authenticator::Authenticator;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::handshake::PortTlsConfig;
use duramen_net::listener::{ConnectionCounters, Listener};
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_net::response_memory::ResponseMemory;
use duramen_observe::{Instruments, InvalidRequestLog};
use slog::Logger;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

/// The components of a node that a front end uses. Cheap to clone.
#[derive(Clone)]
pub struct FrontendDependencies {
    /// Finds the partitions that requests name.
    pub topics: Topics,
    /// The node's identity, address and version.
    pub node: Arc<NodeInfo>,
    /// The readiness of the node's components.
    pub readiness: Arc<dyn ReadinessReporter>,
    /// The clock that supplies timestamps for records that have none.
    pub clock: Arc<dyn Clock>,
    /// Counts the connections of the port.
    pub counters: Arc<ConnectionCounters>,
    /// The log of invalid client requests.
    pub invalid_requests: Arc<InvalidRequestLog>,
    /// The introspection API, or `None` if the port does not expose it.
    pub observer: Option<Arc<dyn ObserveApi>>,
    /// Authenticates and authorizes requests.
    pub authenticator: Arc<Authenticator>,
    /// Enforces the quotas on how much each client appends and reads.
    pub quotas: ClientQuotaEnforcer,
    /// Counts requests and traces them.
    pub instruments: Instruments,
    /// The TLS certificates. If `None`, traffic is unencrypted and clients present no certificate.
    pub tls: Option<Arc<Tls>>,
    /// Makes calls to other nodes.
    pub links: PeerConnectionPool,
    /// The faults that tests have injected for Kafka clients.
    pub kafka_faults: KafkaFaults,
    /// The logger for diagnostics.
    pub logger: Logger,
}

impl FrontendDependencies {
    /// Creates the router that sends requests to partitions. If `forward` is set, appends of at most `bytes_max` bytes
    /// are forwarded to leaders on other nodes.
    pub(super) fn partition_router(&self, forward: bool, bytes_max: usize) -> PartitionRouter {
        let forwarder = forward.then(|| ProduceForwarder::new(bytes_max, self.links.clone()));
        PartitionRouter {
            topics: self.topics.clone(),
            forwarder,
            quotas: self.quotas.clone(),
            client_stream: 0,
        }
    }

    /// Creates the handler of requests that get or put a record by its key.
    pub(super) fn key_handler(
        &self,
        route: PartitionRouter,
        responses: &ResponseMemory,
    ) -> KeyValueRequestHandler {
        KeyValueRequestHandler {
            route,
            links: self.links.clone(),
            clock: Arc::clone(&self.clock),
            response_memory: responses.pool().clone(),
        }
    }

    /// Creates the router for work queue requests. If `forward` is set, requests are forwarded to leaders on other
    /// nodes.
    pub(super) fn queue_router(
        &self,
        queue: Arc<dyn QueueApi>,
        forward: bool,
        wait_max: Duration,
        drain: &GracefulShutdownSignal,
    ) -> QueueRouter {
        let links = forward.then(|| self.links.clone());
        let quotas = self.quotas.clone();
        let drain = drain.clone();
        let tracer = Arc::clone(&self.instruments.tracer);
        let clock = Arc::clone(&self.clock);
        QueueRouter {
            queue,
            links,
            quotas,
            wait_max,
            drain,
            tracer,
            clock,
            merge_state: Arc::default(),
        }
    }

    /// Creates the listener that accepts the port's connections on `socket`. To enable TLS, pass the configuration that
    /// [`tls_config`](Self::tls_config) returns.
    pub fn listener(
        &self,
        socket: TcpListener,
        tls_config: Option<Arc<PortTlsConfig>>,
        connections_max: usize,
        drain: &GracefulShutdownSignal,
        grace: Duration,
    ) -> Listener {
        let counters = Arc::clone(&self.counters);
        let clock = Arc::clone(&self.clock);
        let logger = self.logger.clone();
        let drain = drain.clone();
        Listener {
            sockets: vec![socket],
            connections_max,
            reserved_connections: 0,
            grace,
            counters,
            clock,
            logger,
            drain,
            tls_config,
        }
    }

    /// Returns the port's TLS configuration, or `None` without TLS. `alpn` names the protocol in the handshake.
    pub fn tls_config(
        &self,
        alpn: &'static str,
        handshake_max: Duration,
        rotation_grace: Duration,
    ) -> Option<Arc<PortTlsConfig>> {
        let tls = self.tls.clone()?;
        let clock = Arc::clone(&self.clock);
        Some(Arc::new(PortTlsConfig { tls, alpn, handshake_max, rotation_grace, clock }))
    }
}
