//! The state of a replica's cold files, and of the passes that make them.

use duramen_model::{Offset, Timestamp};
use std::time::Duration;

/// What a replica's compaction does, or waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum CompactionState {
    /// The topic has cold files from earlier, and is no longer compacted.
    Off,
    /// No record is newer than the last pass.
    #[default]
    Clean,
    /// The newer records are in the open segment.
    OpenSegment,
    /// The newer records are too few for `min.cleanable.dirty.ratio`.
    DirtyRatio,
    /// They are younger than `min.compaction.lag.ms`.
    MinLag,
    /// They follow the first record of an open transaction.
    Transaction,
    /// A follower still needs them.
    Follower,
    /// A pass is due, and waits for its turn.
    Queued,
    /// A pass runs.
    Running,
    /// The replica copies its leader's cold files.
    Copying,
    /// The disk has no room for a pass or a copy.
    DiskFull,
    /// A file fails its checksum.
    Damaged,
    /// The last pass or copy failed for another reason.
    Failed,
    /// Tombstones are old enough to expire, but wait for another replica.
    Tombstones,
}

impl CompactionState {
    /// The name used in answers.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Clean => "clean",
            Self::OpenSegment => "open_segment",
            Self::DirtyRatio => "dirty_ratio",
            Self::MinLag => "min_lag",
            Self::Transaction => "transaction",
            Self::Follower => "follower",
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Copying => "copying",
            Self::DiskFull => "disk_full",
            Self::Damaged => "damaged",
            Self::Failed => "failed",
            Self::Tombstones => "tombstones",
        }
    }

    /// Whether an operator must act.
    pub const fn is_trouble(self) -> bool {
        matches!(self, Self::DiskFull | Self::Damaged | Self::Failed)
    }
}

/// The compaction of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CompactionStatus {
    pub state: CompactionState,
    /// The same for people.
    pub reason: String,
    /// The size of all cold files.
    pub cold_bytes: u64,
    pub cold_files: u32,
    /// Records below this offset have been through a pass.
    pub cold_end: Offset,
    /// Bytes in closed segments that no pass has read.
    pub dirty_bytes: u64,
    /// Bytes in the open segment.
    pub open_bytes: u64,
    /// Bytes that passes have removed.
    pub reclaimed_bytes: u64,
    /// Records that passes have removed.
    pub reclaimed_records: u64,
    /// Passes that were finished since the replica started.
    pub passes: u64,
    /// When the last pass ended.
    pub last_pass: Option<Timestamp>,
    pub last_pass_took: Duration,
    /// How far the running pass or copy is.
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// Whether a pass that a client asked for has not ended yet.
    pub is_requested: bool,
}
