//! The actions that an operator takes while the workloads run.

use crate::cluster::Cluster;
use crate::options::Options;
use crate::plan::Shape;
use crate::workloads::Kind;

/// What the actions count. A long search fails if one of these stays at zero.
pub const COUNTERS: &[&str] = &[];

/// The actions of one seed.
#[derive(Debug, Default)]
pub struct OperatorPlan {
    /// The seed has no faults, so that every error or election must be due to an action.
    pub is_fault_free: bool,
}

impl OperatorPlan {
    pub fn draw(_seed: u64, _: &Shape, _: &[&'static Kind], _: &Options) -> Self {
        Self::default()
    }

    /// Returns the names by which `--without` drops the actions.
    pub fn parts(&self) -> Vec<String> {
        Vec::new()
    }

    /// Takes all actions, and returns when the last is complete.
    pub async fn run(&self, _: &Cluster) {}
}
