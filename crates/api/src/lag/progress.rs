//! A snapshot of a group's progress in each partition.

use crate::end_offsets::{EndOffsetsApi, PartitionOffsetBounds, TIMES_MAX};
use crate::groups::{CommittedOffset, DescribedGroup, TopicPartition, consumer};
use duramen_model::{Offset, Timestamp, TopicId, TopicName};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// Limits how many untouched partitions a group's progress report includes. A partition is untouched if the group has
/// neither a committed offset nor a member for it.
const UNTOUCHED_MAX: usize = 1_000;
/// The largest lag, in offsets, that is likely to consist only of transaction markers instead of unread records.
const MARKERS_USUAL: u64 = 4;
/// The maximum number of nearly caught-up partitions that one call to `measure` reads. These partitions have a lag of
/// at most `MARKERS_USUAL`, and are read to find out whether that lag consists only of transaction markers.
const NEAR_END_MAX: usize = 4 * TIMES_MAX;

/// A group's progress in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupPartitionProgress {
    pub topic_partition: TopicPartition,
    /// The committed offset, exactly as the client stored it.
    pub committed_offset: Option<i64>,
    /// The id of the member that reads the partition.
    pub member: Option<String>,
    /// The offsets that the partition holds, if known.
    pub extent: Option<PartitionOffsetBounds>,
    /// The timestamp of the first record that the group has not read, if `measure` has looked it up.
    pub oldest: Option<Timestamp>,
}

impl GroupPartitionProgress {
    /// Creates the progress of a partition about which nothing is known yet.
    pub fn new(at: TopicPartition) -> Self {
        Self {
            topic_partition: at,
            committed_offset: None,
            member: None,
            extent: None,
            oldest: None,
        }
    }

    /// Returns the committed offset. A negative offset yields `None`, because clients use it to mean "no offset".
    pub fn committed(&self) -> Option<u64> {
        u64::try_from(self.committed_offset?).ok()
    }

    /// Returns the number of retained records from the committed offset on, or `None` without such an offset.
    pub fn lag(&self) -> Option<u64> {
        self.committed().and(self.unread())
    }

    /// Returns the offset of the first retained record that the group has not committed.
    pub(super) fn next(&self) -> Option<u64> {
        let extent = self.extent?;
        let start = extent.start.map(|start| start.0).or((extent.end.0 == 0).then_some(0));
        self.committed().max(start)
    }

    /// Returns the number of records left to read, which is all of them if there is no committed offset. Offset gaps
    /// before the last record are included in the count.
    pub fn unread(&self) -> Option<u64> {
        Some(self.extent?.end.0.saturating_sub(self.next()?))
    }

    /// The age of the first unread record.
    pub fn age(&self, now: Timestamp) -> Option<Duration> {
        let oldest = self.oldest.filter(|oldest| oldest.0 >= 0)?;
        Some(Duration::from_millis(u64::try_from(now.0.saturating_sub(oldest.0)).unwrap_or(0)))
    }

    /// Returns whether the group has neither a committed offset nor a member in this partition.
    pub fn is_untouched(&self) -> bool {
        self.committed_offset.is_none() && self.member.is_none()
    }

    pub(super) fn has_unread(&self) -> bool {
        self.unread().is_some_and(|unread| unread > 0)
    }

    pub(super) fn has_leader(&self) -> bool {
        self.extent.is_some_and(|extent| extent.is_led)
    }

    /// Returns whether the group is blocked because its next record is only in the object store, which cannot be read.
    pub(super) fn waits_for_store(&self) -> bool {
        let unreadable_before = self.extent.and_then(|extent| extent.unreadable_before);
        // Assume offset 0 if the next offset is unknown. A leader that has never reached the object store does not know
        // the partition's start offset.
        unreadable_before.is_some_and(|before| self.next().unwrap_or(0) < before.0)
    }

    /// Returns whether the partition has an open transaction, and the group has not reached the high watermark.
    pub(super) fn waits_for_transaction(&self) -> bool {
        let uncommitted_end = self.extent.and_then(|extent| extent.uncommitted_end);
        uncommitted_end.is_some_and(|end| self.next().unwrap_or(0) < end.0)
    }

    /// Returns the partition and offset of the first unread record. Returns `None` if everything has been read, or if
    /// the partition has no reachable leader.
    fn first_unread(&self) -> Option<(TopicPartition, Offset)> {
        if !self.has_unread() || !self.has_leader() {
            return None;
        }
        let next = self.next()?;
        Some((self.topic_partition.clone(), Offset(next)))
    }
}

/// Sums the counts of partitions. The sum is unknown if any count is, because the others may well be zero.
pub fn total(counts: impl IntoIterator<Item = Option<u64>>) -> Option<u64> {
    counts.into_iter().reduce(|sum, count| Some(sum?.saturating_add(count?))).flatten()
}

/// Returns the [`total`] lag in those partitions that have a committed offset.
pub fn total_lag(all: &[GroupPartitionProgress]) -> Option<u64> {
    total(all.iter().filter(|it| it.committed().is_some()).map(GroupPartitionProgress::lag))
}

/// Sums the unread records of the partitions whose count is known. Returns `None` if no count is known.
pub fn unread<'p>(all: impl IntoIterator<Item = &'p GroupPartitionProgress>) -> Option<u64> {
    all.into_iter().filter_map(GroupPartitionProgress::unread).reduce(u64::saturating_add)
}

/// Returns what must follow a count of a group's records, if the count leaves out partitions whose offsets are unknown.
pub(super) fn partial_count_note<'p>(
    all: impl IntoIterator<Item = &'p GroupPartitionProgress>,
) -> &'static str {
    let is_partial = all.into_iter().any(|progress| progress.extent.is_none());
    if is_partial { ", without the partitions that do not respond" } else { "" }
}

/// Returns the age of the oldest unread record in these partitions, or `None` if no age is known.
pub fn oldest<'p>(
    all: impl IntoIterator<Item = &'p GroupPartitionProgress>,
    now: Timestamp,
) -> Option<Duration> {
    all.into_iter().filter_map(|progress| progress.age(now)).max()
}

/// Returns a sorted list with a progress entry for each partition of the group's topics. These are the topics in which
/// the group has a committed offset, or which a member reads. Call `measure` to fill in the partitions' offset ranges.
pub fn progress_of(
    group: &DescribedGroup,
    offsets: Vec<(TopicPartition, Option<CommittedOffset>)>,
    ends: &dyn EndOffsetsApi,
) -> Vec<GroupPartitionProgress> {
    fn entry(
        all: &mut BTreeMap<TopicPartition, GroupPartitionProgress>,
        at: TopicPartition,
    ) -> &mut GroupPartitionProgress {
        all.entry(at).or_insert_with_key(|at| GroupPartitionProgress::new(at.clone()))
    }
    let mut all = BTreeMap::new();
    let mut topics = BTreeSet::<TopicName>::new();
    for (at, position) in offsets {
        if let Some(position) = position {
            entry(&mut all, at).committed_offset = Some(position.offset);
        }
    }
    if group.protocol_type == consumer::PROTOCOL_TYPE {
        for member in &group.members {
            topics.extend(consumer::topics(&member.metadata));
            for at in consumer::partitions(&member.assignment) {
                entry(&mut all, at).member = Some(member.member.clone());
            }
        }
    }
    topics.extend(all.keys().map(|at| at.topic.clone()));
    let others = topics.iter().flat_map(|topic| {
        let at = move |partition| TopicPartition { topic: topic.clone(), partition };
        (0..ends.partitions(topic)).map(at)
    });
    let others: Vec<_> = others.filter(|at| !all.contains_key(at)).take(UNTOUCHED_MAX).collect();
    all.extend(others.into_iter().map(|at| (at.clone(), GroupPartitionProgress::new(at))));
    all.into_values().collect()
}

/// Caches the record timestamp or offset gap that the last call to [`measure`] found at each committed offset. The log
/// is read again only if the committed offset has moved or the topic has been recreated.
#[derive(Debug, Default)]
pub struct OffsetTimestampCache(
    HashMap<(TopicPartition, Offset), (RecordTimestampLookupResult, Option<TopicId>)>,
);

/// The result of looking up the timestamp of the record at a group's committed offset.
#[derive(Debug, Clone, Copy)]
enum RecordTimestampLookupResult {
    /// A record with this timestamp.
    Record(Timestamp),
    /// Only transaction markers and aborted records, up to this end offset.
    Gap(Offset),
}

/// Fills in the offset range of each partition of the given consumer groups. All groups are measured together, so that
/// an unreachable node delays the call only once.
///
/// Also looks up the timestamp of the first unread record, in up to [`TIMES_MAX`] partitions with the largest backlogs.
/// Partitions whose lag may consist only of transaction markers are read as well. If no record follows the committed
/// offset, that offset is reported as the partition's end offset.
pub async fn measure(
    api: &dyn EndOffsetsApi,
    groups: &mut [Vec<GroupPartitionProgress>],
    times: &mut OffsetTimestampCache,
) {
    let partitions: BTreeSet<_> =
        groups.iter().flatten().map(|progress| progress.topic_partition.clone()).collect();
    let queries: Vec<_> = partitions.iter().map(|at| (at.clone(), None)).collect();
    let extents = if queries.is_empty() { Vec::new() } else { api.extents(queries).await };
    let extents: HashMap<_, _> = partitions.into_iter().zip(extents).collect();
    let id_of = |at: &TopicPartition| api.topic_id(&at.topic);
    let before = std::mem::take(&mut times.0);
    let mut missing = BTreeSet::new();
    for progress in groups.iter_mut().flatten() {
        progress.extent = extents.get(&progress.topic_partition).copied().flatten();
        let (Some(first), Some(PartitionOffsetBounds { end, .. })) =
            (progress.first_unread(), progress.extent)
        else {
            continue;
        };
        let still_holds = |(content, id): &&(RecordTimestampLookupResult, _)| {
            *id == id_of(&first.0)
                && !matches!(content, RecordTimestampLookupResult::Gap(until) if *until < end)
        };
        if let Some(known) = before.get(&first).filter(still_holds) {
            times.0.insert(first, *known);
        } else {
            missing.insert((Reverse(end.0 - first.1.0), first, end));
        }
    }
    let mut missing: Vec<_> = missing.into_iter().collect();
    let rest = missing.split_off(TIMES_MAX.min(missing.len())).into_iter().rev();
    missing.extend(rest.take_while(|(unread, ..)| unread.0 <= MARKERS_USUAL).take(NEAR_END_MAX));
    for chunk in missing.chunks(TIMES_MAX) {
        let queries = chunk.iter().map(|(_, (at, next), _)| (at.clone(), Some(*next))).collect();
        for ((_, first, end), extent) in chunk.iter().zip(api.extents(queries).await) {
            let content = match extent {
                Some(PartitionOffsetBounds { time: Some(time), .. }) => {
                    RecordTimestampLookupResult::Record(time)
                }
                Some(reported) if reported.is_led && reported.end == first.1 => {
                    RecordTimestampLookupResult::Gap(*end)
                }
                _ => continue,
            };
            times.0.insert(first.clone(), (content, id_of(&first.0)));
        }
    }
    for progress in groups.iter_mut().flatten() {
        progress.oldest = None;
        let Some(first) = progress.first_unread() else { continue };
        match (times.0.get(&first), &mut progress.extent) {
            (Some((RecordTimestampLookupResult::Record(time), _)), _) => {
                progress.oldest = Some(*time)
            }
            (Some((RecordTimestampLookupResult::Gap(_), _)), Some(extent)) => extent.end = first.1,
            _ => {}
        }
    }
}
