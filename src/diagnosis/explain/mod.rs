//! Explains why a node, partition or actor makes no progress. Each explanation has one sentence and a `Reason` code.
//!
//! The rules are pure functions from [`NodeDiagnosticSnapshot`] to an [`Explanation`]. They never guess, because waiting code
//! records what it is waiting for, in [`duramen_observe::Wait`], [`duramen_api::readers`] or the supervision tree.

mod actor;
mod cluster;
mod compaction;
mod damage;
mod early_warnings;
mod facts;
mod group;
mod journal;
mod memory;
mod partition;
mod problems;
mod quotas;
mod retention;
mod rules;
mod shards;
pub(crate) mod stall;
mod table;
#[cfg(test)]
mod tests;
mod tiering;
mod transactions;
mod wording;

pub use duramen_actors::partition::facts::{
    CLIENT_STUCK, GroupFacts, OverloadFacts, PartitionFacts, SLOW_FLUSH,
};
pub use duramen_actors::partition::group_problem::group_problem;
pub use duramen_api::observe::{Explanation, Reason, Subject};
pub use duramen_runtime::hosting::queues::failures::JobResultWriteFailure;
pub use duramen_runtime::integrity::DamagedReplicaInfo;
pub use duramen_runtime::security::certificates::CERTIFICATE_WARNING_PERIOD;
pub use duramen_runtime::transactions::metrics::{StuckTransactionMarker, TransactionNames};
pub use early_warnings::EarlyWarningInputs;
pub use facts::{
    ClusterStateSeenByNode, NodeDiagnosticSnapshot, PortConnectionUsage, RemotePartitionInfo,
};
pub use memory::MemoryPoolUsage;
pub use problems::problems;
pub use quotas::ThrottledClientInfo;
pub use rules::explain;
