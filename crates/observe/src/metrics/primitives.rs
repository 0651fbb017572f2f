//! Counters and histograms built on plain atomics, so that an update neither locks nor allocates. Gauges need no type
//! here, because their values are read from the measured component when metrics are requested.

use std::sync::atomic::{AtomicU64, Ordering};

/// A counter that starts at zero when the node starts, and only increases.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Increments the counter.
    pub fn one(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the counter's current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The number of buckets of a histogram, excluding the overflow bucket.
pub const BUCKETS: usize = 16;

/// A histogram with exponential buckets: each upper bound is twice the previous one.
#[derive(Debug)]
pub struct Histogram {
    /// The bound of the first bucket, in the unit of the recorded values.
    first: u64,
    /// The factor that converts recorded values to the exported unit, such as nanoseconds to seconds.
    scale: f64,
    counts: [AtomicU64; BUCKETS + 1],
    sum: AtomicU64,
}

/// A snapshot of a histogram.
#[derive(Debug, Clone, PartialEq)]
pub struct Distribution {
    /// Upper bounds of all buckets but the last, inclusive.
    pub bounds: Vec<f64>,
    /// The number of values in each bucket. There is one more count than there are bounds.
    pub counts: Vec<u64>,
    /// The sum of all values.
    pub sum: f64,
}

impl Distribution {
    /// Returns the number of values.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of two distributions with the same bounds.
    #[must_use]
    pub fn plus(mut self, other: Self) -> Self {
        for (count, more) in self.counts.iter_mut().zip(other.counts) {
            *count += more;
        }
        self.sum += other.sum;
        self
    }
}

impl Histogram {
    /// Creates a histogram of durations, with bounds from 50 µs to 1.6 s.
    pub const fn of_durations() -> Self {
        Self::new(50_000, 1e-9)
    }

    /// Creates a histogram of sizes, with bounds from 256 bytes to 8 MiB.
    pub const fn of_bytes() -> Self {
        Self::new(256, 1.0)
    }

    /// Creates a histogram of counts, with bounds from 1 to 32,768.
    pub const fn of_counts() -> Self {
        Self::new(1, 1.0)
    }

    const fn new(first: u64, scale: f64) -> Self {
        Self {
            first,
            scale,
            counts: [const { AtomicU64::new(0) }; BUCKETS + 1],
            sum: AtomicU64::new(0),
        }
    }

    /// Records a value in the histogram's unit, which is nanoseconds, bytes or a plain count.
    pub fn observe(&self, value: u64) {
        let doublings = 64 - (value.saturating_sub(1) / self.first).leading_zeros();
        let bucket = (doublings as usize).min(BUCKETS);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    /// Records a duration.
    pub fn observe_for(&self, duration: std::time::Duration) {
        self.observe(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Returns the number of recorded values, and their sum in the recorded unit.
    pub fn totals(&self) -> (u64, u64) {
        let count = self.counts.iter().map(|count| count.load(Ordering::Relaxed)).sum();
        (count, self.sum.load(Ordering::Relaxed))
    }

    /// Returns a snapshot. A concurrently recorded value may be included in the counts but not yet in the sum.
    pub fn read(&self) -> Distribution {
        let bound = |power| (self.first << power) as f64 * self.scale;
        Distribution {
            bounds: (0..BUCKETS).map(bound).collect(),
            counts: self.counts.iter().map(|count| count.load(Ordering::Relaxed)).collect(),
            sum: self.sum.load(Ordering::Relaxed) as f64 * self.scale,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_falls_into_the_first_bucket_whose_bound_holds_it() {
        let histogram = Histogram::of_counts();
        for value in [0, 1, 2, 3, 4, 5, 1 << 15, (1 << 15) + 1, u64::MAX >> 8] {
            histogram.observe(value);
            let read = histogram.read();
            let wanted = read.bounds.iter().position(|bound| value as f64 <= *bound);
            let wanted = wanted.unwrap_or(BUCKETS);
            assert_eq!(read.counts.iter().rposition(|count| *count > 0), Some(wanted), "{value}");
        }
        assert_eq!(histogram.read().count(), 9);
    }

    #[test]
    fn durations_are_shown_in_seconds() {
        let histogram = Histogram::of_durations();
        histogram.observe_for(std::time::Duration::from_millis(250));
        let read = histogram.read();
        assert!((read.sum - 0.25).abs() < 1e-9 && (read.bounds[0] - 0.000_05).abs() < 1e-12);
    }
}
