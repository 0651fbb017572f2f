//! What becomes of a replica's old records, and how large its files get, by the settings of its topic.

use super::partition::{PartitionContext, PartitionPlan};
use crate::actors::log::ColdPlan;
use crate::actors::published::Published;
use crate::actors::tier::Tier;
use crate::cluster::{LOCAL_RETENTION, LOCAL_RETENTION_BYTES, TopicSettings};
use crate::history::{History, Policy, TierState};
use crate::log::compact::{Mode, Rules};
use crate::log::tier::Retention;
use crate::log::{FILES_PER_RETENTION, LogOptions, segment_bytes_for};
use std::sync::Arc;
use std::time::Duration;

/// At this age a segment is closed for its pass, unless the settings name another.
const SEGMENT_AGE: Duration = Duration::from_secs(24 * 60 * 60);
/// What a pass leaves free beyond the log's reserve, so that it stops before appends are rejected.
const SPARE_BYTES: u64 = 48 << 20;

/// An idle replica with a time below this in its settings is looked at in every round of housekeeping.
const SHORT: Duration = Duration::from_secs(600);

/// The size at which new segments are closed for the sake of the topic's `retention_bytes`, if they are.
pub(super) fn early_roll_bytes(topic: &TopicSettings, options: &LogOptions) -> Option<u64> {
    let limit = options.retention_bytes_max.filter(|_| topic.rolls_early())?;
    Some(segment_bytes_for(limit).min(options.segment_bytes_max))
}

/// Publishes the first state of the replica's history. In a tiered topic, the limits in `options` become the local
/// ones. If all segments become cold files, they get a maximum age.
pub(super) fn cold_plan(
    wanted: &PartitionPlan,
    options: &mut LogOptions,
    early_roll_bytes: Option<u64>,
    context: &PartitionContext,
    published: &Published,
) -> ColdPlan {
    let tier = tier(wanted, options, context, published);
    let rules = rules(&wanted.settings, options, early_roll_bytes);
    let plan = ColdPlan { rules, node: Arc::clone(&context.history) };
    let (rules, has_passes) = (&plan.rules, plan.has_passes());
    if has_passes {
        let by_retention = options.retention_age_max.map_or(SEGMENT_AGE, |age| age / 2);
        options.segment_age_max.get_or_insert(by_retention.min(SEGMENT_AGE));
    }
    let lag_min = Some(rules.lag_min).filter(|lag| !lag.is_zero());
    let (tombstones, segments) = (Some(rules.tombstone_retention), options.segment_age_max);
    let times = [lag_min, rules.lag_max, tombstones, segments, rules.retention_age_max];
    let policy = Policy {
        has_passes,
        tombstone_retention: tombstones.filter(|_| rules.mode == Mode::ByKey),
        has_short_times: has_passes && times.into_iter().flatten().any(|time| time < SHORT),
    };
    published.history().begin(History::new(policy, tier));
    plan
}

fn tier(
    PartitionPlan { group, place, settings, .. }: &PartitionPlan,
    options: &mut LogOptions,
    context: &PartitionContext,
    published: &Published,
) -> Option<TierState> {
    let place = place.as_ref().filter(|_| settings.is_tiered())?;
    let (age_max, bytes_max) = (options.retention_age_max, options.retention_bytes_max);
    options.retention_age_max = age_max.into_iter().chain(settings.duration(LOCAL_RETENTION)).min();
    let local_bytes = settings.bytes(LOCAL_RETENTION_BYTES);
    options.retention_bytes_max = bytes_max.into_iter().chain(local_bytes).min();
    let (retention, segment_bytes) = (Retention { age_max, bytes_max }, options.segment_bytes_max);
    let access = context.store.clone();
    published.set_tier(Tier::new(*group, place, settings, retention, segment_bytes, access));
    Some(TierState::new(retention, context.store.is_some()))
}

fn rules(topic: &TopicSettings, options: &LogOptions, early_roll_bytes: Option<u64>) -> Rules {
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
    rules
}
