//! Hosts the transaction coordinators on this node. Each transactional id maps to a partition of an internal topic, and
//! the leader of that partition is its coordinator. The topic is created when a client first looks up a coordinator.

use crate::hosting::hosts::PerPartitionServiceActors;
use crate::replicas::topics::NodeTopicService;
use crate::transactions::metrics::TransactionMetrics;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::groups::GroupsApi;
use duramen_api::leadership::ELECTION_WAIT_MAX;
use duramen_api::topics::TopicsApi;
use duramen_api::transactions::{
    AddTxnParticipantsRequest, CoordinatorQueryScope, TransactionClientIdentity,
    TransactionDescription, TransactionError, TransactionFilter, TransactionFuture,
    TransactionParticipant, TransactionRequest, TransactionsApi, TxnCoordinatorResponse,
    WriteMarkersFuture,
};
use duramen_client::wire::peer::FrameCaller;
use duramen_cluster::peers::RemoteNodeClient;
use duramen_cluster::peers::connection_pool::PeerConnectionPool;
use duramen_cluster::peers::router::{Attempt, Route, at_leader};
use duramen_log::batch::Marker;
use duramen_model::{Chance, Clock, GroupId, NodeId, TopicId, TopicName};
use duramen_services::host::ServiceHandle;
use duramen_services::transactions::{
    PARTITIONS, SERVICE, TransactionCoordinatorRequest, TransactionCoordinatorResponse,
    TransactionCoordinatorState,
};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use slog::Logger;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, RwLock};
use tokio::time::timeout;

/// The maximum time that a request waits for a coordinator that is being created or elected.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum time that a request waits for a transaction's markers to be stored in all participants. After that, the
/// client is told to retry.
const MARKER_DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A handle to this node's transaction coordinators. Cheap to clone.
#[derive(Clone)]
pub struct LocalTransactionCoordinators(pub(super) Arc<TransactionCoordinatorsInner>);

pub(super) struct TransactionCoordinatorsInner {
    pub(super) topics: NodeTopicService,
    pub(super) groups: Arc<dyn GroupsApi>,
    links: PeerConnectionPool,
    pub(super) frames: Arc<dyn FrameCaller>,
    /// The actors that run this node's transaction coordinators, by partition of the internal topic.
    pub(super) hosts: Arc<PerPartitionServiceActors<TransactionCoordinatorState>>,
    /// Notified when a client looks up a coordinator while the internal topic does not exist.
    pub(super) topic_requested: Notify,
    /// The lock with which a backup pauses commits. A coordinator holds a read lock while it decides a commit, and a
    /// backup holds the write lock while it collects the partitions' end offsets.
    pub(super) commit_lock: Arc<RwLock<()>>,
    pub(super) metrics: Arc<TransactionMetrics>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) logger: Logger,
}

/// Identifies a partition of the internal transaction topic by its topic id and partition index.
pub(super) type CoordinatorPartitionKey = (TopicId, u32);

impl fmt::Debug for LocalTransactionCoordinators {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LocalTransactionCoordinators")
    }
}

impl LocalTransactionCoordinators {
    pub fn new(
        topics: NodeTopicService,
        groups: Arc<dyn GroupsApi>,
        links: PeerConnectionPool,
        frames: Arc<dyn FrameCaller>,
        metrics: Arc<TransactionMetrics>,
        clock: Arc<dyn Clock>,
        logger: Logger,
    ) -> Self {
        // Seed the producer ids randomly, because they must differ across all nodes and restarts. The node's own seed
        // is unsuitable, because it can be set to a fixed value.
        let seeds = Mutex::new(Chance::new(uuid::Uuid::new_v4().as_u64_pair().0));
        let outcomes = Arc::clone(&metrics.outcomes);
        let create = move |_, _| {
            TransactionCoordinatorState::new(seeds.lock().next_u64(), Arc::clone(&outcomes))
        };
        let hosts = PerPartitionServiceActors::new(SERVICE, topics.clone(), create);
        let wanted = Notify::new();
        let commits = Arc::default();
        Self(Arc::new(TransactionCoordinatorsInner {
            topics,
            groups,
            links,
            frames,
            hosts,
            topic_requested: wanted,
            commit_lock: commits,
            metrics,
            clock,
            logger,
        }))
    }

    /// Returns the internal topic that stores transaction state, if it exists. If two nodes have each created one, the
    /// older topic is used.
    pub(super) fn topic(&self) -> Option<(TopicName, TopicId)> {
        let catalogue = self.0.topics.control().catalogue();
        let first = self.0.hosts.topics_in(&catalogue).min_by_key(|(_, topic)| topic.id);
        first.map(|(name, topic)| (name.clone(), topic.id))
    }

    /// Like [`LocalTransactionCoordinators::topic`], but returns an error that explains why there is no usable topic.
    fn usable_topic(&self) -> Result<TopicId, TransactionError> {
        if self.0.topics.read_only.is_some() {
            return Err(TransactionError::Mirror);
        }
        self.topic().map(|(_, topic)| topic).ok_or(TransactionError::Loading)
    }

    /// Returns the internal topic, or `None` if the controller confirms that it does not exist, in which case no
    /// transactional id exists either.
    async fn confirmed_topic(&self) -> Result<Option<TopicId>, TransactionError> {
        if self.topic().is_none() && self.0.topics.read_only.is_none() {
            let confirmed = ConfirmedCatalogue::wait(self.0.topics.control()).await;
            confirmed.map_err(|_| TransactionError::Loading)?;
        }
        Ok(self.topic().map(|(_, topic)| topic))
    }

    fn coordinator_partition_of(
        &self,
        id: &str,
    ) -> Result<CoordinatorPartitionKey, TransactionError> {
        Ok((self.usable_topic()?, partition_of(id)))
    }

    /// Returns the leader of a partition, if it is known and reachable.
    pub(super) fn leader(&self, (topic, partition): CoordinatorPartitionKey) -> Option<NodeId> {
        self.0.topics.groups.view.leader(GroupId::partition_of(topic, partition)).node
    }

    pub(super) fn client_for_node(&self, node: NodeId) -> RemoteNodeClient<'_> {
        self.0.topics.client_for_node(node, &self.0.links)
    }

    pub(super) fn is_me(&self, node: NodeId) -> bool {
        self.0.topics.control().node() == Some(node)
    }

    /// Calls [`at_leader`] for a partition of the internal topic.
    async fn at_coordinator<T, F: Future<Output = Attempt<T>>>(
        &self,
        partition: u32,
        wait_max: Duration,
        attempt: impl Fn(Route) -> F,
    ) -> T {
        let group = || self.topic().map(|(_, topic)| GroupId::partition_of(topic, partition));
        at_leader(&self.0.topics.groups.view, group, wait_max, attempt).await
    }

    fn host(
        &self,
        (topic, partition): CoordinatorPartitionKey,
    ) -> Result<ServiceHandle<TransactionCoordinatorState>, TransactionError> {
        self.0.hosts.get(topic, partition).ok_or(TransactionError::NotCoordinator)
    }

    /// Lists the transactional ids of a coordinator on this node.
    pub(super) async fn list_locally(
        &self,
        shard: CoordinatorPartitionKey,
        filter: &TransactionFilter,
    ) -> Result<Vec<TransactionDescription>, TransactionError> {
        Ok(self.host(shard)?.call(TransactionCoordinatorRequest::List(filter.clone())).await?)
    }

    async fn handle_locally(
        &self,
        id: &str,
        request: TransactionRequest,
        by: TransactionClientIdentity,
    ) -> Result<TxnCoordinatorResponse, TransactionError> {
        let shard = self.coordinator_partition_of(id)?;
        // Try the request up to twice, because the first attempt may only finish this id's previous transaction.
        for _ in 0..2 {
            let host_request =
                TransactionCoordinatorRequest::Id(id.to_owned(), request.clone(), by.clone());
            let is_commit = matches!(request, TransactionRequest::End(end) if end.is_commit);
            let commit_guard = if is_commit { Some(self.0.commit_lock.read().await) } else { None };
            let host = self.host(shard)?;
            let response = host.request(host_request).await?;
            drop(commit_guard);
            let (granted, delivery) = match response {
                TransactionCoordinatorResponse::Granted(granted, delivery) => {
                    (Some(granted), delivery)
                }
                TransactionCoordinatorResponse::RetryAfterMarkers(delivery) => {
                    (None, Some(delivery))
                }
                TransactionCoordinatorResponse::Refused(error) => return Err(error),
                _ => break,
            };
            if let Some(delivery) = delivery {
                let finished = timeout(MARKER_DELIVERY_TIMEOUT, self.finish(&host, delivery)).await;
                finished.map_err(|_| TransactionError::Ending)?;
            }
            if let Some(granted) = granted {
                return Ok(granted);
            }
        }
        Err(TransactionError::Ending)
    }

    async fn enlist_once(
        &self,
        route: Route,
        id: &str,
        enlist: AddTxnParticipantsRequest,
        by: TransactionClientIdentity,
    ) -> Result<u32, TransactionError> {
        match route {
            Route::Here => {
                let response =
                    self.handle_locally(id, TransactionRequest::Enlist(enlist), by).await?;
                Ok(response.transaction_number)
            }
            Route::Remote(leader) => {
                self.client_for_node(leader.node)
                    .enlist(&*self.0.frames, id.into(), enlist, by)
                    .await
            }
            Route::NoLeader => self.usable_topic().and(Err(TransactionError::Loading)),
        }
    }

    /// Lists the transactional ids in one partition of the internal topic. With `CoordinatorQueryScope::Here`, the result is
    /// empty if another node leads the partition.
    async fn list_in_partition(
        &self,
        shard: CoordinatorPartitionKey,
        filter: &TransactionFilter,
        scope: CoordinatorQueryScope,
    ) -> Result<Vec<TransactionDescription>, TransactionError> {
        let is_needed = filter.id.is_some() || filter.coordinator.is_some();
        let attempt = |route| async move {
            let listed = match (route, scope) {
                (Route::Remote(_), CoordinatorQueryScope::Here) if is_needed => {
                    return Attempt::Done(Err(TransactionError::NotCoordinator));
                }
                (Route::Remote(_), CoordinatorQueryScope::Here) => Ok(Vec::new()),
                (Route::Remote(leader), CoordinatorQueryScope::Cluster) => {
                    self.client_for_node(leader.node).list(shard.1, filter).await
                }
                (Route::Here, _) => {
                    self.list_locally(shard, filter).await.or(Err(TransactionError::Loading))
                }
                (Route::NoLeader, _) => Err(TransactionError::Loading),
            };
            Attempt::retry_if(listed, Result::is_err)
        };
        self.at_coordinator(shard.1, ELECTION_TIMEOUT, attempt).await
    }

    async fn collect_transactions(
        self,
        filter: TransactionFilter,
        scope: CoordinatorQueryScope,
    ) -> Result<Vec<TransactionDescription>, TransactionError> {
        let Some(topic) = self.confirmed_topic().await? else { return Ok(Vec::new()) };
        let only = filter.coordinator.or(filter.id.as_deref().map(partition_of));
        let shards = (0..PARTITIONS).filter(|shard| only.is_none_or(|only| only == *shard));
        let lists = shards.map(|shard| self.list_in_partition((topic, shard), &filter, scope));
        let mut all: Vec<_> = try_join_all(lists).await?.into_iter().flatten().collect();
        all.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        all.truncate(filter.limit.unwrap_or(usize::MAX));
        Ok(all)
    }
}

fn partition_of(id: &str) -> u32 {
    crc32c::crc32c(id.as_bytes()) % PARTITIONS
}

impl TransactionsApi for LocalTransactionCoordinators {
    fn coordinator(&self, id: &str) -> TransactionFuture<NodeId> {
        let this = self.clone();
        let partition = partition_of(id);
        Box::pin(async move {
            let attempt = |route| {
                std::future::ready(match (route, this.usable_topic()) {
                    (Route::Remote(leader), _) => Attempt::Done(Ok(leader.node)),
                    (Route::Here, _) => Attempt::Done(
                        this.0.topics.control().node().ok_or(TransactionError::Loading),
                    ),
                    // An isolated node would not learn of an election, so the client should try another one.
                    (Route::NoLeader, Ok(_)) => {
                        Attempt::retry_if(Err(TransactionError::Loading), |_| {
                            !this.0.topics.is_isolated()
                        })
                    }
                    (Route::NoLeader, Err(TransactionError::Loading)) => {
                        this.0.topic_requested.notify_one();
                        Attempt::Retry(Err(TransactionError::Loading))
                    }
                    (Route::NoLeader, Err(never)) => Attempt::Done(Err(never)),
                })
            };
            this.at_coordinator(partition, ELECTION_TIMEOUT, attempt).await
        })
    }

    fn send_request(
        &self,
        id: &str,
        request: TransactionRequest,
        by: TransactionClientIdentity,
    ) -> TransactionFuture<TxnCoordinatorResponse> {
        let this = self.clone();
        let id = id.to_owned();
        Box::pin(async move {
            let response = this.handle_locally(&id, request, by).await;
            if let (Err(TransactionError::NotCoordinator), Some((_, topic))) =
                (&response, this.topic())
            {
                this.0.hosts.until_elected(topic, partition_of(&id)).await;
            }
            response
        })
    }

    fn enlist(
        &self,
        id: &str,
        enlist: AddTxnParticipantsRequest,
        by: TransactionClientIdentity,
    ) -> TransactionFuture<u32> {
        let this = self.clone();
        let id = id.to_owned();
        Box::pin(async move {
            // If the coordinator has moved, retry at the new one from here. A produce response has no way to redirect
            // the producer to another coordinator.
            let attempt = |route| async {
                let enlisted = this.enlist_once(route, &id, enlist.clone(), by.clone()).await;
                Attempt::retry_if(enlisted, |enlisted| {
                    matches!(
                        enlisted,
                        Err(TransactionError::NotCoordinator | TransactionError::Loading)
                    ) && !this.0.topics.is_isolated()
                })
            };
            this.at_coordinator(partition_of(&id), ELECTION_WAIT_MAX, attempt).await
        })
    }

    fn write_markers_locally(
        &self,
        marker: Marker,
        participants: Vec<TransactionParticipant>,
    ) -> WriteMarkersFuture {
        let this = self.clone();
        Box::pin(async move { this.write_local_markers(marker, &participants).await })
    }

    fn list(
        &self,
        filter: TransactionFilter,
        scope: CoordinatorQueryScope,
    ) -> TransactionFuture<Vec<TransactionDescription>> {
        Box::pin(self.clone().collect_transactions(filter, scope))
    }

    fn abort(
        &self,
        id: &str,
        number: Option<u32>,
        scope: CoordinatorQueryScope,
    ) -> TransactionFuture<()> {
        let this = self.clone();
        let id = id.to_owned();
        Box::pin(async move {
            let topic = this.confirmed_topic().await?.ok_or(TransactionError::UnknownId)?;
            let request = TransactionRequest::Abort(number);
            match this.0.topics.groups.view.route(GroupId::partition_of(topic, partition_of(&id))) {
                Route::NoLeader => Err(TransactionError::Loading),
                Route::Remote(leader) if scope == CoordinatorQueryScope::Cluster => {
                    this.client_for_node(leader.node).abort(id, number).await
                }
                _ => this
                    .send_request(&id, request, TransactionClientIdentity::default())
                    .await
                    .map(drop),
            }
        })
    }
}
