//! Runs a replicated service, such as the group coordinator, on this node. Each local replica of the service's internal
//! topics gets a *host*, which runs the service's state machine on that partition.
//!
//! Each host is an actor below `services`, so a panic restarts only that host. A host serves only while the service's
//! task runs, so taking the task out of service stops all its hosts.

use super::memory;
use crate::replicas::shards::NodeShardThreads;
use crate::replicas::thread_balancer::{ExpectedRole, ThreadAssignment};
use crate::replicas::topics::NodeTopicService;
use crate::tree::task::{self, TracedTaskStep};
use arc_swap::ArcSwap;
use duramen_actors::task::recorder;
use duramen_api::control::{ControlError, until_complete};
use duramen_api::partition::Partition;
use duramen_api::wait::until_notified;
use duramen_metadata::cluster::{
    Catalogue, Command, INTERNAL, OnBehalf, RejectionKind, Topic, TopicSettings,
};
use duramen_model::memory::MemoryBudget;
use duramen_model::{GroupId, TopicId, TopicName, with_causes};
use duramen_services::host::{self, ServiceHandle};
use duramen_services::state_machine::ServiceStateMachine;
use duramen_supervision::{ActorPath, ActorThread, Shard, Supervisor};
use parking_lot::Mutex;
use slog::{Logger, warn};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The delay after a failure to create a service's internal topic. Without it, every client request would trigger
/// another attempt.
const CREATE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The delay before a service is started again on a partition whose replica has stopped. The stopped replica stays in
/// the node's registry for a moment, so an immediate retry would find it again.
const RESTART_DELAY: Duration = Duration::from_millis(50);

/// An error that prevented the creation of a service's topic.
#[derive(Debug, thiserror::Error)]
pub enum CreateServiceTopicError {
    /// The name belongs to a user's topic or to another service.
    #[error("there is another topic of this name")]
    NameTaken,
    /// The request to change the catalogue failed.
    #[error(transparent)]
    Refused(#[from] ControlError),
}

/// A partition of an internal topic.
type HostedPartition = (TopicId, u32);
type RunningServiceHandles<S> = BTreeMap<HostedPartition, ServiceHandle<S>>;

/// The supervisor, threads and memory for a service's hosts, the actors that each run the service on one partition.
#[derive(Debug, Clone)]
pub struct ServiceActorPlacement {
    parent: Supervisor,
    /// The shard thread, or `None` for the control thread. The reference is weak because a task on that thread holds
    /// this value, so a strong reference would keep the thread running for ever.
    shard: Option<Weak<Shard>>,
    /// The threads over which the hosts are spread. If there are none, the hosts share the thread of the service's task.
    host_threads: Weak<NodeShardThreads>,
    budget: MemoryBudget,
}

impl ServiceActorPlacement {
    pub fn new(parent: Supervisor, thread: &ActorThread, budget: MemoryBudget) -> Self {
        let shard = match thread {
            ActorThread::Control => None,
            ActorThread::Shard(shard) => Some(Arc::downgrade(shard)),
        };
        Self { parent, shard, host_threads: Weak::new(), budget }
    }

    /// Runs each host on the shard thread of its partition.
    pub fn spread_over(self, threads: &Arc<NodeShardThreads>) -> Self {
        Self { host_threads: Arc::downgrade(threads), ..self }
    }

    /// Returns the thread of the service's task. Falls back to the control thread if the shard thread is gone,
    /// which happens only while the node shuts down.
    pub fn thread(&self) -> ActorThread {
        self.shard.as_ref().and_then(Weak::upgrade).map_or(ActorThread::Control, ActorThread::Shard)
    }

    /// Returns the thread for a host, and the assignment that keeps the partition's replica on that thread too.
    fn host_thread(
        &self,
        hosted: HostedPartition,
        role: ExpectedRole,
    ) -> (ActorThread, Option<ThreadAssignment>) {
        let Some(threads) = self.host_threads.upgrade() else { return (self.thread(), None) };
        let assignment = threads.balancer.assign(hosted, role);
        (threads.thread(assignment.thread), Some(assignment))
    }
}

struct HostActor {
    path: ActorPath,
    _assignment: Option<ThreadAssignment>,
}

/// Runs a function when dropped, including on a panic or when an actor stops.
struct RunOnDropGuard<F: FnMut()>(F);

impl<F: FnMut()> Drop for RunOnDropGuard<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

pub struct PerPartitionServiceActors<S: ServiceStateMachine> {
    /// The name by which the catalogue identifies this service's internal topics.
    service: &'static str,
    topics: NodeTopicService,
    /// Creates an empty state machine. It is called each time the service starts on a partition.
    create: Box<dyn Fn(TopicId, u32) -> S + Send + Sync>,
    running: ArcSwap<RunningServiceHandles<S>>,
    running_changes: Notify,
    /// The actor that runs the service on each partition. These actors survive a restart of the task that manages them.
    actors: Mutex<BTreeMap<HostedPartition, Arc<HostActor>>>,
    /// A number that identifies the current run of the service's task, or `None` while the task is not running.
    task_incarnation: watch::Sender<Option<u64>>,
    task_starts: AtomicU64,
}

impl<S: ServiceStateMachine> PerPartitionServiceActors<S> {
    pub fn new(
        service: &'static str,
        topics: NodeTopicService,
        create: impl Fn(TopicId, u32) -> S + Send + Sync + 'static,
    ) -> Arc<Self> {
        let create = Box::new(create);
        let running = ArcSwap::default();
        let (actors, task, task_starts) = Default::default();
        Arc::new(Self {
            service,
            topics,
            create,
            running,
            running_changes: Notify::new(),
            actors,
            task_incarnation: task,
            task_starts,
        })
    }

    /// Returns the service's handle for a partition, if this node has a replica of it.
    pub fn get(&self, topic: TopicId, partition: u32) -> Option<ServiceHandle<S>> {
        self.running.load().get(&(topic, partition)).cloned()
    }

    /// Resolves once `condition` holds. It is checked whenever the service starts or stops on a partition.
    pub async fn wait_until(&self, condition: impl Fn() -> bool) {
        until_notified(&self.running_changes, condition).await;
    }

    /// Waits until the partition's next leader is known. Call this before rejecting a request because this node is not
    /// the leader, so that the client's next lookup finds the new leader.
    pub async fn until_elected(&self, topic: TopicId, partition: u32) {
        self.topics
            .groups
            .view
            .live
            .leaders
            .until_elected(GroupId::partition_of(topic, partition))
            .await;
    }

    /// Returns the service's handles for all partitions with a replica on this node.
    pub fn all(&self) -> Vec<ServiceHandle<S>> {
        self.running.load().values().cloned().collect()
    }

    /// Returns the service's internal topics.
    pub fn topics_in<'c>(
        &self,
        catalogue: &'c Catalogue,
    ) -> impl Iterator<Item = (&'c TopicName, &'c Topic)> + use<'c, S> {
        let service = self.service;
        catalogue.topics.internal().filter(move |(_, topic)| topic.internal() == Some(service))
    }

    /// Returns whether this node has loaded its catalogue since it started.
    pub fn has_loaded_catalogue(&self) -> bool {
        self.topics.control().image().has_loaded()
    }

    /// Creates an internal topic for the service unless it exists, and returns its id. Waits until this node's
    /// catalogue is current and includes the topic. The caller must apply a timeout.
    pub async fn create_topic(
        &self,
        name: TopicName,
        partitions: u32,
        replication_factor: u32,
        by: Option<OnBehalf>,
    ) -> Result<TopicId, CreateServiceTopicError> {
        self.propose_topic(name.clone(), partitions, replication_factor, by).await?;
        self.wait_for_topic(name).await
    }

    /// Asks the controller to create an internal topic for the service. Returns false if the name was already in use.
    pub async fn propose_topic(
        &self,
        name: TopicName,
        partitions: u32,
        replication_factor: u32,
        by: Option<OnBehalf>,
    ) -> Result<bool, CreateServiceTopicError> {
        until_complete(self.topics.control()).await;
        let control = self.topics.control();
        let settings = TopicSettings([(INTERNAL.to_owned(), self.service.to_owned())].into());
        let command = Command::CreateTopic { name, partitions, replication_factor, settings };
        match control.change_for(by, command).await {
            Err(ControlError::Rejected(known)) if known.kind == RejectionKind::Exists => Ok(false),
            Err(error) => Err(error.into()),
            Ok(_) => Ok(true),
        }
    }

    /// Waits until this node's catalogue has a topic of this name, and returns its id if it belongs to the service.
    pub async fn wait_for_topic(
        &self,
        name: TopicName,
    ) -> Result<TopicId, CreateServiceTopicError> {
        let mut catalogues = self.topics.control().watch();
        let Ok(catalogue) =
            catalogues.wait_for(|it| it.topics.contains_key(&name)).await.map(|it| Arc::clone(&it))
        else {
            // The node is stopping.
            return std::future::pending().await;
        };
        let topic = catalogue.topics.get(&name).filter(|it| it.internal() == Some(self.service));
        topic.map(|topic| topic.id).ok_or(CreateServiceTopicError::NameTaken)
    }

    /// Creates the service's single topic unless it exists. The topic gets the first of `names` that is free, or else
    /// the last name with a numeric suffix. `what` names the feature in the log message for a failure.
    pub async fn create_missing(
        &self,
        names: &[&str],
        partitions: u32,
        what: &str,
        logger: &Logger,
    ) {
        let image = self.topics.control().image();
        let catalogue = image.with_hidden();
        if !image.has_loaded() || self.topics_in(catalogue).next().is_some() {
            return;
        }
        let numbered =
            names.last().into_iter().flat_map(|last| (2..).map(move |n| format!("{last}_{n}")));
        let names = names.iter().map(|name| (*name).to_owned()).chain(numbered);
        let mut names = names.filter_map(|name| TopicName::new(&name).ok());
        let Some(name) = names.find(|name| !catalogue.topics.contains_key(name)) else { return };
        let step = TracedTaskStep::begin("CreateTopic", || format!("CreateTopic({name})"));
        let created =
            self.create_topic(name, partitions, catalogue.shared_replication_factor(), None).await;
        step.end(created.is_ok());
        if let Err(error) = created {
            warn!(logger, "{what} cannot be used: their topic was not created"; "error" => with_causes(&error));
            tokio::time::sleep(CREATE_RETRY_DELAY).await;
        }
    }

    /// Keeps the service running on each local replica of its internal topics, until the node stops.
    pub async fn run(self: Arc<Self>, placement: ServiceActorPlacement) {
        let start = self.task_starts.fetch_add(1, Ordering::Relaxed);
        self.task_incarnation.send_replace(Some(start));
        // On exit, mark the task as stopped only if it has not been restarted. A task on a hung thread may exit long
        // after its replacement has started.
        let _running = RunOnDropGuard(|| {
            self.task_incarnation
                .send_if_modified(|task| task.take_if(|it| *it == start).is_some());
        });
        let mut catalogues = self.topics.control().watch();
        loop {
            let catalogue = catalogues.borrow_and_update().clone();
            let is_complete = self.reconcile_hosts(&catalogue, &placement).await;
            tokio::select! {
                changed = catalogues.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RESTART_DELAY), if !is_complete => {}
            }
        }
    }

    /// Starts and removes the service's per-partition actors (hosts) to match the catalogue. Returns `false` if one
    /// could not be started because an actor of another service still has the same name.
    async fn reconcile_hosts(
        self: &Arc<Self>,
        catalogue: &Catalogue,
        placement: &ServiceActorPlacement,
    ) -> bool {
        let parent = &placement.parent;
        let me = self.topics.control().node();
        let mut wanted = BTreeMap::new();
        for (name, topic) in self.topics_in(catalogue) {
            for (partition, replicas) in (0..).zip(&topic.partitions) {
                if let Some(me) = me.filter(|me| replicas.on(*me).is_some()) {
                    let role = ExpectedRole::of(me, &replicas.founders);
                    wanted.insert((topic.id, partition), (name, role));
                }
            }
        }
        let known = self.actors.lock().clone();
        // Remove old hosts first, because a new topic may have the name of a deleted one.
        for (hosted, actor) in known.iter().filter(|(hosted, _)| !wanted.contains_key(hosted)) {
            // Ignore a failure. It means that the host was already removed before this task restarted, or that the
            // node is stopping.
            let _ = parent.handle().remove(&actor.path).await;
            self.actors.lock().remove(hosted);
        }
        for (hosted, (topic, role)) in
            wanted.iter().filter(|(hosted, _)| !known.contains_key(hosted))
        {
            // The name must not be `TOPIC/N`, which commands interpret as the short name of a partition.
            let name = format!("{topic}-{}", hosted.1);
            let hosted = *hosted;
            let this = Arc::clone(self);
            let budget = placement.budget.clone();
            let path = parent.path().child(&name);
            let (thread, assignment) = placement.host_thread(hosted, *role);
            let work = move || Arc::clone(&this).run_host(hosted, budget.clone());
            if task::try_spawn(parent, name, thread, work).is_ok() {
                let actor = HostActor { path, _assignment: assignment };
                self.actors.lock().insert(hosted, Arc::new(actor));
            }
        }
        self.actors.lock().len() == wanted.len()
    }

    /// Runs the service on one partition, whenever the service's task is running and this node has a replica.
    async fn run_host(self: Arc<Self>, hosted: HostedPartition, budget: MemoryBudget) {
        let mut task = self.task_incarnation.subscribe();
        while task.wait_for(Option::is_some).await.is_ok() {
            tokio::select! {
                biased;
                _ = task.changed() => {}
                // `serve` returns when the replica has been removed from this node.
                () = self.serve(hosted, &budget) => tokio::time::sleep(RESTART_DELAY).await,
            }
        }
    }

    async fn serve(&self, hosted: HostedPartition, budget: &MemoryBudget) {
        let group = GroupId::partition_of(hosted.0, hosted.1);
        let replica = self.topics.partitions.until_started(group).await;
        let (handle, requests) = host::channel(recorder());
        self.update(|running| drop(running.insert(hosted, handle.clone())));
        let _listed = RunOnDropGuard(|| {
            self.update(|running| running.retain(|_, listed| *listed != handle));
        });
        let create = || (self.create)(hosted.0, hosted.1);
        let time = Arc::clone(&self.topics.groups.view.live.time);
        let published = Arc::clone(replica.published());
        let memory = memory::account(self.service, group, budget, self.topics.groups.view.clone())
            .reporting_to(move |bytes| published.set_state_bytes(bytes));
        host::run(Partition::new(replica), create, requests, time, memory).await;
    }

    fn update(&self, change: impl Fn(&mut RunningServiceHandles<S>)) {
        self.running.rcu(|running| {
            let mut running = RunningServiceHandles::clone(running);
            change(&mut running);
            running
        });
        self.running_changes.notify_waiters();
    }
}
