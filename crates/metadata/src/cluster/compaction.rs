//! The settings of a topic that make cold files: compaction by key, and records of one length.
//!
//! `cleanup=compact` could be stored before it had an effect, and an upgrade must delete nothing. So when the protocol
//! reaches [`COLD_FILES_SINCE`], `compact` becomes `keep` in all topics. Only a later command turns compaction on.

use super::catalogue::{INTERNAL, TopicSettings};
use super::command::Rejection;
use super::hidden_settings::STORE_MARKER;
use super::tiering::REMOTE_STORAGE;
use super::topic_settings::{CLEANUP, CLEANUP_KEEP, has_no_effect};
use duramen_model::COLD_FILES_SINCE;
use std::time::Duration;

/// The length of every value of a topic.
pub const RECORD_BYTES: &str = "record_bytes";
/// The largest value of [`RECORD_BYTES`].
pub(super) const RECORD_BYTES_MAX: u32 = 1 << 20;
/// The word for compaction in the value of `cleanup`.
pub const CLEANUP_COMPACT: &str = "compact";
/// Only in the settings of a replica, which starts before its node knows the cluster's protocol: it may compact.
pub const MAY_COMPACT: &str = "may_compact";

const TOMBSTONE_RETENTION: &str = "delete.retention.ms";
const LAG_MIN: &str = "min.compaction.lag.ms";
const LAG_MAX: &str = "max.compaction.lag.ms";
const DIRTY_RATIO_MIN: &str = "min.cleanable.dirty.ratio";
/// Kafka's settings that have an effect on compacted topics.
pub(super) const OF_COMPACTION: [&str; 4] =
    [TOMBSTONE_RETENTION, LAG_MIN, LAG_MAX, DIRTY_RATIO_MIN];

/// How a topic is compacted. `None`: as Kafka does by default.
#[derive(Debug, Clone, Copy)]
pub struct CompactionSettings {
    /// How long a tombstone stays after its first pass.
    pub tombstone_retention: Option<Duration>,
    /// How long a record is safe from compaction.
    pub lag_min: Option<Duration>,
    /// After how long a record is due for a pass.
    pub lag_max: Option<Duration>,
    /// The share of new bytes at which a pass is due.
    pub dirty_ratio_min: Option<f64>,
}

impl TopicSettings {
    /// Whether the topic's `cleanup` asks for compaction.
    pub fn asks_compaction(&self) -> bool {
        self.0.get(CLEANUP).is_some_and(|cleanup| cleanup.contains(CLEANUP_COMPACT))
            && !self.0.contains_key(INTERNAL)
    }

    /// The `cleanup` that turns compaction on for a topic that only reports it, and leaves its retention as it is.
    pub fn compacting_cleanup(&self) -> &'static str {
        if self.0.contains_key(CLEANUP) && self.has_retention() {
            "compact,delete"
        } else {
            "compact"
        }
    }

    /// The length of every value, if the topic has one.
    pub fn record_bytes(&self) -> Option<u32> {
        self.0.get(RECORD_BYTES)?.parse().ok()
    }

    /// Whether this is one of Kafka's settings that is only stored for this topic.
    pub fn is_without_effect(&self, name: &str) -> bool {
        let of_tiering = name == REMOTE_STORAGE || name.starts_with("local.retention.");
        has_no_effect(name)
            && !(self.asks_compaction() && OF_COMPACTION.contains(&name))
            && !(self.is_tiered() && of_tiering)
    }

    /// The settings that a replica of the topic starts from, in a cluster that speaks `protocol`.
    #[must_use]
    pub fn for_replica(&self, protocol: u32) -> Self {
        let mut settings = self.clone();
        settings.0.remove(STORE_MARKER);
        if protocol >= COLD_FILES_SINCE && self.asks_compaction() {
            settings.0.insert(MAY_COMPACT.into(), "true".into());
        }
        settings
    }

    /// How a replica with these settings compacts; `None`: it does not.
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

    /// Checks that these settings can follow those of `before`, which is `None` for a new topic.
    ///
    /// # Errors
    /// The first settings that do not go together.
    pub fn check_together(&self, before: Option<&Self>, protocol: u32) -> Result<(), Rejection> {
        if before.is_some_and(|before| before.record_bytes() != self.record_bytes()) {
            return Err(Rejection::invalid(format!(
                "{RECORD_BYTES} can only be set when a topic is created: create another topic"
            )));
        }
        self.check_tiering(before)?;
        self.check_table()?;
        if protocol < COLD_FILES_SINCE || !self.asks_compaction() {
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

    /// Keeps a `compact` without effect from getting one. Kafka's clients read the same as before.
    pub(super) fn keep_uncompacted(&mut self) {
        if let Some(cleanup) = self.0.get_mut(CLEANUP) {
            *cleanup = cleanup.replace(CLEANUP_COMPACT, CLEANUP_KEEP);
        }
    }

    fn integer(&self, name: &str) -> Option<i64> {
        self.0.get(name)?.parse().ok()
    }
}
