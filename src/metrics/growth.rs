//! Estimates whether retention will stop the replicas' growth before the disk is full. The trend of the free space
//! alone cannot tell, because a new topic grows steadily until it reaches its limit.

use duramen_log::LogOptions;
use duramen_model::GroupId;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The time between two samples that are kept.
const PERIOD: Duration = Duration::from_secs(300);
/// The number of samples that are kept. They span half an hour, like the short-term trend of the free space.
const SAMPLES_MAX: usize = 7;
/// How far the estimate looks ahead. It equals the notice that the alert `disk_filling` gives.
const HORIZON_SECONDS: f64 = 86_400.0;
/// The time that retention may take to delete a segment that is due.
const RETENTION_DELAY_SECONDS: f64 = 60.0;

/// A replica's use of the disk at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ReplicaBytes {
    pub stored: u64,
    /// All bytes that were appended since the node started.
    pub appended: u64,
}

/// A replica's use of the disk, and the options that limit it.
pub(super) struct ReplicaMeasurement {
    pub group: GroupId,
    pub bytes: ReplicaBytes,
    pub options: LogOptions,
}

struct GrowthSample {
    taken_at: Duration,
    usable_bytes: u64,
    replicas: BTreeMap<GroupId, ReplicaBytes>,
}

/// The recent sizes of a node's replicas.
#[derive(Default)]
pub(super) struct ReplicaGrowthHistory {
    samples: VecDeque<GrowthSample>,
    is_contained: bool,
}

impl ReplicaGrowthHistory {
    /// Records a measurement. `usable_bytes` is the free space that is available for appends.
    pub fn observe(&mut self, usable_bytes: u64, replicas: &[ReplicaMeasurement], now: Duration) {
        if self.samples.back().is_none_or(|last| now >= last.taken_at + PERIOD) {
            let replicas = replicas.iter().map(|replica| (replica.group, replica.bytes)).collect();
            self.samples.push_back(GrowthSample { taken_at: now, usable_bytes, replicas });
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
        let expected = self.expected_growth_bytes(usable_bytes, replicas, now);
        self.is_contained = expected.is_some_and(|bytes| bytes < usable_bytes as f64);
    }

    /// Returns whether retention is expected to keep the disk from filling within a day.
    pub fn is_contained(&self) -> bool {
        self.is_contained
    }

    /// Estimates the growth of the next day. Returns `None` if retention does not limit any of it.
    fn expected_growth_bytes(
        &self,
        usable_bytes: u64,
        replicas: &[ReplicaMeasurement],
        now: Duration,
    ) -> Option<f64> {
        let oldest = self.samples.front().filter(|oldest| oldest.taken_at < now)?;
        let seconds = (now - oldest.taken_at).as_secs_f64();
        // The past growth that will go on, which includes that of other programs' files.
        let mut unlimited_bytes = oldest.usable_bytes as f64 - usable_bytes as f64;
        let mut total_room_bytes = None;
        for ReplicaMeasurement { group, bytes, options } in replicas {
            let before = oldest.replicas.get(group).copied().unwrap_or_default();
            let appended_bytes = bytes.appended.saturating_sub(before.appended) as f64;
            let bytes_per_second = appended_bytes / seconds;
            let room_bytes = peak_bytes(options, bytes_per_second) - bytes.stored as f64;
            // A replica beyond its peak counts as unlimited, because something holds its retention back.
            if (0.0..bytes_per_second * HORIZON_SECONDS).contains(&room_bytes) {
                unlimited_bytes -= (bytes.stored as f64 - before.stored as f64).min(appended_bytes);
                *total_room_bytes.get_or_insert(0.0_f64) += room_bytes;
            }
        }
        Some(total_room_bytes? + unlimited_bytes.max(0.0) / seconds * HORIZON_SECONDS)
    }
}

/// Returns the largest size that a log reaches at a steady rate of appends. It is infinite without retention.
fn peak_bytes(options: &LogOptions, bytes_per_second: f64) -> f64 {
    let appended_in = |time: Option<Duration>| {
        time.map_or(f64::INFINITY, |time| time.as_secs_f64() * bytes_per_second)
    };
    let limit_bytes = options.retention_bytes_max.map_or(f64::INFINITY, |bytes| bytes as f64);
    let retained_bytes = appended_in(options.retention_age_max).min(limit_bytes);
    // Retention deletes only whole segments.
    let segment_bytes = appended_in(options.closing_age()).min(options.segment_bytes_max as f64);
    retained_bytes + segment_bytes + bytes_per_second * RETENTION_DELAY_SECONDS
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// For an hour, a replica grows by 100 MiB a minute, and other files by `other_mib`. The disk has 50,000 MiB.
    fn is_contained(options: &LogOptions, other_mib: u64) -> bool {
        let mut history = ReplicaGrowthHistory::default();
        for minute in 0..=60 {
            let stored = minute * 100 * MIB;
            let bytes = ReplicaBytes { stored, appended: stored };
            let replica =
                ReplicaMeasurement { group: GroupId::CONTROLLER, bytes, options: options.clone() };
            let usable_bytes = (50_000 - minute * other_mib) * MIB - stored;
            history.observe(usable_bytes, &[replica], Duration::from_secs(60 * minute));
        }
        history.is_contained()
    }

    fn by_size(mib: u64) -> LogOptions {
        LogOptions { retention_bytes_max: Some(mib * MIB), ..LogOptions::default() }
    }

    fn by_age(minutes: u64) -> LogOptions {
        LogOptions {
            retention_age_max: Some(Duration::from_secs(60 * minutes)),
            ..LogOptions::default()
        }
    }

    #[test]
    fn growth_towards_a_retention_limit_that_fits_is_contained() {
        assert!(is_contained(&by_size(40_000), 1));
        assert!(is_contained(&by_age(400), 1));
    }

    #[test]
    fn growth_that_retention_will_not_stop_in_time_is_not_contained() {
        assert!(!is_contained(&LogOptions::default(), 0));
        assert!(!is_contained(&by_size(60_000), 0));
        assert!(!is_contained(&by_age(600), 0));
        assert!(!is_contained(&by_size(40_000), 10), "other files take the rest");
        assert!(!is_contained(&by_size(1000), 0), "retention is stuck");
        assert!(!is_contained(&by_age(10), 0), "retention is stuck");
    }
}
