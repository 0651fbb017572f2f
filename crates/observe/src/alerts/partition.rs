//! Computes rates and latencies from the counters of one replica, and reports their deviations from the baseline as
//! findings.

use super::signal::{Quantity, RollingBaseline};
use super::{Cause, Finding, PartitionName};
use duramen_model::{NodeId, RaftIndex};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The assumed disk throughput. The time to write a flush's bytes at this rate is subtracted from its duration, so that
/// large batches are not mistaken for a slow disk.
const DISK_BYTES_PER_SECOND: f32 = 50e6;
/// The maximum number of timestamped samples of the leader's last log index that are kept to estimate follower lag. If
/// a follower is behind all samples, the age of the oldest sample is a lower bound on its lag.
const ENDS_MAX: usize = 64;

/// A snapshot of a replica's counters. Each counter is a total since the replica started.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ReplicaCounterSample {
    /// Records appended.
    pub records: u64,
    /// Bytes appended.
    pub bytes: u64,
    /// The number of flushes.
    pub flushes: u64,
    /// The total time spent in flushes.
    pub flush_time: Duration,
    /// The elapsed time of the flush in progress.
    pub flushing_for: Duration,
    /// The number of requests that were rejected or have failed.
    pub errors: u64,
    /// The number of times that the replica has restarted.
    pub restarts: u64,
    /// The index of the last entry, if the replica is the leader.
    pub leads_up_to: Option<RaftIndex>,
    /// The other voters, each with its last replicated index, if the replica is the leader.
    pub followers: Vec<(NodeId, RaftIndex)>,
}

/// The usual rates and latencies of one replica, learned from earlier samples. Alerts report deviations from them.
#[derive(Debug)]
pub struct ReplicaMetricBaselines {
    name: PartitionName,
    last: (Duration, ReplicaCounterSample),
    /// The leader's last log index at earlier measurements, each with the time at which it was first seen.
    ends: VecDeque<(RaftIndex, Duration)>,
    lags: BTreeMap<NodeId, RollingBaseline>,
    flush_time: RollingBaseline,
    records: RollingBaseline,
    bytes: RollingBaseline,
    errors: RollingBaseline,
    restarts: RollingBaseline,
}

impl ReplicaMetricBaselines {
    /// Creates empty baselines for a replica. `since` is the time at which the replica's counters were zero.
    pub fn new(name: PartitionName, since: Duration) -> Self {
        Self {
            name,
            last: (since, ReplicaCounterSample::default()),
            ends: VecDeque::new(),
            lags: BTreeMap::new(),
            flush_time: RollingBaseline::new(Quantity::FlushTime),
            records: RollingBaseline::new(Quantity::Records),
            bytes: RollingBaseline::new(Quantity::Bytes),
            errors: RollingBaseline::new(Quantity::Errors),
            restarts: RollingBaseline::new(Quantity::Restarts),
        }
    }

    /// Records a new sample of the replica's counters, and returns the current deviations from its baselines.
    pub fn observe(&mut self, sample: ReplicaCounterSample, now: Duration) -> Vec<Finding> {
        self.track_log_end(&sample, now);
        let (then, last) = &self.last;
        let round = now.saturating_sub(*then).max(Duration::from_millis(1));
        let grown = |count: fn(&ReplicaCounterSample) -> u64| {
            count(&sample).saturating_sub(count(last)) as f32
        };
        let rate = |count| Some(grown(count) / round.as_secs_f32());
        let flush_time = if sample.flushes > last.flushes {
            let time = sample.flush_time.saturating_sub(last.flush_time).as_secs_f32();
            let for_bytes = grown(|s| s.bytes) / DISK_BYTES_PER_SECOND;
            Some((time - for_bytes).max(0.0) / grown(|s| s.flushes))
        } else {
            (sample.flushing_for >= round).then_some(sample.flushing_for.as_secs_f32())
        };
        let name = || self.name.clone();
        let mut found = Vec::new();
        found.extend(self.flush_time.observe(flush_time).map(|d| (Cause::SlowDisk, d)));
        let flood =
            self.records.observe(rate(|s| s.records)).or(self.bytes.observe(rate(|s| s.bytes)));
        // A follower learns the baseline rates too, in case it becomes the leader. A high rate at a follower may only
        // mean that it is catching up, so the baseline is reset instead of raising an alert.
        if flood.is_some() && sample.leads_up_to.is_none() {
            self.records = RollingBaseline::new(Quantity::Records);
            self.bytes = RollingBaseline::new(Quantity::Bytes);
        }
        found.extend(sample.leads_up_to.and(flood).map(|d| (Cause::Flood(name()), d)));
        let restarts = self.restarts.observe(Some(grown(|s| s.restarts)));
        found.extend(restarts.map(|d| (Cause::Restarts(name()), d)));
        for (node, has) in &sample.followers {
            let lacked = self.ends.iter().find(|(end, _)| end > has);
            let lag = lacked.map_or(0.0, |(_, at)| now.saturating_sub(*at).as_secs_f32());
            let signal =
                self.lags.entry(*node).or_insert_with(|| RollingBaseline::new(Quantity::Lag));
            found.extend(signal.observe(Some(lag)).map(|d| (Cause::LaggingFollower(*node), d)));
        }
        let errors = self.errors.observe(rate(|s| s.errors));
        if found.is_empty() {
            found.extend(errors.map(|d| (Cause::Errors(name()), d)));
        }
        self.last = (now, sample);
        let finding = |(cause, departure)| Finding { cause, partition: name(), departure };
        found.into_iter().map(finding).collect()
    }

    /// Records the leader's last log index with the current time, so that follower lag can be measured as a duration.
    /// Drops the recorded indexes that all followers have reached.
    fn track_log_end(&mut self, sample: &ReplicaCounterSample, now: Duration) {
        self.lags.retain(|node, _| sample.followers.iter().any(|(follower, _)| follower == node));
        self.ends.retain(|(end, _)| sample.followers.iter().any(|(_, has)| has < end));
        let is_new = |end: &RaftIndex| self.ends.back().is_none_or(|(known, _)| known < end);
        if let Some(end) = sample.leads_up_to.filter(is_new) {
            if self.ends.len() == ENDS_MAX {
                // Evict the second oldest sample, because the oldest measures the lag of a follower that has stopped.
                self.ends.remove(1);
            }
            self.ends.push_back((end, now));
        }
    }
}
