//! Routes each gRPC call to the service named in its path. `log.v1.Log` and `duramen.v1.Log` are on the hot path, so
//! they are called without boxing or a routing table.

use super::admin::BoxedService;
use super::log::DuramenLogService;
use super::log_v1::LogV1Service;
use super::methods::{self, Forwarding, Input, Method, PROTOCOL};
use super::reauthorize::ReauthorizingRequestBody;
use super::relay::{self, GrpcCallForwarder};
use super::reply::{self, CallGuards, StatusRewritingResponseBody, rewrite_response};
use crate::calls::{
    CallMethodAndTraceContext, InFlightCallGuard, RequestMetricsRecorder, basic_auth_header,
    client_labels, credentials,
};
use duramen_client::wire::pb::duramen::v1::log_server as duramen;
use duramen_client::wire::pb::log::v1::log_server as log_v1;
use duramen_cluster::peers::connection_pool::is_forwarded;
use duramen_cluster::peers::renewal::ReconnectSignal;
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::Denied;
use duramen_net::authenticator::{
    Authenticator, CallerAuthorizer, Credentials, PasswordCheckResult, RequiredAccess,
};
use duramen_net::call_limit::{CallPermit, ConcurrentCallLimiter, OpenCallCounter, TooManyCalls};
use duramen_net::connections::{ConnectionActivityTracker, OpenCallCountGuard};
use duramen_net::drain_on_drop::DrainOnDropBody;
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_net::request_body::{
    BodyMemoryBudget, MessageSizeLimit, RequestBody, RequestBodyReadError,
};
use duramen_net::response_memory::ResponseAccount;
use duramen_observe::InvalidRequestLog;
use duramen_observe::metrics::Outcome;
use futures_util::future::Either;
use http_body_util::BodyExt;
use http_body_util::combinators::MapErr;
use hyper::body::Incoming;
use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::Status;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

/// The maximum size of a client's message to services other than `duramen.v1.Log`. It is gRPC's default limit, which
/// clients of `log.v1` expect.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// How long a call may wait for its quota of requests. Most commands do not repeat a call that is rejected.
const QUOTA_WAIT_MAX: Duration = Duration::from_secs(2);
/// The service that other nodes call.
const PEER_SERVICE: &str = "duramen.v1.Peer";
/// The gRPC health check method, which health probes call.
const PROBE: &str = "/grpc.health.v1.Health/Check";

type GrpcRequestBody = ReauthorizingRequestBody<
    MapErr<RequestBody<DrainOnDropBody>, fn(RequestBodyReadError) -> Status>,
>;
type GrpcHttpRequest = http::Request<GrpcRequestBody>;
type GrpcHttpResponse = http::Response<tonic::body::Body>;
type NamedServices =
    Vec<(&'static str, BoxCloneSyncService<GrpcHttpRequest, GrpcHttpResponse, Infallible>)>;

/// The gRPC port's limits on the size, memory and arrival time of requests, and on the number of concurrent calls.
#[derive(Debug, Clone)]
pub struct GrpcAdmissionLimits {
    /// The memory budget shared by clients' incomplete requests.
    pub client_budget: BodyMemoryBudget,
    /// The memory budget for other nodes' incomplete requests. It is separate so that clients cannot exhaust it.
    pub peer_budget: BodyMemoryBudget,
    /// How long a request may take to arrive.
    pub receive_timeout: Duration,
    /// The maximum size of a `duramen.v1.Log` message.
    pub bytes_max: MessageSizeLimit,
    /// The limit on open calls from clients.
    pub calls: ConcurrentCallLimiter,
    /// The separate limit on open calls from other nodes.
    pub peer_calls: ConcurrentCallLimiter,
    /// A separate allowance of open calls for queue workers. Workers' calls beyond it count against `calls`.
    pub worker_calls: ConcurrentCallLimiter,
}

impl GrpcAdmissionLimits {
    /// Creates the counters that limit a new connection's open calls: one each for clients, nodes and queue workers.
    fn for_connection(&self) -> [OpenCallCounter; 3] {
        [&self.calls, &self.peer_calls, &self.worker_calls]
            .map(ConcurrentCallLimiter::for_connection)
    }
}

/// All services of the port, combined into the single service that handles a connection.
#[derive(Clone)]
pub struct GrpcDispatcher {
    log_v1: log_v1::LogServer<LogV1Service>,
    duramen: duramen::LogServer<DuramenLogService>,
    other_services: Arc<NamedServices>,
    calls: Arc<RequestMetricsRecorder>,
    authenticator: Arc<Authenticator>,
    quotas: ClientQuotaEnforcer,
    limits: GrpcAdmissionLimits,
    /// The counters that limit this connection's open calls: one each for clients, other nodes and queue workers.
    call_limits: [OpenCallCounter; 3],
    /// The client of this connection.
    client: Option<ConnectedClient>,
    /// Set if this connection was accepted beyond the client connection limit, and so is reserved for other nodes.
    reserved: Option<ReservedForPeers>,
    /// Set if the client's certificate proves that it is another node.
    reconnect: Option<ReconnectSignal>,
    /// Relays calls that are addressed to another node. `None` if the node has no cluster.
    relay: Option<Arc<GrpcCallForwarder>>,
}

/// Marks a connection that was accepted beyond the client connection limit. Such a connection only serves other nodes
/// or a single health probe, so that clients cannot lock out nodes and probes.
///
/// The boolean becomes true when a call arrives that is not for the peer service. The connection is then closed after
/// the response.
pub type ReservedForPeers = Arc<AtomicBool>;

/// The address and identity of the client at the other end of a gRPC connection.
#[derive(Debug, Clone)]
pub struct ConnectedClient {
    /// The client's address.
    pub peer: SocketAddr,
    /// The client's identity, as far as the connection proves it.
    pub caller: duramen_model::Caller,
    /// The log in which the client's invalid requests are recorded.
    pub invalid_requests: Arc<InvalidRequestLog>,
    /// Tracks the calls on the client's connection.
    pub slot: ConnectionActivityTracker,
    /// The connection's use of the memory for responses.
    pub responses: ResponseAccount,
}

impl ConnectedClient {
    /// Returns whether the client's certificate proves that it is another node.
    pub fn is_node(&self) -> bool {
        self.caller.peer.is_some()
    }
}

/// Returns whether the response to a call counts against the memory for responses. The peer service is exempt, so that
/// clients cannot get Raft's connections closed.
pub(super) fn is_response_charged<B>(call: &http::Request<B>) -> bool {
    !call.uri().path().trim_start_matches('/').starts_with(PEER_SERVICE)
}

impl GrpcDispatcher {
    /// Creates a dispatcher that serves only `log.v1.Log` and `duramen.v1.Log`.
    pub fn new(
        log_v1: log_v1::LogServer<LogV1Service>,
        duramen: duramen::LogServer<DuramenLogService>,
        calls: Arc<RequestMetricsRecorder>,
        authenticator: Arc<Authenticator>,
        quotas: ClientQuotaEnforcer,
        limits: GrpcAdmissionLimits,
    ) -> Self {
        let others = Arc::default();
        let call_limits = limits.for_connection();
        let client = None;
        let reserved = None;
        let relay = None;
        Self {
            log_v1,
            duramen,
            other_services: others,
            calls,
            authenticator,
            quotas,
            limits,
            call_limits,
            client,
            reserved,
            reconnect: None,
            relay,
        }
    }

    /// Sets the relay for calls that are addressed to another node.
    #[must_use]
    pub fn with_relay(self, relay: Option<GrpcCallForwarder>) -> Self {
        Self { relay: relay.map(Arc::new), ..self }
    }

    /// Returns a dispatcher for one connection. `reserved` is `Some` if the connection is reserved for other nodes.
    #[must_use]
    pub fn for_connection(
        &self,
        client: ConnectedClient,
        reserved: Option<ReservedForPeers>,
    ) -> Self {
        Self {
            client: Some(client),
            reserved,
            call_limits: self.limits.for_connection(),
            ..self.clone()
        }
    }

    /// Sets the signal that tells another node's streams to move to a new connection.
    #[must_use]
    pub(super) fn with_reconnect_signal(self, reconnect: Option<ReconnectSignal>) -> Self {
        Self { reconnect, ..self }
    }

    /// Returns the names of all services.
    pub fn services(&self) -> Vec<&'static str> {
        let logs = [
            log_v1::LogServer::<LogV1Service>::NAME,
            duramen::LogServer::<DuramenLogService>::NAME,
        ];
        self.other_services.iter().map(|(name, _)| *name).chain(logs).collect()
    }

    /// Adds a service that is not on the hot path. Does nothing if `service` is `None`.
    #[must_use]
    pub fn with<S>(mut self, service: Option<S>) -> Self
    where
        S: Service<GrpcHttpRequest, Response = GrpcHttpResponse, Error = Infallible> + NamedService,
        S: Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
    {
        let service = service.map(|service| (S::NAME, BoxCloneSyncService::new(service)));
        Arc::make_mut(&mut self.other_services).extend(service);
        self
    }

    /// Adds type-erased services, such as the administrative ones from `duramen-admin`.
    #[must_use]
    pub fn with_boxed(mut self, services: Vec<BoxedService>) -> Self {
        for BoxedService { name, service } in services {
            let service =
                service.map_request(|call: GrpcHttpRequest| call.map(tonic::body::Body::new));
            Arc::make_mut(&mut self.other_services).push((name, BoxCloneSyncService::new(service)));
        }
        self
    }
}

impl hyper::service::Service<http::Request<Incoming>> for GrpcDispatcher {
    type Response = http::Response<StatusRewritingResponseBody>;
    type Error = Infallible;
    type Future = Either<GrpcResponseFuture, BoxFuture<Self::Response, Infallible>>;

    fn call(&self, call: http::Request<Incoming>) -> Self::Future {
        let method = methods::find(call.uri().path());
        let needed = method.access;
        let (header, keyless_token) = if needed == RequiredAccess::Nothing {
            (None, None)
        } else {
            let headers = call.headers();
            (basic_auth_header(headers), self.authenticator.token_without_key(headers))
        };
        let password = header.zip(self.client.as_ref().map(|client| client.peer));
        // While the node starts, client calls wait until it knows the access policy. Calls from other nodes must not
        // wait, because they deliver the catalogue that contains the policy.
        let is_held = !matches!(needed, RequiredAccess::Nothing | RequiredAccess::Node)
            && self.authenticator.holds_clients();
        if password.is_none() && keyless_token.is_none() && !is_held {
            return Either::Left(self.handle_call(call, method, None));
        }
        let own = self.clone();
        Either::Right(Box::pin(async move {
            if is_held {
                own.authenticator.until_released().await;
            }
            if let Some(token) = keyless_token {
                own.authenticator.wait_for_key_of(&token).await;
            }
            let password_result = match password {
                Some((header, peer)) => {
                    Some(own.authenticator.check_basic(header.as_bytes(), peer).await)
                }
                None => None,
            };
            own.handle_call(call, method, password_result.as_ref()).await
        }))
    }
}

impl GrpcDispatcher {
    fn handle_call(
        &self,
        call: http::Request<Incoming>,
        method: &Method,
        password: Option<&PasswordCheckResult>,
    ) -> GrpcResponseFuture {
        let mut call = self.limit_request(call, method);
        if let Some(client) = &self.client {
            call.extensions_mut().insert(client.clone());
        }
        if let Some(reconnect) = &self.reconnect {
            call.extensions_mut().insert(reconnect.clone());
        }
        let mut open = self.begin_call(&mut call, method);
        let (reply, client, guards) = self.start_call(call, method, password, open.as_mut());
        GrpcResponseFuture { reply, client, open, guards }
    }

    /// Admits a call, and passes it on. Returns its response, the client whose invalid requests are to be recorded, and
    /// the guards to hold until the response ends.
    fn start_call(
        &self,
        mut call: GrpcHttpRequest,
        method: &Method,
        password: Option<&PasswordCheckResult>,
        open: Option<&mut InFlightCallGuard>,
    ) -> (BoxFuture<GrpcHttpResponse, Infallible>, Option<ConnectedClient>, CallGuards) {
        let uri = call.uri().clone();
        let service = uri.path().strip_prefix('/').and_then(|path| path.split_once('/'));
        let name = service.map(|(name, _)| name);
        if let Some(reserved) = &self.reserved
            && name != Some(PEER_SERVICE)
        {
            reserved.store(true, Ordering::Release);
            if uri.path() != PROBE {
                return (overloaded_response(), self.client.clone(), (None, None));
            }
        }
        let permit = match self.permit(method) {
            Ok(permit) => Some(permit),
            Err(taken) => {
                return (rejection_response(taken), self.client.clone(), (None, None));
            }
        };
        let mut used = self.client.as_ref().map(|client| client.slot.call());
        let admitted = self.admit(&mut call, method, password);
        let within_quota = count_request(&call, method, open);
        let pause = match admitted.map_err(Refusal::from).and(within_quota) {
            Ok(pause) => pause,
            Err(refusal) => {
                return (rejection_response(refusal), self.client.clone(), (permit, None));
            }
        };
        // A health check does not protect its connection from eviction at the connection limit.
        if method.access != RequiredAccess::Nothing {
            used = used.map(OpenCallCountGuard::authorized);
        }
        if let Some(relay) = &self.relay
            && let Some(target) = relay.target(method, &call)
        {
            let reply = target
                .map_or_else(rejection_response, |at| relay_call(Arc::clone(relay), at, call));
            return (after(pause, reply), self.client.clone(), (permit, used));
        }
        let (reply, client) = self.call_service(name, call);
        (after(pause, self.after_room_for_response(method, reply)), client, (permit, used))
    }

    /// Passes a call to its service. Generated servers are always ready, so none is polled first.
    ///
    /// Also returns the client if its invalid requests are to be recorded, which excludes operators and probes.
    fn call_service(
        &self,
        name: Option<&str>,
        call: GrpcHttpRequest,
    ) -> (BoxFuture<GrpcHttpResponse, Infallible>, Option<ConnectedClient>) {
        let reply = match name {
            Some(<duramen::LogServer<DuramenLogService> as NamedService>::NAME) => {
                self.duramen.clone().call(call)
            }
            Some(<log_v1::LogServer<LogV1Service> as NamedService>::NAME) => {
                self.log_v1.clone().call(call)
            }
            _ => match self.other_services.iter().find(|(known, _)| Some(*known) == name) {
                Some((_, service)) => return (service.clone().call(call), None),
                None => unimplemented(),
            },
        };
        (reply, self.client.clone())
    }

    /// Delays a call that reads records or jobs until there is memory for its response.
    fn after_room_for_response(
        &self,
        method: &Method,
        reply: BoxFuture<GrpcHttpResponse, Infallible>,
    ) -> BoxFuture<GrpcHttpResponse, Infallible> {
        let account = match &self.client {
            Some(client) if method.is_fixed_size_read && client.responses.is_under_pressure() => {
                client.responses.clone()
            }
            _ => return reply,
        };
        let time = self.limits.receive_timeout;
        Box::pin(async move {
            match account.wait_for_room(time).await {
                Ok(()) => reply.await,
                Err(shortage) => rejection_response(shortage).await,
            }
        })
    }

    /// Limits the time and memory that a call's request may take.
    fn limit_request(&self, call: http::Request<Incoming>, method: &Method) -> GrpcHttpRequest {
        let (head, body) = call.into_parts();
        let limits = &self.limits;
        let (request_budget, bytes_max) = match method.access {
            RequiredAccess::Node => (&limits.peer_budget, MessageSizeLimit::Other),
            _ if method.carries_records() => (&limits.client_budget, limits.bytes_max),
            _ => (&limits.client_budget, MessageSizeLimit::Fixed(MESSAGE_BYTES_MAX)),
        };
        let is_stream = method.input != Input::Message;
        let body = DrainOnDropBody::new(body).skip_drain_if(is_stream);
        let body =
            request_budget.of_call(&PROTOCOL, body, limits.receive_timeout, bytes_max, is_stream);
        let status: fn(RequestBodyReadError) -> Status = |error| match error {
            RequestBodyReadError::Broken(error) => Status::from_error(error),
            other => Refusal::from(other).into(),
        };
        http::Request::from_parts(head, ReauthorizingRequestBody::new(body.map_err(status)))
    }

    /// Acquires a permit from the limit on open calls that applies to this call. Fails if that limit has been reached.
    fn permit(&self, method: &Method) -> Result<CallPermit, TooManyCalls> {
        let [of_clients, of_nodes, of_workers] = &self.call_limits;
        if method.access == RequiredAccess::Node {
            of_nodes.try_acquire()
        } else if method.is_for_workers {
            of_workers.try_acquire().or_else(|_| of_clients.try_acquire())
        } else {
            of_clients.try_acquire()
        }
    }

    /// Authenticates and authorizes a call. Permissions on a topic are checked by the call's handler.
    fn admit(
        &self,
        call: &mut GrpcHttpRequest,
        method: &Method,
        password: Option<&PasswordCheckResult>,
    ) -> Result<(), Denied> {
        // A call without a connection comes from this process.
        let Some(client) = &self.client else { return Ok(()) };
        let path = call.uri().path();
        let needed = method.access;
        if needed == RequiredAccess::Nothing {
            return Ok(());
        }
        let mut auth = self.authenticator.authenticate(
            Credentials { password, ..credentials(call.headers()) },
            &client.caller,
            client.peer,
            (&PROTOCOL, path),
        )?;
        if let Some(name) = relay::client_of(method, call) {
            auth = auth.relayed_for(&name);
        }
        if !is_for_nodes(method, call) {
            auth.check_is_client()?;
        }
        let is_log_v1 = path.starts_with("/log.v1.");
        let admitted = auth
            .check_required_access(needed)
            .map_err(|denied| if is_log_v1 { denied.of_the_book() } else { denied });
        let is_from_node = needed == RequiredAccess::Node
            || auth.may_claim_to_be_node() && is_forwarded(call.headers());
        // Strangers get no account, so that they cannot crowd out the clients.
        if !is_from_node && (admitted.is_ok() || auth.caller().subject.is_some()) {
            self.quotas.open_account(&mut auth, &client.slot, client_labels(call.headers()));
        }
        if method.input == Input::Message && !matches!(needed, RequiredAccess::Topic(_)) {
            let again = auth.clone();
            call.body_mut().require(again, needed);
        }
        call.extensions_mut().insert(auth);
        admitted
    }

    /// Assigns a call its request id and trace context. Returns `None` for a produce stream, in which each request is
    /// instead assigned its own id when it is read.
    fn begin_call(&self, call: &mut GrpcHttpRequest, method: &Method) -> Option<InFlightCallGuard> {
        let head = CallMethodAndTraceContext::new(method.metric, call.headers());
        if method.input == Input::Requests {
            call.extensions_mut().insert(head);
            return None;
        }
        let open = self.calls.open(head);
        call.extensions_mut().insert(open.call());
        Some(open)
    }
}

/// Counts a call for its client, and returns how long its quota of requests delays it. A produce stream, for which `open`
/// is `None`, counts each of its requests itself.
fn count_request(
    call: &GrpcHttpRequest,
    method: &Method,
    open: Option<&mut InFlightCallGuard>,
) -> Result<Duration, Refusal> {
    let account = call.extensions().get().and_then(CallerAuthorizer::account);
    let Some((account, open)) = account.zip(open) else { return Ok(Duration::ZERO) };
    open.count_for(account);
    if !method.access.is_subject_to_quota() {
        return Ok(Duration::ZERO);
    }
    Ok(account.admit_request_within(QUOTA_WAIT_MAX)?)
}

fn after(
    pause: Duration,
    reply: BoxFuture<GrpcHttpResponse, Infallible>,
) -> BoxFuture<GrpcHttpResponse, Infallible> {
    if pause.is_zero() {
        return reply;
    }
    Box::pin(async move {
        tokio::time::sleep(pause).await;
        reply.await
    })
}

/// Returns whether a node may make this call under its own identity.
fn is_for_nodes<B>(method: &Method, call: &http::Request<B>) -> bool {
    method.access == RequiredAccess::Node
        || method.forwarding == Forwarding::AsNode && is_forwarded(call.headers())
}

fn rejection_response(error: impl Into<Refusal>) -> BoxFuture<GrpcHttpResponse, Infallible> {
    Box::pin(std::future::ready(Ok(Status::from(error.into()).into_http())))
}

fn relay_call(
    relay: Arc<GrpcCallForwarder>,
    address: String,
    call: GrpcHttpRequest,
) -> BoxFuture<GrpcHttpResponse, Infallible> {
    Box::pin(async move {
        let reply = relay.forward_call(&address, call.map(tonic::body::Body::new)).await;
        Ok(reply.unwrap_or_else(Status::into_http))
    })
}

fn overloaded_response() -> BoxFuture<GrpcHttpResponse, Infallible> {
    let message = "too many connections are open; try another node, or retry later";
    Box::pin(std::future::ready(Ok(Status::resource_exhausted(message).into_http())))
}

fn unimplemented() -> BoxFuture<GrpcHttpResponse, Infallible> {
    let message = "this port has no such service; use gRPC reflection to list its services";
    Box::pin(std::future::ready(Ok(Status::unimplemented(message).into_http())))
}

/// A future that resolves to a call's response, after applying [`rewrite_response`] to it.
pub struct GrpcResponseFuture {
    reply: BoxFuture<GrpcHttpResponse, Infallible>,
    client: Option<ConnectedClient>,
    /// Records the call's outcome in the metrics. It is `None` for a produce stream, which records each request
    /// instead.
    open: Option<InFlightCallGuard>,
    guards: CallGuards,
}

impl Future for GrpcResponseFuture {
    type Output = Result<http::Response<StatusRewritingResponseBody>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Poll::Ready(Ok(reply)) = self.reply.as_mut().poll(cx) else { return Poll::Pending };
        if let Some(open) = self.open.take() {
            // A call that is rejected immediately has its status in the headers.
            let status = Status::from_header_map(reply.headers());
            let outcome = status.as_ref().map_or(Outcome::Ok, reply::outcome_of);
            open.finish(outcome, || {
                status.map_or_else(String::new, |status| status.message().to_owned())
            });
        }
        let guards = std::mem::take(&mut self.guards);
        Poll::Ready(Ok(rewrite_response(reply, self.client.take(), guards)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_header_exempts_a_response_from_its_charge() {
        let is_charged = |path: &'static str| {
            let call = http::Request::builder().uri(path).header("duramen-forwarded", "1");
            is_response_charged(&call.header("duramen-on-behalf-of-bin", "").body(()).unwrap())
        };
        assert!(is_charged("/duramen.v1.Queue/Dequeue"));
        assert!(is_charged("/duramen.v1.Log/FetchOnce"));
        assert!(!is_charged("/duramen.v1.Peer/Exchange"));
    }

    #[test]
    fn a_node_passes_on_appends_and_nothing_else_that_clients_ask_for() {
        let is_for_nodes = |path: &'static str, forwarded: bool| {
            let call = http::Request::builder().uri(path);
            let call = if forwarded { call.header("duramen-forwarded", "1") } else { call };
            super::is_for_nodes(methods::find(path), &call.body(()).unwrap())
        };
        assert!(is_for_nodes("/duramen.v1.Peer/Exchange", false));
        assert!(is_for_nodes("/duramen.v1.Log/Produce", true));
        assert!(!is_for_nodes("/duramen.v1.Log/Produce", false));
        for path in
            ["/duramen.v1.Log/Fetch", "/duramen.v1.Admin/DeleteTopic", "/log.v1.Log/Produce"]
        {
            assert!(!is_for_nodes(path, true), "{path}");
        }
    }
}
