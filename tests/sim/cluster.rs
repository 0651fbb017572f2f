//! The nodes of a seed, as faults and workloads see them. All of these are tasks of one thread.

use crate::node::{self, Port, Process};
use crate::plan::Shape;
use crate::rights::client_options;
use crate::story::{self, LogFilter};
use duramen::ops::settings::Settings;
use duramen::wire::client::{Admin, Client, ClientError, ClientOptions};
use duramen::wire::pb::duramen::v1 as pb;
use duramen_sim::Machine;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How long a client waits for one answer.
pub const ANSWER_MAX: Duration = Duration::from_secs(3);
/// The pause between attempts grows, since a run that is stuck should be cheap.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(4);

struct Member {
    settings: Settings,
    /// None while it is down.
    process: Option<Process>,
    /// The faults that keep it down.
    holds: u32,
}

pub struct Cluster {
    pub shape: Shape,
    /// The node at which something has just begun, for aimed faults.
    pub beginnings: watch::Sender<usize>,
    filter: LogFilter,
    /// The nodes that the operator wants to run, by number from 1.
    members: RefCell<BTreeMap<usize, Member>>,
    added: Cell<usize>,
    turn: Cell<usize>,
    /// What is being retried, with its last error.
    waiting: RefCell<BTreeMap<String, String>>,
}

impl Cluster {
    pub fn new(shape: Shape, filter: LogFilter) -> Self {
        let (members, added, turn, waiting) = Default::default();
        Self { shape, beginnings: watch::Sender::new(0), filter, members, added, turn, waiting }
    }

    /// Starts a node on a new machine, and returns its number. The first founds the cluster, and the others join it.
    pub fn add(&self, change: impl FnOnce(&mut Settings)) -> usize {
        let number = self.added.get() + 1;
        self.added.set(number);
        let mut settings = node::settings(number, self.shape.settings(), &self.nodes());
        change(&mut settings);
        self.members.borrow_mut().insert(number, Member { settings, process: None, holds: 1 });
        self.release(number);
        number
    }

    /// Ends a node for good, with its disk.
    pub fn retire(&self, node: usize) {
        story::say(format!("n{node} is gone, with its disk"));
        self.members.borrow_mut().remove(&node);
        Machine::new(node).wipe();
    }

    /// Kills a node, and keeps it down until each such call has had its [`Cluster::release`].
    pub fn hold(&self, node: usize) {
        Machine::new(node).kill();
        if let Some(member) = self.members.borrow_mut().get_mut(&node) {
            (member.process, member.holds) = (None, member.holds + 1);
        }
    }

    pub fn release(&self, node: usize) {
        let mut members = self.members.borrow_mut();
        let Some(member) = members.get_mut(&node) else { return };
        member.holds -= 1;
        if member.holds == 0 {
            story::say(format!("n{node} starts"));
            member.process = Some(Process::start(node, member.settings.clone(), self.filter));
            self.beginnings.send_replace(node);
        }
    }

    pub fn process(&self, node: usize) -> Option<Process> {
        self.members.borrow().get(&node)?.process.clone()
    }

    pub fn nodes(&self) -> Vec<usize> {
        self.members.borrow().keys().copied().collect()
    }

    /// Each node in turn.
    pub fn next_node(&self) -> usize {
        self.turn.set(self.turn.get() + 1);
        self.node_in_turn()
    }

    fn node_in_turn(&self) -> usize {
        let nodes = self.nodes();
        nodes[self.turn.get() % nodes.len()]
    }

    /// Repeats an attempt until it succeeds. If it never does, its last error is part of the story.
    pub async fn retry<T>(
        &self,
        what: &str,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> T {
        struct Entry<'a>(&'a Cluster, &'a str);
        impl Drop for Entry<'_> {
            fn drop(&mut self) {
                self.0.waiting.borrow_mut().remove(self.1);
            }
        }
        let (_entry, mut pause) = (Entry(self, what), RETRY_PAUSE_MIN);
        loop {
            match timeout(ANSWER_MAX * 2, attempt()).await.unwrap_or(Err("no answer".into())) {
                Ok(found) => return found,
                Err(error) => self.waiting.borrow_mut().insert(what.into(), error),
            };
            sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(pause * 5 / 4);
        }
    }

    pub fn waiting(&self) -> String {
        format!("{:?}", self.waiting.borrow())
    }

    /// Repeats an administrative call at one node after the other, until it succeeds.
    pub async fn administer<T>(
        &self,
        what: &str,
        call: impl AsyncFn(Admin) -> Result<T, ClientError>,
    ) -> T {
        let attempt = async || {
            let node = self.next_node();
            let admin = connect(node, client_options()).await?.admin();
            call(admin).await.map_err(|error| format!("n{node}: {error}"))
        };
        self.retry(what, attempt).await
    }

    pub async fn create_topic(&self, name: &str, partitions: u32, settings: &[(&str, &str)]) {
        let values = settings.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
        let settings = Some(pb::TopicSettings { values });
        let request = pb::CreateTopicRequest {
            name: name.into(),
            partitions,
            replication_factor: 3,
            settings,
        };
        let create = async |mut admin: Admin| {
            self.beginnings.send_replace(self.node_in_turn());
            unless_it_exists(admin.create_topic(request.clone()).await)
        };
        self.administer(&format!("topic {name} is created"), create).await;
        story::say(format!("topic {name} exists"));
    }

    /// Waits until every node reports a healthy cluster of just these nodes, in which no replica is missing or moving.
    pub async fn until_whole(&self) -> pb::ClusterStatus {
        let attempt = async || {
            let (nodes, mut last) = (self.nodes(), pb::ClusterStatus::default());
            for &node in &nodes {
                last = status(node).await?;
                check_whole(&last, nodes.len()).map_err(|why| format!("n{node}: {why}"))?;
            }
            Ok(last)
        };
        self.retry("the cluster is whole", attempt).await
    }
}

/// An earlier attempt may have succeeded without an answer.
pub fn unless_it_exists<T>(created: Result<T, ClientError>) -> Result<(), ClientError> {
    match created {
        Err(ClientError::Refused(refusal)) if refusal.code == tonic::Code::AlreadyExists => Ok(()),
        created => created.map(drop),
    }
}

pub fn rpc_address(node: usize) -> String {
    node::address(node, Port::Rpc).to_string()
}

pub async fn connect(node: usize, options: ClientOptions) -> Result<Client, String> {
    let options = ClientOptions { connect_timeout: Duration::from_secs(1), ..options };
    Client::connect(&rpc_address(node), options).await.map_err(|error| error.to_string())
}

pub async fn status(node: usize) -> Result<pb::ClusterStatus, String> {
    let mut admin = connect(node, client_options()).await?.admin();
    let status = admin.cluster_status(pb::ClusterStatusRequest {}).await;
    status.map_err(|error| format!("n{node}: {error}"))
}

fn check_whole(status: &pb::ClusterStatus, nodes: usize) -> Result<(), String> {
    if !status.healthy {
        return Err(format!("{:?}", status.troubles));
    }
    let members: Vec<_> = status.nodes.iter().filter(|node| node.state != "removed").collect();
    let voters = members.iter().filter(|node| node.controller_voter).count();
    if members.len() != nodes
        || members.iter().any(|it| it.state != "active")
        || voters < nodes.min(3)
    {
        let states =
            members.iter().map(|it| (&it.name, &it.state, it.controller_voter, &it.progress));
        return Err(format!("the members are {:?}", states.collect::<Vec<_>>()));
    }
    for topic in &status.topics {
        let wanted = nodes.min(topic.replication_factor as usize);
        for pb::PartitionPlacement { partition, replicas, .. } in &topic.partitions {
            if replicas.len() != wanted || replicas.iter().any(|replica| replica.state != "member")
            {
                return Err(format!("{}/{partition} has {replicas:?}", topic.name));
            }
        }
    }
    Ok(())
}
