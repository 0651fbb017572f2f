//! Serves the Kafka port. Responses on a connection are sent in the order of their requests.

use super::admin::AdminHandler;
use super::brokers::NamedListener;
use super::fetch::FetchSessionCache;
use super::fields::FatalRequestError;
use super::frame::{FrameError, KafkaRequest, RequestFrame, RequestFrameReader, ResponseFrame};
use super::memory::{MemoryReservation, RequestMemoryLimiter};
use super::request_window::RequestWindow;
use super::sasl;
use super::session::{KafkaLimits, KafkaSession, SharedKafkaFrontendState};
use super::table::{
    KafkaApiHandler, KafkaApiSpec, KafkaResponseFuture, PROTOCOL, RequestStartFuture,
};
use super::topics::TopicIdCache;
use super::transactions::StaleEndTxnDetector;
use crate::backend::FrontendDependencies;
use crate::calls::{CallMethodAndTraceContext, InFlightCallGuard, RequestMetricsRecorder};
use bytes::Buf;
use duramen_api::control::ControlApi;
use duramen_api::end_offsets::EndOffsetsApi;
use duramen_api::groups::GroupsApi;
use duramen_api::transactions::TransactionsApi;
use duramen_metadata::access::Denied;
use duramen_net::authenticator::{Authenticator, CallerAuthorizer, Credentials, RequiredAccess};
use duramen_net::connections::{ConnectionActivityTracker, OpenCallCountGuard};
use duramen_net::counted::with_byte_counts;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::handshake::HANDSHAKE_MAX;
use duramen_net::listener::AcceptedConnection;
use duramen_net::response_memory::ChargedBuf;
use duramen_net::stream::SocketShutdownHandle;
use duramen_observe::metrics::{Outcome, ProtocolMetrics};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kafka_protocol::messages::ApiKey;
use slog::debug;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// How long a request in progress may continue once its connection has to close.
const CLOSE_GRACE_PERIOD: Duration = Duration::from_millis(500);

/// The error message for an unauthenticated client while access control is on.
const NOT_AUTHENTICATED: &str = "access control is on, and the client is not authenticated: it needs a \
     certificate, or SASL with a user's password or an access token";

/// The Kafka front end of a node.
#[derive(Clone)]
pub struct KafkaFrontend {
    /// The node's components.
    pub backend: FrontendDependencies,
    /// Serves the administrative requests.
    pub admin: AdminHandler,
    /// The API for reading and changing the catalogue.
    pub control: Arc<dyn ControlApi>,
    /// The coordinator of consumer groups.
    pub groups: Arc<dyn GroupsApi>,
    /// Provides the end offsets of partitions. If `None`, the lag of share groups is unknown.
    pub end_offsets: Option<Arc<dyn EndOffsetsApi>>,
    /// The transaction coordinator, if the node has one.
    pub transactions: Option<Arc<dyn TransactionsApi>>,
    /// The limits for clients.
    pub limits: KafkaLimits,
    /// The named Kafka listeners that are configured in addition to the main socket.
    pub listeners: Vec<Arc<NamedListener>>,
}

impl KafkaFrontend {
    /// Serves connections until `drain` signals graceful shutdown. Open requests then have the grace period to finish.
    /// Dropping the future closes everything immediately.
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
        let Self {
            backend,
            admin,
            control,
            groups,
            end_offsets: ends,
            transactions,
            limits,
            listeners,
        } = self;
        let tls_config = backend.tls_config("", HANDSHAKE_MAX, limits.rotation_grace);
        let mut listener =
            backend.listener(socket, tls_config, limits.connections_max, &drain, limits.grace);
        for named in &listeners {
            listener.sockets.push(named.socket.try_clone()?);
        }
        let router = Some(backend.partition_router(true, limits.request_bytes_max));
        let FrontendDependencies {
            topics,
            authenticator,
            invalid_requests,
            quotas,
            instruments,
            logger,
            clock,
            kafka_faults: faults,
            ..
        } = backend;
        let metrics = instruments.metrics.protocol(&PROTOCOL);
        let fetches =
            FetchSessionCache::new(&limits.memory.caches, Arc::clone(&instruments.metrics));
        let calls = Arc::new(RequestMetricsRecorder::new(instruments, &PROTOCOL));
        let ids = TopicIdCache::default();
        let memory = RequestMemoryLimiter::new(limits.request_bytes_max, &limits.memory.requests);
        let app = Arc::new(SharedKafkaFrontendState {
            invalid_requests: Some(Arc::clone(&invalid_requests)),
            topics,
            router,
            control,
            admin,
            groups,
            end_offsets: ends,
            shares: Default::default(),
            transactions,
            late_end_txn: StaleEndTxnDetector::new(clock, logger.clone()),
            topic_ids: ids,
            first_elections: Default::default(),
            fetches,
            quotas,
            limits,
            listeners,
            faults,
            calls,
            drain,
        });
        listener
            .run(|admitted| {
                let peer = admitted.peer;
                let logger = logger.clone();
                let memory = memory.clone();
                let app = Arc::clone(&app);
                let invalid_requests = Arc::clone(&invalid_requests);
                let authenticator = Arc::clone(&authenticator);
                let metrics = Arc::clone(&metrics);
                async move {
                    let ended =
                        serve_connection(app, admitted, &authenticator, metrics, memory).await;
                    let Err(error) = ended else { return };
                    if let FrameError::Request(FatalRequestError::Invalid(reason)) = &error {
                        invalid_requests.note(peer, reason);
                    }
                    debug!(logger, "connection ended"; "peer" => %peer, "error" => %error);
                }
            })
            .await
    }
}

async fn serve_connection(
    app: Arc<SharedKafkaFrontendState>,
    AcceptedConnection { stream, peer, caller, drain, slot, .. }: AcceptedConnection,
    authenticator: &Arc<Authenticator>,
    metrics: Arc<ProtocolMetrics>,
    memory: RequestMemoryLimiter,
) -> Result<(), FrameError> {
    let local = stream.with_tcp(|tcp| tcp.local_addr())?;
    stream.with_tcp(|tcp| app.limits.responses.limit_socket(tcp));
    let reset = EarlyReset::arm(stream.shutdown_handle());
    let stream = with_byte_counts(stream, metrics, slot.clone());
    authenticator.until_released().await;
    let auth =
        authenticator.authenticate(Credentials::default(), &caller, peer, (&PROTOCOL, "Kafka"));
    let auth = auth.map_err(|denied| FatalRequestError::denied(&denied))?;
    let limits = &app.limits;
    let limiter = limits.request_budget.frame_limiter(&PROTOCOL, limits.request_deadline);
    let frames = RequestFrameReader::new(stream, limiter, memory, limits.request_bytes_max);
    let session = KafkaSession::new(app, peer, local, auth);
    let pending_responses = VecDeque::new();
    KafkaConnection { session, frames, slot, pending_responses, reset }.run(drain).await
}

/// Makes a connection end with a reset, which means "try again" to every client, until it has had a response beyond
/// the handshake. Later it closes in order, because a reset discards unsent responses.
#[derive(Default)]
pub(super) struct EarlyReset {
    socket: Option<SocketShutdownHandle>,
    is_past_handshake: bool,
}

impl EarlyReset {
    fn arm(socket: SocketShutdownHandle) -> Self {
        socket.reset_on_close(true);
        Self { socket: Some(socket), is_past_handshake: false }
    }

    fn disarm(&mut self) {
        if let Some(socket) = self.socket.take() {
            socket.reset_on_close(false);
        }
    }
}

/// A connection, with its incoming requests and pending responses.
pub(super) struct KafkaConnection<S> {
    pub session: KafkaSession,
    pub frames: RequestFrameReader<S>,
    pub slot: ConnectionActivityTracker,
    /// The pending responses, in request order.
    pub pending_responses: VecDeque<PendingKafkaResponse>,
    pub reset: EarlyReset,
}

/// A pending response.
pub(super) struct PendingKafkaResponse {
    response: KafkaResponseFuture<'static>,
    call: InFlightCallGuard,
    _guards: (OpenCallCountGuard, Option<MemoryReservation>),
}

impl<S: AsyncRead + AsyncWrite + Unpin> KafkaConnection<S> {
    /// Serves requests until the client disconnects or graceful shutdown begins. Requests that precede an unreadable
    /// one still get their responses.
    pub async fn run(mut self, drain: GracefulShutdownSignal) -> Result<(), FrameError> {
        let ended = self.run_to_end(drain).await;
        let is_for_now =
            matches!(ended, Ok(()) | Err(FrameError::Request(FatalRequestError::Unavailable(_))));
        if !is_for_now || self.session.close_after_response {
            self.reset.disarm();
        }
        drop(self.frames);
        self.session.end_share_sessions().await;
        ended
    }

    async fn run_to_end(&mut self, drain: GracefulShutdownSignal) -> Result<(), FrameError> {
        let (signed_in, user) = oneshot::channel();
        self.session.sasl.signed_in = Some(signed_in);
        let responses = self.session.responses.clone();
        let ended = tokio::select! {
            biased;
            ended = self.serve_until(drain) => ended,
            reason = wait_for_auth_expiry(user) => return Err(reason.into()),
            error = responses.until_evicted() => return Err(error.into()),
        };
        if matches!(ended, Ok(()) | Err(FrameError::Request(_))) {
            self.write_pending_responses().await?;
        }
        ended
    }

    async fn serve_until(&mut self, drain: GracefulShutdownSignal) -> Result<(), FrameError> {
        let mut drain = drain.poller();
        let mut drained =
            poll_fn(|cx| if drain.poll_begun(cx) { Poll::Ready(()) } else { Poll::Pending });
        let outstanding_max = self.session.app.limits.outstanding_max;
        let mut window = RequestWindow::new();
        loop {
            window.complete(self.pending_responses.len(), Instant::now);
            let is_due = !self.pending_responses.is_empty();
            let has_room = self.pending_responses.len() < outstanding_max && window.has_room();
            let auth = &self.session.auth;
            self.frames.is_unauthenticated =
                auth.caller().subject.is_none() && auth.is_access_control_on();
            self.frames.expects_raw_token = self.session.sasl.expects_raw_token();
            let frame = tokio::select! {
                biased;
                answer = wait_for_oldest_response(&mut self.pending_responses), if is_due => {
                    self.write_ready_responses(answer?).await?;
                    continue;
                }
                () = &mut drained => return Ok(()),
                frame = next(&mut self.frames, &mut self.session.paused_until), if has_room => frame?,
            };
            match frame {
                Some(frame) if self.frames.expects_raw_token => self.serve_raw_token(frame).await?,
                Some(frame) => {
                    window.begin(frame.bytes.len(), Instant::now());
                    self.serve(frame).await?;
                }
                None => return Ok(()),
            }
            if self.session.close_after_response {
                return Ok(());
            }
        }
    }

    /// Verifies a raw SASL token. The token is counted as a `SaslAuthenticate` request and, like such a request, does
    /// not protect the connection from eviction.
    async fn serve_raw_token(&mut self, token: RequestFrame) -> Result<(), FrameError> {
        let found = KafkaApiSpec::find(ApiKey::SaslAuthenticate as i16);
        let method = found.map_or(KafkaApiSpec::ALL.len(), |(method, _)| method);
        let call = self.session.app.calls.open(CallMethodAndTraceContext { method, trace: None });
        let _on_connection = self.slot.call();
        let stops = wait_for_shutdown(self.session.app.drain.clone());
        let reply = tokio::select! {
            reply = sasl::authenticate_raw(&mut self.session, &token.bytes) => reply.map(Some),
            () = stops => Err(FatalRequestError::Unavailable("the node is stopping".into())),
        };
        Ok(self.write(finish(call, reply)?).await?)
    }

    async fn serve(
        &mut self,
        RequestFrame { bytes, reservation }: RequestFrame,
    ) -> Result<(), FrameError> {
        let request = KafkaRequest::of(bytes)?;
        let found = KafkaApiSpec::find(request.key);
        let method = found.map_or(KafkaApiSpec::ALL.len(), |(method, _)| method);
        let mut call =
            self.session.app.calls.open(CallMethodAndTraceContext { method, trace: None });
        let (api, on_connection) = match self.admit(&request, found.map(|(_, api)| api)) {
            Ok(admitted) => admitted,
            Err(error) => return Ok(finish(call, Err(error)).map(drop)?),
        };
        if api.needed != RequiredAccess::Nothing {
            self.reset.is_past_handshake = true;
            self.session.count_request(request.raw_client_id(), &self.slot, &mut call);
        }
        match &api.serve {
            KafkaApiHandler::Pipelined(begin) => {
                let response = self.begin(*begin, request, api, &call).await?;
                let _guards = (on_connection, reservation);
                self.pending_responses.push_back(PendingKafkaResponse { response, call, _guards });
            }
            KafkaApiHandler::Sequential(response) => {
                self.write_pending_responses().await?;
                let stops = wait_for_shutdown(self.session.app.drain.clone());
                let is_gone = (request.key == ApiKey::ShareFetch as i16)
                    .then(|| Arc::clone(self.session.shares.closed_signal()));
                let request_key = request.key;
                let watches = async {
                    if let Some(is_gone) = is_gone {
                        self.frames.wait_closed().await;
                        is_gone.notify_one();
                    } else if request_key == ApiKey::DeleteTopics as i16 {
                        // A client that has given up may have created the topic again through another node.
                        self.frames.wait_closed().await;
                        return Err(FatalRequestError::Unavailable("the client has left".into()));
                    }
                    std::future::pending().await
                };
                let response = tokio::select! {
                    biased;
                    cancelled = watches => cancelled,
                    response = response(&mut self.session, request, api) => response,
                    () = stops => Err(FatalRequestError::Unavailable("the node is stopping".into())),
                };
                drop(reservation);
                self.session.api_versions_time.confirm_unless(|| self.frames.has_input());
                self.write(finish(call, response)?).await?;
            }
        }
        Ok(())
    }

    /// Starts handling a request, and returns a future for its response. If the request cannot start immediately, the
    /// responses to earlier requests are written while it waits.
    async fn begin(
        &mut self,
        begin: for<'s> fn(
            &'s mut KafkaSession,
            KafkaRequest,
            &'static KafkaApiSpec,
        ) -> RequestStartFuture<'s>,
        request: KafkaRequest,
        api: &'static KafkaApiSpec,
        call: &InFlightCallGuard,
    ) -> Result<KafkaResponseFuture<'static>, FrameError> {
        let app = &self.session.app;
        let calls = Arc::clone(&app.calls);
        let write_max = app.limits.write_timeout;
        let mut beginning = begin(&mut self.session, request, api);
        loop {
            let begun = poll_fn(|cx| {
                let _for_it = calls.enter(call.call());
                beginning.as_mut().poll(cx)
            });
            let due = tokio::select! {
                biased;
                answer = begun => return Ok(answer),
                due = wait_for_oldest_response(&mut self.pending_responses) => due?,
            };
            write(&mut self.frames.stream, due, write_max).await?;
        }
    }

    /// Checks that a request is supported, and that its caller may make it.
    fn admit(
        &self,
        request: &KafkaRequest,
        api: Option<&'static KafkaApiSpec>,
    ) -> Result<(&'static KafkaApiSpec, OpenCallCountGuard), FatalRequestError> {
        let KafkaRequest { key, version, .. } = *request;
        let is_hello = key == ApiKey::ApiVersions as i16;
        let Some(api) = api.filter(|api| api.supports_version(version) || is_hello) else {
            let name =
                ApiKey::try_from(key).map_or(format!("request {key}"), |key| format!("{key:?}"));
            return Err(FatalRequestError::Invalid(format!(
                "{name} version {version} is not supported"
            )));
        };
        let call = self.slot.call();
        if api.needed == RequiredAccess::Nothing {
            return Ok((api, call));
        }
        let auth = &self.session.auth;
        let allowed = auth.check_is_client().and_then(|()| auth.check_required_access(api.needed));
        allowed.map_err(|denied| match denied {
            Denied::Unauthenticated { .. } if auth.caller().subject.is_none() => {
                FatalRequestError::Invalid(NOT_AUTHENTICATED.into())
            }
            denied => FatalRequestError::denied(&denied),
        })?;
        Ok((api, call.authorized()))
    }

    async fn write_pending_responses(&mut self) -> Result<(), FrameError> {
        while !self.pending_responses.is_empty() {
            let response = wait_for_oldest_response(&mut self.pending_responses).await?;
            self.write_ready_responses(response).await?;
        }
        Ok(())
    }

    /// Writes a response, together with any following responses that are also ready.
    async fn write_ready_responses(
        &mut self,
        mut response: ResponseFrame,
    ) -> Result<(), FrameError> {
        let mut ended = Ok(());
        while ended.is_ok()
            && !self.pending_responses.is_empty()
            && let Some(next) = wait_for_oldest_response(&mut self.pending_responses).now_or_never()
        {
            ended = next.map(|next| response.push(next));
        }
        self.write(response).await?;
        Ok(ended?)
    }

    async fn write(&mut self, response: ResponseFrame) -> io::Result<()> {
        if self.reset.is_past_handshake {
            self.reset.disarm();
        }
        let response = ChargedBuf::new(response, &self.session.responses);
        write(&mut self.frames.stream, response, self.session.app.limits.write_timeout).await
    }
}

/// Writes a response. Fails if the client does not read it within `time`.
async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    mut response: impl Buf,
    time: Duration,
) -> io::Result<()> {
    let written = async {
        while response.has_remaining() {
            // A vectored write passes through the kernel's file layer, which a single buffer can skip.
            if response.chunk().len() < response.remaining() {
                stream.write_all_buf(&mut response).await?;
            } else {
                match stream.write(response.chunk()).await? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    bytes => response.advance(bytes),
                }
            }
        }
        // Flush, because the TLS layer may still buffer the last bytes.
        stream.flush().await
    };
    let written = tokio::time::timeout(time, written).await;
    written.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Reads the next request, after any quota pause has elapsed. This function is cancel safe.
async fn next<S: AsyncRead + Unpin>(
    frames: &mut RequestFrameReader<S>,
    paused_until: &mut Option<Instant>,
) -> Result<Option<RequestFrame>, FrameError> {
    if let Some(until) = *paused_until {
        tokio::time::sleep_until(until).await;
        *paused_until = None;
    }
    frames.next().await
}

/// Resolves when a request in progress must be aborted because the node is shutting down. Shutdown cannot wait for all
/// requests, because some of them, such as `JoinGroup`, can take minutes.
async fn wait_for_shutdown(drain: GracefulShutdownSignal) {
    drain.begun().await;
    tokio::time::sleep(CLOSE_GRACE_PERIOD).await;
}

/// Resolves when the connection must close because its authentication is no longer valid. Further requests are denied
/// immediately, but one in progress may finish, since it may be the one that changed the password.
async fn wait_for_auth_expiry(user: oneshot::Receiver<CallerAuthorizer>) -> FatalRequestError {
    let Ok(user) = user.await else { return std::future::pending().await };
    let reason = sasl::until_invalid(&user).await;
    tokio::time::sleep(CLOSE_GRACE_PERIOD).await;
    FatalRequestError::Invalid(reason.to_string())
}

/// Waits for the oldest pending response. This function is cancel safe.
async fn wait_for_oldest_response(
    waiting: &mut VecDeque<PendingKafkaResponse>,
) -> Result<ResponseFrame, FatalRequestError> {
    let Some(next) = waiting.front_mut() else { return std::future::pending().await };
    let response = next.response.as_mut().await;
    let Some(completed) = waiting.pop_front() else { return Ok(ResponseFrame::default()) };
    if response.is_err() {
        // This request gets no response, so drop the later responses too. The client would match them to the wrong
        // requests.
        waiting.clear();
    }
    finish(completed.call, response)
}

/// Records the outcome of a completed request in the metrics, and returns its response.
fn finish(
    call: InFlightCallGuard,
    response: Result<Option<ResponseFrame>, FatalRequestError>,
) -> Result<ResponseFrame, FatalRequestError> {
    match response {
        Ok(response) => {
            let response = response.unwrap_or_default();
            call.finish(response.outcome, || "see the response's error codes".into());
            Ok(response)
        }
        Err(error) => {
            call.finish(Outcome::Invalid, || error.to_string());
            Err(error)
        }
    }
}
