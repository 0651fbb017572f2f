//! Builds the data directory of a new cluster's first node, offline. The source is either a backup or the stopped
//! survivors of a cluster that has lost its majority. All functions in this module block.
//!
//! Each source provides the old catalogue and the cold files of each partition, and `node.rs` does the rest.
//! `uploads.rs` and `crate::recovery` build individual replicas in the same way on a running node.

mod access;
mod catalogue;
mod error;
mod from_backup;
mod from_survivor;
mod gap;
mod node;
mod offset_corrections;
mod old_log;
mod overlay;
mod parallel;
mod replica;
mod standby;
mod survivor_dir;
mod target;
pub(crate) mod uploads;

pub use crate::LoweredPosition;
pub use access::RestoredAccess;
pub use duramen_model::TERM_STEP;
pub use error::RestoreError;
pub use from_backup::{RestoreScope, end_access_control, end_retention, restore};
pub use from_survivor::{Findings, FoundPartition, Survivor, Tier};
pub(crate) use gap::first_new_offset;
pub use gap::{OFFSET_GAP_MAX, OffsetGap};
pub(crate) use old_log::{SurvivingReplicaLog, unless_damaged};
pub(crate) use replica::{CopyCallback, FILE_BYTES, RestoredReplicaBuilder};
pub use standby::Standby;
pub use target::check_target;

use duramen_model::TopicName;
use serde::Serialize;

/// A callback that receives the completed and the total number of bytes after each step. It may be called from any
/// thread.
pub type OnProgress<'p> = &'p (dyn Fn(u64, u64) + Sync);

/// A summary of the new data directory.
#[derive(Debug, Serialize)]
pub struct Restored {
    /// The id of the new cluster.
    pub cluster_id: String,
    /// The id of the cluster that the records came from.
    pub old_cluster_id: String,
    /// The total size of the restored records, in bytes.
    pub bytes: u64,
    /// All partitions, including internal ones.
    pub partitions: Vec<RestoredPartition>,
    /// The source's topics that were not selected for the restore.
    pub omitted_topics: Vec<TopicName>,
    /// Committed offsets that were lowered because they lay beyond their partition's end.
    pub lowered_positions: Vec<LoweredPosition>,
}

/// A restored partition and its offset range.
#[derive(Debug, Serialize)]
pub struct RestoredPartition {
    /// The topic name.
    pub topic: TopicName,
    /// The partition number.
    pub partition: u32,
    /// The partition's first offset on the node.
    pub start: u64,
    /// The offset that the next record will get.
    pub end: u64,
}
