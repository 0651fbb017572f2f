//! A connection's client, and what the requests on all connections share.

use super::admin::AdminHandler;
use super::brokers::{ClientRoute, NamedListener, broker_id};
use super::errors::Code;
use super::faults::KafkaFaults;
use super::fetch::{FetchCache, KeptFetch};
use super::fields::Unanswerable;
use super::first_elections::FirstElections;
use super::groups::Connection;
use super::pipelines::Pipelines;
use super::racks::RackChecks;
use super::sasl::Sasl;
use super::share::{OpenedSessions, ShareSessions};
use super::topic_defaults::TopicDefaults;
use super::topics::TopicIds;
use super::transactions::{Greeting, KnownProducers, LateEnds};
use crate::calls::Calls;
use crate::cluster::{CATALOGUE_BEHIND, wait_until};
use crate::groups::asker;
use crate::net::authenticator::{AuthContext, StreamPass};
use crate::net::drain::Drain;
use crate::net::quota::Quotas;
use crate::net::request_body::RequestBudget;
use arc_swap::ArcSwapOption;
use duramen_api::control::ControlApi;
use duramen_api::ends::EndsApi;
use duramen_api::groups::{CallerPermissions, GroupsApi};
use duramen_api::topics::{TopicError, Topics};
use duramen_api::transactions::TransactionsApi;
use duramen_metadata::access::{Action, Denied};
use duramen_metadata::cluster::Flow;
use duramen_model::NodeId;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Limits and choices of the Kafka port.
#[derive(Debug, Clone)]
pub struct KafkaLimits {
    /// Connections open at once. At the limit an idle one is closed for a new one, or the new one is refused.
    pub connections_max: usize,
    /// The memory that incomplete requests of clients share which have yet to prove their name.
    pub request_budget: RequestBudget,
    /// The largest request.
    pub request_bytes_max: usize,
    /// Produce requests of one connection that may be unanswered.
    pub outstanding_max: usize,
    /// How long a request may take to arrive, and then to be answered.
    pub request_deadline: Duration,
    /// How long a client may take to read an answer.
    pub write_max: Duration,
    /// How long a connection may stay after the certificates it was made with are replaced.
    pub rotation_grace: Duration,
    /// How long open requests may take to finish after the drain began.
    pub grace: Duration,
    /// The address that clients get for this node; `None`: the one that they used. May change while the node runs.
    pub advertised: Arc<ArcSwapOption<String>>,
    /// Whether a topic is created when a producer first asks for it …
    pub creates_topics: bool,
    /// … with how many partitions …
    pub partitions: u32,
    /// … and with how many replicas.
    pub replication_factor: u32,
    /// Whether an older client's `EndTxn` needs a connection that was used in its transaction.
    pub rejects_late_ends: bool,
    /// What holds for topics that do not set it.
    pub defaults: TopicDefaults,
    /// Whether clients on other machines may change topics without authentication (the setting `insecure_listen`).
    pub anyone_may_act: bool,
    /// The node's data directory, as operators' tools show it.
    pub data_dir: String,
    /// The bytes that each client may append and read in a second, as they show it.
    pub quota_bytes: Option<u64>,
    /// Whether the port is encrypted, as they show it.
    pub has_tls: bool,
    /// The setting `kafka.group_session_timeout`, as they show it.
    pub group_session_timeout: Duration,
    /// The same for `kafka.group_initial_rebalance_delay`.
    pub group_initial_rebalance_delay: Duration,
}

/// What all connections share.
pub struct App {
    /// Finds partitions and their leaders.
    pub topics: Topics,
    /// The catalogue, and the way to change it.
    pub control: Arc<dyn ControlApi>,
    /// Serves the administrative requests.
    pub admin: AdminHandler,
    /// Consumer groups.
    pub groups: Arc<dyn GroupsApi>,
    /// Where partitions end, for the lag of share groups.
    pub ends: Option<Arc<dyn EndsApi>>,
    pub shares: ShareSessions,
    pub transactions: Option<Arc<dyn TransactionsApi>>,
    pub late_ends: LateEnds,
    pub ids: TopicIds,
    pub first_elections: FirstElections,
    /// Bounds what connections keep between their fetches.
    pub fetches: FetchCache,
    /// Limits what each client appends and reads.
    pub quotas: Quotas,
    pub limits: KafkaLimits,
    pub listeners: Vec<Arc<NamedListener>>,
    pub faults: KafkaFaults,
    /// Shows in the log and in `explain` what a client does not show itself.
    pub invalid_requests: Option<Arc<duramen_observe::InvalidRequestLog>>,
    /// Counts and traces requests.
    pub calls: Arc<Calls>,
    pub drain: Drain,
}

/// A connection's client.
pub struct Session {
    pub app: Arc<App>,
    /// The client's address.
    pub peer: SocketAddr,
    pub route: Arc<ClientRoute>,
    /// The client as its connection alone proves it.
    pub connection: AuthContext,
    /// How far its sign-in is.
    pub sasl: Sasl,
    /// The client as its connection, token or password proves it.
    pub auth: AuthContext,
    /// The same, for permissions that are asked for often.
    pub pass: StreamPass,
    /// The version of the request in hand.
    pub version: i16,
    /// How the client called itself in it.
    pub client: String,
    /// Until then no request is read, because the client is over its quota.
    pub paused_until: Option<Instant>,
    /// The connection is closed after the answer in hand.
    pub is_ending: bool,
    /// Its idempotent batches that are unanswered or were rejected.
    pub pipelines: Pipelines,
    /// Its transactional producers.
    pub producers: KnownProducers,
    /// When its `ApiVersions` was answered.
    pub greeting: Greeting,
    /// Whether the client named librdkafka as its software there.
    pub is_librdkafka: bool,
    /// Whether it has sent a `Produce` request.
    pub has_produced: bool,
    /// For a consumer that names its rack.
    pub racks: RackChecks,
    /// Its fetch session, or the partitions of its last fetch.
    pub fetch: KeptFetch,
    /// The share sessions that end with it.
    pub shares: OpenedSessions,
}

impl Session {
    pub fn new(app: Arc<App>, peer: SocketAddr, local: SocketAddr, auth: AuthContext) -> Self {
        Self {
            route: Arc::new(ClientRoute::new(Arc::clone(&app), peer, local)),
            shares: OpenedSessions::new(app.shares.clone()),
            app,
            peer,
            connection: auth.clone(),
            sasl: Sasl::default(),
            pass: auth.pass(false),
            auth,
            version: 0,
            client: String::new(),
            paused_until: None,
            is_ending: false,
            pipelines: Pipelines::default(),
            producers: KnownProducers::default(),
            greeting: Greeting::default(),
            is_librdkafka: false,
            has_produced: false,
            racks: RackChecks::default(),
            fetch: KeptFetch::default(),
        }
    }

    /// Counts a request for the client's quota. If it is over that, the connection is paused: returns for how many
    /// milliseconds. The answer contains that time, and the client then sends nothing for as long.
    pub fn throttle(&mut self, flow: Flow, bytes: impl FnOnce() -> usize) -> i32 {
        self.pause(self.app.quotas.throttle(Some(&self.auth), flow, 1, bytes))
    }

    /// As [`Session::throttle`], for a partition that the client may be flooding.
    pub fn throttle_flood(&mut self, topic: &str, partition: u32, bytes: usize) -> i32 {
        let flood = self.app.quotas.floods().find(topic, partition);
        flood.map_or(0, |flood| self.pause(flood.count(&self.auth, bytes)))
    }

    fn pause(&mut self, pause: Duration) -> i32 {
        // Clients give up on requests that wait longer. What is left counts for the next pause.
        let pause = pause.min(self.app.limits.request_deadline);
        if !pause.is_zero() {
            self.paused_until = self.paused_until.max(Some(Instant::now() + pause));
        }
        i32::try_from(pause.as_millis()).unwrap_or(i32::MAX)
    }
}

impl Session {
    /// Gives a node that has just started a moment to learn all topics and the policy.
    pub async fn until_informed(&self) -> Result<(), Unanswerable> {
        let (topics, auth) = (&self.app.topics, &self.auth);
        wait_until(|| topics.is_current() && auth.check_policy_known().is_ok()).await;
        auth.check_policy_known().map_err(|denied| Unanswerable::denied(&denied))?;
        if topics.is_current() {
            Ok(())
        } else {
            Err(Unanswerable::NotNow(CATALOGUE_BEHIND.into()))
        }
    }

    /// The code of a request to a group that this node cannot decide yet. Clients repeat it here, or look for the
    /// coordinator again.
    pub(super) fn not_known_yet(&self) -> Code {
        match self.app.topics.is_cut_off() {
            true => Code::NotCoordinator,
            false => Code::CoordinatorLoadInProgress,
        }
    }

    fn not_consumed(&self, denied: &Denied) -> Code {
        match denied {
            Denied::NotKnownYet { .. } => self.not_known_yet(),
            _ => Code::TopicAuthorizationFailed,
        }
    }
}

impl Connection for Session {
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

    fn send_elsewhere(&mut self) {
        self.is_ending = self.app.topics.is_cut_off() || self.is_left_behind();
    }

    fn asker(&self) -> CallerPermissions {
        asker(&self.auth)
    }

    fn check_consume(&self, topic: &str) -> Result<(), Code> {
        self.auth.check(Action::Consume, topic).map_err(|denied| self.not_consumed(&denied))
    }

    fn may_consume(&self, topic: Option<&str>) -> Result<bool, Code> {
        let permits = |object: &str| self.auth.permits(&[Action::Consume], object);
        let may = topic.map_or_else(|| permits(&self.auth.some_object(Action::Consume)), permits);
        may.map_err(|denied| self.not_consumed(&denied))
    }

    fn group_operations(&self, group: &str) -> i32 {
        self.operations_on_group(group)
    }

    fn check_partition(&self, topic: &str, partition: u32) -> Result<(), Code> {
        match self.app.topics.partition(topic, partition) {
            Ok(_) => Ok(()),
            Err(TopicError::NotKnownYet { .. }) => Err(self.not_known_yet()),
            Err(_) => Err(Code::UnknownTopicOrPartition),
        }
    }
}
