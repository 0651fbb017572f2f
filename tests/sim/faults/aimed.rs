//! Faults that wait until a node reaches a coverage point, and hit the node there or shortly afterwards.

use super::draw::{draw_crash, draw_duration};
use super::{Fault, FaultKind, Impairment};
use crate::cluster::Cluster;
use crate::coverage::{self, PointSelector};
use crate::options::Options;
use crate::plan::{chance_for, pick, up_to};
use crate::story;
use duramen::testing::Chance;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

pub const HITS: &str = "faults that hit a coverage point";
/// The numbers of these faults, for `--without`, begin above those of all other faults.
const FIRST_NUMBER: u64 = 100;
const KINDS: [FaultKind; 8] = [
    FaultKind::Kill,
    FaultKind::Kill,
    FaultKind::PowerCut,
    FaultKind::PowerCut,
    FaultKind::PowerCutOfAll,
    FaultKind::Isolation,
    FaultKind::StalledDisk,
    FaultKind::FailingDisk,
];
/// The upper limits for the time between reaching the point and the fault.
const DELAYS_MS: [u64; 5] = [0, 0, 0, 10, 100];
/// Rare points in the middle of a change to several files. Some recovery code runs only after a crash at one of them.
const HALF_DONE_CHANGES: [&[&str]; 3] = [
    &["log.reset-committed", "membership.change-saved"],
    &["log.reset-segments-removed", "cold.renamed-before-listed", "log.checkpoint-moved-back"],
    &["log.reset-committed", "retention.start-saved", "cold.list-replaced"],
];

pub struct PointFault {
    selector: PointSelector,
    /// Its time `at` counts from the moment at which the point is reached.
    pub fault: Fault,
}

impl PointFault {
    pub fn draw_all(seed: u64, options: &Options) -> Vec<Self> {
        let chance = &mut chance_for(seed, "point faults");
        let mut selectors = Vec::new();
        if options.faults.is_empty() {
            for _ in 0..chance.below(3) {
                selectors.push(PointSelector::Random(chance.next_u64()));
            }
            if chance.coin() {
                selectors.push(PointSelector::AnyOf(pick(chance, &HALF_DONE_CHANGES)));
            }
        }
        selectors.extend(options.aim.clone().map(PointSelector::Named));
        let draw_one = |(number, selector)| {
            let kind = pick(chance, &KINDS);
            let delay_max = Duration::from_millis(pick(chance, &DELAYS_MS));
            let fault = Fault {
                number,
                at: up_to(chance, delay_max),
                kind,
                aim: None,
                lasts: draw_duration(chance, kind),
                seed: chance.next_u64(),
            };
            Self { selector, fault }
        };
        (FIRST_NUMBER..).zip(selectors).map(draw_one).collect()
    }

    /// Draws crashes at the steps of a recovery in place.
    pub fn draw_for_recovery(seed: u64, options: &Options) -> Vec<Self> {
        let chance = &mut chance_for(seed, "point faults");
        let count = chance.below(3);
        let mut selectors: Vec<_> =
            (0..count).map(|_| PointSelector::RecoveryStep(chance.next_u64())).collect();
        selectors.extend(options.aim.clone().map(PointSelector::Named));
        let draw_one = |(number, selector)| Self { selector, fault: draw_crash(chance, number) };
        (FIRST_NUMBER..).zip(selectors).map(draw_one).collect()
    }

    /// Returns whether the fault may hit before the workloads are prepared. This holds for that of `--aim`.
    pub fn is_armed_from_start(&self) -> bool {
        matches!(self.selector, PointSelector::Named(_))
    }

    /// Returns when the fault has hit and ended, or when it is disarmed before any node has reached its point.
    pub async fn run(&self, cluster: &Cluster, mut is_disarmed: watch::Receiver<bool>) {
        // An unbiased `select!` would draw a random number, and so change the run.
        let machine = tokio::select! {
            biased;
            machine = coverage::stop_at(self.selector.clone()) => machine,
            _ = is_disarmed.wait_for(|is_disarmed| *is_disarmed) => return,
        };
        story::count(HITS, 1);
        let chance = &mut Chance::new(self.fault.seed);
        let nodes = cluster.nodes();
        // Clients and restored nodes reach points too.
        let is_member = nodes.contains(&machine.number());
        let node = if is_member { machine.number() } else { pick(chance, &nodes) };
        let _recorded = cluster.history.begin(node, Impairment::HitAtPoint);
        // The machine cannot run before this thread's next system call, by which time an immediate fault has hit.
        machine.resume();
        if !self.fault.at.is_zero() {
            sleep(self.fault.at).await;
        }
        self.fault.hit(cluster, node, chance).await;
    }
}
