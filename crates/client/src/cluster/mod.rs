//! A client of a whole cluster. It discovers the nodes and partition leaders from any seed address, keeps a connection
//! to each node that it needs, and follows leader changes. Start reading at `ClusterClient`.

mod fetch;
mod groups;
mod keys;
mod member;
mod newest_end;
mod node_finder;
mod options;
mod partition_sender;
mod partitions;
mod producer;
mod routes;
mod stamp;
mod window;
mod worker;

#[cfg(test)]
mod tests;

pub use fetch::ClusterChunks;
pub use groups::GroupList;
pub use keys::{Condition, Entry, TopicKeys, Written};
pub use member::{GroupEvent, GroupMember};
pub use options::{BreakerListener, ClusterOptions};
pub use producer::{ClusterProducer, Delivered, Partitioning, ProducerOptions, Receipt};
pub use worker::{Job, JobResult, NotBegun, Worker};

use super::{Admin, Client, ClientError, FetchFilter, LeaderHint, Target, TlsRejection};
use crate::wire::pb::duramen::v1::DescribeResponse;
use duramen_guards::Breaker;
use duramen_model::{Clock, Offset, SystemClock};
use parking_lot::{Mutex, MutexGuard};
use routes::RoutingTable;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The maximum number of nodes in the connection cache. When the cache is full, a lookup evicts every entry except that
/// of the node being looked up.
const CONNECTIONS_MAX: usize = 1024;
/// The timeout of a metadata request.
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for each node when several are queried and a partial result is acceptable.
const PER_NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long reads avoid a node after a timeout.
const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(10);

/// A client of a cluster. Clones share the connections and the cached metadata.
#[derive(Debug, Clone)]
pub struct ClusterClient(Arc<ClusterClientState>);

#[derive(Debug)]
struct ClusterClientState {
    seeds: Vec<String>,
    /// Whether the client probes its seed addresses to find a healthy node. Always false if there is only one seed.
    chooses_node: bool,
    /// The seed address to try first, because its node was the healthiest in the latest probe.
    preferred: Mutex<Option<String>>,
    options: ClusterOptions,
    clock: Arc<dyn Clock>,
    traceparent: Option<String>,
    routes: Mutex<RoutingTable>,
    nodes: Mutex<HashMap<String, NodeConnectionState>>,
    /// The round-robin counter for choosing a replica.
    next_replica: AtomicUsize,
    /// The round-robin counter for choosing the node to fetch metadata from.
    refreshes: AtomicUsize,
    /// For each partition, a pool of idle producer ids that writes by key can reuse, each with its next sequence
    /// number.
    idle_key_producers: Mutex<HashMap<Target, Vec<(i64, i32)>>>,
}

impl ClusterClientState {
    fn new(
        addresses: &[String],
        options: ClusterOptions,
        traceparent: Option<String>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            seeds: addresses.to_vec(),
            chooses_node: false,
            preferred: Mutex::default(),
            options,
            clock,
            traceparent,
            routes: Mutex::default(),
            nodes: Mutex::default(),
            next_replica: AtomicUsize::new(0),
            refreshes: AtomicUsize::new(0),
            idle_key_producers: Mutex::default(),
        }
    }
}

#[derive(Debug)]
struct NodeConnectionState {
    breaker: Breaker,
    client: Option<Client>,
    /// The reason why the last attempt to contact the node failed, if that was a permanent TLS error.
    tls_rejection: Option<TlsRejection>,
    /// The time at which the client last dropped its connection to this node.
    lost_at: Option<Duration>,
    /// The time of the last timeout of a connection attempt or a read.
    timed_out_at: Option<Duration>,
}

/// A node to send appends to.
#[derive(Debug)]
struct AppendTargetNode {
    client: Client,
    /// Whether the node must refuse appends instead of forwarding them if it is not the leader. The refusal tells this
    /// client who the leader is.
    no_forward: bool,
}

impl ClusterClient {
    /// Connects to the first reachable node in `addresses` (each `host:port`), and discovers the other nodes through
    /// it. `traceparent` is sent with each request (W3C Trace Context).
    ///
    /// # Errors
    /// Returns the last error if no node is reachable or none accepts this client.
    pub async fn connect(
        addresses: &[String],
        options: ClusterOptions,
        traceparent: Option<String>,
    ) -> Result<Self, ClientError> {
        Self::connect_with_clock(addresses, options, traceparent, Arc::new(SystemClock::new()))
            .await
    }

    /// Like [`ClusterClient::connect`], but prefers a node that can serve requests over one that is merely reachable.
    /// The client chooses again when that node becomes unavailable.
    pub async fn connect_to_fit_node(
        addresses: &[String],
        options: ClusterOptions,
        traceparent: Option<String>,
    ) -> Result<Self, ClientError> {
        let clock = Arc::new(SystemClock::new());
        let shared = ClusterClientState::new(addresses, options, traceparent, clock);
        let cluster =
            Self(Arc::new(ClusterClientState { chooses_node: addresses.len() > 1, ..shared }));
        cluster.choose_node(0).await;
        cluster.load_initial_metadata().await
    }

    async fn connect_with_clock(
        addresses: &[String],
        options: ClusterOptions,
        traceparent: Option<String>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, ClientError> {
        Self(Arc::new(ClusterClientState::new(addresses, options, traceparent, clock)))
            .load_initial_metadata()
            .await
    }

    async fn load_initial_metadata(self) -> Result<Self, ClientError> {
        self.any().await?;
        let _ = self.try_refresh(None).await;
        match self.fatal_tls_error(false) {
            Some(error) => Err(error),
            None => Ok(self),
        }
    }

    /// Creates a producer for a topic.
    pub fn producer(&self, topic: &str, options: ProducerOptions) -> ClusterProducer {
        ClusterProducer::new(self.clone(), topic, options)
    }

    /// Starts reading whole batches from a partition. Reads go to the followers in round-robin order, if there are any.
    /// A read that does not follow the log passes over a follower that lacks records which the leader has.
    ///
    /// # Errors
    /// Fails if the read was refused permanently, or no node responded within `retry_timeout`.
    pub async fn fetch(
        &self,
        target: &Target,
        options: super::FetchOptions,
        retry_timeout: Duration,
    ) -> Result<ClusterChunks, ClientError> {
        self.fetch_selected(target, options, retry_timeout, FetchFilter::default()).await
    }

    /// Like [`ClusterClient::fetch`], but `selection` controls which records the nodes send.
    pub async fn fetch_selected(
        &self,
        target: &Target,
        options: super::FetchOptions,
        retry_timeout: Duration,
        selection: FetchFilter,
    ) -> Result<ClusterChunks, ClientError> {
        ClusterChunks::open(self.clone(), target, options, retry_timeout, selection, false).await
    }

    /// Like [`ClusterClient::fetch_selected`], but first has the partition's leader confirm its end. The read thus fails
    /// rather than end early at a replica that is behind.
    pub async fn fetch_all_selected(
        &self,
        target: &Target,
        options: super::FetchOptions,
        retry_timeout: Duration,
        selection: FetchFilter,
    ) -> Result<ClusterChunks, ClientError> {
        ClusterChunks::open(self.clone(), target, options, retry_timeout, selection, true).await
    }

    /// Like [`ClusterClient::fetch`], but also returns transaction markers and the records of open and aborted
    /// transactions.
    pub async fn fetch_uncommitted(
        &self,
        target: &Target,
        options: super::FetchOptions,
        retry_timeout: Duration,
    ) -> Result<ClusterChunks, ClientError> {
        let all = FetchFilter { is_uncommitted: true, ..FetchFilter::default() };
        self.fetch_selected(target, options, retry_timeout, all).await
    }

    /// Resolves a position to an offset. The result reflects all records that were acknowledged before this call. If no
    /// leader is reachable, another replica resolves the position, and the result may be stale.
    ///
    /// # Errors
    /// Fails like [`ClusterClient::fetch`].
    pub async fn offset_of(
        &self,
        target: &Target,
        position: super::Position,
        retry_timeout: Duration,
    ) -> Result<Offset, ClientError> {
        ClusterChunks::offset_of(self.clone(), target, position, retry_timeout).await
    }

    /// Returns true if this client has never had a response from any node, not even an error. This suggests that the
    /// seed addresses are wrong.
    pub fn knows_no_node(&self) -> bool {
        let is_connected = self.nodes().values().any(|node| node.client.is_some());
        !is_connected && self.routes().addresses().is_empty()
    }

    /// Returns the names of the members by node id, from the latest metadata.
    pub fn node_names(&self) -> std::collections::BTreeMap<u32, String> {
        self.routes().names.clone()
    }

    /// Returns a connection to any node, for calls that every node accepts.
    ///
    /// # Errors
    /// Returns the last connection error if no node can be reached.
    pub async fn any(&self) -> Result<Client, ClientError> {
        self.any_from(0).await
    }

    /// Like [`ClusterClient::any`]. `turn` selects among the nodes that are already connected.
    async fn any_from(&self, turn: usize) -> Result<Client, ClientError> {
        let mut addresses = self.addresses();
        {
            // Try the most promising nodes first. Connected nodes come first, because reconnecting to a lost node may
            // cost a timeout. Among the lost nodes, the most recently lost comes last, because it may be hung and still
            // accept connections. Nodes that have rejected this client go to the very end, because they also accept
            // connections without serving requests.
            let nodes = self.nodes();
            let is_connected =
                |address: &String| nodes.get(address).is_some_and(|node| node.client.is_some());
            addresses.sort_by_key(|address| {
                let rejects_client =
                    nodes.get(address).is_some_and(|node| node.tls_rejection.is_some());
                let lost = nodes.get(address).filter(|node| node.client.is_none());
                (rejects_client, !is_connected(address), lost.and_then(|node| node.lost_at))
            });
            let connected = addresses.iter().filter(|address| is_connected(address)).count();
            addresses[..connected].rotate_left(turn % connected.max(1));
        }
        let mut failed = None;
        for address in &addresses {
            match self.node(address).await {
                Ok(client) => return Ok(client),
                Err(error) => failed = Some(error),
            }
        }
        Err(failed.unwrap_or(ClientError::Address { address: String::new() }))
    }

    /// Returns an admin client that is connected to any node.
    ///
    /// # Errors
    /// Fails like [`ClusterClient::any`].
    pub async fn admin(&self) -> Result<Admin, ClientError> {
        Ok(self.any().await?.admin())
    }

    /// Returns the state of a topic's partitions. Each partition is described by its leader if that is reachable, and
    /// otherwise by any node.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or no node can be reached.
    pub async fn describe(&self, topic: &str) -> Result<DescribeResponse, ClientError> {
        self.refresh(topic).await;
        let leaders = self.routes().leaders(topic);
        let mut merged: Option<DescribeResponse> = None;
        let mut add = |described: DescribeResponse, leader: Option<&str>| {
            let merged = merged.get_or_insert_with(|| DescribeResponse {
                partitions: Vec::new(),
                ..described.clone()
            });
            for partition in described.partitions {
                let leads = leaders.get(partition.id as usize).map(String::as_str);
                let known = merged.partitions.iter().position(|known| known.id == partition.id);
                match known {
                    None => merged.partitions.push(partition),
                    Some(at) if leads == leader => merged.partitions[at] = partition,
                    Some(_) => {}
                }
            }
        };
        let first = self.any().await?;
        add(first.clone().describe(topic).await?, Some(first.address()));
        let mut others: Vec<&String> = leaders
            .iter()
            .filter(|leader| !leader.is_empty() && leader.as_str() != first.address())
            .collect();
        others.sort_unstable();
        others.dedup();
        for address in others {
            // If a leader is unreachable, keep the first node's description of its partitions.
            let request = async { self.node(address).await?.describe(topic).await };
            if let Ok(described) = self.with_node_timeout(address, request).await {
                add(described, Some(address));
            }
        }
        let mut described = merged.expect("the first response was merged");
        let queried = leaders.into_iter().chain([first.address().to_owned()]).collect();
        self.describe_missing_partitions(topic, queried, &mut described).await;
        described.partitions.sort_unstable_by_key(|partition| partition.id);
        Ok(described)
    }

    /// Asks the followers for the partitions that `described` lacks, because a node describes only its own replicas.
    /// Skips the addresses in `queried`.
    async fn describe_missing_partitions(
        &self,
        topic: &str,
        mut queried: BTreeSet<String>,
        described: &mut DescribeResponse,
    ) {
        let mut known: BTreeSet<u32> = described.partitions.iter().map(|it| it.id).collect();
        let count = self.routes().partitions(topic).unwrap_or(0);
        for partition in 0..count {
            if known.contains(&partition) {
                continue;
            }
            let replicas = self.routes().replicas(&Target { topic: topic.into(), partition });
            for address in replicas {
                if known.contains(&partition) || !queried.insert(address.clone()) {
                    continue;
                }
                let request = async { self.node(&address).await?.describe(topic).await };
                if let Ok(response) = self.with_node_timeout(&address, request).await {
                    let new = response.partitions.into_iter().filter(|it| known.insert(it.id));
                    described.partitions.extend(new);
                }
            }
        }
    }

    /// Refreshes the list of nodes and the routes of one topic, so the cost does not grow with the number of topics.
    /// Each call queries a different node, because a node that is cut off from the others does not know the current
    /// leaders. If the request fails, the cached metadata is kept.
    async fn refresh(&self, topic: &str) {
        let _ = self.try_refresh(Some(topic)).await;
    }

    /// Like `refresh`, but the topic is optional, and errors are reported. Returns whether the node's metadata was
    /// complete.
    async fn try_refresh(&self, topic: Option<&str>) -> Result<bool, ClientError> {
        let turn = self.0.refreshes.fetch_add(1, Ordering::Relaxed);
        let mut client = self.any_from(turn).await?;
        let address = client.address().to_owned();
        let request = async {
            match topic {
                Some(topic) => client.metadata(vec![topic.into()]).await,
                None => client.nodes().await,
            }
        };
        match tokio::time::timeout(METADATA_TIMEOUT, request).await {
            Ok(Ok(mut metadata)) => {
                self.record_accepted(&address);
                if let [alone] = &mut metadata.nodes[..] {
                    // In a single-node cluster, keep using the address at which the node was reached. Behind a
                    // forwarded port, its advertised address may be unreachable from the client.
                    alone.rpc_addr = address;
                }
                let is_whole = !metadata.incomplete;
                self.routes().apply_metadata(metadata, topic);
                Ok(is_whole)
            }
            Ok(Err(error @ ClientError::Refused(_))) => {
                self.record_accepted(&address);
                Err(error)
            }
            Ok(Err(error)) => {
                self.record_tls_rejection(&error);
                self.drop_connection(&address);
                Err(error)
            }
            Err(_) => {
                self.drop_connection(&address);
                Ok(false)
            }
        }
    }

    /// Returns the seed addresses, with the preferred one first.
    pub fn given_addresses(&self) -> Vec<String> {
        let preferred = self.0.preferred.lock();
        let mut given = self.0.seeds.clone();
        given.sort_by_key(|address| Some(address) != preferred.as_ref());
        given
    }

    /// Applies a timeout to one node's request. Use it when querying several nodes, so that a hung node cannot block
    /// the whole operation.
    async fn with_node_timeout<T>(
        &self,
        address: &str,
        request: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        tokio::time::timeout(PER_NODE_TIMEOUT, request).await.unwrap_or_else(|_| {
            self.drop_connection(address);
            Err(ClientError::silent(address))
        })
    }

    /// Returns all known node addresses, with the seeds first.
    fn addresses(&self) -> Vec<String> {
        let mut learned = self.routes().addresses();
        learned.retain(|address| !self.0.seeds.contains(address));
        [self.given_addresses(), learned].concat()
    }

    /// Records a permanent TLS failure for the node that `error` names. Other errors are ignored.
    fn record_tls_rejection(&self, error: &ClientError) {
        if let Some(address) = error.failed_connection()
            && let Some(tls_rejection) = error.turned_away()
            && let Some(node) = self.nodes().get_mut(address)
        {
            node.tls_rejection = Some(tls_rejection);
        }
    }

    /// Remembers that a node accepted this client.
    fn record_accepted(&self, address: &str) {
        if let Some(node) = self.nodes().get_mut(address) {
            node.tls_rejection = None;
        }
    }

    /// Returns a fatal error if, after `error`, TLS has failed permanently with every known node (see
    /// [`ClusterClient::fatal_tls_error`]). If `error` is such a TLS failure, it is recorded first. A refused request
    /// is never fatal here, because it shows that a node has accepted this client's connection.
    fn fatal_error_after(&self, error: &ClientError, is_unknown: bool) -> Option<ClientError> {
        if matches!(error, ClientError::Refused(_)) {
            return None;
        }
        self.record_tls_rejection(error);
        self.fatal_tls_error(is_unknown)
    }

    /// Returns a final error if TLS has failed permanently with every known node, because retries would not help.
    /// Pass `is_unknown` as true if a request was already sent and its outcome is unknown.
    fn fatal_tls_error(&self, is_unknown: bool) -> Option<ClientError> {
        let addresses = self.addresses();
        let nodes = self.nodes();
        let tls_rejection = |address: &String| nodes.get(address)?.tls_rejection.clone();
        let reasons: Option<Vec<TlsRejection>> = addresses.iter().map(tls_rejection).collect();
        let address = addresses.first()?.clone();
        let source = Box::new(reasons?.swap_remove(0));
        Some(if is_unknown {
            ClientError::Lost { address, source }
        } else {
            ClientError::Unavailable { address, source }
        })
    }

    /// Returns the destination for appends: the leader if it is known, or else any node, which may redirect or forward
    /// them.
    async fn destination_of(&self, target: &Target) -> Result<AppendTargetNode, ClientError> {
        let mut unreachable = None;
        for is_fresh in [false, true] {
            if is_fresh {
                self.refresh(&target.topic).await;
            }
            let leader = self.routes().leader(target);
            if let Some(leader) = leader.filter(|leader| unreachable.as_ref() != Some(leader)) {
                match self.node(&leader).await {
                    Ok(client) => return Ok(AppendTargetNode { client, no_forward: true }),
                    Err(_) => unreachable = Some(leader),
                }
            }
        }
        let client = self.connect_next_replica(target).await?;
        Ok(AppendTargetNode { client, no_forward: unreachable.is_none() })
    }

    /// Returns the destination for appends if `follow_leader` is off. This is always the first seed address, whose node
    /// refuses appends to partitions that it does not lead.
    async fn only_destination(&self) -> Result<AppendTargetNode, ClientError> {
        let address = self.0.seeds.first().cloned().unwrap_or_default();
        Ok(AppendTargetNode { client: self.node(&address).await?, no_forward: true })
    }

    /// Connects to the partition's next reachable replica, in round-robin order. If no replicas are known, all nodes
    /// are candidates.
    async fn connect_next_replica(&self, target: &Target) -> Result<Client, ClientError> {
        let replicas = self.routes().replicas(target);
        let replicas = if replicas.is_empty() { self.addresses() } else { replicas };
        let turn = self.0.next_replica.fetch_add(1, Ordering::Relaxed);
        for step in 0..replicas.len() {
            if let Ok(client) = self.node(&replicas[(turn + step) % replicas.len()]).await {
                return Ok(client);
            }
        }
        self.any().await
    }

    /// Returns the cached connection to a node, or connects if the node's circuit breaker allows it.
    async fn node(&self, address: &str) -> Result<Client, ClientError> {
        let (breaker, client) = {
            let mut nodes = self.nodes();
            if nodes.len() >= CONNECTIONS_MAX {
                nodes.retain(|known, _| known == address);
            }
            let node = nodes.entry(address.into()).or_insert_with(|| NodeConnectionState {
                breaker: self.breaker(address),
                client: None,
                tls_rejection: None,
                lost_at: None,
                timed_out_at: None,
            });
            (node.breaker.clone(), node.client.clone())
        };
        if let Some(client) = client {
            return Ok(client);
        }
        let permit = breaker.enter().map_err(|open| ClientError::Unavailable {
            address: address.into(),
            source: Box::new(open),
        })?;
        let started_at = self.now();
        match Client::connect(address, self.0.options.client.clone()).await {
            Ok(client) => {
                permit.succeeded();
                let client = match &self.0.traceparent {
                    Some(traceparent) => client.traced(traceparent),
                    None => client,
                };
                if let Some(node) = self.nodes().get_mut(address) {
                    node.client = Some(client.clone());
                }
                Ok(client)
            }
            Err(error) => {
                permit.failed();
                if self.now() >= started_at + self.0.options.client.connect_timeout {
                    self.record_timeout(address);
                }
                self.record_tls_rejection(&error);
                Err(error)
            }
        }
    }

    fn breaker(&self, address: &str) -> Breaker {
        let options = self.0.options.breaker;
        let clock = self.0.clock.clone();
        let Some(BreakerListener(listener)) = self.0.options.told.clone() else {
            return Breaker::new(options, clock);
        };
        let address = address.to_owned();
        Breaker::on_change(options, clock, move |from, to| listener(&address, from, to))
    }

    /// Drops a connection that broke, or on which the node does not respond.
    fn drop_connection(&self, address: &str) {
        if let Some(node) = self.nodes().get_mut(address) {
            node.client = None;
            node.lost_at = Some(self.now());
        }
    }

    /// Makes reads avoid a node for a while. Otherwise, it would delay the read of each of its partitions.
    fn record_timeout(&self, address: &str) {
        if let Some(node) = self.nodes().get_mut(address) {
            node.timed_out_at = Some(self.now());
        }
    }

    fn has_timed_out_recently(&self, address: &str) -> bool {
        let timed_out_at = self.nodes().get(address).and_then(|node| node.timed_out_at);
        timed_out_at.is_some_and(|at| self.now().saturating_sub(at) < PAUSE_AFTER_TIMEOUT)
    }

    /// Drops the connection that `error` shows to be broken. Other errors are ignored.
    fn drop_connection_after(&self, error: &ClientError) {
        if let Some(address) = error.failed_connection() {
            self.drop_connection(address);
        }
    }

    /// Forgets the leader of a partition.
    fn forget_leader(&self, target: &Target) {
        self.routes().forget_leader(target);
    }

    /// Caches the leader of a partition. Returns whether this changed where the partition's requests are sent.
    fn record_leader(&self, target: &Target, leader: &LeaderHint) -> bool {
        self.routes().apply_leader_hint(target, leader)
    }

    fn routes(&self) -> MutexGuard<'_, RoutingTable> {
        self.0.routes.lock()
    }

    fn nodes(&self) -> MutexGuard<'_, HashMap<String, NodeConnectionState>> {
        self.0.nodes.lock()
    }

    fn now(&self) -> Duration {
        self.0.clock.monotonic()
    }
}
