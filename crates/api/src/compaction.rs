//! The compaction status of a replica. Compaction runs rewrite closed segments into immutable "cold files".

use duramen_model::{Offset, Timestamp};
use std::time::Duration;

/// The current activity of a replica's compaction, or the reason why it is waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum CompactionState {
    /// Compaction has been turned off for the topic, but the replica still has cold files.
    Off,
    /// There is nothing to compact, because no record has been appended since the last compaction run.
    #[default]
    Clean,
    /// The records that are not compacted yet are all in the open segment.
    OpenSegment,
    /// Too few records are uncompacted to reach `min.cleanable.dirty.ratio`.
    DirtyRatio,
    /// The uncompacted records are younger than `min.compaction.lag.ms`.
    MinLag,
    /// Compaction is waiting for an open transaction that began before the uncompacted records.
    Transaction,
    /// A follower still needs to replicate the uncompacted records.
    Follower,
    /// A compaction run is due and is waiting in the queue.
    Queued,
    /// A compaction run is in progress.
    Running,
    /// The replica is copying its leader's cold files.
    Copying,
    /// The disk has no room for a compaction run, or for a copy of the leader's cold files.
    DiskFull,
    /// A file fails its checksum.
    Damaged,
    /// The last attempt to compact or to copy the leader's cold files failed, for a reason other than a full disk or a
    /// damaged file.
    Failed,
    /// Tombstones are old enough to expire, but are kept until another replica allows their removal.
    Tombstones,
}

impl CompactionState {
    /// Returns the name used in API responses.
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

    /// Returns whether this state is a problem that needs an operator's attention.
    pub const fn is_trouble(self) -> bool {
        matches!(self, Self::DiskFull | Self::Damaged | Self::Failed)
    }
}

/// The compaction status of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CompactionStatus {
    pub state: CompactionState,
    /// A human-readable explanation of the state.
    pub reason: String,
    /// The size of all cold files.
    pub cold_bytes: u64,
    pub cold_files: u32,
    /// Records below this offset have been compacted at least once.
    pub cold_end: Offset,
    /// The number of bytes in closed segments that no compaction run has read.
    pub dirty_bytes: u64,
    /// Bytes in the open segment.
    pub open_bytes: u64,
    /// The number of bytes that compaction has removed.
    pub reclaimed_bytes: u64,
    /// The number of records that compaction has removed.
    pub reclaimed_records: u64,
    /// The number of compaction runs completed since the replica started.
    pub passes: u64,
    /// The time at which the last compaction run completed.
    pub last_pass: Option<Timestamp>,
    pub last_pass_took: Duration,
    /// The number of bytes processed so far by the current compaction run, or by the current copy of cold files.
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// Whether a compaction run that a client requested has yet to complete.
    pub is_requested: bool,
}
