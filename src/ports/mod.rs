//! Opens and serves the client ports. Start with `PORTS`, which has one `FrontendPortDefinition` for each protocol. From a `FrontendPortDefinition`, the
//! node derives the socket, the actor and the connection metrics. It also lists the port in `ports.json`, in its log
//! and in its startup message. Gossip opens its own port.

mod context;
pub(crate) mod dns;
mod grpc;
pub(crate) mod guard;
mod http;
mod kafka;
pub(crate) mod limits;
pub mod port_limits;
pub(crate) mod readiness;
mod reports;

pub use context::FrontendDeps;
pub(crate) use context::InjectedFrontendFaults;

use duramen_actors::task::{self as task_actor, TaskActor, TaskFutureFactory};
use duramen_frontends::backend::FrontendDependencies;
use duramen_guards::OpenFiles;
use duramen_net::bound_socket::BoundSocket;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::listener::{self, ConnectionCounters};
use duramen_observe::metrics::Protocol;
use duramen_ops::settings::Settings;
use duramen_runtime::replicas::shards::NodeShardThreads;
use duramen_runtime::tree::{CLOSE_GRACE, NodeError};
use duramen_supervision::{ActorThread, Supervisor};
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Weak};

/// The protocols that every node supports.
pub(crate) static PORTS: &[&FrontendPortDefinition] =
    &[&grpc::PORT, &http::PORT, &kafka::PORT, &dns::PORT];

/// A description of how a node serves one protocol.
#[derive(Debug)]
pub struct FrontendPortDefinition {
    /// The port's section in the settings, and its key in `ports.json`.
    pub section: &'static str,
    /// The port's human-readable name, for messages to the user.
    pub title: &'static str,
    /// The protocol's name and methods for metrics and traces. The port's actor has the same name.
    pub protocol: &'static Protocol,
    /// Whether the port serves health probes. Such a port runs on the control thread, and may use the last available
    /// file descriptors.
    pub serves_probes: bool,
    /// Reads `connections_max` from the port's settings, for warnings and `explain`. The front end enforces the limit.
    pub connections_max: fn(&Settings) -> Option<u32>,
    /// Opens the socket, or returns `None` if the settings disable the port. This runs before any other component of
    /// the node exists.
    pub open: fn(&Settings) -> Result<Option<BoundFrontendPort>, NodeError>,
}

impl FrontendPortDefinition {
    /// Listens on `addr`.
    ///
    /// # Errors
    /// [`NodeError::Listen`].
    pub fn listen(&self, addr: SocketAddr) -> Result<TcpListener, NodeError> {
        listener::listen(addr).map_err(|source| self.cannot_listen(addr, source))
    }

    fn cannot_listen(&self, addr: SocketAddr, source: io::Error) -> NodeError {
        NodeError::Listen { addr, what: self.title, source }
    }
}

/// The node's APIs and shared state, on which a front end is built.
pub type NodeBackend = FrontendDependencies;

/// A port's listening socket, before its front end has been started.
pub struct BoundFrontendPort {
    addr: Option<SocketAddr>,
    /// The port's additional listeners, by their keys in `ports.json`.
    listeners: Vec<(String, SocketAddr)>,
    /// All listening sockets of the port. The front end owns them.
    bound: Vec<Weak<BoundSocket>>,
    build: Box<BuildFrontendFn>,
}

type BuildFrontendFn = dyn FnOnce(&FrontendDeps, NodeBackend) -> TaskFutureFactory;

impl BoundFrontendPort {
    /// Wraps a listener. `build` is called once to create the front end. Each time the port's actor starts, it calls
    /// `serve` with a clone of that front end.
    pub fn new<F, S>(
        socket: TcpListener,
        build: impl FnOnce(&FrontendDeps, NodeBackend) -> F + 'static,
        serve: fn(F, TcpListener, GracefulShutdownSignal) -> S,
    ) -> Self
    where
        F: Clone + Send + Sync + 'static,
        S: Future<Output = io::Result<()>> + 'static,
    {
        let addr = socket.local_addr().ok();
        let socket = Arc::new(BoundSocket::new(socket));
        let bound = vec![Arc::downgrade(&socket)];
        let build = move |context: &FrontendDeps, backend| {
            let frontend = build(context, backend);
            TaskFutureFactory::new(move |draining| {
                let frontend = frontend.clone();
                let serve = move |socket, drain| serve(frontend, socket, drain);
                serve_until(draining, Arc::clone(&socket), serve)
            })
        };
        Self { addr, listeners: Vec::new(), bound, build: Box::new(build) }
    }
}

/// A port of a running node.
#[derive(Debug, Clone)]
pub(crate) struct RunningFrontendPort {
    pub port: &'static FrontendPortDefinition,
    /// The bound address, or `None` if the port is disabled. A disabled port still has metrics.
    pub addr: Option<SocketAddr>,
    listeners: Vec<(String, SocketAddr)>,
    bound: Vec<Weak<BoundSocket>>,
    pub counters: Arc<ConnectionCounters>,
}

/// The ports of a running node.
#[derive(Debug, Clone)]
pub struct RunningFrontendPorts(pub(super) Vec<RunningFrontendPort>);

/// The socket of each port, in the order of [`RunningFrontendPorts`]. A disabled port has `None`.
pub(crate) struct BoundListenerSockets(Vec<Option<BoundFrontendPort>>);

impl RunningFrontendPorts {
    /// Opens the sockets of [`PORTS`], then those of `more`.
    pub(crate) fn open(
        settings: &Settings,
        more: &[&'static FrontendPortDefinition],
        files: &Arc<OpenFiles>,
    ) -> Result<(Self, BoundListenerSockets), NodeError> {
        let open = |&port: &&'static FrontendPortDefinition| {
            let socket = (port.open)(settings)?;
            let addr = socket.as_ref().and_then(|socket| socket.addr);
            let counters =
                Arc::new(ConnectionCounters::with_file_budget(files, port.serves_probes));
            let listeners = socket.iter().flat_map(|socket| socket.listeners.clone()).collect();
            let bound = socket.iter().flat_map(|socket| socket.bound.clone()).collect();
            Ok((RunningFrontendPort { port, addr, listeners, bound, counters }, socket))
        };
        let opened: Result<_, NodeError> = PORTS.iter().chain(more).map(open).collect();
        opened.map(|(ports, sockets)| (Self(ports), BoundListenerSockets(sockets)))
    }

    /// Iterates over the enabled ports and their addresses.
    pub fn listening(&self) -> impl Iterator<Item = (&'static FrontendPortDefinition, SocketAddr)> {
        self.0.iter().filter_map(|state| Some((state.port, state.addr?)))
    }

    /// Iterates over the additional listeners of all ports, with their keys in `ports.json`.
    pub fn listeners(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        let all = self.0.iter().flat_map(|state| &state.listeners);
        all.map(|(key, addr)| (key.as_str(), *addr))
    }

    /// All addresses, by their keys in `ports.json`.
    pub fn addresses(&self) -> BTreeMap<&str, SocketAddr> {
        self.listening().map(|(port, addr)| (port.section, addr)).chain(self.listeners()).collect()
    }

    /// Returns the address of the port with the given settings section, or `None` if it is disabled.
    pub fn addr(&self, section: &str) -> Option<SocketAddr> {
        self.listening().find(|(port, _)| port.section == section).map(|(_, addr)| addr)
    }

    /// Returns the connection counters of the port with the given settings section.
    pub(crate) fn connections(&self, section: &str) -> Option<Arc<ConnectionCounters>> {
        let state = self.0.iter().find(|state| state.port.section == section)?;
        Some(Arc::clone(&state.counters))
    }

    /// Makes each port close when its front end drains. Otherwise, the OS would keep accepting connections that nothing
    /// serves until the whole node has stopped.
    pub(crate) fn close_with_frontends(&self) {
        for socket in self.0.iter().flat_map(|state| &state.bound).filter_map(Weak::upgrade) {
            socket.close();
        }
    }

    /// Adds a front end actor for each open socket, as a child of the supervisor `frontends`.
    pub(crate) fn serve(
        &self,
        BoundListenerSockets(sockets): BoundListenerSockets,
        context: &FrontendDeps,
        frontends: &Supervisor,
        shards: &NodeShardThreads,
    ) {
        for (RunningFrontendPort { port, counters, .. }, socket) in self.0.iter().zip(sockets) {
            let Some(BoundFrontendPort { build, .. }) = socket else { continue };
            let serve = build(context, context.backend(port.protocol.name, counters));
            let place = if port.serves_probes { ActorThread::Control } else { shards.thread(0) };
            if [grpc::PORT.section, kafka::PORT.section].contains(&port.section) {
                counters.set_shard_pool(&shards.view.pool);
            }
            let spec =
                task_actor::spec(port.protocol.name, context.settings.shutdown.grace + CLOSE_GRACE);
            // gRPC is vital because other nodes need it, as does the command that releases an actor from quarantine.
            let is_vital = port.section == grpc::PORT.section;
            let parent = if is_vital { frontends.vital() } else { frontends.clone() };
            let _ = parent.child(spec, place, move |_, env| TaskActor::new(env, serve.clone()));
        }
    }
}

impl slog::KV for RunningFrontendPorts {
    fn serialize(&self, record: &slog::Record<'_>, to: &mut dyn slog::Serializer) -> slog::Result {
        // Iterate in reverse, because slog serializes the key-value pairs of a log line in reverse order.
        let mut ports = self.0.iter().rev();
        ports.try_for_each(|state| {
            slog::Value::serialize(&state.addr, record, state.port.section, to)
        })
    }
}

/// Runs a front end in its actor, and drains it when the actor is told to stop.
fn serve_until<F: Future<Output = io::Result<()>> + 'static>(
    mut draining: task_actor::DrainSignal,
    bound: Arc<BoundSocket>,
    serve: impl FnOnce(TcpListener, GracefulShutdownSignal) -> F + 'static,
) -> task_actor::ServeFuture {
    Box::pin(async move {
        let mut stopping = draining.clone();
        let (switch, drain) = GracefulShutdownSignal::channel();
        let forward = async move {
            // The wait fails only if the actor is gone, and then this future is dropped too.
            let _ = draining.wait_for(|wanted| *wanted).await;
            switch.begin();
            std::future::pending::<()>().await;
        };
        let serving = async {
            let socket = bound.try_clone();
            let socket =
                socket.map_err(|error| format!("cannot reuse the listening socket: {error}"))?;
            serve(socket, drain).await.map_err(|error| error.to_string())
        };
        let outcome = tokio::select! {
            served = serving => served,
            () = forward => Ok(()),
        };
        // A front end that starts while the node is stopping finds its sockets closed, which is not a crash.
        if outcome.is_err() && bound.is_closed() {
            let _ = stopping.wait_for(|wanted| *wanted).await;
            return Ok(());
        }
        outcome
    })
}
