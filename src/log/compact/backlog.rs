//! Measures the data that awaits compaction, and decides whether a compaction run is due.

use super::{CompactionMode, TopicCompactionRules};
use crate::batch::BatchHeader;
use crate::cold::{ColdView, is_older};
use crate::local::bytes_from;
use crate::seek::times_of;
use crate::{LocalRecordReader, LogError, LogView};
use duramen_model::{Offset, Timestamp};
use std::fmt;

/// The size of a replica's data, broken down by whether it can be compacted. The byte counts describe consecutive
/// ranges of the partition, from the oldest (`clean_bytes`) to the newest (`open_bytes`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CompactionBacklogSizes {
    /// The offset up to which a compaction run may go.
    pub until: Offset,
    /// The bytes in cold files that need no compaction.
    pub clean_bytes: u64,
    /// The bytes below `until` that have not been compacted yet.
    pub dirty_bytes: u64,
    /// The bytes in sealed segments that are too recent to compact. They begin with the first segment that has a record
    /// younger than [`TopicCompactionRules::lag_min`].
    pub young_bytes: u64,
    /// The bytes in sealed segments that cannot be compacted yet because they extend beyond the last stable offset.
    pub unstable_bytes: u64,
    /// The bytes in the open segment, if it has records.
    pub open_bytes: u64,
    /// The last stable offset at the time of the measurement.
    pub stable: Offset,
    /// The timestamp of the first batch that has not been compacted. Measured only if [`TopicCompactionRules::lag_max`] is set.
    pub dirty_since: Option<Timestamp>,
    /// The time at which the oldest tombstones were compacted.
    pub tombstones_since: Option<Timestamp>,
}

/// The action to take for a [`CompactionBacklogSizes`].
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Verdict {
    /// Start a compaction run.
    Due,
    /// The caller should close the open segment and measure again, because that segment has a record older than
    /// [`TopicCompactionRules::lag_max`].
    CloseSegment,
    /// Do nothing for now.
    Wait(Wait),
}

/// The reason why no compaction run is due.
#[derive(Debug, Clone, Copy, PartialEq)]
#[allow(missing_docs, reason = "the fields are those of `Backlog` and `Rules`")]
pub enum Wait {
    /// All records have been compacted.
    NothingNew,
    /// All new records are in the open segment.
    OpenSegment { bytes: u64 },
    /// The next sealed segment extends beyond the last stable offset, so it must wait for an open transaction.
    OpenTransaction { stable: Offset },
    /// The next sealed segment is younger than [`TopicCompactionRules::lag_min`].
    TooYoung { bytes: u64 },
    /// The ratio of uncompacted bytes is below the minimum for a compaction run.
    BelowRatio { ratio: f64, ratio_min: f64 },
}

impl CompactionBacklogSizes {
    /// Measures a replica's compaction backlog. If a minimum or maximum compaction lag is set, this may block to read a
    /// time index or one batch. Otherwise it does no I/O.
    ///
    /// # Errors
    /// As [`LogView::read`] and [`ColdView::read`].
    pub fn measure(
        log: &LogView,
        cold: &ColdView,
        rules: &TopicCompactionRules,
        stable: Offset,
        now: Timestamp,
    ) -> Result<Self, LogError> {
        let list = cold.list();
        let is_by_key = rules.mode == CompactionMode::ByKey;
        let seen = if is_by_key { list.compacted } else { list.end };
        let from = seen.max(cold.start_with(log.start()));
        let tombstones_since = list.tombstone_times.first().map(|(_, at)| *at);
        let mut backlog = Self { until: from, stable, tombstones_since, ..Self::default() };
        let has_lag = is_by_key && !rules.lag_min.is_zero();
        let is_young = |newest| has_lag && !is_older(newest, rules.lag_min, now);
        for file in &list.files {
            let dirty_bytes = bytes_from(from, file.base..file.end, file.bytes);
            backlog.clean_bytes += file.bytes - dirty_bytes;
            backlog.add(file.end, dirty_bytes, is_young(file.newest));
        }
        if backlog.young_bytes == 0 {
            backlog.until = backlog.until.max(list.end);
        }
        let segments = log.segments.load_full();
        for (place, segment) in segments.iter().enumerate() {
            let extent = segment.extent();
            let bytes = bytes_from(list.end, segment.base..extent.next, extent.bytes);
            if place + 1 == segments.len() {
                backlog.open_bytes = bytes;
            } else if extent.next > stable {
                backlog.unstable_bytes += bytes;
            } else if has_lag && bytes > 0 && backlog.young_bytes == 0 {
                let times = times_of(log.disk.as_ref(), segment, &log.directory)?;
                backlog.add(extent.next, bytes, times.newest().is_some_and(is_young));
            } else {
                backlog.add(extent.next, bytes, false);
            }
        }
        if is_by_key && rules.lag_max.is_some() {
            backlog.dirty_since = first_timestamp(log, cold, from)?;
        }
        Ok(backlog)
    }

    /// Decides whether a compaction run is due, and if not, why.
    pub fn verdict(&self, rules: &TopicCompactionRules, now: Timestamp) -> Verdict {
        let has_passed = |since: Option<Timestamp>, age: Option<_>| {
            since.zip(age).is_some_and(|(since, age)| is_older(since, age, now))
        };
        let is_by_key = rules.mode == CompactionMode::ByKey;
        if is_by_key && has_passed(self.tombstones_since, Some(rules.tombstone_retention)) {
            return Verdict::Due;
        }
        let is_overdue = has_passed(self.dirty_since, rules.lag_max);
        let ratio = self.dirty_bytes as f64 / (self.dirty_bytes + self.clean_bytes).max(1) as f64;
        let ratio_min = rules.dirty_ratio_min;
        Verdict::Wait(match self {
            Self { dirty_bytes: 1.., .. } if !is_by_key || is_overdue || ratio >= ratio_min => {
                return Verdict::Due;
            }
            Self { dirty_bytes: 1.., .. } => Wait::BelowRatio { ratio, ratio_min },
            Self { young_bytes: 1.., .. } => Wait::TooYoung { bytes: self.young_bytes },
            Self { unstable_bytes: 1.., .. } => Wait::OpenTransaction { stable: self.stable },
            Self { open_bytes: 1.., .. } if is_overdue => return Verdict::CloseSegment,
            Self { open_bytes: 1.., .. } => Wait::OpenSegment { bytes: self.open_bytes },
            _ => Wait::NothingNew,
        })
    }

    /// Counts a segment that ends at `end`, at or below the stable offset. Its bytes go to `young_bytes` if it or an
    /// earlier segment is too young to compact, and to `dirty_bytes` otherwise.
    fn add(&mut self, end: Offset, bytes: u64, is_young: bool) {
        if is_young || self.young_bytes > 0 {
            self.young_bytes += bytes;
        } else if bytes > 0 {
            self.dirty_bytes += bytes;
            self.until = end;
        }
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NothingNew => write!(f, "nothing was written since the last compaction"),
            Self::OpenSegment { bytes } => {
                write!(f, "the {bytes} new bytes are in the open segment, which is not compacted")
            }
            Self::OpenTransaction { stable } => write!(
                f,
                "the records from offset {stable} on are not committed, or follow an open transaction"
            ),
            Self::TooYoung { bytes } => {
                write!(
                    f,
                    "{bytes} bytes wait because records are younger than min.compaction.lag.ms"
                )
            }
            Self::BelowRatio { ratio, ratio_min } => write!(
                f,
                "{:.0}% of the bytes are new, and min.cleanable.dirty.ratio requires {:.0}%",
                (ratio * 100.0).floor(),
                ratio_min * 100.0
            ),
        }
    }
}

/// Returns the timestamp of the first batch at or after `from`.
fn first_timestamp(
    log: &LogView,
    cold: &ColdView,
    mut from: Offset,
) -> Result<Option<Timestamp>, LogError> {
    loop {
        match (LocalRecordReader { log, cold }).read(from, 0) {
            Ok(Some(batches)) if batches.bytes.is_empty() => from = batches.offsets.end,
            Ok(Some(batches)) => {
                return Ok(BatchHeader::parse(&batches.bytes).ok().map(|header| header.newest()));
            }
            // There is no batch to read. Either retention has removed it, or this is a new replica whose log has not
            // yet reached the end offset of its cold files.
            Ok(None) | Err(LogError::OffsetOutOfRange { .. }) => return Ok(None),
            Err(error) => return Err(error),
        }
    }
}
