//! The recent history of a group: periodic samples of its committed offsets and end offsets, and its rebalances.

use super::GroupPartitionProgress;
use crate::groups::{DescribedGroup, GroupState, TopicPartition};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The interval at which a node samples the offsets of the consumer groups that it coordinates.
pub const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// The number of samples kept per partition, which covers two minutes.
const SAMPLES_MAX: usize = 25;
/// The minimum time that records must wait without a commit before the commit counts as overdue.
const OVERDUE_THRESHOLD_MIN: Duration = Duration::from_secs(30);
/// A commit counts as overdue once records have waited this many times longer than is usual for the member.
const OVERDUE_FACTOR: u32 = 3;
/// The maximum time that records can wait without a commit before the commit counts as overdue.
const OVERDUE_THRESHOLD_MAX: Duration = Duration::from_secs(300);
/// The time after which waiting records count as a backlog rather than as in flight.
const BACKLOG_AGE: Duration = Duration::from_secs(10);
/// The longest time that a normal rebalance takes. If it takes longer, the group is waiting for one of its members.
pub(super) const REBALANCE_USUAL: Duration = Duration::from_secs(10);
/// The time for which rebalances are remembered.
pub(super) const REBALANCE_WINDOW: Duration = Duration::from_secs(180);

/// The recent offset samples and rebalances of a consumer group, from which its lag is diagnosed.
#[derive(Debug, Clone, Default)]
pub struct GroupLagHistory {
    /// Whether this group is excluded from sampling because the node coordinates too many groups.
    pub(super) is_skipped: bool,
    generation: Option<i32>,
    resets: u32,
    /// The recent rebalances. Each entry has the time of a sample that found a new generation, and the number of
    /// generations that had passed since the previous sample.
    pub(super) rebalances: VecDeque<(Duration, u32)>,
    pub(super) series_by_partition: BTreeMap<TopicPartition, OffsetSampleSeries>,
}

/// A sample of a consumer group's committed offset in one partition, and of that partition's end offset.
#[derive(Debug, Clone, Copy)]
pub(super) struct OffsetSample {
    pub at: Duration,
    /// The group's committed offset. If the group has none, this is the log's start offset as of the first sample. That
    /// value stays fixed, so that records deleted by retention are not mistaken for records read.
    pub committed: u64,
    pub end: u64,
}

/// An uninterrupted series of samples of a consumer group's offsets in one partition.
#[derive(Debug, Clone, Default)]
pub(super) struct OffsetSampleSeries {
    /// The samples, oldest first.
    pub samples: VecDeque<OffsetSample>,
    member: Option<String>,
    /// The time at which unread records began to wait for the member's next commit. `None` if no records are waiting.
    waiting_since: Option<Duration>,
    /// Like `waiting_since`, but only for records whose arrival was observed between two samples. A backlog that existed before
    /// then is ignored.
    new_records_waiting_since: Option<Duration>,
    /// The typical time that records have recently waited for the consumer to commit their offsets.
    usual_wait: Duration,
}

impl GroupLagHistory {
    /// Returns the history of a group that is not sampled because the node has too many groups.
    pub fn skipped() -> Self {
        Self { is_skipped: true, ..Self::default() }
    }

    /// Returns whether this member may simply be waiting at the end of a quiet topic, rather than being stuck. That is
    /// the case if the member has never committed an offset, and no commit is overdue for the records that arrived
    /// during the sampled period.
    pub fn may_wait_at_the_end(
        &self,
        member: &str,
        partitions: &[GroupPartitionProgress],
        now: Duration,
    ) -> bool {
        partitions.iter().filter(|progress| progress.member.as_deref() == Some(member)).all(
            |progress| {
                let series = self.series_by_partition.get(&progress.topic_partition);
                progress.committed().is_none()
                    && series.is_none_or(|series| !series.is_overdue_for_new(now))
            },
        )
    }

    /// Adds a sample of the group's offsets to the history. Earlier samples are discarded for any partition that is
    /// missing from `partitions` or has no leader, because no member can read such a partition.
    pub fn observe(
        &mut self,
        group: &DescribedGroup,
        partitions: &[GroupPartitionProgress],
        now: Duration,
    ) {
        let generation = group.generation;
        if let Some(before) = self.generation.replace(generation).filter(|old| *old < generation) {
            self.rebalances.push_back((now, generation.abs_diff(before)));
        }
        self.rebalances.retain(|(at, _)| now.saturating_sub(*at) <= REBALANCE_WINDOW);
        let mut before = std::mem::take(&mut self.series_by_partition);
        // A reset moves offsets although nobody has read the records.
        if std::mem::replace(&mut self.resets, group.resets) != group.resets {
            before.clear();
        }
        // Skip the sample during a long rebalance. The members of a classic group cannot commit while the rebalance is
        // waiting for one of them.
        let is_paused = group.state != GroupState::Stable;
        if is_paused && group.rebalances_for.is_some_and(|since| since >= REBALANCE_USUAL) {
            return;
        }
        for progress in partitions.iter().filter(|progress| progress.has_leader()) {
            let (Some(extent), Some(next)) = (progress.extent, progress.next()) else { continue };
            let mut series = before.remove(&progress.topic_partition).unwrap_or_default();
            let last = series.samples.back().copied();
            let read = progress.committed().or(last.map(|last| last.committed)).unwrap_or(next);
            let sample = OffsetSample { at: now, committed: read, end: extent.end.0 };
            // Start a new series if an offset has decreased, which means that the committed offset was reset or the
            // topic was recreated.
            if last.is_some_and(|last| sample.committed < last.committed || sample.end < last.end) {
                series = OffsetSampleSeries::default();
            }
            series.add(sample, progress);
            self.series_by_partition.insert(progress.topic_partition.clone(), series);
        }
    }
}

impl OffsetSampleSeries {
    fn add(&mut self, sample: OffsetSample, progress: &GroupPartitionProgress) {
        let has_moved = self.samples.back().is_some_and(|last| last.committed < sample.committed);
        if self.member != progress.member {
            self.member.clone_from(&progress.member);
            self.waiting_since = None;
        } else if has_moved {
            // Decay the estimate, so that one long wait is forgotten after several short ones.
            self.usual_wait = self.waited(sample.at).max(self.usual_wait * 3 / 4);
            self.waiting_since = None;
        }
        let has_grown = self.samples.back().is_some_and(|last| last.end < sample.end);
        self.new_records_waiting_since = self
            .waiting_since
            .and(self.new_records_waiting_since)
            .or(has_grown.then_some(sample.at));
        self.waiting_since = progress.has_unread().then(|| self.waiting_since.unwrap_or(sample.at));
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    /// Returns how long the partition has had unread records without an offset commit by the group.
    pub fn waited(&self, now: Duration) -> Duration {
        self.waiting_since.map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }

    fn overdue_threshold(&self) -> Duration {
        (self.usual_wait * OVERDUE_FACTOR).clamp(OVERDUE_THRESHOLD_MIN, OVERDUE_THRESHOLD_MAX)
    }

    /// Returns whether records have waited for a commit much longer than is usual for this member.
    pub fn is_overdue(&self, now: Duration) -> bool {
        self.waited(now) >= self.overdue_threshold()
    }

    /// Like `is_overdue`, but ignores any earlier backlog: only records that arrived between two samples count.
    pub fn is_overdue_for_new(&self, now: Duration) -> bool {
        self.new_records_waiting_since.is_some_and(|since| since + self.overdue_threshold() <= now)
    }

    /// Returns each pair of consecutive samples between which the group's committed offset advanced.
    fn commits(&self) -> impl Iterator<Item = (&OffsetSample, &OffsetSample)> {
        let pairs = self.samples.iter().zip(self.samples.iter().skip(1));
        pairs.filter(|(before, after)| before.committed < after.committed)
    }

    /// Returns whether the committed offset has advanced more than once, and recently. A single step may be a reset by
    /// one of Kafka's tools, whose request does not differ from a consumer's commit.
    pub fn keeps_advancing(&self, now: Duration) -> bool {
        self.commits().skip(1).any(|(_, after)| after.at + self.overdue_threshold() > now)
    }

    fn has_backlog(&self, then: &OffsetSample) -> bool {
        self.samples
            .iter()
            .any(|sample| sample.at + BACKLOG_AGE <= then.at && sample.end > then.committed)
    }

    /// Returns whether the member has recently worked on a backlog in this partition. That would explain why it is
    /// making no progress in its other partitions.
    pub fn is_busy(&self, now: Duration) -> bool {
        let mut recent =
            self.commits().filter(|(_, after)| after.at + self.overdue_threshold() > now);
        recent.any(|(before, _)| self.has_backlog(before))
    }

    /// Returns whether the member keeps up with this partition. It does if it has read every record that existed a
    /// short while ago, and its last commit left no backlog.
    pub fn keeps_up(&self, now: Duration) -> bool {
        let Some(last) = self.samples.back() else { return false };
        let while_ago = now.saturating_sub(self.overdue_threshold() * 2 / 3);
        self.samples.iter().any(|sample| sample.at >= while_ago && sample.end <= last.committed)
            && self.commits().last().is_none_or(|(_, after)| !self.has_backlog(after))
    }
}
