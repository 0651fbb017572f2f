//! Seeds that destroy the majorities of some partitions, and recover them in place.
//!
//! The models of the ordinary workloads allow no loss, so these seeds have `clients` of their own. `loss` determines
//! what the survivors hold, without asking the recovery. `operator` runs the recovery, and `ledger` judges the records.

mod clients;
mod ledger;
mod loss;
mod operator;
mod proof;
mod victims;

pub use loss::Loss;
pub use proof::prove;

use crate::availability::OUTAGE_MAX;
use crate::cluster::Cluster;
use crate::faults::aimed::PointFault;
use crate::faults::{self, Fault, network};
use crate::layout::Layout;
use crate::operator::{MOVES, moves};
use crate::options::Options;
use crate::plan::{chance_for, pick, up_to};
use crate::scenario::{self, PATIENCE, within};
use crate::story;
use crate::workloads::{Workload, schemas};
use clients::{LOGS, Logs};
use duramen::testing::Chance;
use futures_util::future::join_all;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// What these seeds count. A long search fails if one of these stays at zero.
pub const COUNTERS: [&str; 9] = [
    operator::RECOVERIES,
    operator::PARTITIONS,
    operator::INTERNAL_PARTITIONS,
    operator::REGISTRIES,
    operator::EMPTY_PARTITIONS,
    clients::NAMED_TRANSACTIONS,
    operator::RETURNS,
    clients::LOST_RECORDS,
    CRASHES,
];

const CRASHES: &str = "restarts of nodes during a recovery";
/// The names by which `--without` makes the seed an ordinary one, and drops the isolation or the return of the victims.
const RECOVERY: &str = "recovery";
const ISOLATION: &str = "isolation";
const RETURN: &str = "return";

const SEEDS_ONE_IN: u64 = 4;
/// The controller must keep its majority. So a smaller cluster loses only one node, and one of exactly this size needs
/// zones, which turn a voter into a learner.
const NODES_FOR_TWO_VICTIMS: usize = 4;
/// The longest of these lets the victims elect leaders among themselves.
const ISOLATIONS_MS: [u64; 4] = [0, 400, 400, 2500];
const LOAD_TIME_MAX: Duration = Duration::from_secs(3);
const MOVE_TIME_MAX: Duration = Duration::from_millis(300);
const SLOWDOWN: u32 = 2;

pub struct RecoveryPlan {
    pub nodes: usize,
    seed: u64,
    /// The names of the clients that run besides the producers.
    clients: Vec<&'static str>,
    /// A topic that must lose the majority of a partition. If absent, the seed chooses one.
    topic: Option<&'static str>,
    /// Whether that partition begins to move just before the loss.
    moves_partition: bool,
    /// How long the victims are cut off together before they are lost. No survivor gets what they commit meanwhile.
    isolation: Duration,
    victims_return: bool,
    /// These hit the survivors during the recovery.
    faults: Vec<Fault>,
    point_faults: Vec<PointFault>,
}

impl RecoveryPlan {
    pub fn draw(seed: u64, options: &Options) -> Option<Self> {
        let chance = &mut chance_for(seed, RECOVERY);
        let is_drawn = chance.below(SEEDS_ONE_IN) == 0 && !options.needs_ordinary_seed();
        if !options.keeps(RECOVERY) || !(is_drawn || options.recovery) {
            return None;
        }
        let nodes = options.nodes.unwrap_or(pick(chance, &[3, 4, 4, 5, 5, 5]));
        let mut clients = clients::OPTIONAL.to_vec();
        clients.retain(|name| {
            chance.below(3) != 0 || *name == schemas::KIND.name && nodes == NODES_FOR_TWO_VICTIMS
        });
        clients.push(clients::BACKUPS);
        clients.retain(|name| options.keeps(name));
        let mut faults = faults::draw_crashes(chance);
        faults.retain(|fault| options.keeps(&fault.number.to_string()));
        let mut point_faults = PointFault::draw_for_recovery(seed, options);
        point_faults.retain(|aimed| options.keeps(&aimed.fault.number.to_string()));
        let isolation = Duration::from_millis(pick(chance, &ISOLATIONS_MS));
        Some(Self {
            nodes,
            seed: chance.next_u64(),
            clients,
            topic: None,
            moves_partition: chance.below(4) == 0 && options.keeps(MOVES),
            isolation: if options.keeps(ISOLATION) { isolation } else { Duration::ZERO },
            victims_return: chance.coin() && options.keeps(RETURN),
            faults,
            point_faults,
        })
    }

    /// Returns a plan for a script: with only the producers, and with acknowledged records that no survivor has.
    pub fn with_lost_tail(nodes: usize, seed: u64) -> Self {
        Self {
            nodes,
            seed,
            clients: Vec::new(),
            topic: Some(LOGS[0].0),
            moves_partition: false,
            isolation: Duration::from_millis(ISOLATIONS_MS[1]),
            victims_return: true,
            faults: Vec::new(),
            point_faults: Vec::new(),
        }
    }

    /// Returns the names by which `--without` drops the parts of this plan.
    pub fn parts(&self) -> Vec<String> {
        let faults = self.faults.iter().chain(self.point_faults.iter().map(|aimed| &aimed.fault));
        let mut parts: Vec<_> = faults.map(|fault| fault.number.to_string()).collect();
        parts.extend(self.victims_return.then(|| RETURN.to_owned()));
        parts.extend(self.moves_partition.then(|| MOVES.to_owned()));
        parts.extend((!self.isolation.is_zero()).then(|| ISOLATION.to_owned()));
        parts.extend(self.clients.iter().map(|name| (*name).to_owned()));
        parts
    }

    pub fn layout(&self) -> Layout {
        if self.nodes == NODES_FOR_TWO_VICTIMS {
            Layout::in_three_zones()
        } else {
            Layout::default()
        }
    }

    fn victim_count(&self) -> usize {
        if self.nodes >= NODES_FOR_TWO_VICTIMS { 2 } else { 1 }
    }

    /// Plays the plan on a whole cluster, and checks the result.
    pub async fn run(&self, cluster: &Rc<Cluster>) {
        story::say(format!("a recovery with {:?}", self.parts()));
        if cluster.shape.layout.has_shared_zones() {
            within(
                PATIENCE,
                "a new cluster serves",
                Box::pin(victims::create_registry_on_learner(cluster)),
            )
            .await;
        }
        let logs = Rc::new(Logs::new(cluster, self.victim_count() as u32 + 1));
        let clients = clients::create(&logs, &self.clients, self.seed);
        let prepare = join_all(clients.iter().map(|client| client.prepare()));
        within(PATIENCE, "a new cluster serves", prepare).await;
        cluster.slowdown.set(SLOWDOWN);
        let load = async {
            join_all(clients.iter().map(|client| client.load())).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = Box::pin(self.lose_and_recover(&logs, &clients)) => {}
            () = load => {}
        }
        story::say("the load has ended");
        scenario::check(cluster, &clients).await;
        // This also judges what the consumers have read during those checks.
        within(PATIENCE, "everything can be read", logs.read_and_check()).await;
    }

    async fn lose_and_recover(&self, logs: &Logs, clients: &[Box<dyn Workload>]) {
        let cluster = &*logs.cluster;
        let chance = &mut Chance::new(self.seed);
        let progress = || join_all(clients.iter().map(|client| client.progress()));
        let load_time = sleep(up_to(chance, LOAD_TIME_MAX));
        tokio::join!(within(PATIENCE, "a new cluster serves", progress()), load_time);
        let choice = self.choose_victims(cluster, chance);
        let victims = within(PATIENCE, "a new cluster becomes whole", choice).await;

        story::say(format!("{victims:?} are cut off for {:?}", self.isolation));
        let is_border = |(from, to): &network::Link| victims.contains(from) != victims.contains(to);
        let cut = cluster.cuts.cut(network::links(cluster).filter(is_border).collect());
        cluster.hurry();
        sleep(self.isolation).await;
        let loss =
            within(PATIENCE, "the controller survives", Loss::inflict(cluster, &victims)).await;
        let writes = logs.write_to_intact(loss, chance);
        within(OUTAGE_MAX, "partitions with a majority keep serving", writes).await;

        let mut return_chance = Chance::new(chance.next_u64());
        let recover = async {
            operator::begin(cluster, &victims).await;
            drop(cut);
            let returning = if self.victims_return { &victims[..] } else { &[] };
            let returns = operator::start_lost_nodes(cluster, returning, &mut return_chance);
            let crashes = faults::inject(cluster, &self.faults);
            tokio::join!(operator::finish(cluster, &victims), returns, crashes).0
        };
        let recover = Box::pin(self.with_point_faults(cluster, recover));
        let report = within(PATIENCE, "a recovery finishes", recover).await;
        logs.note_recovery(loss, &report);

        let resume = async {
            cluster.hurry();
            progress().await;
            // The report grows until the last orphaned transaction is aborted.
            logs.until_stable().await;
            logs.note_transactions(&operator::begin(cluster, &victims).await);
            if self.moves_partition {
                moves::release_all(cluster).await;
            }
            if chance.coin() {
                operator::release_retained(cluster).await;
            }
        };
        within(PATIENCE, "clients continue after a recovery", resume).await;
        operator::check_report(loss, &report);
    }

    async fn choose_victims(&self, cluster: &Cluster, chance: &mut Chance) -> Vec<usize> {
        let count = self.victim_count();
        let victims = victims::choose(cluster, count, self.topic, chance).await;
        if self.moves_partition && !victims.is_registry {
            let target = moves::draw_nodes(cluster, count + 1, chance);
            moves::start(cluster, &victims.topic, victims.partition, &target).await;
            sleep(up_to(chance, MOVE_TIME_MAX)).await;
        }
        victims.nodes
    }

    /// Arms the crashes at coverage points during `work`, and returns when all have ended.
    async fn with_point_faults<T>(&self, cluster: &Cluster, work: impl Future<Output = T>) -> T {
        let starts =
            || cluster.nodes().into_iter().map(|node| cluster.starts_of(node)).sum::<u32>();
        let starts_before = starts();
        let (disarm, is_disarmed) = watch::channel(false);
        let aimed = self.point_faults.iter().map(|aimed| aimed.run(cluster, is_disarmed.clone()));
        let work = async {
            let output = work.await;
            story::count(CRASHES, (starts() - starts_before).into());
            disarm.send_replace(true);
            output
        };
        tokio::join!(join_all(aimed), work).1
    }
}
