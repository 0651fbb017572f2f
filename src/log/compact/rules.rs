//! The settings and limits of compaction.

use crate::cold::ColdWriterLimits;
use duramen_hooks::knob;
use std::time::Duration;

/// The way in which compaction treats records. Every mode drops the batches of aborted transactions, and all
/// transaction markers except the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactionMode {
    /// Keeps the newest record of each key, and records without a key.
    ByKey,
    /// Stores values of a fixed length as rows. All other records stay in batches.
    Rows {
        /// The length of each value.
        record_bytes: u32,
    },
    /// Keeps all records except those of aborted transactions.
    DropAborted,
}

/// The compaction settings of a topic.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicCompactionRules {
    /// The way in which compaction treats records.
    pub mode: CompactionMode,
    /// Kafka's `min.cleanable.dirty.ratio`. Default: 0.5.
    pub dirty_ratio_min: f64,
    /// Kafka's `min.compaction.lag.ms`. Default: zero.
    pub lag_min: Duration,
    /// Kafka's `max.compaction.lag.ms`. Default: none.
    pub lag_max: Option<Duration>,
    /// How long tombstones are kept, like Kafka's `delete.retention.ms`. The time counts from when this replica first
    /// compacted the tombstone. Default: a day.
    pub tombstone_retention: Duration,
    /// The retention time. Before compacting by key, a run removes batches older than this from the beginning of the
    /// partition. Default: none.
    pub retention_age_max: Option<Duration>,
    /// The memory limit of the key map that one round of compaction builds. It is exceeded only if the keys of a single
    /// batch need more. Default: 64 MiB.
    pub map_bytes_max: usize,
    /// The target size of a cold file. Adjacent files are merged if their combined size is within it. Default: 256 MiB.
    pub file_bytes_max: u64,
    /// The free disk space that compaction must leave. A run stops before going below it. Default: 64 MiB.
    pub reserve_free_bytes: u64,
}

impl TopicCompactionRules {
    /// Returns the default settings for `mode`.
    pub fn new(mode: CompactionMode) -> Self {
        Self {
            mode,
            dirty_ratio_min: 0.5,
            lag_min: Duration::ZERO,
            lag_max: None,
            tombstone_retention: Duration::from_secs(24 * 60 * 60),
            retention_age_max: None,
            map_bytes_max: knob!("compaction.key-map-bytes", 64 << 20, [128, 512]),
            file_bytes_max: knob!("compaction.file-bytes", 256 << 20, [1 << 10, 16 << 10]),
            reserve_free_bytes: 64 << 20,
        }
    }

    pub(super) fn writer_limits(&self) -> ColdWriterLimits {
        ColdWriterLimits {
            file_bytes_max: self.file_bytes_max,
            reserve_free_bytes: self.reserve_free_bytes,
        }
    }
}
