//! Lasting faults. Each hits a whole cluster and leaves it a healthy majority, so all services must work again within
//! the bound of `docs/reference/reliability.md`, and `cluster health` must tell whether another node can be stopped.

mod full_cluster;
mod health;
mod kinds;
mod probes;

pub use kinds::LastingFaultKind;
pub use probes::Probes;

use crate::cluster::Cluster;
use crate::faults::Impairment;
use crate::options::Options;
use crate::plan::{Shape, chance_for, pick, up_to};
use crate::scenario::{PATIENCE, within};
use crate::story;
use crate::workloads::{Kind, Step};
use duramen::testing::Chance;
use duramen_sim::{Machine, elapsed};
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// All services must work again this long after a node has failed, or after a majority has returned.
pub const OUTAGE_MAX: Duration = Duration::from_secs(15);
pub const COUNTERS: [&str; 4] =
    [LASTING_FAULTS, health::REPORTED, health::STOPS, full_cluster::FREED];

const LASTING_FAULTS: &str = "lasting faults";
const SERVICES_WORK: &str = "all services work while a majority is healthy";
const SEEDS_ONE_IN: u64 = 5;
/// A fault lasts between once and twice this time.
const USUAL_DURATION: Duration = Duration::from_secs(20);
const LONG_DURATION: Duration = Duration::from_secs(90);
const LONG_ONE_IN: u64 = 12;
/// The workloads run for at least this long at both ends of a lasting fault, and are suspended in between.
const LOAD_TIME: Duration = Duration::from_secs(2);
const SLOWDOWN: u32 = 3;
const TIERED: &[(&str, &str)] = &[("local_retention_bytes", "64KiB"), ("segment_age_max", "1s")];

#[derive(Debug, Clone, Copy)]
pub struct LastingFault {
    pub kind: LastingFaultKind,
    lasts: Duration,
    seed: u64,
}

impl LastingFault {
    /// Returns a fault for a script.
    pub fn of_kind(kind: LastingFaultKind, seed: u64) -> Self {
        Self { kind, lasts: USUAL_DURATION, seed }
    }

    pub fn draw(seed: u64, shape: &Shape, workloads: &[&Kind], options: &Options) -> Option<Self> {
        let chance = &mut chance_for(seed, LASTING_FAULTS);
        let is_drawn = chance.below(SEEDS_ONE_IN) == 0 && options.faults.is_empty();
        let drawn = LastingFaultKind::draw(chance, shape, workloads);
        let kind = options.lasting.or(is_drawn.then_some(drawn))?;
        let least = if chance.below(LONG_ONE_IN) == 0 { LONG_DURATION } else { USUAL_DURATION };
        let fault = Self { kind, lasts: least + up_to(chance, least), seed: chance.next_u64() };
        // While members change, a group may have fewer than three voters, and need each of them.
        (!shape.changes_members && shape.nodes >= kind.nodes_min()).then_some(fault)
    }

    /// Injects the fault, checks the cluster, and heals it. `progress` waits until all workloads have been served.
    pub async fn run(&self, cluster: &Cluster, progress: Step<'_>) {
        let chance = &mut Chance::new(self.seed);
        cluster.slowdown.set(SLOWDOWN);
        within(PATIENCE, "a healed cluster becomes whole", cluster.until_whole()).await;
        story::count(LASTING_FAULTS, 1);
        if self.kind == LastingFaultKind::FullCluster {
            full_cluster::fill_and_free(cluster, chance).await;
        } else {
            let settings = if self.kind == LastingFaultKind::StoreOutage { TIERED } else { &[] };
            let probes = within(PATIENCE, SERVICES_WORK, Probes::prepare(cluster, settings)).await;
            self.inject_and_probe(cluster, &probes, progress, chance).await;
            within(PATIENCE, "acknowledged probes are kept", probes.check()).await;
        }
        cluster.slowdown.set(1);
        cluster.wake.send_replace(());
    }

    async fn inject_and_probe(
        &self,
        cluster: &Cluster,
        probes: &Probes<'_>,
        progress: Step<'_>,
        chance: &mut Chance,
    ) {
        let fault = self.kind.inject(cluster, chance).await;
        let began = elapsed();
        story::say(format!("{self:?} begins at {:?}", fault.victims));
        cluster.wake.send_replace(());
        probes.unresponsive.replace(fault.unresponsive.clone());
        let healthy_nodes = cluster.nodes_except(&fault.victims);

        // The first round meets the failover, and the second a cluster that has lived with the fault for a while.
        let round = async |node| {
            let special_probe = async {
                match self.kind {
                    LastingFaultKind::HangingReads => probes.read_from_leaders(node).await,
                    LastingFaultKind::ControllerLink => probes.call_all_leaders(node).await,
                    _ => {}
                }
            };
            tokio::join!(probes.round(node), special_probe);
        };
        let first_round = promptly(cluster, SERVICES_WORK, round(pick(chance, &healthy_nodes)));
        tokio::join!(first_round, sleep(LOAD_TIME));
        // A node cannot know that its reads hang until it has tried one.
        let is_noticeable = self.kind != LastingFaultKind::HangingReads
            || Machine::new(fault.victims[0]).has_blocked_read();
        cluster.suspend_load((began + self.lasts).saturating_sub(elapsed() + LOAD_TIME)).await;
        if self.kind.is_unhealthy() && is_noticeable {
            health::expect_unhealthy(cluster, began).await;
        }
        sleep(LOAD_TIME).await;
        promptly(cluster, SERVICES_WORK, round(pick(chance, &healthy_nodes))).await;
        if self.kind.spares_workloads() && cluster.is_redundant() {
            progress.await;
        }
        if !self.kind.is_unhealthy() {
            health::expect_safe_stop(cluster, probes, &healthy_nodes, chance).await;
        }

        story::say("the lasting fault ends");
        fault.heal();
        probes.unresponsive.take();
        cluster.wake.send_replace(());
    }
}

/// Fails the run unless `work` completes within [`OUTAGE_MAX`]. The time starts again after a fault at a coverage
/// point, which may have taken the majority away.
async fn promptly<T>(cluster: &Cluster, rule: &str, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        let began = elapsed();
        if let Ok(output) = timeout(OUTAGE_MAX, &mut work).await {
            return output;
        }
        if !cluster.history.affected_any(Impairment::HitAtPoint, began..=elapsed()) {
            story::broken(
                rule,
                format!(
                    "not within {OUTAGE_MAX:?}; waiting for {}",
                    story::PendingOperation::all()
                ),
            );
            return std::future::pending().await;
        }
    }
}
