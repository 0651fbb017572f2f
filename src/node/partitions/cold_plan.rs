//! How a replica makes cold files, and how large its files get, by the settings of its topic.

use crate::actors::log::{ColdPlan, Compactor};
use crate::actors::published::Published;
use crate::cluster::TopicSettings;
use crate::log::LogOptions;
use crate::log::compact::{Mode, Rules};
use std::sync::Arc;
use std::time::Duration;

/// At this age a segment is closed for its pass, unless the settings name another.
const SEGMENT_AGE: Duration = Duration::from_secs(24 * 60 * 60);
/// What a pass leaves free beyond the log's reserve, so that it stops before appends are rejected.
const SPARE_BYTES: u64 = 48 << 20;
/// Retention by size removes whole files, so it needs at least this many.
const FILES_PER_RETENTION: u64 = 4;
/// No segment is closed for it below this size, the lowest `log.segment_bytes_max`.
const EARLY_ROLL_BYTES_MIN: u64 = 64 << 10;

/// The size at which new segments are closed for the sake of the topic's `retention_bytes`, if they are.
pub(super) fn early_roll_bytes(topic: &TopicSettings, options: &LogOptions) -> Option<u64> {
    let limit = options.retention_bytes_max.filter(|_| topic.rolls_early())?;
    Some((limit / FILES_PER_RETENTION).max(EARLY_ROLL_BYTES_MIN).min(options.segment_bytes_max))
}

/// If all segments become cold files, this also gives them a maximum age, and publishes that.
pub(super) fn cold_plan(
    topic: &TopicSettings,
    options: &mut LogOptions,
    early_roll_bytes: Option<u64>,
    compactor: &Arc<Compactor>,
    published: &Published,
) -> ColdPlan {
    let mut rules = match (topic.compaction(), topic.record_bytes()) {
        (Some(own), _) => {
            let kafka = Rules::new(Mode::ByKey);
            Rules {
                dirty_ratio_min: own.dirty_ratio_min.unwrap_or(kafka.dirty_ratio_min),
                lag_min: own.lag_min.unwrap_or(kafka.lag_min),
                lag_max: own.lag_max,
                tombstone_retention: own.tombstone_retention.unwrap_or(kafka.tombstone_retention),
                ..kafka
            }
        }
        (None, Some(record_bytes)) => Rules::new(Mode::Rows { record_bytes }),
        (None, None) => Rules::new(Mode::DropAborted),
    };
    rules.retention_age_max = options.retention_age_max;
    rules.reserve_free_bytes = options.reserve_free_bytes.saturating_add(SPARE_BYTES);
    if let Some(bytes) = options.retention_bytes_max {
        let segment_bytes = early_roll_bytes.unwrap_or(options.segment_bytes_max);
        let share = (bytes / FILES_PER_RETENTION).max(segment_bytes);
        rules.file_bytes_max = rules.file_bytes_max.min(share);
    }
    let plan = ColdPlan { rules, compactor: Arc::clone(compactor) };
    if plan.has_passes() {
        published.cold().expect_passes();
        let by_retention = options.retention_age_max.map_or(SEGMENT_AGE, |age| age / 2);
        options.segment_age_max.get_or_insert(by_retention.min(SEGMENT_AGE));
    }
    plan
}
