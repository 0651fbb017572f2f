//! Limits the bandwidth between nodes. Clients keep unlimited links, so they can offer more than the nodes can copy.

use crate::agreement::FIRST_STANDALONE_MACHINE;
use crate::plan::{chance_for, pick};
use crate::story;
use duramen_sim::Machine;
use std::num::NonZeroU64;

/// The name by which `--without` gives a seed an unlimited network.
pub const SLOW_LINKS: &str = "links";

const SEEDS_ONE_IN: u64 = 3;

#[derive(Debug, Clone, Copy)]
pub struct SlowLinks {
    /// The bandwidth during the workloads and faults. It suffices for the workloads, whose deadlines still apply.
    pub megabits: u64,
    /// Whether the seed ends with [`crate::drills::Drill::FillLinks`].
    pub are_filled: bool,
}

impl SlowLinks {
    pub fn draw(seed: u64, nodes: usize) -> Option<Self> {
        let chance = &mut chance_for(seed, SLOW_LINKS);
        (nodes > 1 && chance.below(SEEDS_ONE_IN) == 0)
            .then(|| Self { megabits: pick(chance, &[10, 25, 100]), are_filled: chance.coin() })
    }
}

/// Limits each direction of each link between nodes, including nodes that join later, to so many Mbit/s.
pub fn set_bandwidth(megabits: Option<u64>) {
    match megabits {
        Some(megabits) => story::say(format!("the links carry {megabits} Mbit/s")),
        None => story::say("the links are unlimited"),
    }
    let bits_per_second = megabits.and_then(|megabits| NonZeroU64::new(megabits * 1_000_000));
    let machines = || (1..FIRST_STANDALONE_MACHINE).map(Machine::new);
    for from in machines() {
        for to in machines().filter(|to| *to != from) {
            from.set_bandwidth(to, bits_per_second);
        }
    }
}
