//! The short faults. They overlap freely: only one in a seed destroys what was synced, so the cluster must survive all.

pub mod aimed;
mod compound;
pub mod decay;
mod draw;
pub mod history;
pub mod network;

pub use draw::{draw, draw_crashes, draw_decay, draw_store_fault};
pub use history::Impairment;
pub use network::isolate;

use crate::cluster::Cluster;
use crate::node::Excuse;
use crate::plan::{pick, up_to};
use crate::story;
use duramen::testing::Chance;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_sim::{Machine, PowerCutDataLoss, SimulatedDiskFault, elapsed};
use network::{links, links_of};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// How long an aimed fault waits for something to begin, and then for its step. After that it hits anyway.
const AIM_MAX: Duration = Duration::from_secs(2);
/// A service manager kills a node that takes longer to stop.
const STOP_MAX: Duration = Duration::from_secs(10);
/// The text of a panic that was injected.
pub const INJECTED: &str = "injected by the simulation";
/// Hangs last so much longer than other faults, so that some exceed `supervision.hang_after` or
/// `cluster.disk_stall_after`.
const HANG_FACTOR: u32 = 4;
const DISK_DELAY_MAX: Duration = Duration::from_millis(800);
const LINK_DELAYS_MS: [u64; 4] = [30, 100, 200, 600];
const LOST_RESPONSES_MAX: Duration = Duration::from_millis(500);
/// The free space of a disk that another program has filled: none, or a part of the node's reserve of 16 MiB.
pub const FULL_DISK_FREE_BYTES: [u64; 3] = [0, 6 << 20, 12 << 20];

pub const COUNTERS: [&str; 2] = [decay::REPAIRS, aimed::HITS];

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
    /// The links to a node, or from it, have a high latency.
    SlowLinks,
    /// A node handles its clients' requests, but their connections break before the responses arrive.
    LostResponses,
    Reset,
    SlowDisk,
    /// All syncs hang.
    StalledDisk,
    FullDisk,
    FailingDisk,
    Decay,
    ClockJump,
    /// Of one actor.
    Panic,
    /// Of one actor's thread.
    Hang,
    /// An actor of a partition blocks its shard thread until the watchdog has replaced that thread.
    ShardHang,
    /// Those of tiering and of backups.
    StoresAway,
    /// Rejected commands fill the controller's log, so that a node that is behind needs a snapshot.
    CatalogueSnapshot,
    /// A majority is killed before it has synced, restarts, and then loses power.
    KillThenPowerCut,
    /// A node is isolated under load, and its disk is full when it rejoins.
    RejoinWithFullDisk,
    /// A node is isolated under load, and loses power soon after it has rejoined.
    RejoinThenPowerCut,
    /// The store of tiered topics is slow while other nodes take over a node's partitions.
    FailoverWithSlowStore,
    /// Several nodes are isolated in turn, so that their logs diverge in several terms.
    RollingIsolation,
}

impl FaultKind {
    pub const CRASHES: [Self; 3] = [Self::Kill, Self::PowerCut, Self::PowerCutOfAll];
    pub const ALL: [Self; 26] = [
        Self::Kill,
        Self::PowerCut,
        Self::PowerCutOfAll,
        Self::Stop,
        Self::Pause,
        Self::Isolation,
        Self::RandomCuts,
        Self::SlowLinks,
        Self::LostResponses,
        Self::Reset,
        Self::SlowDisk,
        Self::StalledDisk,
        Self::FullDisk,
        Self::FailingDisk,
        Self::Decay,
        Self::ClockJump,
        Self::Panic,
        Self::Hang,
        Self::ShardHang,
        Self::StoresAway,
        Self::CatalogueSnapshot,
        Self::KillThenPowerCut,
        Self::RejoinWithFullDisk,
        Self::RejoinThenPowerCut,
        Self::FailoverWithSlowStore,
        Self::RollingIsolation,
    ];
}

/// Where a fault hits, counted from the moment at which something has begun at a node.
#[derive(Debug, Clone, Copy)]
pub enum Aim {
    AtSyncOrRename(u32),
    /// Renames complete the files that say what is done, and are few.
    AfterRename(u32),
}

#[derive(Debug, Clone)]
pub struct Fault {
    pub number: u64,
    pub at: Duration,
    pub kind: FaultKind,
    pub aim: Option<Aim>,
    pub lasts: Duration,
    pub seed: u64,
}

/// Injects all faults, and returns when the last has ended.
pub async fn inject(cluster: &Cluster, faults: &[Fault]) {
    // A machine has one planned pause. And so the restart after one aimed fault is the beginning for the next.
    let aiming = Mutex::new(());
    futures_util::future::join_all(faults.iter().map(|fault| fault.play(cluster, &aiming))).await;
}

pub async fn until(patience: Duration, holds: impl Fn() -> bool) -> bool {
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(20)).await;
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
        let Some(aim) = self.aim else {
            return self.hit(cluster, pick(chance, &cluster.nodes()), chance).await;
        };
        let turn = aiming.lock().await;
        let mut beginnings = cluster.beginnings.subscribe();
        let node = match timeout(AIM_MAX, beginnings.changed()).await {
            Ok(_) => *beginnings.borrow(),
            Err(_) => pick(chance, &cluster.nodes()),
        };
        let machine = Machine::new(node);
        let paused = cluster.history.begin(node, Impairment::Paused);
        match aim {
            Aim::AtSyncOrRename(count) => machine.pause_at_disk_step(count),
            Aim::AfterRename(count) => machine.pause_after_rename(count),
        }
        if until(AIM_MAX, || machine.is_paused()).await {
            story::say(format!("n{node} stands still {aim:?}"));
            story::count("faults that hit their step", 1);
        }
        drop(paused);
        drop(turn);
        self.hit(cluster, node, chance).await;
    }

    async fn hit(&self, cluster: &Cluster, node: usize, chance: &mut Chance) {
        let Self { number, kind, lasts, .. } = self;
        let machine = Machine::new(node);
        story::say(format!("fault {number}: {kind:?} at n{node}, for {lasts:?}"));
        story::count("faults", 1);
        match kind {
            FaultKind::Kill => self.keep_down(cluster, &[node]).await,
            FaultKind::PowerCut => self.cut_power(cluster, &[node], chance).await,
            FaultKind::PowerCutOfAll => {
                let others = cluster.nodes().into_iter().filter(|other| *other != node);
                self.cut_power(cluster, &others.chain([node]).collect::<Vec<_>>(), chance).await;
            }
            FaultKind::Stop => {
                let Some(process) = cluster.process(node) else { return };
                process.state().must_stop = true;
                cluster.beginnings.send_replace(node);
                until(STOP_MAX, || process.state().has_stopped).await;
                self.keep_down(cluster, &[node]).await;
            }
            FaultKind::Pause => {
                let _recorded = cluster.history.begin(node, Impairment::Paused);
                self.during(cluster, || machine.pause(), || machine.resume()).await;
            }
            FaultKind::Isolation => self.cut_links(cluster, links_of(cluster, node)).await,
            FaultKind::RandomCuts => {
                self.cut_links(cluster, links(cluster).filter(|_| chance.coin()).collect()).await;
            }
            FaultKind::SlowLinks => self.slow_links(cluster, node, chance).await,
            FaultKind::LostResponses => {
                let shorter = Self { lasts: LOST_RESPONSES_MAX.min(*lasts), ..self.clone() };
                shorter.cut_links(cluster, vec![(node, Machine::TEST.number())]).await;
                machine.reset_connections();
            }
            FaultKind::Reset => machine.reset_connections(),
            FaultKind::SlowDisk => {
                let _recorded = cluster.history.begin(node, Impairment::DiskSlow);
                let set = |delay| move || machine.set_disk_delay(delay);
                self.during(cluster, set(up_to(chance, DISK_DELAY_MAX)), set(Duration::ZERO)).await;
            }
            FaultKind::StalledDisk => {
                let _recorded = cluster.history.begin(node, Impairment::DiskSlow);
                let longer = Self { lasts: *lasts * HANG_FACTOR, ..self.clone() };
                let set = |is_stalled| move || machine.set_disk_stalled(is_stalled);
                longer.during(cluster, set(true), set(false)).await;
            }
            FaultKind::FullDisk => self.fill_disk(cluster, node, chance).await,
            FaultKind::FailingDisk => {
                let _recorded = cluster.history.begin(node, Impairment::DiskFailing);
                let _excused = cluster.excuse(node, Excuse::Quarantines);
                let one_in = pick(chance, &[1, 5, 50]);
                self.set_disk_fault(cluster, node, SimulatedDiskFault::Failing { one_in }).await;
            }
            FaultKind::Decay => decay::decay_and_repair(cluster, node, *lasts, chance).await,
            FaultKind::Panic | FaultKind::Hang | FaultKind::ShardHang => {
                self.hit_actor(cluster, node, chance).await
            }
            FaultKind::StoresAway => {
                let _recorded = cluster.history.begin_everywhere(Impairment::StoresAway);
                let set = |is_away| move || cluster.set_stores_away(is_away);
                self.during(cluster, set(true), set(false)).await;
            }
            FaultKind::CatalogueSnapshot => drop(timeout(STOP_MAX, fill_catalogue(cluster)).await),
            FaultKind::ClockJump => {
                let set = |offset_ms| move || machine.set_clock_offset(offset_ms);
                self.during(cluster, set(cluster.history.draw_clock_offset(chance)), set(0)).await;
            }
            FaultKind::KillThenPowerCut => self.kill_then_cut_power(cluster, node, chance).await,
            FaultKind::RejoinWithFullDisk => {
                self.rejoin_with_full_disk(cluster, node, chance).await
            }
            FaultKind::RejoinThenPowerCut => {
                self.rejoin_then_cut_power(cluster, node, chance).await
            }
            FaultKind::FailoverWithSlowStore => {
                compound::fail_over_with_slow_store(cluster, node, chance).await
            }
            FaultKind::RollingIsolation => compound::isolate_in_turn(cluster, chance).await,
        }
    }

    async fn cut_links(&self, cluster: &Cluster, links: Vec<network::Link>) {
        story::say(format!("the links {links:?} are cut"));
        let cut = cluster.cuts.cut(links);
        self.during(cluster, || {}, || drop(cut)).await;
    }

    async fn slow_links(&self, cluster: &Cluster, node: usize, chance: &mut Chance) {
        let is_outgoing = chance.below(3) == 0;
        let mut links = links_of(cluster, node);
        links.retain(|(from, _)| (*from == node) == is_outgoing);
        let delay = Duration::from_millis(pick(chance, &LINK_DELAYS_MS));
        network::set_delay(&links, delay);
        self.during(cluster, || cluster.hurry(), || network::set_delay(&links, Duration::ZERO))
            .await;
    }

    async fn cut_power(&self, cluster: &Cluster, nodes: &[usize], chance: &mut Chance) {
        let cut = pick(chance, &[PowerCutDataLoss::Lost, PowerCutDataLoss::Torn]);
        story::say(format!("unsynced changes are {cut:?}"));
        nodes.iter().for_each(|node| Machine::new(*node).cut_power(cut));
        self.keep_down(cluster, nodes).await;
    }

    async fn keep_down(&self, cluster: &Cluster, nodes: &[usize]) {
        let hold = || nodes.iter().for_each(|node| cluster.hold(*node));
        self.during(cluster, hold, || nodes.iter().for_each(|node| cluster.release(*node))).await;
    }

    async fn fill_disk(&self, cluster: &Cluster, node: usize, chance: &mut Chance) {
        let _recorded = cluster.history.begin(node, Impairment::DiskFull);
        let _excused = cluster.excuse(node, Excuse::Crashes);
        if chance.coin() {
            // Another program takes all space that the node frees.
            return self.set_disk_fault(cluster, node, SimulatedDiskFault::Full).await;
        }
        let set = |bytes| move || Machine::new(node).set_free_space(bytes);
        self.during(cluster, set(Some(pick(chance, &FULL_DISK_FREE_BYTES))), set(None)).await;
    }

    async fn set_disk_fault(&self, cluster: &Cluster, node: usize, fault: SimulatedDiskFault) {
        let set = |fault| move || Machine::new(node).set_disk_fault(fault);
        self.during(cluster, set(Some(fault)), set(None)).await;
    }

    async fn hit_actor(&self, cluster: &Cluster, node: usize, chance: &mut Chance) {
        let Some(process) = cluster.process(node) else { return };
        let (fault, lasts) = match self.kind {
            FaultKind::Hang => (
                duramen_supervision::Fault::Hang(self.lasts * HANG_FACTOR),
                self.lasts * HANG_FACTOR,
            ),
            FaultKind::ShardHang => (duramen_supervision::Fault::Hang(self.lasts), self.lasts),
            _ => (duramen_supervision::Fault::Panic(INJECTED.into()), Duration::ZERO),
        };
        let _excused = cluster.excuse(node, Excuse::Crashes);
        let busy_actors = cluster.busy_actors.borrow().clone();
        let path = if self.kind == FaultKind::ShardHang {
            "partitions/"
        } else if !busy_actors.is_empty() && chance.coin() {
            pick(chance, &busy_actors)
        } else {
            ""
        };
        process.state().fault = Some((fault, path, self.seed));
        let _recorded =
            (!lasts.is_zero()).then(|| cluster.history.begin(node, Impairment::ThreadHung));
        until(AIM_MAX, || process.state().fault.is_none()).await;
        process.state().fault = None;

        // The control thread injects the fault, so the injection takes as long as the hang if that thread is the one hit.
        let began = elapsed();
        let has_exited = || cluster.process(node).is_none_or(|current| !current.is_same(&process));
        let control_thread_hang = cluster.history.begin(node, Impairment::ControlThreadHung);
        until(lasts + STOP_MAX, || !process.state().is_injecting || has_exited()).await;
        if !lasts.is_zero() && (elapsed() - began >= lasts / 2 || has_exited()) {
            drop(control_thread_hang);
        } else {
            control_thread_hang.retract();
            until(lasts, has_exited).await;
        }
    }

    /// Clients have requests under way at both ends.
    async fn during(&self, cluster: &Cluster, begin: impl FnOnce(), end: impl FnOnce()) {
        begin();
        cluster.wake.send_replace(());
        sleep(self.lasts).await;
        story::say(format!("fault {} ends", self.number));
        end();
        cluster.wake.send_replace(());
    }
}

/// Sends commands that are rejected, but are in the controller's log all the same. They are so many and so long that
/// the leader writes a new snapshot.
async fn fill_catalogue(cluster: &Cluster) {
    let Ok(admin) = cluster.admin().await else { return };
    let send = async |number| {
        let bytes = if number < 12 { 3_000 } else { 1 };
        let values = (0..32).map(|key| (format!("unknown-{key}"), "9".repeat(bytes))).collect();
        let settings = Some(pb::TopicSettings { values });
        let request =
            pb::CreateTopicRequest { name: "rejected".into(), settings, ..Default::default() };
        admin.clone().create_topic(request).await
    };
    futures_util::future::join_all((0..110).map(send)).await;
}
