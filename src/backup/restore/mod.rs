//! Builds the data directory of the first node of a new cluster, offline: from a backup, or from a stopped survivor
//! of a cluster that has lost its majority. Everything here blocks.
//!
//! A source gives the old catalogue, and cold files for each partition. `node.rs` does the rest.
//! `uploads.rs` builds single replicas in the same way on a running node.

mod access;
mod catalogue;
mod error;
mod from_backup;
mod from_survivor;
mod node;
mod old_log;
mod overlay;
mod parallel;
mod positions;
mod replica;
mod standby;
mod target;
pub(crate) mod uploads;

pub use crate::backup::LoweredPosition;
pub use access::RestoredAccess;
#[doc(hidden)]
pub use duramen_model::TERM_STEP;
pub use error::RestoreError;
pub use from_backup::{end_retention, restore};
pub use from_survivor::{Findings, FoundPartition, Survivor, Tier};
pub use standby::Standby;
pub use target::check_target;

use duramen_model::TopicName;
use serde::Serialize;

/// Called after each step with the bytes done and all bytes, from any thread.
pub type OnProgress<'p> = &'p (dyn Fn(u64, u64) + Sync);

/// What the new directory holds.
#[derive(Debug, Serialize)]
pub struct Restored {
    /// The id of the new cluster.
    pub cluster_id: String,
    /// The id of the cluster that the records came from.
    pub old_cluster_id: String,
    /// The size of all records.
    pub bytes: u64,
    /// All partitions, internal ones too.
    pub partitions: Vec<RestoredPartition>,
    /// The topics that were not chosen.
    pub omitted_topics: Vec<TopicName>,
    /// Positions of groups that lay beyond their partition's end.
    pub lowered_positions: Vec<LoweredPosition>,
}

/// A partition of the new node.
#[derive(Debug, Serialize)]
pub struct RestoredPartition {
    /// Its topic.
    pub topic: TopicName,
    /// Its number.
    pub partition: u32,
    /// Its first offset on the node.
    pub start: u64,
    /// The offset of its next record.
    pub end: u64,
}
