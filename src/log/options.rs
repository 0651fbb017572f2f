//! The options of a log, which are validated before any file is touched.

use super::batch::BatchLimits;
use super::error::LogError;
use std::time::Duration;

/// The size of one entry in a segment's index, in bytes.
pub(super) const INDEX_ENTRY_BYTES: usize = 12;

/// The layout and limits of a log. An existing log may be reopened with different options.
#[derive(Debug, Clone)]
pub struct LogOptions {
    /// A segment is rolled before its data file exceeds this size. Default: 256 MiB. Minimum: 4 KiB.
    pub segment_bytes_max: u64,
    /// The age at which a segment that holds records is closed. Default: half of `retention_age_max` if that is set, so
    /// that the records of a quiet log expire too; otherwise none.
    pub segment_age_max: Option<Duration>,
    /// A segment is closed at this many Raft entries. Default: 4 Mi. Minimum: 1.
    pub segment_entries_max: u32,
    /// The initial capacity of a segment's index file, in entries of 12 bytes. The file doubles whenever it is full.
    /// Default: 340 (a block of 4 KiB). Minimum: 1.
    pub index_entries_step: u32,
    /// The limits by which callers validate new batches. They do not apply to batches that the log has stored.
    pub batch: BatchLimits,
    /// The largest frame (one Raft entry, all its batches). Default: 32 MiB. At most
    /// `segment_bytes_max`, which [`LogOptions::validate`] checks.
    pub frame_bytes_max: u64,
    /// The oldest sealed segments are removed while the log is larger than this. Default: none.
    pub retention_bytes_max: Option<u64>,
    /// A sealed segment is removed when its newest record is older than this. Default: none.
    pub retention_age_max: Option<Duration>,
    /// The maximum step by which a segment is preallocated with zeros for small appends. The first step is 4 KiB, and
    /// each further one is four times as large. Default: 1 MiB; 0 disables preallocation.
    pub zero_ahead_bytes: u64,
    /// Appends smaller than this are written to preallocated blocks, so that syncing them changes no file metadata.
    /// Larger appends extend the file. Default: 48 KiB.
    pub zero_ahead_below_bytes: u64,
    /// The disk space to keep free for checkpoints, votes and deletions. An append that would leave less is rejected.
    /// Default: 16 MiB.
    pub reserve_free_bytes: u64,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes_max: 256 << 20,
            segment_age_max: None,
            segment_entries_max: 4 << 20,
            index_entries_step: 340,
            batch: BatchLimits::default(),
            frame_bytes_max: 32 << 20,
            retention_bytes_max: None,
            retention_age_max: None,
            zero_ahead_bytes: 1 << 20,
            zero_ahead_below_bytes: 48 << 10,
            reserve_free_bytes: 16 << 20,
        }
    }
}

impl LogOptions {
    /// The highest allowed value of `frame_bytes_max`.
    pub const FRAME_BYTES_MAX: u64 = 1 << 30;

    /// Returns options that open a log whatever settings it was written with.
    pub fn for_stored_log() -> Self {
        Self {
            segment_bytes_max: Self::FRAME_BYTES_MAX,
            frame_bytes_max: Self::FRAME_BYTES_MAX,
            zero_ahead_bytes: 0,
            ..Self::default()
        }
    }

    /// The age at which a segment that holds records is closed.
    pub fn closing_age(&self) -> Option<Duration> {
        self.segment_age_max.or(self.retention_age_max.map(|age| age / 2))
    }

    /// Checks every field against its limits and against each other.
    ///
    /// # Errors
    /// [`LogError::InvalidOption`] names the first field that is out of range.
    pub fn validate(&self) -> Result<(), LogError> {
        let refuse = |field, reason: String| Err(LogError::InvalidOption { field, reason });
        if self.segment_bytes_max < 4 << 10 {
            return refuse("segment_bytes_max", "at least 4096 bytes".into());
        }
        if self.segment_entries_max == 0 {
            return refuse("segment_entries_max", "at least 1 entry".into());
        }
        if self.index_entries_step == 0 || self.index_entries_step > 1 << 20 {
            return refuse("index_entries_step", "between 1 and 1048576 entries".into());
        }
        if self.frame_bytes_max > self.segment_bytes_max {
            let most = self.segment_bytes_max;
            return refuse("frame_bytes_max", format!("at most segment_bytes_max ({most})"));
        }
        if self.frame_bytes_max > Self::FRAME_BYTES_MAX {
            return refuse("frame_bytes_max", "at most 1 GiB".into());
        }
        if self.zero_ahead_bytes > 1 << 20 {
            return refuse("zero_ahead_bytes", "at most 1 MiB, so that no append stalls".into());
        }
        Ok(())
    }
}
