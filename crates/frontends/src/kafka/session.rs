//! The per-connection state of the Kafka port, and the state that all connections share.

use super::admin::AdminHandler;
use super::brokers::{BrokerAddressResolver, NamedListener, broker_id};
use super::errors::Code;
use super::faults::KafkaFaults;
use super::fetch::{ConnectionFetchSessionCache, FetchRotation, FetchSessionCache};
use super::fields::FatalRequestError;
use super::first_elections::FirstLeaderWaitPeriod;
use super::groups::GroupClientConnection;
use super::misdirected::DeliveryTerms;
use super::pipelines::InFlightBatchTracker;
use super::racks::SameRackReplicaCheckTimes;
use super::sasl::SaslState;
use super::share::{ConnectionShareSessions, ShareSessions};
use super::topic_defaults::TopicDefaults;
use super::topics::TopicIdCache;
use super::transactions::{
    ApiVersionsResponseTimestamp, LastTransactionByProducer, StaleEndTxnDetector,
};
use crate::calls::{InFlightCallGuard, RequestMetricsRecorder};
use arc_swap::ArcSwapOption;
use duramen_api::control::ControlApi;
use duramen_api::end_offsets::EndOffsetsApi;
use duramen_api::groups::{CallerPermissions, GroupsApi};
use duramen_api::topics::{TopicError, Topics};
use duramen_api::transactions::TransactionsApi;
use duramen_cluster::groups::caller_permissions;
use duramen_cluster::route::PartitionRouter;
use duramen_cluster::view::{CATALOGUE_BEHIND, wait_briefly};
use duramen_metadata::access::{Action, Denied};
use duramen_metadata::cluster::Flow;
use duramen_model::NodeId;
use duramen_model::memory::MemoryBudget;
use duramen_net::authenticator::{CachedPermissions, CallerAuthorizer};
use duramen_net::clients::ClientLabels;
use duramen_net::connections::ConnectionActivityTracker;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_net::request_body::BodyMemoryBudget;
use duramen_net::response_memory::{ResponseAccount, ResponseMemory};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The limits and settings of the Kafka port.
#[derive(Debug, Clone)]
pub struct KafkaLimits {
    /// The maximum number of open connections. At the limit, an idle connection is closed to make room, or else the new
    /// one is refused.
    pub connections_max: usize,
    /// The memory budget shared by the incomplete requests of clients that have yet to authenticate.
    pub request_budget: BodyMemoryBudget,
    /// The memory for responses that clients have not received yet.
    pub responses: ResponseMemory,
    /// The node's memory budget, which limits large requests and fetch sessions.
    pub memory: MemoryBudget,
    /// The maximum size of a request, in bytes.
    pub request_bytes_max: usize,
    /// The maximum number of outstanding `Produce` requests on one connection.
    pub outstanding_max: usize,
    /// The timeout for receiving a request. Processing the request has a separate timeout of the same length.
    pub request_deadline: Duration,
    /// How long a client may take to read a response.
    pub write_timeout: Duration,
    /// How long a connection may stay open after its certificates have been replaced.
    pub rotation_grace: Duration,
    /// How long open requests may take to finish after graceful shutdown has begun.
    pub grace: Duration,
    /// The address advertised for this node. If `None`, clients get the address they connected to. May change while the
    /// node runs.
    pub advertised: Arc<ArcSwapOption<String>>,
    /// Whether a topic is created automatically when a producer first requests it.
    pub creates_topics: bool,
    /// The partition count of an automatically created topic.
    pub partitions: u32,
    /// The replication factor of an automatically created topic.
    pub replication_factor: u32,
    /// Whether an older client's `EndTxn` is rejected unless it arrives on a connection that was used during the
    /// transaction.
    pub rejects_late_end_txn: bool,
    /// The default values of settings that a topic does not set.
    pub defaults: TopicDefaults,
    /// Whether clients on other machines may change topics without authentication (the setting `insecure_listen`).
    pub allows_anonymous_admin: bool,
    /// The node's data directory, as reported to administrative tools.
    pub data_dir: String,
    /// The bytes per second that each client may append and read, as reported to administrative tools.
    pub quota_bytes: Option<u64>,
    /// Whether the port is encrypted, as reported to administrative tools.
    pub has_tls: bool,
    /// The setting `kafka.group_session_timeout`, as reported to administrative tools.
    pub group_session_timeout: Duration,
    /// The setting `kafka.group_initial_rebalance_delay`, as reported to administrative tools.
    pub group_initial_rebalance_delay: Duration,
}

/// The state shared by all connections.
pub struct SharedKafkaFrontendState {
    /// Finds partitions and their leaders.
    pub topics: Topics,
    /// Forwards the records of producers that cannot be redirected. `None` if there are no other nodes to reach.
    pub(super) router: Option<PartitionRouter>,
    /// The API for reading and changing the catalogue.
    pub control: Arc<dyn ControlApi>,
    /// Serves the administrative requests.
    pub admin: AdminHandler,
    /// The coordinator of consumer groups.
    pub groups: Arc<dyn GroupsApi>,
    /// Provides the end offsets of partitions, for the lag of share groups.
    pub end_offsets: Option<Arc<dyn EndOffsetsApi>>,
    pub shares: ShareSessions,
    pub transactions: Option<Arc<dyn TransactionsApi>>,
    pub late_end_txn: StaleEndTxnDetector,
    pub topic_ids: TopicIdCache,
    pub first_elections: FirstLeaderWaitPeriod,
    /// Limits how much fetch session state the connections may keep between `Fetch` requests.
    pub fetches: FetchSessionCache,
    /// Enforces the quotas that limit the rate at which each client appends and reads.
    pub quotas: ClientQuotaEnforcer,
    pub limits: KafkaLimits,
    pub listeners: Vec<Arc<NamedListener>>,
    pub faults: KafkaFaults,
    /// Records errors that Kafka clients do not show to their users, so that they appear in the node's log and in
    /// `duramen explain`.
    pub invalid_requests: Option<Arc<duramen_observe::InvalidRequestLog>>,
    /// Counts and traces requests.
    pub calls: Arc<RequestMetricsRecorder>,
    pub drain: GracefulShutdownSignal,
}

/// The state of one client connection.
pub struct KafkaSession {
    pub app: Arc<SharedKafkaFrontendState>,
    /// The client's address.
    pub peer: SocketAddr,
    pub route: Arc<BrokerAddressResolver>,
    /// The client's identity before SASL authentication, for example from its TLS certificate.
    pub connection: CallerAuthorizer,
    /// The state of SASL authentication.
    pub sasl: SaslState,
    /// The client's identity as established by its connection, token or password.
    pub auth: CallerAuthorizer,
    /// The cached permissions of `auth`, for frequent checks.
    pub permissions: CachedPermissions,
    /// The Kafka API version of the request that is being handled.
    pub version: i16,
    /// The client id in the current request.
    pub client: String,
    /// The time until which no request is read, because the client is over its quota.
    pub paused_until: Option<Instant>,
    /// Whether to close the connection after the current response.
    pub close_after_response: bool,
    /// The connection's idempotent batches that are in flight or were rejected.
    pub pipelines: InFlightBatchTracker,
    /// The connection's transactional producers.
    pub producers: LastTransactionByProducer,
    /// The time of the response to the connection's `ApiVersions` request, used to detect delayed `EndTxn` requests.
    pub api_versions_time: ApiVersionsResponseTimestamp,
    /// Whether the client identified itself as librdkafka in `ApiVersions`.
    pub is_librdkafka: bool,
    /// Whether the client identified itself as Kafka's Java client in `ApiVersions`.
    pub is_java: bool,
    /// The name and version of the client's software, from `ApiVersions`.
    pub software: String,
    /// Whether the client has sent a `Produce` request.
    pub has_produced: bool,
    /// The terms in which records that librdkafka sent with `acks=0` reached their leaders.
    pub(super) delivery_terms: DeliveryTerms,
    /// The schedule for checking whether a replica in the consumer's rack can serve it.
    pub racks: SameRackReplicaCheckTimes,
    /// The connection's fetch session, or the partitions of its last fetch.
    pub fetch: ConnectionFetchSessionCache,
    /// The partitions with which the next full fetches begin.
    pub fetch_rotation: FetchRotation,
    /// The share sessions that end with this connection.
    pub shares: ConnectionShareSessions,
    /// The connection's use of the memory for responses.
    pub responses: ResponseAccount,
}

impl KafkaSession {
    pub fn new(
        app: Arc<SharedKafkaFrontendState>,
        peer: SocketAddr,
        local: SocketAddr,
        auth: CallerAuthorizer,
    ) -> Self {
        Self {
            route: Arc::new(BrokerAddressResolver::new(Arc::clone(&app), peer, local)),
            shares: ConnectionShareSessions::new(app.shares.clone()),
            responses: app.limits.responses.account(),
            app,
            peer,
            connection: auth.clone(),
            sasl: SaslState::default(),
            permissions: auth.cached_permissions(false),
            auth,
            version: 0,
            client: String::new(),
            paused_until: None,
            close_after_response: false,
            pipelines: InFlightBatchTracker::default(),
            producers: LastTransactionByProducer::default(),
            api_versions_time: ApiVersionsResponseTimestamp::default(),
            is_librdkafka: false,
            is_java: false,
            software: String::new(),
            has_produced: false,
            delivery_terms: DeliveryTerms::default(),
            racks: SameRackReplicaCheckTimes::default(),
            fetch: ConnectionFetchSessionCache::default(),
            fetch_rotation: FetchRotation::default(),
        }
    }

    /// Counts an authorized request for its client. If that is over its quota of requests, the next one has to wait.
    pub(super) fn count_request(
        &mut self,
        client_id: &[u8],
        connection: &ConnectionActivityTracker,
        call: &mut InFlightCallGuard,
    ) {
        let labels = ClientLabels { client_id, software: self.software.as_bytes() };
        if !self.auth.account().is_some_and(|account| account.has_labels(labels)) {
            self.app.quotas.open_account(&mut self.auth, connection, labels);
        }
        let Some(account) = self.auth.account() else { return };
        call.count_for(account);
        self.pause(account.throttle_request());
    }

    /// Charges a request to the client's quota, and pauses the connection if the quota is exceeded. Returns the
    /// throttle time in milliseconds for the response, during which the client sends nothing.
    pub fn throttle(&mut self, flow: Flow, bytes: usize) -> i32 {
        self.pause(self.app.quotas.throttle(Some(&self.auth), flow, 1, bytes))
    }

    /// Throttles the client as [`KafkaSession::throttle`] does, if it is flooding the given partition with appends.
    /// Returns the throttle time in milliseconds.
    pub fn throttle_flood(&mut self, topic: &str, partition: u32, bytes: usize) -> i32 {
        let flood = self.app.quotas.floods().find(topic, partition);
        flood.map_or(0, |flood| self.pause(flood.count(&self.auth, bytes)))
    }

    fn pause(&mut self, pause: Duration) -> i32 {
        // Cap the pause, because clients time out on requests that wait longer. The remainder carries over to the next
        // pause.
        let pause = pause.min(self.app.limits.request_deadline);
        if !pause.is_zero() {
            self.paused_until = self.paused_until.max(Some(Instant::now() + pause));
        }
        i32::try_from(pause.as_millis()).unwrap_or(i32::MAX)
    }
}

impl KafkaSession {
    /// Waits briefly for a node that has just started to learn all topics and the access policy.
    pub async fn wait_for_metadata(&self) -> Result<(), FatalRequestError> {
        let topics = &self.app.topics;
        let auth = &self.auth;
        let loaded = async {
            topics.wait_until(&|| topics.is_current()).await;
            auth.wait_until(|| auth.check_policy_known().is_ok()).await;
        };
        wait_briefly(loaded).await;
        auth.check_policy_known().map_err(|denied| FatalRequestError::denied(&denied))?;
        if topics.is_current() {
            Ok(())
        } else {
            Err(FatalRequestError::Unavailable(CATALOGUE_BEHIND.into()))
        }
    }

    /// Returns the error code for a consumer group request that this node cannot authorize yet. If the node is cut off
    /// from the cluster, the code makes clients look up the coordinator again. Otherwise it makes them retry here.
    pub(super) fn not_ready_code(&self) -> Code {
        if self.app.topics.is_isolated() {
            Code::NotCoordinator
        } else {
            Code::CoordinatorLoadInProgress
        }
    }

    fn consume_denial_code(&self, denied: &Denied) -> Code {
        match denied {
            Denied::NotKnownYet { .. } => self.not_ready_code(),
            _ => Code::TopicAuthorizationFailed,
        }
    }
}

impl GroupClientConnection for KafkaSession {
    fn groups(&self) -> &dyn GroupsApi {
        &*self.app.groups
    }

    fn version(&self) -> i16 {
        self.version
    }

    fn client(&self) -> String {
        self.client.clone()
    }

    fn host(&self) -> String {
        self.peer.ip().to_string()
    }

    fn broker(&self, node: NodeId) -> Option<(i32, String, i32)> {
        let broker = self.brokers().into_iter().find(|broker| broker.id == broker_id(node))?;
        Some((broker.id, broker.host, broker.port))
    }

    fn close_if_isolated(&mut self) {
        self.close_after_response = self.app.topics.is_isolated() || self.is_left_behind();
    }

    fn audit_reset(&self, group: &str, changes: &[duramen_api::groups::OffsetChange]) {
        let topics = changes.iter().map(|change| change.at.topic.as_str());
        duramen_cluster::groups::audit_reset(
            &self.auth,
            "set positions",
            group,
            topics,
            Ok(changes),
        );
    }

    fn caller_permissions(&self) -> CallerPermissions {
        caller_permissions(&self.auth)
    }

    fn check_consume(&self, topic: &str) -> Result<(), Code> {
        self.auth.check(Action::Consume, topic).map_err(|denied| self.consume_denial_code(&denied))
    }

    fn may_consume(&self, topic: Option<&str>) -> Result<bool, Code> {
        let permits = |object: &str| self.auth.permits(&[Action::Consume], object);
        let may = topic
            .map_or_else(|| permits(&self.auth.any_permitted_object(Action::Consume)), permits);
        may.map_err(|denied| self.consume_denial_code(&denied))
    }

    fn group_operations(&self, group: &str) -> i32 {
        self.operations_on_group(group)
    }

    fn check_partition(&self, topic: &str, partition: u32) -> Result<(), Code> {
        match self.app.topics.partition(topic, partition) {
            Ok(_) => Ok(()),
            Err(TopicError::NotKnownYet { .. }) => Err(self.not_ready_code()),
            Err(_) => Err(Code::UnknownTopicOrPartition),
        }
    }
}
