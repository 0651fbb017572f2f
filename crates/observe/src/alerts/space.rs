//! Forecasts when a disk will be full, from its free space over the last hours.

use std::collections::VecDeque;
use std::time::Duration;

/// The sampling period. Only the maximum free space of each period is kept, to smooth out the sawtooth that retention
/// causes by freeing whole segments.
const PERIOD: Duration = Duration::from_secs(300);
/// The free space below which the disk counts as full, because appends are refused before the last byte is used.
const USABLE_BYTES_MIN: u64 = 1 << 20;
/// The number of sampling periods in the short-term trend, which spans half an hour.
const RECENT_PERIODS: usize = 6;
/// The maximum number of sampling periods in the long-term trend, which spans up to six hours.
const PERIODS_MAX: usize = 73;

/// The recent history of the disk space that is available for appends.
#[derive(Debug, Clone, Default)]
pub struct FreeDiskSpaceHistory {
    /// The start time and the maximum usable bytes of each period, newest last.
    periods: VecDeque<(Duration, u64)>,
    usable_bytes: u64,
    full_since: Option<Duration>,
}

impl FreeDiskSpaceHistory {
    /// Records a measurement.
    pub fn observe(&mut self, usable_bytes: u64, now: Duration) {
        match self.periods.back_mut() {
            Some((begin, most)) if now < *begin + PERIOD => *most = usable_bytes.max(*most),
            _ => self.periods.push_back((now, usable_bytes)),
        }
        if self.periods.len() > PERIODS_MAX {
            self.periods.pop_front();
        }
        self.usable_bytes = usable_bytes;
        self.full_since = (usable_bytes < USABLE_BYTES_MIN).then(|| self.full_since.unwrap_or(now));
    }

    /// Returns the time at which the disk became full, or `None` if it is not full.
    pub const fn full_since(&self) -> Option<Duration> {
        self.full_since
    }

    /// Estimates the time until the disk is full, using the slower of the short-term and the long-term trend. Returns
    /// `None` unless free space is falling in both, so that a large import that has finished causes no forecast.
    pub fn full_in(&self) -> Option<Duration> {
        let last = self.periods.len().checked_sub(1)?;
        let (now, left) = self.periods[last];
        let lasts = |first: usize| {
            let (then, had) = self.periods[first];
            let used = had.checked_sub(left)?;
            let seconds = (now - then).as_secs_f64() * self.usable_bytes as f64 / used as f64;
            Duration::try_from_secs_f64(seconds).ok()
        };
        Some(lasts(last.checked_sub(RECENT_PERIODS)?)?.max(lasts(0)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `minutes` of measurements, and returns the estimated hours until the disk is full. `space` gives the
    /// free MiB at each minute.
    fn hours_left(minutes: u64, space: impl Fn(u64) -> u64) -> Option<u64> {
        let mut trend = FreeDiskSpaceHistory::default();
        for minute in 0..=minutes {
            trend.observe(space(minute) << 20, Duration::from_secs(60 * minute));
        }
        trend.full_in().map(|left| (left.as_secs() + 1800) / 3600)
    }

    #[test]
    fn a_steady_fall_gives_its_time_after_half_an_hour() {
        let space = |minute| 12_300 - 10 * minute;
        assert_eq!(hours_left(29, space), None);
        assert_eq!(hours_left(30, space), Some(20));
        assert_eq!(hours_left(630, space), Some(10));
    }

    #[test]
    fn retention_and_an_import_that_has_ended_give_no_forecast() {
        assert_eq!(hours_left(200, |minute| 1000 - 100 * (minute % 4)), None);
        assert_eq!(hours_left(100, |minute| 9000 - 200 * minute.min(40)), None);
    }

    #[test]
    fn a_sudden_fall_after_quiet_hours_is_seen_before_the_disk_is_full() {
        let space = |minute: u64| 6000 - 100 * minute.saturating_sub(600);
        assert_eq!(hours_left(620, space), Some(12));
    }
}
