//! A cluster with its clients, which episodes start, stop and wait for.

use super::caller::{Addresses, Caller, Recorder, Router};
use super::checks::results_due;
use super::history::{
    Answer, Group, History, NAMESPACE, Partition, RECORDS, RESULTS, Request, Run,
};
use super::roles::{self, Progress, Shared};
use crate::cluster::{Cluster, Node};
use crate::stage::Stage;
use duramen::testing::eventually;
use duramen::wire::client::{Client, ClientOptions};
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// How long clients may stand still before that counts as for ever. They need seconds, or minutes on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(300);
/// The clients' pause between two steps. The gate shares its processors with builds.
const PAUSE_GATE: Duration = Duration::from_millis(500);
const PAUSE_FULL: Duration = Duration::from_millis(150);
/// Large rejected commands in the controller's log, together too small to cause a snapshot.
const BALLAST_COMMANDS: usize = 9;
/// How many names are tried for a group that a certain node is to coordinate.
const GROUP_NAMES_MAX: usize = 30;
/// When the queues are emptied: the jobs in one request, and the requests at a time.
const DRAIN_LIMIT: u32 = 500;
const DRAIN_WORKERS: usize = 8;

/// What did not happen within [`PATIENCE`].
pub struct Stall(pub String);

pub type Waited<T = ()> = Result<T, Stall>;

/// Clients that run, by name.
type Tasks = Vec<(String, JoinHandle<()>)>;

pub struct Scene {
    pub stage: Stage,
    runtime: Runtime,
    shared: Shared,
    partitions: Vec<Partition>,
    groups: Vec<Group>,
    writers: Tasks,
    consumers: Tasks,
    auditors: Tasks,
    /// When the auditors were started.
    audit_began: u64,
}

/// Tries until there is a value.
fn until<T>(what: &str, attempt: impl FnMut() -> Option<T>) -> Waited<T> {
    eventually(PATIENCE, attempt).ok_or_else(|| Stall(format!("not within {PATIENCE:?}: {what}")))
}

fn stop(runtime: &Runtime, tasks: &mut Tasks) {
    tasks.iter().for_each(|(_, task)| task.abort());
    for (name, task) in tasks.drain(..) {
        assert!(runtime.block_on(task).is_err_and(|end| end.is_cancelled()), "{name} panicked");
    }
}

/// Makes a starting node read for a while before it comes to the topics, as in a cluster with a long past.
fn lengthen_catalogue(address: &str) {
    duramen::testing::block_on(async {
        let client = Client::connect(address, ClientOptions::default()).await;
        let mut admin = client.expect("the node is up").admin();
        for request in crate::raw::refused_topics().into_iter().take(BALLAST_COMMANDS) {
            admin.create_topic(request).await.expect_err("there are no such settings");
        }
    });
}

impl Scene {
    /// Starts the nodes, and creates the topics and the namespace.
    pub fn new(mut cluster: Cluster, is_gate: bool) -> Self {
        cluster.serves_kafka = true;
        cluster.start();
        let addresses = |node: &Node| Addresses {
            kafka: node.kafka.clone(),
            rpc: node.rpc.clone(),
            http: node.http.clone(),
        };
        let nodes: Vec<Addresses> = cluster.nodes.iter().map(addresses).collect();
        let count = nodes.len();
        let mut stage =
            Stage { cluster, load: None, canary: None, partitions: count as u32, is_gate };
        stage.until_whole();
        lengthen_catalogue(&nodes[0].rpc);
        stage.admin(&["topic", "create", RECORDS, "--partitions", &count.to_string()]);
        stage.admin(&["topic", "create", RESULTS]);
        stage.admin(&["queue", "namespace", "create", NAMESPACE]);
        let recorder = Arc::new(Recorder { nodes, history: Mutex::default() });
        let pause = if is_gate { PAUSE_GATE } else { PAUSE_FULL };
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        Self {
            stage,
            runtime: runtime.worker_threads(1).enable_all().build().expect("a runtime"),
            shared: Shared { recorder, board: Arc::default(), pause, wake: watch::Sender::new(()) },
            partitions: (0..count as i32).map(|index| (RECORDS, index)).collect(),
            groups: Vec::new(),
            writers: Vec::new(),
            consumers: Vec::new(),
            auditors: Vec::new(),
            audit_began: 0,
        }
    }

    /// Creates the groups, begins the history once every node knows what was created, and serves all clients once.
    pub fn prepare(&mut self) -> Waited {
        let mut router = self.router(0, None);
        // The first request for a group creates the topic of all groups.
        until("groups have a coordinator", || self.runtime.block_on(router.coordinator("first")))?;
        self.stage.until_whole();
        for node in 0..self.nodes() {
            let name = self.group_at(node, &format!("plain-{node}"))?;
            let joined = self.joined_group_at(node)?;
            self.groups.extend([Group { name, member: None }, joined]);
            let mut caller = Caller::patient(&self.shared.recorder);
            until("every node knows the topics and the namespace", || {
                let mut ask = |request| self.runtime.block_on(caller.call(node, request)).ok();
                let Answer::Metadata { leaders, .. } = ask(Request::Metadata { topic: None })?
                else {
                    return None;
                };
                ask(Request::Count).filter(|_| leaders.contains_key(RESULTS))
            })?;
        }
        *self.shared.recorder.history.lock().unwrap() = History::default();
        for (first, partition) in self.partitions.iter().enumerate() {
            let name = format!("Consumer({partition:?})");
            let consume =
                self.shared.clone().consume(name.clone(), *partition, self.router(first, None));
            self.consumers.push((name, self.runtime.spawn(consume)));
        }
        self.start_writers(None);
        self.until_served()
    }

    /// The name of a group that this node coordinates, if it coordinates any.
    fn group_at(&self, node: usize, prefix: &str) -> Waited<String> {
        let mut router = self.router(node, None);
        for name in (0..GROUP_NAMES_MAX).map(|number| format!("{prefix}-{number}")) {
            let find = || self.runtime.block_on(router.coordinator(&name));
            if until("a group has a coordinator", find)? == node {
                return Ok(name);
            }
        }
        Ok(prefix.into())
    }

    /// Each attempt takes a new group: an unanswered one may leave a second member behind.
    fn joined_group_at(&self, node: usize) -> Waited<Group> {
        let mut router = self.router(node, None);
        until("a member joins a group", || {
            let prefix = format!("joined-{}", self.shared.board().next());
            let name = self.group_at(node, &prefix).ok()?;
            match self.runtime.block_on(router.call(Request::Join { group: name.clone() }))? {
                Answer::Joined { generation, member } => {
                    Some(Group { name, member: Some((generation, member)) })
                }
                _ => None,
            }
        })
    }

    pub fn nodes(&self) -> usize {
        self.shared.recorder.nodes.len()
    }

    /// The time in the history.
    pub fn now(&self) -> u64 {
        self.shared.recorder.history.lock().unwrap().now
    }

    fn router(&self, first: usize, avoided: Option<usize>) -> Router {
        Router::new(&self.shared.recorder, first, avoided)
    }

    /// The node that leads the queue's only shard.
    pub fn queue_leader(&self) -> Waited<usize> {
        let mut router = self.router(0, None);
        until("the queue has a leader", || self.runtime.block_on(router.leader((NAMESPACE, 0))))
    }

    /// Starts new writers, which send nothing to the node `avoided`.
    pub fn start_writers(&mut self, avoided: Option<usize>) {
        self.stop_writers();
        self.shared.board().forget_jobs();
        for writer in roles::writers(&self.partitions, &self.groups, self.nodes()) {
            let first = self.shared.board().next() as usize;
            let name = format!("{writer:?}");
            let write =
                self.shared.clone().write(name.clone(), writer, self.router(first, avoided));
            self.writers.push((name, self.runtime.spawn(write)));
        }
    }

    pub fn stop_writers(&mut self) {
        stop(&self.runtime, &mut self.writers);
    }

    /// Starts new auditors: one for each question and node.
    pub fn start_auditors(&mut self) {
        self.stop_auditors();
        self.audit_began = self.shared.board().next();
        for question in roles::questions(&self.partitions, &self.groups) {
            let name = format!("{question:?}");
            for node in 0..self.nodes() {
                let audit = self.shared.clone().audit(name.clone(), question.clone(), node);
                self.auditors.push((name.clone(), self.runtime.spawn(audit)));
            }
        }
    }

    pub fn stop_auditors(&mut self) {
        stop(&self.runtime, &mut self.auditors);
    }

    /// Makes all clients send their next request now.
    pub fn wake(&self) {
        self.shared.wake.send_replace(());
    }

    /// Waits until every writer has had a success from now on, and the consumers have read what they wrote.
    pub fn until_served(&self) -> Waited {
        self.until_successful(&self.writers, "writers are served")?;
        self.until_successful(&self.consumers, "consumers catch up")
    }

    /// Waits until some node has answered each question from now on.
    pub fn until_answered(&self) -> Waited {
        self.until_successful(&self.auditors, "a node answers each question")
    }

    /// Waits until each of the node's auditors has asked it, with or without success.
    pub fn until_asked(&self, node: usize) -> Waited {
        self.until_all(&self.auditors, "a node is asked each question", |at, progress| {
            at == Some(node) && progress.tried > self.audit_began
        })
    }

    fn until_successful(&self, tasks: &Tasks, what: &str) -> Waited {
        let since = self.shared.board().next();
        self.wake();
        self.until_all(tasks, what, |_, progress| progress.served > since)
    }

    /// Waits until, for each name, the progress of a client of that name fulfils a condition.
    fn until_all(
        &self,
        tasks: &Tasks,
        what: &str,
        holds: impl Fn(Option<usize>, &Progress) -> bool,
    ) -> Waited {
        let mut open: BTreeSet<&String> = tasks.iter().map(|(name, _)| name).collect();
        let (began, mut last) = (Instant::now(), None);
        let waited = until(what, || {
            last = open.first().copied();
            assert!(!tasks.iter().any(|(_, task)| task.is_finished()), "a client panicked");
            for ((name, node), progress) in &self.shared.board().progress {
                if holds(*node, progress) {
                    open.remove(name);
                }
            }
            open.is_empty().then_some(())
        });
        if crate::is_verbose() {
            println!(
                "    {what}: {:.1?}, last {}",
                began.elapsed(),
                last.map_or("", String::as_str)
            );
        }
        waited.map_err(|Stall(text)| Stall(format!("{text}; waiting for {open:?}")))
    }

    /// Stops the clients, finishes all jobs, and reads the logs.
    pub fn end(&mut self) -> Waited<Run> {
        self.stop_writers();
        self.stop_auditors();
        stop(&self.runtime, &mut self.consumers);
        // Only without clients: under their load, an overloaded machine may never look healthy.
        self.stage.until_whole();
        self.drain()?;
        let history = self.shared.recorder.history.lock().unwrap().clone();
        let mut logs = BTreeMap::new();
        for partition in &self.partitions {
            logs.insert(*partition, self.read(*partition)?);
        }
        // Results appear a little after the answer. The checks name those that never do.
        let due = results_due(&history);
        let _ = until("all results are there", || {
            let results = self.read((RESULTS, 0)).ok()?;
            let is_whole = due.is_subset(&results.iter().collect());
            logs.insert((RESULTS, 0), results);
            is_whole.then_some(())
        });
        Ok(Run { nodes: self.nodes(), history, logs })
    }

    fn drain(&self) -> Waited {
        let leader = self.queue_leader()?;
        let mut router = self.router(leader, None);
        let mut count = || match self.runtime.block_on(router.call(Request::Count))? {
            Answer::Counts(counts) => Some(counts),
            _ => None,
        };
        let mut worker = self.router(leader, None);
        until("the queues become empty", || {
            let counts = count()?;
            let taken = stream::iter(counts.keys()).map(|queue| async move {
                roles::dequeue(&mut self.router(leader, None), queue, DRAIN_LIMIT).await
            });
            let taken: Vec<_> =
                self.runtime.block_on(taken.buffer_unordered(DRAIN_WORKERS).collect());
            let ids: Vec<String> = taken.into_iter().flatten().flatten().collect();
            for ids in ids.chunks(DRAIN_LIMIT as usize) {
                self.runtime.block_on(worker.call(Request::Finish { ids: ids.to_vec() }))?;
            }
            counts.is_empty().then_some(())
        })
    }

    fn read(&self, partition: Partition) -> Waited<Vec<String>> {
        let (mut router, mut log) = (self.router(0, None), Vec::new());
        until("a partition is read to its end", || {
            let mut ask = |request| self.runtime.block_on(router.call(request));
            let Answer::Offset(end) = ask(Request::End { partition })? else { return None };
            let offset = log.len() as i64;
            if let Answer::Records(records) = ask(Request::Fetch { partition, offset })? {
                log.extend(records.into_iter().map(|(_, value)| value));
            }
            (log.len() as i64 >= end).then_some(())
        })?;
        Ok(log)
    }
}
