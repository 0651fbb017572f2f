//! Decides which of the product's knobs a seed shrinks. `duramen_hooks::knobs` explains knobs.
//!
//! A knob's value depends only on the seed and the knob's name, so adding a knob does not change the others.

use crate::options::Options;
use crate::plan::{chance_for, pick};
use crate::story;
use crate::workloads::churn;
use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock};

/// The name by which `--without` drops all knobs.
pub const ALL_KNOBS: &str = "knobs";
/// The knobs with this prefix are shrunk in all seeds of the workload `churn`, and in no others.
const CHURN_PREFIX: &str = "churn.";
/// These knobs make a partition forget producers that may still retry, so those seeds leave them alone.
const FORGETFUL: [&str; 3] = ["producers.age", "producers.capacity", "producers.table-size"];

struct KnobPlan {
    seed: u64,
    /// The probability that a knob is shrunk.
    percent: u64,
    dropped: Vec<String>,
    is_churn: bool,
}

static PLAN: OnceLock<KnobPlan> = OnceLock::new();
static ANNOUNCED: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());

/// Shrinks this seed's knobs in all nodes of the process.
pub fn install(seed: u64, options: &Options) {
    let percent = pick(&mut chance_for(seed, ALL_KNOBS), &[0, 25, 50, 50, 90]);
    PLAN.get_or_init(|| KnobPlan {
        seed,
        percent: if options.keeps(ALL_KNOBS) { percent } else { 0 },
        dropped: options.without.clone(),
        is_churn: churn::is_drawn(seed, options),
    });
    duramen_hooks::knobs::set_chooser(choose);
}

/// Returns whether this seed shrinks the knob. A workload can use this to send the load that reaches the small limit.
pub fn is_shrunk(name: &str) -> bool {
    PLAN.get().is_some_and(|plan| {
        if name.starts_with(CHURN_PREFIX) {
            return plan.is_churn;
        }
        if plan.is_churn && FORGETFUL.contains(&name) {
            return false;
        }
        chance_for(plan.seed, name).below(100) < plan.percent
            && !plan.dropped.iter().any(|part| part == name)
    })
}

/// Returns the index of the knob's small value, or `None` if this seed does not shrink the knob.
pub fn choose(name: &'static str, values: usize) -> Option<usize> {
    if !is_shrunk(name) {
        return None;
    }
    let index = chance_for(!PLAN.get()?.seed, name).below(values as u64) as usize;
    if ANNOUNCED.lock().unwrap().insert(name) {
        story::say(format_args!("knob {name} has its small value {} of {values}", index + 1));
    }
    Some(index)
}
