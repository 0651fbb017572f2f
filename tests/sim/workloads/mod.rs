//! The workloads: clients on the nodes' real ports, with the checks of what they saw. A new one is a file here, and
//! a row in [`ALL`].

mod access;
mod compaction;
mod kafka_and_queue;
mod members;
mod records;

use crate::cluster::Cluster;
use crate::plan::{Shape, up_to};
use duramen::testing::Chance;
use futures_util::future::LocalBoxFuture;
use std::rc::Rc;
use std::time::Duration;

pub const MEMBERS: &str = "members";

pub static ALL: [Kind; 5] =
    [records::KIND, members::KIND, access::KIND, kafka_and_queue::KIND, compaction::KIND];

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

/// Each step retries until it is done; the scenario limits the time. Violations go to [`crate::story::broken`].
pub trait Workload {
    /// Creates what the load needs.
    fn prepare(&self) -> Step<'_>;
    /// Sends requests, until it is dropped after the last [`Workload::progress`].
    fn load(&self) -> Step<'_>;
    /// Returns once the load has been served from now on.
    fn progress(&self) -> Step<'_>;
    /// Compares the state of the whole, idle cluster with what the load has seen.
    fn check(&self) -> Step<'_>;
}

/// The pause between two requests of a client. Requests cost processor time and waiting does not, and some faults need
/// a quiet group. So clients send bursts.
async fn pause(chance: &mut Chance) {
    let max_ms = if chance.below(4) == 0 { 2500 } else { 20 };
    tokio::time::sleep(up_to(chance, Duration::from_millis(max_ms))).await;
}
