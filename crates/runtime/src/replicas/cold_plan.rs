//! Derives a replica's log configuration from its topic's settings: the handling of old records, and the sizes of
//! files.

use super::partition::{ReplicaStartSpec, SharedReplicaDeps, log_options};
use duramen_actors::log::LogConfig;
use duramen_actors::partition::tiered::ReplicaTieringDeps;
use duramen_history::TopicCompactionPolicy;
use duramen_history::objects::TieredRetentionLimits;
use duramen_log::compact::{CompactionMode, TopicCompactionRules};
use duramen_log::{FILES_PER_RETENTION, LogOptions, segment_bytes_for};
use duramen_metadata::cluster::{LOCAL_RETENTION, LOCAL_RETENTION_BYTES, TopicSettings};
use duramen_ops::settings::LogSettings;
use std::sync::Arc;
use std::time::Duration;

/// The age at which a segment is closed for compaction, unless the settings specify another.
const SEGMENT_AGE: Duration = Duration::from_secs(24 * 60 * 60);
/// The disk space that compaction leaves free in addition to the log's reserve. On a filling disk, compaction therefore
/// stops before appends are rejected.
const SPARE_BYTES: u64 = 48 << 20;

/// The threshold below which a compaction lag, retention time or segment age counts as short. A compacted replica with
/// such a setting is checked in every housekeeping round, even while idle.
const SHORT_PERIOD_THRESHOLD: Duration = Duration::from_secs(600);

/// Returns the configuration of a replica's log. In a tiered topic, the log gets the local retention limits. If all
/// segments become cold files, as in a compacted topic, segments get a maximum age.
pub(super) fn log_config(
    plan: &ReplicaStartSpec,
    settings: &LogSettings,
    context: &SharedReplicaDeps,
) -> LogConfig {
    let mut options = log_options(settings);
    let early_roll_bytes = early_roll_bytes(&plan.settings, &options);
    let tier = tier(plan, &mut options);
    let mut rules = rules(&plan.settings, &options, early_roll_bytes);
    rules.map_bytes_max = rules.map_bytes_max.min(compaction_bytes_max(context));
    let has_passes = rules.mode != CompactionMode::DropAborted;
    if has_passes {
        let by_retention = options.retention_age_max.map_or(SEGMENT_AGE, |age| age / 2);
        options.segment_age_max.get_or_insert(by_retention.min(SEGMENT_AGE));
    }
    let lag_min = Some(rules.lag_min).filter(|lag| !lag.is_zero());
    let tombstones = Some(rules.tombstone_retention);
    let times =
        [lag_min, rules.lag_max, tombstones, options.segment_age_max, rules.retention_age_max];
    let policy = TopicCompactionPolicy {
        is_compaction_enabled: has_passes,
        tombstone_retention: (rules.mode == CompactionMode::ByKey)
            .then_some(rules.tombstone_retention),
        has_short_deadlines: has_passes
            && times.into_iter().flatten().any(|time| time < SHORT_PERIOD_THRESHOLD),
    };
    LogConfig {
        topic: plan.group.partition().map(|(topic, _)| topic),
        options,
        frame_bytes_max: LogOptions::FRAME_BYTES_MAX,
        durability: settings.durability,
        early_roll_bytes,
        rules,
        policy,
        tier,
        store: context.store.clone(),
    }
}

/// Returns the memory for a compaction run. On a node with an object store, uploads get half of the pool.
fn compaction_bytes_max(context: &SharedReplicaDeps) -> usize {
    let pool_bytes = context.memory.maintenance.bytes_max();
    if context.store.is_some() { pool_bytes / 2 } else { pool_bytes }
}

/// Returns the size at which new segments are rolled early in order to enforce the topic's `retention_bytes`, or `None`
/// if the topic's segments are not rolled early.
fn early_roll_bytes(topic: &TopicSettings, options: &LogOptions) -> Option<u64> {
    let limit = options.retention_bytes_max?;
    topic.rolls_early().then(|| segment_bytes_for(limit).min(options.segment_bytes_max))
}

fn tier(
    ReplicaStartSpec { group, topic_partition: place, settings, .. }: &ReplicaStartSpec,
    options: &mut LogOptions,
) -> Option<Arc<ReplicaTieringDeps>> {
    if !settings.is_tiered() {
        return None;
    }
    let (topic, partition) = place.clone()?;
    let age_max = options.retention_age_max;
    let bytes_max = options.retention_bytes_max;
    options.retention_age_max = age_max.into_iter().chain(settings.duration(LOCAL_RETENTION)).min();
    let local_bytes = settings.bytes(LOCAL_RETENTION_BYTES);
    options.retention_bytes_max = bytes_max.into_iter().chain(local_bytes).min();
    Some(Arc::new(ReplicaTieringDeps {
        group: *group,
        topic,
        partition,
        settings: settings.clone(),
        retention: TieredRetentionLimits { age_max, bytes_max },
        segment_bytes_max: options.segment_bytes_max,
    }))
}

fn rules(
    topic: &TopicSettings,
    options: &LogOptions,
    early_roll_bytes: Option<u64>,
) -> TopicCompactionRules {
    let mut rules = match (topic.compaction(), topic.record_bytes()) {
        (Some(own), _) => {
            let kafka = TopicCompactionRules::new(CompactionMode::ByKey);
            TopicCompactionRules {
                dirty_ratio_min: own.dirty_ratio_min.unwrap_or(kafka.dirty_ratio_min),
                lag_min: own.lag_min.unwrap_or(kafka.lag_min),
                lag_max: own.lag_max,
                tombstone_retention: own.tombstone_retention.unwrap_or(kafka.tombstone_retention),
                ..kafka
            }
        }
        (None, Some(record_bytes)) => {
            TopicCompactionRules::new(CompactionMode::Rows { record_bytes })
        }
        (None, None) => TopicCompactionRules::new(CompactionMode::DropAborted),
    };
    rules.retention_age_max = options.retention_age_max;
    rules.reserve_free_bytes = options.reserve_free_bytes.saturating_add(SPARE_BYTES);
    if let Some(bytes) = options.retention_bytes_max {
        let segment_bytes = early_roll_bytes.unwrap_or(options.segment_bytes_max);
        let share = (bytes / FILES_PER_RETENTION).max(segment_bytes);
        rules.file_bytes_max = rules.file_bytes_max.min(share);
    }
    rules
}
