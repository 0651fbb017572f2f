//! Hosts the work queue on this node. Each namespace is an internal topic. Each of its partitions is a *queue shard*,
//! which the partition's leader serves.

mod backlogs;
mod dead_letters;
pub mod failures;
pub mod headroom;
pub mod metrics;
mod reads;
mod results;
mod slow_shards;

use super::hosts::{CreateServiceTopicError, PerPartitionServiceActors, ServiceActorPlacement};
use crate::hosting::queues::metrics::QueueMetrics;
use crate::replicas::topics::NodeTopicService;
use crate::tree::task;
use duramen_api::confirmed_catalogue::ConfirmedCatalogue;
use duramen_api::control::{ControlError, until_complete};
use duramen_api::partition::{LeaderHint, PartitionApi};
use duramen_api::queue::{
    BulkQueueAction, EnqueueOutcome, LeaseMessagesRequest, LeasedQueueMessage,
    ListDelayedOrLeasedRequest, MessageId, MessageListingCursor, Namespace, NewMessage,
    PeekReadyMessagesRequest, PeekReadyMessagesResponse, QueueApi, QueueError, QueueFuture,
    QueueMessageRef, QueueStatus, SERVICE, SettleMessageRequest,
};
use duramen_api::topics::TopicsApi;
use duramen_cluster::peers::router::{Attempt, Route, at_leader};
use duramen_cluster::route::PartitionRouter;
use duramen_metadata::cluster::{Catalogue, Command, INTERNAL_REPLICATION_MIN, OnBehalf, Topic};
use duramen_model::memory::MemoryPool;
use duramen_model::{Clock, GroupId, TopicId, TopicName};
use duramen_net::response_memory::ResponseMemory;
use duramen_services::host::ServiceUnavailable;
use duramen_services::queue::{
    PurgeOrRedriveCursor, QueueShard, QueueShardRequest, QueueShardResponse, RecentMessageCache,
};
use duramen_supervision::Supervisor;
use futures_util::future::try_join_all;
use headroom::QueueDiskReserve;
use parking_lot::Mutex;
use results::JobResultDeliveryTask;
use slog::Logger;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The maximum time that the creation of a namespace waits for its shards. The request usually times out sooner.
const START_WAIT_MAX: Duration = Duration::from_secs(60);
/// The interval at which the leader of a draining queue shard checks whether the shard is empty.
const RETIRE_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum time to wait for a newly created queue namespace to become usable. It exceeds the time for which
/// a catalogue change waits to be applied, so that a lagging node can report that the change was committed.
const CREATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The memory that messages which were read ahead may always take. Without it, each delivery would need its own read.
const READ_AHEAD_BYTES_MIN: usize = 2 << 20;

/// Identifies a queue shard by the topic id of its namespace and its shard number.
type QueueShardKey = (TopicId, u32);

/// A handle to this node's work queue. Cheap to clone.
#[derive(Clone)]
pub struct WorkQueueService {
    topics: NodeTopicService,
    hosts: Arc<PerPartitionServiceActors<QueueShard>>,
    disk_reserve: Arc<QueueDiskReserve>,
    /// The replication factor of new namespaces, if there are enough nodes.
    replication_factor: u32,
    /// A cache of messages that were read ahead from the log.
    read_ahead_cache: Arc<Mutex<RecentMessageCache>>,
    response_memory: ResponseMemory,
    /// Notified when a worker finishes a message with a result, which must then be appended to its target topic.
    results_pending: Arc<Notify>,
    metrics: Arc<QueueMetrics>,
}

impl fmt::Debug for WorkQueueService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WorkQueueService({} shards)", self.hosts.all().len())
    }
}

impl WorkQueueService {
    /// Creates the node's work queue. `replication_default` is the setting `cluster.replication_factor`.
    pub fn new(
        topics: NodeTopicService,
        headroom: QueueDiskReserve,
        replication_default: u32,
        metrics: Arc<QueueMetrics>,
        clock: Arc<dyn Clock>,
        seed: u64,
        caches: MemoryPool,
    ) -> Self {
        let read_ahead_cache = RecentMessageCache::new(&caches, READ_AHEAD_BYTES_MIN);
        // Each successive leader needs a different seed, because message ids are derived from it.
        let create = move |topic: TopicId, partition| {
            let number = MessageId::shard(topic.0, partition).unwrap_or_default();
            QueueShard::new(number, seed ^ u64::from(number) << 32 ^ clock.wall().0 as u64)
                .with_cache_in(&caches)
        };
        let hosts = PerPartitionServiceActors::new(SERVICE, topics.clone(), create);
        let headroom = Arc::new(headroom);
        Self {
            topics,
            hosts,
            disk_reserve: headroom,
            replication_factor: replication_default.max(INTERNAL_REPLICATION_MIN),
            read_ahead_cache: Arc::new(Mutex::new(read_ahead_cache)),
            response_memory: ResponseMemory::default(),
            results_pending: Arc::default(),
            metrics,
        }
    }

    /// Makes reads of payloads reserve their memory in `response_memory`.
    pub fn with_response_memory(self, response_memory: ResponseMemory) -> Self {
        Self { response_memory, ..self }
    }

    /// Creates the task that appends the result records of completed jobs to their target partitions.
    pub fn results_task(
        &self,
        route: PartitionRouter,
        metrics: &QueueMetrics,
        clock: Arc<dyn Clock>,
        logger: Logger,
    ) -> JobResultDeliveryTask {
        let hosts = Arc::clone(&self.hosts);
        let wanted = Arc::clone(&self.results_pending);
        let failures = Arc::clone(&metrics.failures);
        let control = Arc::clone(&self.topics.groups.view.control);
        JobResultDeliveryTask {
            hosts,
            route,
            control,
            results_pending: wanted,
            failures,
            clock,
            logger,
        }
    }

    /// Starts the task that runs the queue namespaces, as a child of `root`. The namespaces run on shard threads, like
    /// gRPC connections, whereas HTTP requests reach them from the control thread.
    pub fn spawn(
        &self,
        root: &Supervisor,
        place: ServiceActorPlacement,
        results: JobResultDeliveryTask,
        metrics: &Arc<QueueMetrics>,
    ) {
        let queues = self.clone();
        let metrics = Arc::clone(metrics);
        task::spawn_on(root, "queues", place.thread(), move || {
            let queues = queues.clone();
            let metrics = Arc::clone(&metrics);
            let results = results.clone();
            let place = place.clone();
            async move {
                tokio::select! {
                    () = results.run() => {}
                    () = Arc::clone(&queues.hosts).run(place) => {}
                    () = metrics.run(&queues) => {}
                    () = queues.retire_drained() => {}
                }
            }
        });
    }

    async fn call_shard<T: TryFrom<QueueShardResponse>>(
        &self,
        at: QueueShardKey,
        request: QueueShardRequest,
    ) -> Result<T, QueueError> {
        let host = self.hosts.get(at.0, at.1).ok_or(QueueError::Busy)?;
        // Clients retry after `Busy`. That would store messages twice, or count only the rest of a purge or redrive.
        let is_retry_unsafe =
            matches!(request, QueueShardRequest::Enqueue(..) | QueueShardRequest::Sweep(..));
        host.call(request).await.map_err(|error| match error {
            ServiceUnavailable::Interrupted if is_retry_unsafe => QueueError::Interrupted,
            _ => QueueError::Busy,
        })
    }

    /// Like [`QueueApi::queues`], but without confirming leadership, so that collecting metrics does not wake an idle
    /// Raft group.
    pub async fn queues_hint(&self, namespace: &Namespace, shard: u32) -> Option<Vec<QueueStatus>> {
        let host = self.hosts.get(TopicId(namespace.id), shard)?;
        host.call_hint(QueueShardRequest::Queues).await.ok()
    }

    /// Retires each queue shard that a resize has left draining, once it is empty. Only shards led by this node are
    /// handled.
    async fn retire_drained(&self) {
        let control = self.topics.control();
        let mut catalogues = control.watch();
        loop {
            let mut is_draining = false;
            for Namespace { id, shards, .. } in namespaces_in(&control.catalogue()) {
                let Some(shard) = shards.next_to_retire() else { continue };
                is_draining = true;
                let topic = TopicId(id);
                let generation = shards.generation;
                let sealed =
                    self.call_shard((topic, shard), QueueShardRequest::Seal(generation)).await;
                if matches!(sealed, Ok(true)) {
                    // If retiring the shard fails, the next iteration retries.
                    let _ = control.change(Command::RetireShard { topic, shard, generation }).await;
                }
            }
            if is_draining {
                tokio::time::sleep(RETIRE_INTERVAL).await;
            } else if catalogues.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until the namespace is resized, so that its shard layout has a newer generation than `generation`.
    async fn wait_until_resized(&self, name: &TopicName, generation: u64) {
        let is_newer = |topic: &Topic| topic.shards().generation > generation;
        let mut catalogues = self.topics.control().watch();
        // An error means that the node is stopping.
        let _ = catalogues.wait_for(|now| now.topics.get(name).is_some_and(is_newer)).await;
    }

    async fn create(
        &self,
        name: TopicName,
        shards: u32,
        by: Option<OnBehalf>,
    ) -> Result<Namespace, QueueError> {
        until_complete(self.topics.control()).await;
        let proposed =
            self.hosts.propose_topic(name.clone(), shards, self.replication_factor, by).await;
        let is_new = proposed.map_err(creation_error)?;
        if is_new && !self.topics.control().has_applied_own_changes() {
            return Err(QueueError::NotKnownYet);
        }
        self.hosts.wait_for_topic(name.clone()).await.map_err(creation_error)?;
        self.wait_until_started(&name).await
    }

    /// Waits until each of a namespace's shards has a leader, and returns the namespace.
    async fn wait_until_started(&self, name: &TopicName) -> Result<Namespace, QueueError> {
        let namespace = self.namespace(name.as_str())?;
        let shards = (0..namespace.shards.active).map(|shard| {
            let namespace = &namespace;
            let group = move || Some(GroupId::partition_of(TopicId(namespace.id), shard));
            at_leader(&self.topics.groups.view, group, START_WAIT_MAX, move |route| async move {
                let started = match route {
                    Route::Remote(_) => Ok(()),
                    _ => self.queues(namespace, shard).await.map(drop),
                };
                Attempt::retry_if(started, Result::is_err)
            })
        });
        try_join_all(shards).await?;
        Ok(namespace)
    }
}

fn creation_error(error: CreateServiceTopicError) -> QueueError {
    match error {
        CreateServiceTopicError::NameTaken => QueueError::NameTaken,
        CreateServiceTopicError::Refused(error) => namespace_change_error(error),
    }
}

/// Converts an error from creating, resizing or deleting a namespace.
fn namespace_change_error(error: ControlError) -> QueueError {
    match error {
        // The request is safe to retry.
        ControlError::Unavailable { .. } | ControlError::Unknown { .. } => QueueError::Busy,
        error => QueueError::NotNow(error.to_string()),
    }
}

/// Returns the work queue namespace that a topic stores, or `None` if the topic does not belong to the work queue.
fn namespace((name, topic): (&TopicName, &Topic)) -> Option<Namespace> {
    let is_one = topic.internal() == Some(SERVICE);
    is_one.then(|| Namespace { id: topic.id.0, name: name.clone(), shards: topic.shards() })
}

fn shard_of(id: MessageId) -> QueueShardKey {
    (TopicId(id.namespace()), id.partition())
}

fn namespaces_in(catalogue: &Catalogue) -> Vec<Namespace> {
    catalogue.topics.internal().filter_map(namespace).collect()
}

fn namespace_by_number(catalogue: &Catalogue, number: u32) -> Option<Namespace> {
    catalogue.topics.by_id(TopicId(number)).and_then(namespace)
}

impl QueueApi for WorkQueueService {
    fn create_namespace(
        &self,
        name: TopicName,
        shards: u32,
        by: Option<OnBehalf>,
    ) -> QueueFuture<Namespace> {
        let queues = self.clone();
        Box::pin(async move {
            let created = tokio::time::timeout(CREATION_TIMEOUT, queues.create(name, shards, by));
            created.await.unwrap_or(Err(QueueError::Busy))
        })
    }

    fn resize_namespace(
        &self,
        name: TopicName,
        shards: u32,
        by: Option<OnBehalf>,
    ) -> QueueFuture<Namespace> {
        let queues = self.clone();
        Box::pin(async move {
            let command = Command::ResizeNamespace { name: name.clone(), shards };
            let control = queues.topics.control();
            control.change_for(by, command).await.map_err(namespace_change_error)?;
            if !control.has_applied_own_changes() {
                // This node would respond with the old size. The request is safe to retry.
                return Err(QueueError::NotKnownYet);
            }
            let started =
                tokio::time::timeout(CREATION_TIMEOUT, queues.wait_until_started(&name)).await;
            started.unwrap_or_else(|_| queues.namespace(name.as_str()))
        })
    }

    fn delete_namespace(&self, name: TopicName, by: Option<OnBehalf>) -> QueueFuture<()> {
        let queues = self.clone();
        Box::pin(async move {
            queues.namespace(name.as_str())?;
            let changing = queues.topics.control().change_for(by, Command::DeleteTopic { name });
            changing.await.map(drop).map_err(namespace_change_error)
        })
    }

    fn catch_up(&self) -> QueueFuture<()> {
        let queues = self.clone();
        Box::pin(async move {
            let is_confirmed = ConfirmedCatalogue::wait(queues.topics.control()).await.is_ok();
            (is_confirmed && queues.hosts.has_loaded_catalogue())
                .then_some(())
                .ok_or(QueueError::NotKnownYet)
        })
    }

    fn namespaces(&self) -> Result<Vec<Namespace>, QueueError> {
        let image = self.topics.control().image();
        image.has_loaded().then(|| namespaces_in(&image)).ok_or(QueueError::NotKnownYet)
    }

    fn namespace(&self, requested_name: &str) -> Result<Namespace, QueueError> {
        let catalogue = self.topics.control().image();
        let named = catalogue.topics.get_key_value(requested_name).and_then(namespace);
        match named.or_else(|| namespace_by_number(&catalogue, requested_name.parse().ok()?)) {
            Some(namespace) => Ok(namespace),
            None if catalogue.has_loaded() => Err(QueueError::UnknownNamespace),
            None => Err(QueueError::NotKnownYet),
        }
    }

    fn namespace_of(&self, id: MessageId) -> Option<Namespace> {
        let catalogue = self.topics.control().catalogue();
        let namespace = namespace_by_number(&catalogue, id.namespace())?;
        catalogue.topics.get(&namespace.name)?.partitions.get(id.partition() as usize)?;
        Some(namespace)
    }

    fn result_topic(&self, topic: &str) -> Option<(u32, u32)> {
        let catalogue = self.topics.control().catalogue();
        let topic = catalogue.topics.get(topic).filter(|topic| topic.internal().is_none())?;
        Some((topic.id.0, topic.partitions.len() as u32))
    }

    fn name_of(&self, leader: &LeaderHint) -> String {
        self.topics.name_of(leader.node)
    }

    fn record_preview_delay(
        &self,
        namespace: &Namespace,
        shard: u32,
        is_late: bool,
        now: Duration,
    ) {
        self.metrics.slow_shards.record_response(&namespace.name, shard, is_late, now);
    }

    fn remote_leader(&self, namespace: &Namespace, shard: u32) -> Option<LeaderHint> {
        match self.topics.groups.view.route(GroupId::partition_of(TopicId(namespace.id), shard)) {
            Route::Remote(leader) if !leader.rpc_addr.is_empty() => Some(leader),
            _ => None,
        }
    }

    fn enqueue(
        &self,
        namespace: &Namespace,
        shard: u32,
        messages: Vec<NewMessage>,
    ) -> QueueFuture<Vec<EnqueueOutcome>> {
        let queues = self.clone();
        let at = (TopicId(namespace.id), shard);
        let shards = namespace.shards;
        let is_served = || {
            let replica = self.topics.partitions.get(namespace.name.as_str(), shard);
            replica.is_some_and(|replica| replica.leads().is_some())
                && self.hosts.get(at.0, shard).is_some()
        };
        let accepts = shard < shards.active && (shards.active == 1 || is_served());
        Box::pin(async move {
            if !accepts {
                return Err(QueueError::NotNow(format!("shard {shard} accepts no messages now")));
            }
            queues.disk_reserve.admit(&messages).await?;
            queues.call_shard(at, QueueShardRequest::Enqueue(messages, shards.generation)).await?
        })
    }

    fn dequeue(
        &self,
        namespace: &Namespace,
        shard: u32,
        dequeue: LeaseMessagesRequest,
    ) -> QueueFuture<Vec<LeasedQueueMessage>> {
        let queues = self.clone();
        let at = (TopicId(namespace.id), shard);
        let name = namespace.name.clone();
        let generation = namespace.shards.generation;
        Box::pin(async move {
            let waits = !dequeue.wait.is_zero();
            let leased = tokio::select! {
                biased;
                leased = queues.call_shard(at, QueueShardRequest::Dequeue(dequeue)) => leased?,
                () = queues.wait_until_resized(&name, generation), if waits => return Ok(Vec::new()),
            };
            queues.load_deliveries(at, leased, true).await
        })
    }

    fn preview_deliveries(
        &self,
        namespace: &Namespace,
        shard: u32,
        preview: PeekReadyMessagesRequest,
    ) -> QueueFuture<PeekReadyMessagesResponse> {
        let queues = self.clone();
        let at = (TopicId(namespace.id), shard);
        Box::pin(async move { queues.call_shard(at, QueueShardRequest::Preview(preview)).await })
    }

    fn peek(
        &self,
        namespace: &Namespace,
        shard: u32,
        queue: String,
        limit: usize,
    ) -> QueueFuture<Vec<LeasedQueueMessage>> {
        let queues = self.clone();
        let at = (TopicId(namespace.id), shard);
        Box::pin(async move {
            let peeked = queues.call_shard(at, QueueShardRequest::Peek(queue, limit)).await?;
            queues.load_deliveries(at, peeked, false).await
        })
    }

    fn settle(
        &self,
        namespace: &Namespace,
        shard: u32,
        messages: Vec<SettleMessageRequest>,
    ) -> QueueFuture<Vec<bool>> {
        let queues = self.clone();
        let at = (TopicId(namespace.id), shard);
        Box::pin(async move {
            let has_results = messages.iter().any(|message| message.produce.is_some());
            let settled = queues.call_shard(at, QueueShardRequest::Settle(messages)).await?;
            if has_results {
                queues.results_pending.notify_one();
            }
            settled
        })
    }

    fn queues(&self, namespace: &Namespace, shard: u32) -> QueueFuture<Vec<QueueStatus>> {
        let queues = self.clone();
        let at = (TopicId(namespace.id), shard);
        Box::pin(async move { queues.call_shard(at, QueueShardRequest::Queues).await })
    }

    fn sweep(
        &self,
        namespace: &Namespace,
        shard: u32,
        queue: String,
        sweep: BulkQueueAction,
    ) -> QueueFuture<usize> {
        let queues = self.clone();
        let at = (TopicId(namespace.id), shard);
        Box::pin(async move {
            let mut swept = 0;
            let mut next = Some(PurgeOrRedriveCursor::default());
            while let Some(cursor) = next {
                let request = QueueShardRequest::Sweep(queue.clone(), sweep, cursor);
                let step = queues.call_shard(at, request).await;
                // Any other error would claim that nothing was changed.
                let (count, rest): (usize, _) =
                    step.map_err(|error| if swept > 0 { QueueError::Interrupted } else { error })?;
                swept += count;
                next = rest;
            }
            Ok(swept)
        })
    }

    fn message(&self, message: QueueMessageRef) -> QueueFuture<(LeasedQueueMessage, String)> {
        let queues = self.clone();
        let at = shard_of(message.id);
        Box::pin(async move {
            let shown: Result<(_, String), QueueError> =
                queues.call_shard(at, QueueShardRequest::Show(message)).await?;
            let (shown, queue) = shown?;
            let delivery = queues.load_deliveries(at, vec![shown], false).await?.pop();
            Ok((delivery.ok_or(QueueError::Busy)?, queue))
        })
    }

    fn sweep_message(&self, message: QueueMessageRef, sweep: BulkQueueAction) -> QueueFuture<()> {
        let queues = self.clone();
        let at = shard_of(message.id);
        Box::pin(async move {
            queues.call_shard(at, QueueShardRequest::SweepMessage(message, sweep)).await?
        })
    }

    fn list(
        &self,
        namespace: &Namespace,
        shard: u32,
        list: ListDelayedOrLeasedRequest,
    ) -> QueueFuture<(Vec<LeasedQueueMessage>, Option<MessageListingCursor>)> {
        let queues = self.clone();
        let at = (TopicId(namespace.id), shard);
        Box::pin(async move {
            let (listed, next) = queues.call_shard(at, QueueShardRequest::List(list)).await?;
            Ok((queues.load_deliveries(at, listed, false).await?, next))
        })
    }
}
