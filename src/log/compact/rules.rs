//! What a pass does, and its limits.

use crate::log::cold::Shape;
use std::time::Duration;

/// What a pass makes of the records. Each mode leaves out aborted batches, and all markers but the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Keeps the newest record of each key, and records without a key.
    ByKey,
    /// Stores values of this length as rows. What is no such value stays in batches.
    Rows {
        /// The length of each value.
        record_bytes: u32,
    },
    /// Keeps all other records.
    DropAborted,
}

/// The settings of a topic that concern its passes.
#[derive(Debug, Clone, PartialEq)]
pub struct Rules {
    /// What a pass makes of the records.
    pub mode: Mode,
    /// Kafka's `min.cleanable.dirty.ratio`. Default: 0.5.
    pub dirty_ratio_min: f64,
    /// Kafka's `min.compaction.lag.ms`. Default: zero.
    pub lag_min: Duration,
    /// Kafka's `max.compaction.lag.ms`. Default: none.
    pub lag_max: Option<Duration>,
    /// Kafka's `delete.retention.ms`, counted from the pass that first kept a tombstone here. Default: a day.
    pub tombstone_retention: Duration,
    /// A pass by key first removes the batches at the start that are older. Default: none.
    pub retention_age_max: Option<Duration>,
    /// The memory for the keys of one round. Only a single batch with more keys gets more. Default: 64 MiB.
    pub map_bytes_max: usize,
    /// Files are closed at this size, and neighbours that together are smaller are merged. Default: 256 MiB.
    pub file_bytes_max: u64,
    /// A pass stops before less than this would stay free. Default: 64 MiB.
    pub reserve_free_bytes: u64,
}

impl Rules {
    /// The defaults.
    pub fn new(mode: Mode) -> Self {
        Self {
            mode,
            dirty_ratio_min: 0.5,
            lag_min: Duration::ZERO,
            lag_max: None,
            tombstone_retention: Duration::from_secs(24 * 60 * 60),
            retention_age_max: None,
            map_bytes_max: 64 << 20,
            file_bytes_max: 256 << 20,
            reserve_free_bytes: 64 << 20,
        }
    }

    pub(super) fn shape(&self) -> Shape {
        Shape { file_bytes_max: self.file_bytes_max, reserve_free_bytes: self.reserve_free_bytes }
    }
}
