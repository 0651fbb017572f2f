//! The faults. They overlap freely: none destroys what was synced, so the cluster must survive all of them.

use crate::cluster::Cluster;
use crate::plan::{pick, up_to};
use crate::story;
use duramen::testing::Chance;
use duramen_sim::{Machine, PowerCut};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// How long an aimed fault waits for something to begin, and then for its step. After that it hits anyway.
const AIM_MAX: Duration = Duration::from_secs(2);
/// A service manager kills a node that takes longer to stop.
const STOP_MAX: Duration = Duration::from_secs(10);
const CLOCK_JUMP_MS_MAX: i64 = 60_000;
const DISK_DELAY_MAX: Duration = Duration::from_millis(800);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    Kill,
    PowerCut,
    PowerCutOfAll,
    Stop,
    Pause,
    Isolation,
    /// Each direction of each link is cut or not.
    RandomCuts,
    Reset,
    SlowDisk,
    ClockJump,
}

impl FaultKind {
    pub const CRASHES: [Self; 3] = [Self::Kill, Self::PowerCut, Self::PowerCutOfAll];
    pub const ALL: [Self; 10] = [
        Self::Kill,
        Self::PowerCut,
        Self::PowerCutOfAll,
        Self::Stop,
        Self::Pause,
        Self::Isolation,
        Self::RandomCuts,
        Self::Reset,
        Self::SlowDisk,
        Self::ClockJump,
    ];
}

#[derive(Debug, Clone)]
pub struct Fault {
    pub number: u64,
    pub at: Duration,
    pub kind: FaultKind,
    /// An aimed fault hits at this sync or rename after something has begun at a node.
    pub disk_step: Option<u32>,
    pub lasts: Duration,
    pub seed: u64,
}

/// Injects all faults, and returns when the last has ended.
pub async fn inject(cluster: &Cluster, faults: &[Fault]) {
    // A machine has one planned pause. And so the restart after one aimed fault is the beginning for the next.
    let aiming = Mutex::new(());
    futures_util::future::join_all(faults.iter().map(|fault| fault.play(cluster, &aiming))).await;
}

/// Cuts a node off from all others, or ends that. Clients still reach it.
pub fn isolate(cluster: &Cluster, node: usize, is_cut: bool) {
    set_cuts(&links_of(cluster, node), is_cut);
}

fn links_of(cluster: &Cluster, node: usize) -> Vec<(usize, usize)> {
    links(cluster).filter(|(from, to)| *from == node || *to == node).collect()
}

fn links(cluster: &Cluster) -> impl Iterator<Item = (usize, usize)> {
    let from = |from| cluster.nodes().into_iter().map(move |to| (from, to));
    cluster.nodes().into_iter().flat_map(from).filter(|(from, to)| from != to)
}

fn set_cuts(links: &[(usize, usize)], is_cut: bool) {
    links.iter().for_each(|(from, to)| Machine::new(*from).set_cut(Machine::new(*to), is_cut));
}

async fn until(patience: Duration, holds: impl Fn() -> bool) -> bool {
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(patience, wait).await.is_ok()
}

impl Fault {
    async fn play(&self, cluster: &Cluster, aiming: &Mutex<()>) {
        let chance = &mut Chance::new(self.seed);
        if !self.at.is_zero() {
            sleep(self.at).await;
        }
        let Some(step) = self.disk_step else {
            return self.hit(cluster, pick(chance, &cluster.nodes()), chance).await;
        };
        let turn = aiming.lock().await;
        let mut beginnings = cluster.beginnings.subscribe();
        let node = match timeout(AIM_MAX, beginnings.changed()).await {
            Ok(_) => *beginnings.borrow(),
            Err(_) => pick(chance, &cluster.nodes()),
        };
        let machine = Machine::new(node);
        machine.pause_at_disk_step(step);
        if until(AIM_MAX, || machine.is_paused()).await {
            story::say(format!("n{node} is in its sync or rename number {step}"));
            story::count("faults that hit their step", 1);
        }
        drop(turn);
        self.hit(cluster, node, chance).await;
    }

    async fn hit(&self, cluster: &Cluster, node: usize, chance: &mut Chance) {
        let (Self { number, kind, lasts, .. }, machine) = (self, Machine::new(node));
        story::say(format!("fault {number}: {kind:?} at n{node}, for {lasts:?}"));
        story::count("faults", 1);
        match kind {
            FaultKind::Kill => self.keep_down(cluster, &[node]).await,
            FaultKind::PowerCut | FaultKind::PowerCutOfAll => {
                let mut nodes =
                    if *kind == FaultKind::PowerCut { Vec::new() } else { cluster.nodes() };
                nodes.retain(|other| *other != node);
                nodes.push(node);
                let cut = pick(chance, &[PowerCut::Lost, PowerCut::Torn]);
                story::say(format!("unsynced changes are {cut:?}"));
                nodes.iter().for_each(|node| Machine::new(*node).cut_power(cut));
                self.keep_down(cluster, &nodes).await;
            }
            FaultKind::Stop => {
                let Some(process) = cluster.process(node) else { return };
                process.ask_to_stop();
                cluster.beginnings.send_replace(node);
                until(STOP_MAX, || process.has_stopped()).await;
                self.keep_down(cluster, &[node]).await;
            }
            FaultKind::Pause => self.during(|| machine.pause(), || machine.resume()).await,
            FaultKind::Isolation | FaultKind::RandomCuts => {
                let cut: Vec<_> = match kind {
                    FaultKind::Isolation => links_of(cluster, node),
                    _ => links(cluster).filter(|_| chance.coin()).collect(),
                };
                story::say(format!("cut are {cut:?}"));
                self.during(|| set_cuts(&cut, true), || set_cuts(&cut, false)).await;
            }
            FaultKind::Reset => machine.reset_connections(),
            FaultKind::SlowDisk => {
                let set = |delay| move || machine.set_disk_delay(delay);
                self.during(set(up_to(chance, DISK_DELAY_MAX)), set(Duration::ZERO)).await;
            }
            FaultKind::ClockJump => {
                let offset_ms =
                    chance.below(2 * CLOCK_JUMP_MS_MAX as u64) as i64 - CLOCK_JUMP_MS_MAX;
                let set = |offset_ms| move || machine.set_clock_offset(offset_ms);
                self.during(set(offset_ms), set(0)).await;
            }
        }
    }

    async fn keep_down(&self, cluster: &Cluster, nodes: &[usize]) {
        let hold = || nodes.iter().for_each(|node| cluster.hold(*node));
        self.during(hold, || nodes.iter().for_each(|node| cluster.release(*node))).await;
    }

    async fn during(&self, begin: impl FnOnce(), end: impl FnOnce()) {
        begin();
        sleep(self.lasts).await;
        story::say(format!("fault {} ends", self.number));
        end();
    }
}
