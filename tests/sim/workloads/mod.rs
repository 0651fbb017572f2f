//! The workloads: clients on the nodes' real ports, with the checks of what they saw. A new one is a file here, and
//! a row in [`ALL`].

mod access;
pub mod backups;
pub mod churn;
mod compaction;
mod erasure;
mod foreign_topic;
mod groups;
pub mod interleaving;
mod kafka;
mod keys;
mod members;
mod pipelines;
pub mod queue;
mod records;
mod restores;
pub mod schemas;
pub mod shares;
pub mod single_transaction;
mod topics;
pub mod transactions;
mod undeletes;

use crate::cluster::Cluster;
use crate::plan::Shape;
use duramen::testing::Chance;
use duramen_backup::restore::LoweredPosition;
use futures_util::future::LocalBoxFuture;
use std::rc::Rc;
use std::time::Duration;

pub const BACKUPS: &str = "backups";
pub const MEMBERS: &str = "members";
pub const RECORDS: &str = "records";
pub const RESTORES: &str = "restores";
pub const TIERING: &str = "tiering";

/// The workloads that seeds combine. [`churn`] has seeds of its own.
pub static ALL: &[Kind] = &[
    records::KIND,
    pipelines::TIERED,
    pipelines::KIND,
    members::KIND,
    access::KIND,
    kafka::KIND,
    compaction::KIND,
    transactions::KIND,
    groups::KIND,
    topics::KIND,
    backups::KIND,
    schemas::KIND,
    shares::KIND,
    keys::KIND,
    queue::KIND,
    restores::KIND,
    interleaving::KIND,
    undeletes::KIND,
];

/// Shows on small histories that the larger checks can fail.
pub fn prove() {
    access::prove();
    crate::checker::prove();
    groups::prove();
    compaction::prove();
    pipelines::prove();
    kafka::prove();
    keys::prove();
    queue::prove();
    shares::prove();
    transactions::prove();
}

#[derive(Clone, Copy)]
pub struct Kind {
    pub name: &'static str,
    pub fits: fn(&Shape) -> bool,
    /// It does not run beside the workload [`MEMBERS`].
    pub needs_fixed_members: bool,
    /// What it counts. A long search fails if one of them stays at zero.
    pub counters: &'static [&'static str],
    pub create: fn(Rc<Cluster>, Chance) -> Box<dyn Workload>,
}

pub type Step<'a> = LocalBoxFuture<'a, ()>;

/// The outcome of a check. An error has the broken rule, and the details.
pub type CheckResult = Result<(), (&'static str, String)>;

pub fn ensure(holds: bool, rule: &'static str, detail: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err((rule, detail())) }
}

/// Fails the run if the check has failed.
pub fn report(result: CheckResult) {
    if let Err((rule, detail)) = result {
        crate::story::broken(rule, detail);
    }
}

/// A cluster of one node, restored from a backup.
pub struct Restored {
    pub node: usize,
    /// When the backup began. It must have all that was acknowledged by then.
    pub began: Duration,
    /// When the backup was complete. It has nothing that was sent later.
    pub ended: Duration,
    pub lowered_positions: Vec<LoweredPosition>,
}

/// Each step retries until it is done; the scenario limits the time. Violations go to [`crate::story::broken`].
pub trait Workload {
    /// Creates what the load needs.
    fn prepare(&self) -> Step<'_>;
    /// Sends requests, until it is dropped after [`Workload::finish`].
    fn load(&self) -> Step<'_>;
    /// Returns once the load has been served from now on.
    fn progress(&self) -> Step<'_>;
    /// Returns once the load may be dropped.
    fn finish(&self) -> Step<'_> {
        Box::pin(async {})
    }
    /// Compares the state of the whole, idle cluster with what the load has seen.
    fn check(&self) -> Step<'_>;
    /// The same for each backup that the seed has restored.
    fn check_restored<'a>(&'a self, _: &'a Restored) -> Step<'a> {
        Box::pin(async {})
    }
    /// Runs after all other checks, and may destroy the cluster.
    fn check_destructively(&self) -> Step<'_> {
        Box::pin(async {})
    }
}

/// Runs the checks of [`crate::state_machines`] for all workloads.
pub fn check_state_machines(seed: u64) {
    access::check_state_machines(seed);
    groups::check_state_machines(seed);
    queue::check_state_machines(seed);
    shares::check_state_machines(seed);
    transactions::check_state_machines(seed);
}

pub fn changes_members(kinds: &[&Kind]) -> bool {
    kinds.iter().any(|kind| kind.name == MEMBERS)
}

pub fn can_meet(kinds: &[&Kind]) -> bool {
    !changes_members(kinds) || kinds.iter().all(|kind| !kind.needs_fixed_members)
}
