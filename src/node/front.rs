//! The front ends: what they are built from, and how each is joined with its actor.

use super::FAREWELL;
use super::dns::DnsPort;
use super::readiness::NodeReadiness;
use super::readings::Readings;
use super::reports::NodeReports;
use super::topics::NodeTopics;
use crate::actors::frontend::{self, FrontendActor, Serve};
use crate::api::observe::ObserveApi;
use crate::api::queue::QueueApi;
use crate::api::readiness::NodeInfo;
use crate::frontends::backend::Backend;
use crate::frontends::dns::{DnsFaults, DnsFrontend, DnsLimits};
use crate::frontends::grpc::{AdminService, GroupParts, GrpcFrontend, PeerService, RpcLimits};
use crate::frontends::http::{HttpFrontend, HttpLimits};
use crate::frontends::kafka::{KafkaFrontend, KafkaLimits, TopicDefaults};
use crate::guards::chance_of_machine;
use crate::guards::tls::Tls;
use crate::model::Clock;
use crate::net::authenticator::Authenticator;
use crate::net::call_limit::CallLimit;
use crate::net::drain::Drain;
use crate::net::listener::ConnectionCounters;
use crate::net::quota::{QuotaLimits, Quotas};
use crate::net::request_body::RequestBudget;
use crate::observe::metrics::Measure;
use crate::observe::{Complaints, Instruments};
use crate::ops::settings::{ByteSize, Loaded, Settings};
use crate::supervision::{Place, Supervisor};
use arc_swap::ArcSwapOption;
use slog::Logger;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;

/// What front ends are built from.
pub(super) struct FrontendContext {
    pub topics: NodeTopics,
    pub groups: GroupParts,
    pub queue: Option<Arc<dyn QueueApi>>,
    pub peer: PeerService,
    pub admin: AdminService,
    pub info: Arc<NodeInfo>,
    pub clock: Arc<dyn Clock>,
    pub complaints: Arc<Complaints>,
    pub observer: Arc<dyn ObserveApi>,
    pub settings: Arc<Settings>,
    pub authenticator: Arc<Authenticator>,
    pub instruments: Instruments,
    pub readings: Arc<Readings>,
    pub tls: Option<Arc<Tls>>,
    /// The address that Kafka's clients get for the node; `None`: the one that they used.
    pub kafka_advertised: Arc<ArcSwapOption<String>>,
    /// The settings with their origin, once they are known.
    pub loaded: Arc<ArcSwapOption<Loaded>>,
}

impl FrontendContext {
    /// The memory for incomplete requests, which both ports share.
    fn request_budget(&self) -> RequestBudget {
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

    /// The rules for answers of the DNS port; `None`: there is no such port.
    fn dns_faults(&self) -> Option<DnsFaults> {
        let new = || DnsFaults::new(chance_of_machine().next_u64());
        self.settings.dns.addr.map(|_| self.readings.dns_faults.get_or_init(new).clone())
    }

    /// Calls that may be open at once.
    fn calls(&self) -> CallLimit {
        let calls_max = self.settings.rpc.calls_max as usize;
        self.readings.calls.get_or_init(|| CallLimit::new(calls_max)).clone()
    }

    /// The node as the front end with these counters sees it.
    fn backend(&self, counters: &Arc<ConnectionCounters>, logger: Logger) -> Backend<NodeTopics> {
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
            logger,
        }
    }

    pub fn grpc_below(
        &self,
        front: &Supervisor,
        place: Place,
        socket: TcpListener,
        logger: Logger,
    ) {
        self.readings.authenticator.get_or_init(|| Arc::clone(&self.authenticator));
        let frontend = self.grpc(self.backend(&self.readings.rpc, logger));
        self.below(front, "grpc", place, socket, |socket, drain| frontend.serve(socket, drain));
    }

    fn grpc(&self, backend: Backend<NodeTopics>) -> GrpcFrontend<NodeTopics> {
        let rpc = &self.settings.rpc;
        let limits = RpcLimits {
            connections_max: rpc.connections_max as usize,
            streams_max: rpc.streams_max,
            cancelled_max: 8 * rpc.streams_max as usize,
            calls: self.calls(),
            request_budget: self.request_budget(),
            message_bytes_max: rpc.message_bytes_max.len(),
            outstanding_batches_max: rpc.outstanding_batches_max as usize,
            request_deadline: rpc.request_deadline,
            idle_max: rpc.idle_timeout,
            forward: rpc.forward,
            rotation_grace: self.settings.tls.rotation_grace,
            grace: self.settings.shutdown.grace,
            ..RpcLimits::default()
        };
        let (peer, admin) = (Some(self.peer.clone()), Some(self.admin.clone()));
        let groups = Some(self.groups.clone());
        let (queue, dns_faults) = (self.queue.clone(), self.dns_faults());
        GrpcFrontend { backend, limits, peer, admin, groups, queue, dns_faults }
    }

    pub fn http_below(&self, front: &Supervisor, socket: TcpListener, logger: Logger) {
        let http = &self.settings.http;
        let limits = HttpLimits {
            connections_max: http.connections_max as usize,
            request_budget: self.request_budget(),
            body_bytes_max: http.body_bytes_max.len(),
            request_deadline: self.settings.rpc.request_deadline,
            forward: self.settings.rpc.forward,
            rotation_grace: self.settings.tls.rotation_grace,
            grace: self.settings.shutdown.grace,
            ..HttpLimits::default()
        };
        let backend = self.backend(&self.readings.http, logger);
        let measure = Arc::clone(&self.readings) as Arc<dyn Measure>;
        let queue = self.queue.clone();
        let directory = self.admin.directory.clone();
        let grpc = Some(self.grpc(backend.clone()));
        let reports = Some(Arc::new(NodeReports {
            settings: Arc::clone(&self.settings),
            loaded: Arc::clone(&self.loaded),
            directory: directory.clone(),
        }) as _);
        let frontend = HttpFrontend { backend, limits, measure, queue, directory, grpc, reports };
        let place = Place::Control;
        self.below(front, "http", place, socket, |socket, drain| frontend.serve(socket, drain));
    }

    /// Adds a front end below `front`. `serve` is called at each start.
    fn below<F: Future<Output = io::Result<()>> + 'static>(
        &self,
        front: &Supervisor,
        name: &'static str,
        place: Place,
        socket: TcpListener,
        serve: impl FnOnce(TcpListener, Drain) -> F + Clone + Send + Sync + 'static,
    ) {
        let serve =
            Serve::new(move |draining| serve_until(draining, socket.try_clone(), serve.clone()));
        let spec = frontend::spec(name, self.settings.shutdown.grace + FAREWELL);
        let _ = front.child(spec, place, move |_, seat| FrontendActor::new(seat, serve.clone()));
    }

    pub fn kafka_below(
        &self,
        front: &Supervisor,
        place: Place,
        socket: TcpListener,
        logger: Logger,
    ) {
        let Settings { kafka, rpc, tls, shutdown, cluster, log, .. } = &*self.settings;
        let limits = KafkaLimits {
            connections_max: kafka.connections_max as usize,
            request_budget: self.request_budget(),
            request_bytes_max: rpc.message_bytes_max.len(),
            outstanding_max: rpc.outstanding_batches_max as usize,
            request_deadline: rpc.request_deadline,
            write_max: rpc.idle_timeout,
            rotation_grace: tls.rotation_grace,
            grace: shutdown.grace,
            advertised: Arc::clone(&self.kafka_advertised),
            creates_topics: kafka.creates_topics(),
            replication_factor: cluster.replication_factor,
            defaults: TopicDefaults {
                retention_age: log.retention_age,
                retention_bytes: log.retention_bytes.map(ByteSize::bytes),
                segment_bytes: log.segment_bytes_max.bytes(),
                segment_age: log.segment_age_max,
                batch_bytes_max: log.batch_bytes_max.bytes(),
                durability: log.durability.to_string(),
            },
            anyone_may_act: self.settings.insecure_listen,
            ..KafkaLimits::default()
        };
        let backend = self.backend(&self.readings.kafka, logger);
        let control = Arc::clone(&self.admin.view.control);
        let groups = Arc::clone(&self.groups.groups);
        let frontend = KafkaFrontend { backend, control, groups, limits };
        self.below(front, "kafka", place, socket, |socket, drain| frontend.serve(socket, drain));
    }

    pub fn dns_below(&self, front: &Supervisor, place: Place, port: DnsPort, logger: Logger) {
        let Some(faults) = self.dns_faults() else { return };
        let Settings { dns, shutdown, .. } = &*self.settings;
        let limits = DnsLimits {
            queries_per_second: dns.queries_per_second,
            grace: shutdown.grace,
            ..DnsLimits::default()
        };
        let frontend = DnsFrontend {
            backend: self.backend(&self.readings.dns, logger),
            control: Arc::clone(&self.admin.view.control),
            directory: self.admin.directory.clone(),
            records: port.records,
            upstream: dns.upstream,
            open_recursion: dns.open_recursion,
            faults,
            limits,
        };
        let udp = Arc::new(port.udp);
        self.below(front, "dns", place, port.tcp, async move |tcp, drain| {
            frontend.serve(tcp, udp.try_clone()?, drain).await
        });
    }
}

/// Connects a front end with its actor: when the actor is to stop, the front end drains.
fn serve_until<F: Future<Output = io::Result<()>> + 'static>(
    mut draining: frontend::Draining,
    socket: io::Result<TcpListener>,
    serve: impl FnOnce(TcpListener, Drain) -> F + 'static,
) -> frontend::Serving {
    Box::pin(async move {
        let socket =
            socket.map_err(|error| format!("cannot reuse the listening socket: {error}"))?;
        let (switch, drain) = Drain::channel();
        let forward = async move {
            // An error means that the actor is gone, and this future with it.
            let _ = draining.wait_for(|wanted| *wanted).await;
            switch.begin();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            served = serve(socket, drain) => served.map_err(|error| error.to_string()),
            () = forward => Ok(()),
        }
    })
}
