//! Serves the HTTP port on the current thread's runtime, until its last connection is closed.

use super::admin::AdminRoutes;
use super::error::InvalidRequestReason;
use super::offload::RequestOffloader;
use super::origin::AllowedHostNames;
use super::overload::{
    HttpOverloadLimiter, PROBE_CONNECTIONS, shortage_response, with_connection_close,
};
use super::request_metrics::PROTOCOL;
use super::routes::{self, router_of};
use super::{auth, keys, origin, request_metrics};
use crate::backend::FrontendDependencies;
use crate::calls::RequestMetricsRecorder;
use crate::grpc::{ConnectedClient, GrpcFrontend, GrpcWebEndpoint};
use crate::keys::KeyValueRequestHandler;
use crate::queue::QueueRouter;
use axum::Router;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use duramen_api::queue::QueueApi;
use duramen_cluster::route::PartitionRouter;
use duramen_net::authenticator::{Authenticator, RequiredAccess};
use duramen_net::browser::CheckedClients;
use duramen_net::connections::ConnectionActivityTracker;
use duramen_net::counted::with_byte_counts;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::drain_on_drop::DrainOnDropBody;
use duramen_net::handshake::HANDSHAKE_MAX;
use duramen_net::listener::{AcceptedConnection, Listener};
use duramen_net::request_body::BodyMemoryBudget;
use duramen_net::response_memory::{ChargedBody, ResponseMemory};
use duramen_net::stream::MaybeTlsStream;
use duramen_observe::metrics::{MetricsSource, ProtocolMetrics};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use slog::debug;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;
use tower::{Service, ServiceExt, service_fn};

/// The size of a connection's read buffer in bytes, which also limits the size of a request's headers. The buffer does
/// not count towards the memory budget for incomplete requests.
const READ_BYTES: usize = 64 << 10;

/// The value of [`HttpLimits::header_read_max`] that a node uses.
pub const HEADER_READ_MAX: Duration = Duration::from_secs(30);

/// Limits of the HTTP port.
#[derive(Debug, Clone)]
pub struct HttpLimits {
    /// The maximum number of open connections. At the limit, an idle connection is closed to make room, or else the new
    /// one is refused.
    pub connections_max: usize,
    /// The number of connections allowed beyond `connections_max` for queue workers that wait for messages.
    pub workers_max: usize,
    /// The memory budget shared by all request bodies that are still being received.
    pub request_budget: BodyMemoryBudget,
    /// The memory for responses that clients have not received yet.
    pub responses: ResponseMemory,
    /// The largest request body.
    pub body_bytes_max: usize,
    /// Whether to forward appends to leaders on other nodes.
    pub forward: bool,
    /// The timeout for receiving a request's headers, which is also the idle timeout between two requests.
    pub header_read_max: Duration,
    /// How long a connection may stay open after its certificates have been replaced.
    pub rotation_grace: Duration,
    /// The timeout of a request, including reading its body and any waiting.
    pub request_deadline: Duration,
    /// How long open requests may take to finish after graceful shutdown has begun.
    pub grace: Duration,
    /// The host names by which browsers may reach a node that has neither TLS nor access control.
    pub host_names: AllowedHostNames,
}

/// The HTTP front end of a node.
#[derive(Clone)]
pub struct HttpFrontend {
    /// The node's components.
    pub backend: FrontendDependencies,
    /// The limits for clients.
    pub limits: HttpLimits,
    /// The source of the data for `/metrics`.
    pub metrics_source: Arc<dyn MetricsSource>,
    /// The work queue, if the node has one.
    pub queue: Option<Arc<dyn QueueApi>>,
    /// The services offered as gRPC-Web, if any.
    pub grpc: Option<GrpcFrontend>,
    /// The administrative routes and the console.
    pub admin: Arc<dyn AdminRoutes>,
}

/// The state shared by all handlers.
pub struct HttpAppState {
    pub backend: FrontendDependencies,
    pub route: PartitionRouter,
    pub keys: KeyValueRequestHandler,
    pub limits: HttpLimits,
    pub drain: GracefulShutdownSignal,
    pub calls: Arc<RequestMetricsRecorder>,
    pub metrics_source: Arc<dyn MetricsSource>,
    pub queue: Option<QueueRouter>,
    /// A request counter, used to spread records without a key over the partitions round-robin.
    pub round_robin_counter: AtomicU32,
}

impl HttpFrontend {
    /// Serves connections until `drain` signals graceful shutdown. `/readyz` then reports the shutdown, connections
    /// accept no further requests, and open requests have the grace period to finish. Dropping the future closes
    /// everything immediately.
    ///
    /// # Errors
    /// Fails if the socket cannot be registered with the runtime.
    #[inline(never)]
    pub fn serve(
        self,
        socket: std::net::TcpListener,
        drain: GracefulShutdownSignal,
    ) -> BoxFuture<'static, io::Result<()>> {
        // Box the future so that it is compiled in this crate. An unboxed future would be compiled in the crate that
        // polls it, together with everything that it calls.
        Box::pin(self.run(socket, drain))
    }

    async fn run(
        self,
        socket: std::net::TcpListener,
        drain: GracefulShutdownSignal,
    ) -> io::Result<()> {
        let Self { backend, limits, metrics_source: measure, queue, grpc, admin } = self;
        let is_on_loopback = socket.local_addr()?.ip().to_canonical().is_loopback();
        let tls_config = backend.tls_config("http/1.1", HANDSHAKE_MAX, limits.rotation_grace);
        let listener = Listener {
            reserved_connections: PROBE_CONNECTIONS,
            ..backend.listener(socket, tls_config, limits.connections_max, &drain, limits.grace)
        };
        let header_read_max = limits.header_read_max;
        let responses = limits.responses.clone();
        let metrics = backend.instruments.metrics.protocol(&PROTOCOL);
        let logger = backend.logger.clone();
        let invalid_requests = Arc::clone(&backend.invalid_requests);
        let calls = Arc::new(RequestMetricsRecorder::new(backend.instruments.clone(), &PROTOCOL));
        let route = backend.partition_router(limits.forward, 2 * limits.body_bytes_max);
        let wait_max = limits.request_deadline;
        let queue =
            queue.map(|queue| backend.queue_router(queue, limits.forward, wait_max, &drain));
        let keys = backend.key_handler(route.clone(), &limits.responses);
        let round_robin_counter = AtomicU32::new(0);
        let app = HttpAppState {
            backend,
            route,
            keys,
            limits,
            drain,
            calls,
            metrics_source: measure,
            queue,
            round_robin_counter,
        };
        let port = Arc::new(HttpPortHandler {
            authenticator: Arc::clone(&app.backend.authenticator),
            host_names: app.backend.tls.is_none().then(|| app.limits.host_names.clone()),
            is_on_loopback,
            wait_max,
            overload_limiter: HttpOverloadLimiter::new(
                &app.limits,
                Arc::clone(&app.backend.counters),
            ),
            web: grpc.map(|grpc| grpc.web(app.drain.clone())),
            router: router(app, admin),
            reports: RequestOffloader::new(),
            probes: RequestOffloader::new(),
        });
        listener
            .run(
                |AcceptedConnection { stream, peer, caller, drain, slot, is_reserved: is_kept }| {
                    stream.with_tcp(|tcp| responses.limit_socket(tcp));
                    let account = responses.account();
                    let stream = AcceptedHttpConnection {
                        stream,
                        metrics: Arc::clone(&metrics),
                        slot: slot.clone(),
                    };
                    let client = ConnectedClient {
                        peer,
                        caller,
                        slot,
                        invalid_requests: Arc::clone(&invalid_requests),
                        responses: account.clone(),
                    };
                    let port = Arc::clone(&port);
                    let router = service_fn(move |request| {
                        Arc::clone(&port).respond(client.clone(), is_kept, request)
                    });
                    let logger = logger.clone();
                    let invalid_requests = Arc::clone(&invalid_requests);
                    async move {
                        let served = tokio::select! {
                            biased;
                            served = serve_connection(stream, router, header_read_max, drain) => served,
                            error = account.until_evicted() => {
                                debug!(logger, "connection ended"; "peer" => %peer, "error" => %error);
                                return;
                            }
                        };
                        if let Err(error) = served {
                            if error.is_parse() {
                                invalid_requests
                                    .note(peer, &format!("it does not speak HTTP/1.1: {error}"));
                            }
                            debug!(logger, "connection ended"; "peer" => %peer, "error" => %error);
                        }
                    }
                },
            )
            .await
    }
}

/// A client's connection to the HTTP port, with the metrics that count its traffic.
struct AcceptedHttpConnection {
    stream: MaybeTlsStream,
    metrics: Arc<ProtocolMetrics>,
    slot: ConnectionActivityTracker,
}

fn router(app: HttpAppState, admin: Arc<dyn AdminRoutes>) -> Router {
    let admin_routes = admin.router(&app.backend, &app.limits);
    let authenticator = Arc::clone(&app.backend.authenticator);
    let admission =
        auth::AuthMiddlewareState { authenticator, quotas: app.backend.quotas.clone(), admin };
    let admit = axum::middleware::from_fn_with_state(admission, auth::admit);
    let note = axum::middleware::from_fn_with_state(
        Arc::clone(&app.calls),
        request_metrics::instrument_request,
    );
    router_of(routes::table())
        .with_state(Arc::new(app))
        .merge(admin_routes)
        .layer(admit)
        .layer(note)
}

/// The request handler shared by all connections.
struct HttpPortHandler {
    authenticator: Arc<Authenticator>,
    /// The host names by which browsers may reach the node, or `None` with TLS, which makes the check unnecessary.
    host_names: Option<AllowedHostNames>,
    /// Whether the port listens only on a loopback address. If so, `host_names` binds programs as well as browsers.
    is_on_loopback: bool,
    /// How long a request may wait for the memory for its response.
    wait_max: Duration,
    overload_limiter: HttpOverloadLimiter,
    web: Option<GrpcWebEndpoint>,
    router: Router,
    reports: RequestOffloader,
    /// Readiness probes have their own threads, so that they never wait behind reports.
    probes: RequestOffloader,
}

impl HttpPortHandler {
    /// Handles a request, and charges its response to the connection.
    async fn respond(
        self: Arc<Self>,
        client: ConnectedClient,
        is_reserved: bool,
        request: http::Request<Incoming>,
    ) -> Result<Response<ChargedBody<Body>>, Infallible> {
        let account = client.responses.clone();
        let reply = self.admit(client, is_reserved, request).await?;
        Ok(reply.map(|body| ChargedBody::new(body, Some(account))))
    }

    /// Handles a request if the port has room for it. `is_reserved` means that the connection was accepted beyond the
    /// connection limit, so it may only serve a probe.
    async fn admit(
        self: Arc<Self>,
        client: ConnectedClient,
        is_reserved: bool,
        request: http::Request<Incoming>,
    ) -> Result<Response, Infallible> {
        let _waiting = match self.overload_limiter.admit(request.uri().path(), is_reserved) {
            Ok(permit) => permit,
            Err(crowded) => {
                return Ok(crowded.error_response(request.map(DrainOnDropBody::new).uri().path()));
            }
        };
        let mut reply = self.handle_request(client, request).await?;
        // A page that embeds a URL as an image or script sends no `Origin` header, and so passes the origin check. This
        // header tells the browser to withhold the response from such a page.
        let policy = http::HeaderValue::from_static("same-origin");
        reply.headers_mut().insert("cross-origin-resource-policy", policy);
        Ok(if is_reserved { with_connection_close(reply) } else { reply })
    }

    /// Returns the offloader for a route whose cost grows with the cluster.
    fn offloader_for(&self, path: &str) -> Option<&RequestOffloader> {
        match path {
            "/metrics" | "/observe/tree" | "/observe/explain" | "/observe/alerts" => {
                Some(&self.reports)
            }
            "/readyz" => Some(&self.probes),
            _ => None,
        }
    }

    /// Passes a request and its client's identity to the handler, and records invalid requests.
    async fn handle_request(
        &self,
        client: ConnectedClient,
        mut request: http::Request<Incoming>,
    ) -> Result<Response, Infallible> {
        let is_probe =
            super::auth::required_access(request.uri().path()) == RequiredAccess::Nothing;
        // A starting node must learn the access policy before it checks the `Host` header, because that check depends
        // on whether access control is on.
        if self.authenticator.holds_clients() && !is_probe {
            self.authenticator.until_released().await;
        }
        let names = if self.authenticator.is_open() { self.host_names.as_ref() } else { None };
        let checked = if self.is_on_loopback && !is_probe {
            CheckedClients::All
        } else {
            CheckedClients::Browsers
        };
        let reply = if let Err(foreign) = origin::check(request.headers(), names, checked) {
            foreign.into_response()
        } else if let Some(web) = self.web.as_ref().filter(|web| web.serves(&request)) {
            let reply = if GrpcWebEndpoint::is_report(&request) {
                self.reports.run(Box::pin(web.clone().call_buffered(client, request))).await
            } else {
                web.call(client, request).await
            };
            return Ok(reply.into_response());
        } else if is_fixed_size_read(request.method(), request.uri().path())
            && let Err(shortage) = client.responses.wait_for_room(self.wait_max).await
        {
            shortage_response(shortage, request.map(DrainOnDropBody::new).uri().path())
        } else {
            request.extensions_mut().insert(client.clone());
            let offloader = self.offloader_for(request.uri().path());
            let replying = self.router.clone().oneshot(request.map(DrainOnDropBody::new));
            match offloader {
                Some(offloader) => offloader.run(Box::pin(replying)).await?,
                None => replying.await?,
            }
        };
        if let Some(InvalidRequestReason(reason)) = reply.extensions().get() {
            client.invalid_requests.note(client.peer, reason);
        }
        Ok(reply)
    }
}

/// Returns whether a request returns records or jobs, but cannot return fewer when memory is short.
fn is_fixed_size_read(method: &http::Method, path: &str) -> bool {
    if method == http::Method::GET {
        path == "/" || keys::split_key_path(path).is_some()
    } else {
        matches!(path, "/message/dequeue" | "/message/get" | "/queue/peek")
    }
}

async fn serve_connection<R>(
    AcceptedHttpConnection { stream, metrics, slot }: AcceptedHttpConnection,
    router: R,
    header_read_max: Duration,
    drain: GracefulShutdownSignal,
) -> Result<(), hyper::Error>
where
    R: Service<http::Request<Incoming>, Response = Response<ChargedBody<Body>>, Error = Infallible>
        + Clone,
{
    // Wait for the socket to become readable only without TLS. With TLS, the first request may already have been
    // buffered along with the end of the handshake.
    if stream.is_plain() {
        tokio::select! {
            // Either a request has begun to arrive or the connection has closed. hyper finds out which.
            _ = tokio::time::timeout(header_read_max, stream.readable()) => {}
            // The node is shutting down and the client has not sent a request, so close the connection immediately.
            () = drain.clone().begun() => return Ok(()),
        }
    }
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(header_read_max).max_buf_size(READ_BYTES);
    let service = TowerToHyperService::new(router);
    let stream = with_byte_counts(stream, metrics, slot);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut drain = drain.poller();
    let mut is_notified = false;
    poll_fn(|cx| {
        if !is_notified && drain.poll_begun(cx) {
            is_notified = true;
            connection.as_mut().graceful_shutdown();
        }
        connection.as_mut().poll(cx)
    })
    .await
}
