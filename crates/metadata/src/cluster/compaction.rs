//! The topic settings under which closed segments are rewritten into immutable "cold files": compaction by key, and
//! fixed-length records.
//!
//! Older releases stored `cleanup=compact` but never compacted, and an upgrade must not start deleting records. When
//! the cluster's protocol gains [`Feature::ColdFiles`], `compact` is therefore replaced by `keep` in all topics. A
//! topic is compacted only if a later command turns compaction on.

use super::catalogue::{INTERNAL, TopicSettings};
use super::command::Rejection;
use super::tiering::REMOTE_STORAGE;
use super::topic_settings::{CLEANUP, CLEANUP_KEEP, has_no_effect};
use duramen_model::Feature;
use std::time::Duration;

/// The setting that fixes the length of every value in a topic.
pub const RECORD_BYTES: &str = "record_bytes";
/// The largest value of [`RECORD_BYTES`].
pub(super) const RECORD_BYTES_MAX: u32 = 1 << 20;
/// The value of the `cleanup` setting that requests compaction.
pub const CLEANUP_COMPACT: &str = "compact";
/// The setting that allows a replica to compact. It is added to the replica's settings once the cluster's protocol
/// supports compaction. The replica cannot check the protocol version itself, because it starts before its node knows
/// that version.
pub const MAY_COMPACT: &str = "may_compact";

const TOMBSTONE_RETENTION: &str = "delete.retention.ms";
const LAG_MIN: &str = "min.compaction.lag.ms";
const LAG_MAX: &str = "max.compaction.lag.ms";
const DIRTY_RATIO_MIN: &str = "min.cleanable.dirty.ratio";
/// Kafka's settings that have an effect on compacted topics.
pub(super) const COMPACTION_SETTINGS: [&str; 4] =
    [TOMBSTONE_RETENTION, LAG_MIN, LAG_MAX, DIRTY_RATIO_MIN];

/// The compaction settings of a topic. A field that is `None` has Kafka's default.
#[derive(Debug, Clone, Copy)]
pub struct CompactionSettings {
    /// The time for which a tombstone is retained after its first compaction run.
    pub tombstone_retention: Option<Duration>,
    /// The minimum age at which a record may be compacted.
    pub lag_min: Option<Duration>,
    /// The age at which a record is due for compaction.
    pub lag_max: Option<Duration>,
    /// The ratio of uncompacted bytes at which a compaction run is due.
    pub dirty_ratio_min: Option<f64>,
}

impl TopicSettings {
    /// Returns whether the topic's `cleanup` setting requests compaction.
    pub fn asks_compaction(&self) -> bool {
        self.0.get(CLEANUP).is_some_and(|cleanup| cleanup.contains(CLEANUP_COMPACT))
            && !self.0.contains_key(INTERNAL)
    }

    /// Returns the `cleanup` value that would turn compaction on without changing the topic's retention. This is meant
    /// for topics that report the policy `compact` to Kafka clients but are not actually compacted.
    pub fn compacting_cleanup(&self) -> &'static str {
        if self.0.contains_key(CLEANUP) && self.has_retention() {
            "compact,delete"
        } else {
            "compact"
        }
    }

    /// Returns the fixed length of the topic's values, if it has one.
    pub fn record_bytes(&self) -> Option<u32> {
        self.0.get(RECORD_BYTES)?.parse().ok()
    }

    /// Returns whether `name` is a Kafka setting that is stored but has no effect on this topic.
    pub fn is_without_effect(&self, name: &str) -> bool {
        let of_tiering = name == REMOTE_STORAGE || name.starts_with("local.retention.");
        has_no_effect(name)
            && name != super::insync::MIN_INSYNC_REPLICAS
            && !(self.asks_compaction() && COMPACTION_SETTINGS.contains(&name))
            && !(self.is_tiered() && of_tiering)
    }

    /// Returns the settings with which a replica of this topic starts, in a cluster whose protocol version is
    /// `protocol`.
    #[must_use]
    pub fn for_replica(&self, replication_factor: u32, protocol: u32) -> Self {
        let mut settings = self.clone();
        if Feature::ColdFiles.is_in(protocol) && self.asks_compaction() {
            settings.0.insert(MAY_COMPACT.into(), "true".into());
        }
        let copies_min = self.copies_min(replication_factor);
        if Feature::MinInsyncReplicas.is_in(protocol) && copies_min > 1 {
            settings.0.insert(super::insync::COPIES_MIN.into(), copies_min.to_string());
        }
        settings
    }

    /// Returns the compaction settings of a replica with these settings, or `None` if the replica does not compact.
    pub fn compaction(&self) -> Option<CompactionSettings> {
        let time = |name| {
            let ms = self.integer(name).filter(|ms| *ms < i64::MAX || name != LAG_MAX)?;
            u64::try_from(ms).ok().map(Duration::from_millis)
        };
        self.0.contains_key(MAY_COMPACT).then(|| CompactionSettings {
            tombstone_retention: time(TOMBSTONE_RETENTION),
            lag_min: time(LAG_MIN),
            lag_max: time(LAG_MAX),
            dirty_ratio_min: self.0.get(DIRTY_RATIO_MIN).and_then(|ratio| ratio.parse().ok()),
        })
    }

    /// Checks that these settings are consistent with each other, and that a topic may change to them from its previous
    /// settings `before`. Pass `None` for a new topic.
    ///
    /// # Errors
    /// Rejects the first incompatible combination of settings.
    pub fn check_together(&self, before: Option<&Self>, protocol: u32) -> Result<(), Rejection> {
        if before.is_some_and(|before| before.record_bytes() != self.record_bytes()) {
            return Err(Rejection::invalid(format!(
                "{RECORD_BYTES} can only be set when a topic is created: create another topic"
            )));
        }
        self.check_tiering(before)?;
        self.check_table()?;
        if !Feature::ColdFiles.is_in(protocol) || !self.asks_compaction() {
            return Ok(());
        }
        if self.record_bytes().is_some() {
            return Err(Rejection::invalid(format!(
                "records of a topic with {RECORD_BYTES} have no key, so it cannot be compacted: \
                 leave out {CLEANUP}={CLEANUP_COMPACT}"
            )));
        }
        for (name, least) in [(TOMBSTONE_RETENTION, 0), (LAG_MIN, 0), (LAG_MAX, 1)] {
            if self.integer(name).is_some_and(|ms| ms < least) {
                let message = format!("the value of {name} is not valid: give {least} or more");
                return Err(Rejection::invalid(message));
            }
        }
        match (self.integer(LAG_MIN), self.integer(LAG_MAX)) {
            (Some(min), Some(max)) if min > max => Err(Rejection::invalid(format!(
                "{LAG_MIN} is {min}, which is more than {LAG_MAX} ({max}): change one of them"
            ))),
            _ => Ok(()),
        }
    }

    /// Keeps an upgrade from starting compaction, by replacing `compact` with `keep` in the `cleanup` setting. Under
    /// older protocol versions, `compact` had no effect. Kafka clients still read the same cleanup policy as before.
    pub(super) fn keep_uncompacted(&mut self) {
        if let Some(cleanup) = self.0.get_mut(CLEANUP) {
            *cleanup = cleanup.replace(CLEANUP_COMPACT, CLEANUP_KEEP);
        }
    }

    fn integer(&self, name: &str) -> Option<i64> {
        self.0.get(name)?.parse().ok()
    }
}
