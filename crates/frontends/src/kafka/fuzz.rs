//! The entry point of the fuzz target `kafka`. It serves a connection over any stream, without a listener.

use super::admin::AdminHandler;
use super::fetch::FetchSessionCache;
use super::frame::{FrameError, RequestFrameReader};
use super::memory::RequestMemoryLimiter;
use super::serve::KafkaConnection;
use super::session::{KafkaLimits, KafkaSession, SharedKafkaFrontendState};
use super::table::PROTOCOL;
use super::topics::TopicIdCache;
use crate::calls::RequestMetricsRecorder;
use duramen_api::control::ControlApi;
use duramen_api::groups::GroupsApi;
use duramen_api::topics::Topics;
use duramen_net::authenticator::CallerAuthorizer;
use duramen_net::connections::ConnectionActivityTracker;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_observe::Instruments;
use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// Serves all requests on the stream. No request waits for records or auto-creates a topic.
pub async fn serve_stream(
    topics: Topics,
    admin: AdminHandler,
    control: Arc<dyn ControlApi>,
    groups: Arc<dyn GroupsApi>,
    limits: KafkaLimits,
    stream: impl AsyncRead + AsyncWrite + Unpin,
) -> Result<(), FrameError> {
    let limits = KafkaLimits { request_deadline: Duration::ZERO, creates_topics: false, ..limits };
    let (_switch, drain) = GracefulShutdownSignal::channel();
    let limiter = limits.request_budget.frame_limiter(&PROTOCOL, limits.request_deadline);
    let memory = RequestMemoryLimiter::new(limits.request_bytes_max, &limits.memory.requests);
    let frames = RequestFrameReader::new(stream, limiter, memory, limits.request_bytes_max);
    let ids = TopicIdCache::default();
    let calls = RequestMetricsRecorder::new(Instruments::default(), &PROTOCOL);
    let calls = Arc::new(calls);
    let drained = drain.clone();
    let quotas = ClientQuotaEnforcer::default();
    let app = Arc::new(SharedKafkaFrontendState {
        invalid_requests: None,
        topics,
        router: None,
        control,
        admin,
        groups,
        end_offsets: None,
        shares: Default::default(),
        transactions: None,
        late_end_txn: super::transactions::StaleEndTxnDetector::new(
            Arc::new(duramen_model::SystemClock::new()),
            slog::Logger::root(slog::Discard, slog::o!()),
        ),
        topic_ids: ids,
        first_elections: Default::default(),
        fetches: FetchSessionCache::new(&limits.memory.caches, Arc::default()),
        quotas,
        limits,
        listeners: Vec::new(),
        faults: super::KafkaFaults::default(),
        calls,
        drain,
    });
    let auth = CallerAuthorizer::of(&http::Extensions::new());
    let here = SocketAddr::from((Ipv4Addr::LOCALHOST, 9092));
    let session = KafkaSession::new(app, here, here, auth);
    let slot = ConnectionActivityTracker::default();
    let waiting = VecDeque::new();
    KafkaConnection { session, frames, slot, pending_responses: waiting, reset: Default::default() }
        .run(drained)
        .await
}
