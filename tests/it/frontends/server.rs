//! A gRPC front end over the partition in memory, on a socket of its own.

use super::http_server::ReportedReadiness;
use super::limits::rpc_limits;
use super::memory::MemoryPartition;
use super::topics::MemoryTopics;
use duramen_api::readiness::{NodeInfo, ReadinessReporter};
use duramen_api::topics::Topics;
use duramen_client::wire::pb::duramen::v1::log_client::LogClient as DuramenClient;
use duramen_client::wire::pb::log::v1::log_client::LogClient as ProglogClient;
use duramen_client::wire::peer::PeerProof;
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_frontends::backend::FrontendDependencies;
use duramen_frontends::grpc::{GrpcFrontend, PROTOCOL, PeerService, RpcLimits};
use duramen_metadata::access::Gate;
use duramen_model::{ManualClock, Timestamp};
use duramen_net::authenticator::Authenticator;
use duramen_net::drain::{GracefulShutdownSignal, GracefulShutdownTrigger};
use duramen_net::listener::ConnectionCounters;
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_observe::metrics::{Outcome, ProtocolMetrics};
use duramen_observe::{Instruments, InvalidRequestLog};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use tokio::task::JoinHandle;
use tonic::transport::{Channel, Endpoint};

/// The wall clock of the server under test.
pub const NOW_MS: i64 = 1_700_000_000_000;

pub struct Server {
    pub partition: MemoryPartition,
    pub topics: MemoryTopics,
    pub gate: Gate,
    pub address: SocketAddr,
    pub readiness: Arc<ReportedReadiness>,
    pub counters: Arc<ConnectionCounters>,
    pub metrics: Arc<ProtocolMetrics>,
    pub drain: GracefulShutdownTrigger,
    pub serving: JoinHandle<std::io::Result<()>>,
}

impl Server {
    pub async fn start() -> Self {
        Self::start_with(rpc_limits()).await
    }

    pub async fn start_with(limits: RpcLimits) -> Self {
        Self::start_on(TcpListener::bind("127.0.0.1:0").unwrap(), limits, None)
    }

    pub async fn start_with_quotas(quotas: ClientQuotaEnforcer) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        Self::start_as(socket, rpc_limits(), None, quotas)
    }

    /// On this socket, with this service for other nodes.
    pub fn start_on(socket: TcpListener, limits: RpcLimits, peer: Option<PeerService>) -> Self {
        Self::start_as(socket, limits, peer, ClientQuotaEnforcer::default())
    }

    fn start_as(
        socket: TcpListener,
        limits: RpcLimits,
        peer: Option<PeerService>,
        quotas: ClientQuotaEnforcer,
    ) -> Self {
        let partition = MemoryPartition::new();
        let address = socket.local_addr().unwrap();
        let (backend, topics) = backend(&partition, address);
        let counters = Arc::clone(&backend.counters);
        let metrics = backend.instruments.metrics.protocol(&PROTOCOL);
        let readiness = Arc::<ReportedReadiness>::default();
        let reported = Arc::clone(&readiness) as Arc<dyn ReadinessReporter>;
        let gate = Gate::default();
        let authenticator = Authenticator::new(
            gate.clone(),
            Default::default(),
            PeerProof::default(),
            false,
            Arc::clone(&backend.clock),
            None,
            backend.logger.clone(),
        );
        authenticator.release_clients();
        let backend =
            FrontendDependencies { readiness: reported, quotas, authenticator, ..backend };
        let (drain_switch, drain) = GracefulShutdownSignal::channel();
        let frontend = GrpcFrontend {
            backend,
            limits,
            peer,
            cluster: None,
            admin: None,
            groups: None,
            queue: None,
        };
        let serving = tokio::spawn(frontend.serve(socket, drain));
        let drain = drain_switch;
        Self { partition, topics, gate, address, readiness, counters, metrics, drain, serving }
    }

    /// How many requests of a method ended so.
    pub fn requests(&self, method: &str, outcome: Outcome) -> u64 {
        self.metrics.requests(PROTOCOL.method(method), outcome).get()
    }

    pub async fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address)).unwrap();
        endpoint.connect().await.unwrap()
    }

    pub async fn proglog(&self) -> ProglogClient<Channel> {
        ProglogClient::new(self.channel().await)
    }

    pub async fn duramen(&self) -> DuramenClient<Channel> {
        DuramenClient::new(self.channel().await)
    }
}

/// A node that has this partition, for a front end at this address. The test changes the node through its topics.
pub fn backend(
    partition: &MemoryPartition,
    address: SocketAddr,
) -> (FrontendDependencies, MemoryTopics) {
    let clock = Arc::new(ManualClock::at(Timestamp(NOW_MS)));
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let node_id = "node-under-test".to_owned();
    let rpc_addr = address.to_string();
    let topics = MemoryTopics::of_one(partition, &node_id, &rpc_addr);
    let backend = FrontendDependencies {
        topics: Topics::new(topics.clone()),
        node: Arc::new(NodeInfo { node_id, name: "n1".into(), rpc_addr, version: "1.2.3".into() }),
        readiness: Arc::<ReportedReadiness>::default(),
        clock: clock.clone(),
        counters: Arc::default(),
        invalid_requests: InvalidRequestLog::new(clock.clone(), logger.clone()),
        observer: None,
        authenticator: Authenticator::open(clock),
        quotas: ClientQuotaEnforcer::default(),
        instruments: Instruments::default(),
        tls: None,
        links: PeerConnectionPool::new(None, PeerProof::default()),
        kafka_faults: Default::default(),
        logger,
    };
    (backend, topics)
}
