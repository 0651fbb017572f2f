//! The shard threads of a node, and the assignment of replicas to them. A thread starts when it gets its first
//! partition, replicator or connection.

use super::LocalReplicaRegistry;
use super::partition::ReplicaStartSpec;
use super::replicator_shards::ReplicatorShards;
use super::thread_balancer::{ExpectedRole, ThreadAssignment, ThreadBalancer};
use crate::tree::task::until_stopped;
use crate::tree::{CLOSE_GRACE, supervisor};
use duramen_actors::task::{self as task_actor, TaskActor, TaskFutureFactory};
use duramen_api::observe::ShardReport;
use duramen_model::{AUDIT_TOPIC, NodeId};
use duramen_net::shards::{ShardThreadConnectionStats, ShardThreadPool};
use duramen_ops::settings::Settings;
use duramen_ops::telemetry::process::thread_cpu_seconds;
use duramen_supervision::{
    ActorThread, ChildSpec, Exhausted, Order, Shard, ShardThreads, Strategy, Supervisor,
    SupervisorSpec,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

/// How many times a shard thread's actor wakes within `supervision.hang_after`, so that a hung thread is noticed in
/// time. The watchdog seldom checks an idle actor, and this actor may be the only one on its thread.
const WAKEUPS_PER_HANG_TIMEOUT: u32 = 8;
/// A replicator has a control connection, and one for entries.
const CONNECTIONS_PER_REPLICATOR: usize = 2;

/// The shard threads of a node. Code that runs on a shard must not hold this value, or the thread would keep itself
/// alive.
#[derive(Debug)]
pub struct NodeShardThreads {
    /// The shard threads. The `Once` ensures that each thread's actor is added to the supervision tree only once.
    all: Vec<(Arc<Shard>, Once)>,
    /// Supervises the actors of shards 1 and up; `None` if there is only shard 0.
    parent: Option<Supervisor>,
    hang_after: Duration,
    replicators: Mutex<ReplicatorShards>,
    pub balancer: ThreadBalancer,
    pub view: ShardThreadsView,
}

/// A read-only view of the node's shard threads. Holding the view does not keep the threads alive.
#[derive(Debug, Clone)]
pub struct ShardThreadsView {
    pub pool: Arc<ShardThreadPool>,
    pub threads: ShardThreads,
}

/// A replica's shard thread, towards whose load it counts while any clone exists. The default is thread 0, uncounted.
#[derive(Debug, Clone, Default)]
pub struct ReplicaShard(Option<Arc<ThreadAssignment>>);

impl ReplicaShard {
    pub fn number(&self) -> usize {
        self.0.as_ref().map_or(0, |assignment| assignment.thread)
    }
}

impl NodeShardThreads {
    /// Creates the shards. Must be called before `root` gets other children, so that the shards' actors stop last.
    pub fn new(root: &Supervisor, settings: &Settings) -> Arc<Self> {
        let count = settings.node.shard_count();
        let shard = |number| (Shard::numbered(thread_name(number), number as u32), Once::new());
        let all: Vec<_> = (0..count).map(shard).collect();
        let threads = all.iter().map(|(shard, _)| shard.threads()).collect();
        // A shard that hangs repeatedly is quarantined: it gets no more connections, and the node keeps running.
        let spec = supervisor("shards", Strategy::OneForOne, Exhausted::Quarantine, settings);
        let spec = SupervisorSpec { order: Order::Together, ..spec };
        let parent = (count > 1).then(|| root.supervisor(spec));
        Arc::new_cyclic(|this: &Weak<Self>| {
            let this = this.clone();
            let start = move |number| drop(this.upgrade().map(|shards| shards.thread(number)));
            let view = ShardThreadsView {
                pool: Arc::new(ShardThreadPool::new(count, Box::new(start))),
                threads,
            };
            Self {
                all,
                parent,
                hang_after: settings.supervision.hang_after,
                replicators: Mutex::default(),
                balancer: ThreadBalancer::new(count),
                view,
            }
        })
    }

    /// Returns the shards in the order of their numbers, without starting their threads.
    pub fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.all.iter().map(|(shard, _)| &**shard)
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Assigns a replica to a shard thread, without starting that thread. The controller and the audit topic stay on
    /// thread 0, so that they start no further thread on an idle node.
    pub fn assign(&self, plan: &ReplicaStartSpec) -> ReplicaShard {
        let is_balanced =
            plan.topic_partition.as_ref().is_some_and(|(topic, _)| topic.as_str() != AUDIT_TOPIC);
        let partition = plan.group.partition().filter(|_| is_balanced);
        let role = ExpectedRole::of(plan.replica_id.node(), &plan.initial_voters);
        ReplicaShard(partition.map(|partition| Arc::new(self.balancer.assign(partition, role))))
    }

    /// Returns the shard thread for the replicator of each of the node's peers. A peer keeps its thread.
    pub fn place_replicators(&self, peers: &BTreeSet<NodeId>) -> BTreeMap<NodeId, ActorThread> {
        let mut replicators = self.replicators.lock();
        replicators.update(peers, self.all.len());
        for number in 0..self.all.len() {
            let connections = CONNECTIONS_PER_REPLICATOR * replicators.count_on(number);
            self.view.pool.set_outgoing_connections(number, connections);
        }
        replicators.by_peer().iter().map(|(peer, number)| (*peer, self.thread(*number))).collect()
    }

    /// Returns the numbers of the shard threads that run a replicator.
    pub fn replicator_shards(&self) -> BTreeSet<usize> {
        self.replicators.lock().by_peer().values().copied().collect()
    }

    /// Returns the shard thread with this number, and makes that thread available to client connections.
    pub fn thread(&self, number: usize) -> ActorThread {
        let (shard, has_actor) = &self.all[number];
        let thread = ActorThread::Shard(Arc::clone(shard));
        if number > 0
            && let Some(parent) = self.parent.as_ref()
        {
            has_actor.call_once(|| self.add_actor(parent, number, thread.clone()));
        }
        thread
    }

    /// Adds an actor that makes the shard thread's runtime available to client connections. An actor is needed because
    /// the watchdog detects a hung thread only through the actors that run on it.
    fn add_actor(&self, parent: &Supervisor, number: usize, thread: ActorThread) {
        let pool = Arc::clone(&self.view.pool);
        let hang_after = self.hang_after;
        let serve = TaskFutureFactory::new(move |draining| {
            let runtime_lease = pool.register_runtime(number);
            until_stopped(draining, async move {
                let _runtime_lease = runtime_lease;
                loop {
                    tokio::time::sleep(hang_after / WAKEUPS_PER_HANG_TIMEOUT).await;
                }
            })
        });
        let spec = ChildSpec { hang_after, ..task_actor::spec("", CLOSE_GRACE) };
        let spec = spec.named(format!("shard-{number}"));
        let _ = parent.child(spec, thread, move |_, env| TaskActor::new(env, serve.clone()));
    }
}

impl ShardThreadsView {
    /// Returns the load of each shard thread, indexed by its number. Sends no message to any actor.
    pub fn report(&self, partitions: &LocalReplicaRegistry) -> Vec<ShardReport> {
        let threads = self.threads.system_ids().into_iter();
        let report = |(thread, connections): (Option<u32>, ShardThreadConnectionStats)| {
            let mut report = ShardReport::default();
            report.busy = thread.and_then(thread_cpu_seconds).map(Duration::from_secs_f64);
            report.connections = connections.open;
            report.silent_for = connections.silent_for;
            report
        };
        let mut reports: Vec<_> = threads.zip(self.pool.connections()).map(report).collect();
        for (_, _, local) in partitions.all() {
            reports[local.shard().number()].partitions += 1;
        }
        reports
    }
}

/// Returns the name of a shard thread. The name fits into 15 bytes, because Linux truncates longer thread names.
fn thread_name(number: usize) -> String {
    if number < 10 { format!("duramen-shard-{number}") } else { format!("duramen-shard{number}") }
}
