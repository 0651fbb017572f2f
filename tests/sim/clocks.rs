//! Gives a minority of the nodes clocks that are far off, for a whole seed. The cluster's time must hide these errors,
//! so only the limit on future timestamps allows for them.

use crate::cluster::Cluster;
use crate::plan::{Shape, chance_for, pick};
use crate::story;
use duramen::testing::Chance;
use duramen_sim::Machine;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

/// The name by which `--without` drops the wrong clocks.
pub const CLOCKS: &str = "clocks";
pub const DAY_MS: i64 = 24 * HOUR_MS;
pub const ERROR_DAYS_MAX: i64 = 365;

const HOUR_MS: i64 = 3_600_000;
const SEEDS_ONE_IN: u64 = 2;
const ERRORS_MS: [i64; 5] =
    [HOUR_MS / 6, HOUR_MS, 2 * DAY_MS, 30 * DAY_MS, ERROR_DAYS_MAX * DAY_MS];

static AHEAD_MS_MAX: AtomicI64 = AtomicI64::new(0);
/// The node whose clock was set last, or 0.
static WRONG_NODE: AtomicUsize = AtomicUsize::new(0);

/// Returns how far the latest clock is ahead. A restarted node goes by that clock until the cluster's time is agreed.
pub fn ahead_ms_max() -> i64 {
    AHEAD_MS_MAX.load(Ordering::Relaxed)
}

/// Returns the node of three that has not saved the error of its clock yet. After a restart, it cannot agree on the time
/// with only one other node (ADR 022).
pub fn node_with_unsaved_error(cluster: &Cluster) -> Option<usize> {
    let node = WRONG_NODE.load(Ordering::Relaxed);
    let is_saved = || Machine::new(node).directory().join("data/CLOCK").exists();
    (node != 0 && cluster.nodes().len() == 3 && !is_saved()).then_some(node)
}

#[derive(Debug, Clone, Copy)]
pub struct WrongClocks {
    seed: u64,
}

impl WrongClocks {
    pub fn draw(seed: u64, shape: &Shape) -> Option<Self> {
        let chance = &mut chance_for(seed, CLOCKS);
        // While members come and go, a minority could become half of the cluster.
        let has_minority = shape.nodes >= 3 && !shape.changes_members;
        (has_minority && chance.below(SEEDS_ONE_IN) == 0).then(|| Self { seed: chance.next_u64() })
    }

    pub fn set(self, cluster: &Cluster) {
        let chance = &mut Chance::new(self.seed);
        let nodes = cluster.nodes();
        for _ in 0..(nodes.len() - 1) / 2 {
            let node = pick(chance, &nodes);
            let offset_ms = pick(chance, &ERRORS_MS) * pick(chance, &[-1, 1]);
            story::say(format!("the clock of n{node} is off by {offset_ms} ms from now on"));
            story::count("wrong clocks", 1);
            AHEAD_MS_MAX.fetch_max(offset_ms, Ordering::Relaxed);
            WRONG_NODE.store(node, Ordering::Relaxed);
            Machine::new(node).set_clock_offset(offset_ms);
        }
    }
}
