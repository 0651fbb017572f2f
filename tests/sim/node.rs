//! One node on its machine, as `duramen serve` runs it.

use crate::story::{self, LogFilter};
use duramen::node::Node;
use duramen::testing::Chance;
use duramen_ops::settings::{KafkaAddr, Settings};
use duramen_sim::Machine;
use duramen_supervision::{ActorPath, TreeStatus};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// A node looks this often for requests. Waking it would touch its runtime, which may have been killed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a fault waits for its actor to have a request, and how often it checks.
const REQUEST_WAIT_MAX: Duration = Duration::from_millis(500);
const REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// By this time, an actor on the control thread has received its fault.
const FAULT_DELIVERY: Duration = Duration::from_millis(5);

/// The reason for a quarantine that the test has ordered.
pub const QUARANTINED_BY_TEST: &str = "taken out of service by the simulation";

#[derive(Debug, Clone, Copy)]
pub enum Port {
    Rpc = 8400,
    Gossip = 8401,
    Http = 8080,
    Kafka = 9092,
    /// Nothing listens here.
    Closed = 1,
}

/// Node `n3` runs on machine 3.
pub fn address(node: usize, port: Port) -> SocketAddr {
    (Machine::new(node).address(), port as u16).into()
}

/// The settings of a new node, which joins through these others.
pub fn settings(number: usize, common: Settings, others: &[usize]) -> Settings {
    let mut settings = common;
    let name = format!("n{number}");
    let machine = Machine::new(number);
    crate::rights::configure(&name, machine, &mut settings);
    settings.node.name = Some(name);
    settings.data_dir = machine.directory().join("data");
    settings.rpc.addr = address(number, Port::Rpc);
    settings.http.addr = address(number, Port::Http);
    settings.kafka.addr = KafkaAddr::At(address(number, Port::Kafka));
    settings.gossip.addr = address(number, Port::Gossip);
    settings.gossip.join =
        others.iter().map(|other| address(*other, Port::Gossip).into()).collect();
    settings
}

/// How much of a node may fail, after what was done to it. A panic that was not injected is never excused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    #[default]
    Nothing,
    /// Actors may crash, and the process may end or fail to start.
    Crashes,
    /// Parts may also be taken out of service, until the operator restarts the node.
    Quarantines,
    /// Its files are damaged, so a restart ends only the quarantines that a failing disk has caused.
    Damage,
    /// Parts may be taken out of service, and stay so until the script restarts the node.
    Outage,
}

/// One life of a node. No thread makes a system call while it has the lock, so none is killed with it.
#[derive(Debug, Clone, Default)]
pub struct Process(Arc<Mutex<State>>);

#[derive(Debug, Default)]
pub struct State {
    /// As SIGTERM.
    pub must_stop: bool,
    pub has_stopped: bool,
    /// For an actor with this text in its path, which the seed chooses.
    pub fault: Option<(duramen_supervision::Fault, &'static str, u64)>,
    /// A fault is being injected. If it hangs the control thread, this stays set until that thread continues.
    pub is_injecting: bool,
    /// The path of an actor that is to be out of service.
    pub quarantined: Option<&'static str>,
    pub excuse: Excuse,
    /// For a reason that is excused.
    pub needs_restart: bool,
    /// The error with which the process has ended, if that was excused.
    pub exit_reason: Option<String>,
}

impl Process {
    pub fn start(number: usize, settings: Settings, filter: LogFilter, excuse: Excuse) -> Self {
        let process = Self::default();
        process.state().excuse = excuse;
        let own = process.clone();
        let serve = async move { own.serve(number, &settings, filter).await };
        Machine::new(number).spawn(move || actix_rt::System::new().block_on(serve));
        process
    }

    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    async fn serve(&self, number: usize, settings: &Settings, filter: LogFilter) {
        let node = match Node::start(settings, story::logger(number, filter, self.clone())) {
            Ok(node) => node,
            Err(error) => return self.end("every node starts", format!("n{number}: {error}")),
        };
        let obey = async {
            let mut quarantined = None;
            while !self.state().must_stop {
                tokio::time::sleep(POLL_INTERVAL).await;
                let fault = self.state().fault.take();
                if let Some((fault, text, seed)) = fault {
                    self.state().is_injecting = true;
                    inject(&node, number, (fault, text), &mut Chance::new(seed)).await;
                    tokio::time::sleep(FAULT_DELIVERY).await;
                    self.state().is_injecting = false;
                }
                let wanted = self.state().quarantined;
                if wanted != quarantined
                    && let Some(actor) = wanted.or(quarantined)
                {
                    quarantined = wanted;
                    set_quarantined(&node, actor, wanted.is_some()).await;
                }
            }
        };
        tokio::select! {
            why = node.failed() => return self.end("no node gives up", format!("n{number}: {why}")),
            () = obey => {}
        }
        node.shutdown(settings.shutdown.grace).await;
        self.state().has_stopped = true;
    }

    fn end(&self, rule: &str, detail: String) {
        if self.state().excuse == Excuse::Nothing {
            return story::broken(rule, detail);
        }
        story::say(&detail);
        self.state().exit_reason = Some(detail);
        self.state().needs_restart = true;
    }
}

fn actor_paths(status: TreeStatus) -> Vec<ActorPath> {
    let own = (status.kind == duramen_supervision::Kind::Actor).then_some(status.path);
    own.into_iter().chain(status.children.into_iter().flat_map(actor_paths)).collect()
}

async fn set_quarantined(node: &Node, actor: &str, is_quarantined: bool) {
    let paths = actor_paths(node.tree().status());
    let path = paths.iter().find(|path| path.as_str() == actor).unwrap();
    if is_quarantined {
        node.tree().quarantine(path, QUARANTINED_BY_TEST).await.unwrap();
    } else {
        node.tree().release(path).await.unwrap();
    }
}

async fn inject(
    node: &Node,
    number: usize,
    (fault, text): (duramen_supervision::Fault, &str),
    chance: &mut Chance,
) {
    let mut paths = actor_paths(node.tree().status());
    paths.retain(|path| path.to_string().contains(text));
    // Partitions have most of the actors.
    if text.is_empty() && chance.coin() {
        paths.retain(|path| !path.to_string().contains("partitions/"));
    }
    if paths.is_empty() {
        return;
    }
    let path = crate::plan::pick(chance, &Vec::from_iter(&paths));
    // The compactor and tiering are idle most of the time, and their crashes matter most during a request.
    if ["node/compactor", "node/tiering"].contains(&path.as_str()) {
        wait_for_request(node, path).await;
    }
    story::say(format!("n{number}: {fault:?} in {path}"));
    // The actor may be between two instances.
    let _ = node.tree().inject(path, fault).await;
}

/// Waits until the actor has a request in progress, but not for long.
async fn wait_for_request(node: &Node, path: &ActorPath) {
    let is_busy = || node.tree().status().find(path).is_some_and(|actor| actor.in_flight > 0);
    let busy = async {
        while !is_busy() {
            tokio::time::sleep(REQUEST_POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(REQUEST_WAIT_MAX, busy).await.is_ok() {
        story::count("faults that hit the compactor or tiering during a request", 1);
    }
}
