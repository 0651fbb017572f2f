//! The nodes of a seed, as faults and workloads see them. All of these are tasks of one thread.

use crate::drills::zones::wanted_replicas;
use crate::excuses::Excuses;
use crate::faults::history::FaultHistory;
use crate::faults::network::LinkCuts;
use crate::layout::ZONE_LABEL;
use crate::node::{self, Excuse, Port, Process};
use crate::plan::{Shape, pick, up_to};
use crate::recovery::Loss;
use crate::rights::{APPLICATION_RULE, client_options, stale_after};
use crate::story::{self, LogFilter, PendingOperation};
use crate::workloads::{Restored, Step};
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_client::{Admin, Client, ClientError, ClientOptions};
use duramen_metadata::cluster::INTERNAL;
use duramen_ops::settings::Settings;
use duramen_sim::{Machine, PowerCutDataLoss};
use duramen_store::{Faults, Location, Store};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

/// How long a client waits for one answer.
pub const ANSWER_MAX: Duration = Duration::from_secs(3);
/// The pause between attempts grows, since a run that is stuck should be cheap.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
const RESTART_INTERVAL: Duration = Duration::from_secs(1);
const HURRIED_REQUESTS: u32 = 30;

struct Member {
    settings: Settings,
    /// None while it is down.
    process: Option<Process>,
    /// The faults that keep it down.
    holds: u32,
    starts: u32,
}

pub struct Cluster {
    pub shape: Shape,
    /// The node at which something has just begun, for aimed faults.
    pub beginnings: watch::Sender<usize>,
    /// Ends the pauses of all clients.
    pub wake: watch::Sender<()>,
    pub backups: (Store, Faults),
    pub restored: RefCell<Vec<Restored>>,
    /// The paths of the actors that do the workloads' background work. Panics and hangs hit them more often.
    pub busy_actors: RefCell<Vec<&'static str>>,
    /// The store of tiered topics.
    pub tier: (Store, Faults),
    pub history: FaultHistory,
    pub cuts: LinkCuts,
    /// Set only in the seeds that destroy majorities.
    pub loss: OnceCell<Loss>,
    /// Held while nodes are added or removed, replicas move, or a replica is damaged, until the cluster is whole again.
    pub topology: Mutex<()>,
    /// The factor by which the clients' long pauses are stretched.
    pub slowdown: Cell<u32>,
    is_load_suspended: watch::Sender<bool>,
    /// No client's pause ends before this time.
    silent_until: Cell<Duration>,
    has_few_replicas: Cell<bool>,
    filter: LogFilter,
    /// The nodes that the operator wants to run, by number from 1.
    members: RefCell<BTreeMap<usize, Member>>,
    /// The settings of the nodes that are lost, but still have their disks.
    lost: RefCell<BTreeMap<usize, Settings>>,
    added: Cell<usize>,
    turn: Cell<usize>,
    excuses: Excuses,
    pauses_to_skip: Cell<u32>,
    chance: RefCell<Chance>,
}

impl Cluster {
    pub fn new(shape: Shape, filter: LogFilter, chance: Chance) -> Self {
        let (members, added, turn, excuses, pauses_to_skip, restored) = Default::default();
        Self {
            shape,
            beginnings: watch::Sender::new(0),
            wake: watch::Sender::new(()),
            backups: Store::in_memory(),
            tier: Store::in_memory(),
            history: FaultHistory::default(),
            cuts: LinkCuts::default(),
            loss: OnceCell::new(),
            lost: RefCell::default(),
            topology: Mutex::new(()),
            slowdown: Cell::new(1),
            is_load_suspended: watch::Sender::new(false),
            silent_until: Cell::default(),
            has_few_replicas: Cell::new(false),
            restored,
            busy_actors: RefCell::default(),
            filter,
            members,
            excuses,
            added,
            turn,
            pauses_to_skip,
            chance: RefCell::new(chance),
        }
    }

    fn settings(&self, number: usize, others: &[usize]) -> Settings {
        let mut settings = node::settings(number, self.shape.settings(), others);
        settings.node.labels.0.insert(ZONE_LABEL.into(), self.shape.layout.zone_of(number));
        settings.store.url =
            self.shape.has_store.then(|| Location::parse(&self.tier.1.url()).unwrap());
        settings
    }

    /// Starts a node that is no member, on the files that its machine has.
    pub fn start_alone(&self, number: usize) {
        Process::start(number, self.settings(number, &[]), self.filter, Excuse::Nothing);
    }

    pub fn set_stores_away(&self, is_away: bool) {
        [&self.tier.1, &self.backups.1].iter().for_each(|store| store.set_away(is_away));
    }

    pub fn set_tier_away(&self, is_away: bool) {
        self.tier.1.set_away(is_away);
    }

    /// Lets all requests to the store of tiered topics hang, or continue. No node may be killed in between, because
    /// waking the request of a killed node panics.
    pub fn set_tier_hanging(&self, is_hanging: bool) {
        self.tier.1.hold(is_hanging);
    }

    /// Excuses failures of the node until shortly after the result is dropped.
    pub fn excuse(&self, node: usize, excuse: Excuse) -> Rc<Excuse> {
        if let Some(process) = self.process(node) {
            let mut state = process.state();
            state.excuse = excuse.max(state.excuse);
        }
        self.excuses.grant(node, excuse)
    }

    /// Restarts the nodes that need it, as a service manager does, and lets excuses expire. Never returns.
    pub async fn supervise(&self) {
        loop {
            sleep(RESTART_INTERVAL).await;
            for node in self.nodes() {
                let remaining_excuse = self.excuses.tick(node, &self.history);
                let Some(process) = self.process(node) else { continue };
                let excuse = process.state().excuse;
                process.state().excuse = excuse.min(remaining_excuse);
                if process.state().needs_restart {
                    self.hold(node);
                    self.release(node);
                }
            }
        }
    }

    /// Starts a node on a new machine, and returns its number. The first founds the cluster, and the others join it.
    pub fn add(&self, change: impl FnOnce(&mut Settings)) -> usize {
        let number = self.added.get() + 1;
        self.added.set(number);
        let mut settings = self.settings(number, &self.nodes());
        change(&mut settings);
        if let Some(bytes) = self.shape.layout.disk_bytes_of(number) {
            Machine::new(number).set_reported_disk_size(bytes);
        }
        self.members
            .borrow_mut()
            .insert(number, Member { settings, process: None, holds: 1, starts: 0 });
        self.release(number);
        number
    }

    /// Ends a node for good, with its disk.
    pub fn retire(&self, node: usize) {
        story::say(format!("n{node} is gone, with its disk"));
        self.members.borrow_mut().remove(&node);
        Machine::new(node).wipe();
        if self.nodes().is_empty() {
            crate::agreement::forget_cluster();
        }
    }

    /// Cuts a node's power, and no longer counts it as a member. It keeps its disk.
    pub fn lose(&self, node: usize) {
        story::say(format!("n{node} is lost"));
        Machine::new(node).cut_power(PowerCutDataLoss::Torn);
        let member = self.members.borrow_mut().remove(&node).unwrap();
        self.lost.borrow_mut().insert(node, member.settings);
    }

    /// Starts a node that is not a member, and which nothing restarts if it fails.
    pub fn start_stranger(&self, machine: usize, change: impl FnOnce(&mut Settings)) -> Process {
        let mut settings = self.settings(machine, &self.nodes());
        change(&mut settings);
        Process::start(machine, settings, self.filter, Excuse::Outage)
    }

    /// Starts a lost node, which nothing restarts if it fails.
    pub fn start_lost(&self, node: usize) -> Process {
        story::say(format!("the lost n{node} starts"));
        let settings = self.lost.borrow()[&node].clone();
        Process::start(node, settings, self.filter, Excuse::Outage)
    }

    /// Like [`Loss::may_undo`], and `false` unless the seed has destroyed a majority.
    pub fn may_have_lost(
        &self,
        service: &str,
        partition: usize,
        request: &Range<Duration>,
    ) -> bool {
        self.loss.get().is_some_and(|loss| loss.may_undo(service, partition, request))
    }

    /// Kills a node, and keeps it down until each such call has had its [`Cluster::release`].
    pub fn hold(&self, node: usize) {
        Machine::new(node).kill();
        if let Some(member) = self.members.borrow_mut().get_mut(&node) {
            member.process = None;
            member.holds += 1;
        }
    }

    pub fn release(&self, node: usize) {
        let mut members = self.members.borrow_mut();
        let Some(member) = members.get_mut(&node) else { return };
        member.holds -= 1;
        if member.holds == 0 {
            story::say(format!("n{node} starts"));
            let excuse = self.excuses.of_new_process(node);
            let mut settings = member.settings.clone();
            if let Some(unequal) = &self.shape.unequal_settings {
                unequal.apply(node, member.starts, &mut settings);
            }
            member.starts += 1;
            member.process = Some(Process::start(node, settings, self.filter, excuse));
            self.beginnings.send_replace(node);
        }
    }

    /// Returns how often the node has been started.
    pub fn starts_of(&self, node: usize) -> u32 {
        self.members.borrow()[&node].starts
    }

    pub fn process(&self, node: usize) -> Option<Process> {
        self.members.borrow().get(&node)?.process.clone()
    }

    pub fn nodes(&self) -> Vec<usize> {
        self.members.borrow().keys().copied().collect()
    }

    /// Whether a partition may have had only one replica.
    pub fn may_lack_replicas(&self) -> bool {
        self.shape.nodes == 1 || self.shape.changes_members || self.has_few_replicas.get()
    }

    /// Notes that some topic may have fewer than three replicas from now on.
    pub fn note_few_replicas(&self) {
        self.has_few_replicas.set(true);
    }

    /// Returns whether every partition is meant to survive the loss of a node.
    pub fn is_redundant(&self) -> bool {
        self.shape.nodes >= 3 && !self.may_lack_replicas()
    }

    /// Returns all nodes except the given ones.
    pub fn nodes_except(&self, excluded: &[usize]) -> Vec<usize> {
        self.nodes().into_iter().filter(|node| !excluded.contains(node)).collect()
    }

    pub fn any_node(&self) -> usize {
        pick(&mut self.chance.borrow_mut(), &self.nodes())
    }

    /// Each node in turn.
    pub fn next_node(&self) -> usize {
        self.turn.set(self.turn.get() + 1);
        self.node_at(self.turn.get())
    }

    fn node_at(&self, turn: usize) -> usize {
        let nodes = self.nodes();
        nodes[turn % nodes.len()]
    }

    /// Repeats an attempt until it succeeds. If it never does, its last error is part of the story.
    pub async fn retry<T>(&self, what: &str, attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
        self.retry_with_timeout(what, ANSWER_MAX * 2, attempt).await
    }

    /// Like [`Cluster::retry`], with another time limit for each attempt.
    pub async fn retry_with_timeout<T>(
        &self,
        what: &str,
        limit: Duration,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> T {
        let waiting = PendingOperation::new(what.into());
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            match timeout(limit, attempt()).await.unwrap_or(Err("no answer".into())) {
                Ok(found) => return found,
                Err(error) => waiting.note(error),
            }
            sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(pause * 5 / 4);
        }
    }

    /// Returns once `served_at` is later than the time of this call.
    pub fn served_after_now<'a>(
        &'a self,
        what: &'a str,
        served_at: &'a Cell<Duration>,
    ) -> Step<'a> {
        let since = duramen_sim::elapsed();
        let attempt = async move || (served_at.get() > since).then_some(()).ok_or("not yet".into());
        Box::pin(self.retry(what, attempt))
    }

    /// The pause between two requests of a client. Requests cost processor time and waiting does not, and some faults
    /// need a quiet group. So clients send bursts.
    pub async fn pause(&self, chance: &mut Chance) {
        if let Some(left) = self.pauses_to_skip.get().checked_sub(1) {
            self.pauses_to_skip.set(left);
            return sleep(Duration::from_millis(1)).await;
        }
        let max_ms = if chance.below(4) == 0 { 2500 * u64::from(self.slowdown.get()) } else { 20 };
        let time = up_to(chance, Duration::from_millis(max_ms));
        let _ = timeout(time, self.wake.subscribe().changed()).await;
        if let Some(silence) = self.silent_until.get().checked_sub(duramen_sim::elapsed()) {
            sleep(silence).await;
        }
    }

    /// Runs the workloads' clients, except while they are suspended.
    pub async fn run_load(&self, load: impl Future<Output = ()>) {
        let mut load = std::pin::pin!(load);
        let mut is_suspended = self.is_load_suspended.subscribe();
        loop {
            tokio::select! {
                biased;
                _ = is_suspended.wait_for(|is_suspended| *is_suspended) => {}
                () = &mut load => return,
            }
            let _ = is_suspended.wait_for(|is_suspended| !*is_suspended).await;
        }
    }

    /// Suspends the workloads' clients wherever they are, as if their processes were paused, so that time passes cheaply.
    pub async fn suspend_load(&self, time: Duration) {
        story::say(format!("the clients are suspended for {time:.1?}"));
        self.is_load_suspended.send_replace(true);
        sleep(time).await;
        self.is_load_suspended.send_replace(false);
    }

    /// Keeps the clients from beginning new requests for this long.
    pub fn silence(&self, time: Duration) {
        self.pauses_to_skip.set(0);
        self.silent_until.set(duramen_sim::elapsed() + time);
    }

    /// Has the clients send a burst now.
    pub fn hurry(&self) {
        self.pauses_to_skip.set(HURRIED_REQUESTS);
        self.wake.send_replace(());
    }

    /// Gives the clients of Kafka's port and the queue their permissions, and waits until every node must know them.
    pub async fn admit_application(&self) {
        let add = async |mut admin: Admin| {
            let change = Some(pb::change_access_request::Change::Add(APPLICATION_RULE.into()));
            unless_it_exists(
                admin.change_access(pb::ChangeAccessRequest { change, force: true }).await,
            )
        };
        if self.shape.is_secure {
            self.administer("the application's rule is added", add).await;
            sleep(stale_after()).await;
        }
    }

    /// Connects to the next node.
    pub async fn admin(&self) -> Result<Admin, String> {
        Ok(connect(self.next_node(), client_options()).await?.admin())
    }

    /// Repeats an administrative call at one node after the other, until it succeeds.
    pub async fn administer<T>(
        &self,
        what: &str,
        call: impl AsyncFn(Admin) -> Result<T, ClientError>,
    ) -> T {
        let mut turn = self.turn.replace(self.turn.get() + 1);
        let attempt = async || {
            turn += 1;
            let node = self.node_at(turn);
            let admin = connect(node, client_options()).await?.admin();
            call(admin).await.map_err(|error| format!("n{node}: {error}"))
        };
        self.retry(what, attempt).await
    }

    pub async fn create_topic(&self, name: &str, partitions: u32, settings: &[(&str, &str)]) {
        self.create_replicated_topic(name, partitions, 3, settings).await;
    }

    pub async fn create_replicated_topic(
        &self,
        name: &str,
        partitions: u32,
        replication_factor: u32,
        settings: &[(&str, &str)],
    ) {
        let values = settings.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
        let settings = Some(pb::TopicSettings { values });
        let request =
            pb::CreateTopicRequest { name: name.into(), partitions, replication_factor, settings };
        let create = async |mut admin: Admin| {
            self.beginnings.send_replace(self.any_node());
            unless_it_exists(admin.create_topic(request.clone()).await)
        };
        self.administer(&format!("topic {name} is created"), create).await;
        story::say(format!("topic {name} exists"));
    }

    /// Returns whether the first request has done it, so that no other can come late.
    pub async fn delete_topic(&self, name: &str) -> bool {
        let attempts = Cell::new(0);
        let delete = async |mut admin: Admin| {
            attempts.set(attempts.get() + 1);
            match admin.delete_topic(pb::DeleteTopicRequest { name: name.into() }).await {
                Err(error) if !is_not_found(&error) => Err(error),
                _ => Ok(()),
            }
        };
        self.beginnings.send_replace(self.any_node());
        self.administer("a topic is deleted", delete).await;
        story::say(format!("topic {name} is deleted"));
        attempts.get() == 1
    }

    /// Waits until no node reports a partition with a missing or moving replica. Replicas may still lag or lack a leader.
    pub async fn until_replicated(&self) {
        let attempt = async || {
            let nodes = self.nodes();
            for &node in &nodes {
                let status = status(node).await?;
                if status.controller_leader == 0 {
                    return Err(format!("the catalogue of n{node} may be stale"));
                }
                check_replicas(&status, nodes.len())?;
            }
            Ok(())
        };
        self.retry("all partitions have their replicas", attempt).await;
    }

    /// Waits until every node reports a healthy cluster of just these nodes, in which no replica is missing or moving.
    pub async fn until_whole(&self) -> pb::ClusterStatus {
        let attempt = async || {
            let nodes = self.nodes();
            let mut last = pb::ClusterStatus::default();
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

pub fn is_not_found(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused(refusal) if refusal.code == tonic::Code::NotFound)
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

/// Returns the output of `duramen cluster health --json` at this node.
pub async fn health(node: usize) -> Result<serde_json::Value, String> {
    let entry = connect(node, client_options()).await?;
    let report = duramen_commands::cluster::health_as_json(entry, client_options()).await;
    report.map_err(|error| format!("n{node}: {error}"))
}

/// Returns the machine that leads a partition according to `status`.
pub fn leader_in(status: &pb::ClusterStatus, topic: &str, partition: u32) -> Result<usize, String> {
    let listed = status.topics.iter().find(|listed| listed.name == topic);
    let placement = listed.and_then(|listed| listed.partitions.get(partition as usize));
    match placement.map(|placement| placement.leader) {
        None | Some(0) => Err(format!("{topic}/{partition} has no leader")),
        Some(leader) => Ok(machine_of(status, leader)),
    }
}

/// Returns the machines of a partition's replicas.
pub fn replica_nodes(
    status: &pb::ClusterStatus,
    topic: &str,
    partition: usize,
) -> Result<Vec<usize>, String> {
    let listed = status.topics.iter().find(|listed| listed.name == topic);
    let replicas = &listed.ok_or(format!("{topic} is not listed"))?.partitions[partition].replicas;
    Ok(replicas.iter().map(|replica| machine_of(status, replica.node)).collect())
}

/// Returns a service's topic in which a partition has no majority without this machine, because it has only two members.
pub fn service_topic_that_needs(status: &pb::ClusterStatus, machine: usize) -> Option<&str> {
    let needs_it = |placement: &pb::PartitionPlacement| {
        let members = placement.replicas.iter().filter(|replica| replica.state == "member");
        let machines: Vec<_> = members.map(|replica| machine_of(status, replica.node)).collect();
        machines.len() == 2 && machines.contains(&machine)
    };
    let is_of_service = |topic: &&pb::TopicDescription| {
        topic.settings.as_ref().is_some_and(|settings| settings.values.contains_key(INTERNAL))
    };
    let mut topics = status.topics.iter().filter(is_of_service);
    topics.find(|topic| topic.partitions.iter().any(needs_it)).map(|topic| topic.name.as_str())
}

/// The machine of the node with this id. Ids follow the order of joining, and so can differ from machines' numbers.
pub fn machine_of(status: &pb::ClusterStatus, id: u32) -> usize {
    let node = status.nodes.iter().find(|node| node.id == id).unwrap();
    node.name.trim_start_matches('n').parse().unwrap()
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
    check_replicas(status, nodes)
}

fn check_replicas(status: &pb::ClusterStatus, nodes: usize) -> Result<(), String> {
    for topic in &status.topics {
        let wanted = wanted_replicas(status, topic, nodes);
        for pb::PartitionPlacement { partition, replicas, .. } in &topic.partitions {
            if replicas.len() != wanted || replicas.iter().any(|replica| replica.state != "member")
            {
                return Err(format!("{}/{partition} has {replicas:?}", topic.name));
            }
        }
    }
    Ok(())
}
