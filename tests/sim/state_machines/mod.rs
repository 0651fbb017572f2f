//! Random requests, timers and failovers for the services' state machines, without a cluster. Start with `driver.rs`.
//!
//! Through the network, a client seldom knows exactly when a request took effect, and a seed can afford only a few
//! hundred requests. Here every outcome is known and a step takes microseconds, so the models are exact, and rare
//! sequences come up in every seed. Workloads run these checks before their load, and the script
//! `state-machines` runs them alone.

pub mod classic_group;
pub mod committed_offsets;
pub mod consumer_group;
mod coordinator;
mod driver;
pub mod group_permissions;
pub mod job_results;
pub mod share_group;
mod share_model;
pub mod transactional_id;

pub use driver::Driver;

use crate::{coverage, story};
use duramen::testing::Chance;
use std::fmt::Debug;

const RUNS: u32 = 5;
const STEPS_PER_RUN: u32 = 120;

/// A state machine, with its clients and its model.
pub trait ModelRun {
    fn new(chance: Chance) -> Self;

    /// Takes a random step, and compares its outcome with the model.
    fn step(&mut self);

    /// Checks what must happen eventually.
    fn finish(&mut self) {}
}

/// Performs several runs, and stops at the first broken rule.
pub fn check<R: ModelRun>(seed: u64) {
    let mut seeds = Chance::new(seed);
    coverage::ignore_during(|| {
        for _ in 0..RUNS {
            let mut run = R::new(Chance::new(seeds.next_u64()));
            for _ in 0..STEPS_PER_RUN {
                if story::is_broken() {
                    return;
                }
                run.step();
            }
            run.finish();
        }
    });
}

pub fn expect(rule: &str, holds: bool, detail: impl Debug) {
    if !holds {
        story::broken(rule, format_args!("{detail:?}"));
    }
}

pub fn expect_equal<T: PartialEq + Debug>(rule: &str, found: T, expected: T) {
    if found != expected {
        story::broken(rule, format_args!("{found:?} instead of {expected:?}"));
    }
}

/// Returns one of the last few items, such as a request that arrives again.
pub fn pick_recent<T: Clone>(chance: &mut Chance, items: &[T]) -> Option<T> {
    const RECENT: u64 = 6;
    items.iter().rev().nth(chance.below(RECENT) as usize).cloned()
}
