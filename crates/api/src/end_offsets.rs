//! Looks up the end offsets of partitions, whichever nodes lead them. A consumer group's lag is computed from these end
//! offsets and the group's committed offsets.

use super::groups::TopicPartition;
use duramen_model::{Offset, Timestamp, TopicId, TopicName};
use std::fmt;
use std::ops::Range;
use std::pin::Pin;

/// The maximum number of records that one request reads to get their timestamps.
pub const TIMES_MAX: usize = 100;

/// A future for the end offsets of partitions, in request order.
pub type EndOffsetsFuture = Pin<Box<dyn Future<Output = Vec<Option<Offset>>> + Send>>;

/// A future for the offset ranges of partitions, in request order. An entry is `None` if its range is unknown.
pub type PartitionExtentsFuture =
    Pin<Box<dyn Future<Output = Vec<Option<PartitionOffsetBounds>>> + Send>>;

/// A partition whose offset range is requested, and optionally the offset of a record whose timestamp is wanted too.
pub type ExtentQuery = (TopicPartition, Option<Offset>);

/// The range of offsets that a partition holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionOffsetBounds {
    /// The oldest readable offset, or `None` if the node runs an older release that does not report it.
    pub start: Option<Offset>,
    /// The last stable offset. As an exception, if the query asked for the timestamp at some offset and no record
    /// exists at or after that offset, this field holds the queried offset.
    pub end: Offset,
    /// The timestamp of the requested record, if it was read.
    pub time: Option<Timestamp>,
    /// Whether the partition's leader reported these offsets. If a follower did, the end offset may be stale.
    pub is_led: bool,
    /// The high watermark. It is set only while an open transaction keeps the last stable offset below it.
    pub uncommitted_end: Option<Offset>,
    /// The offset before which records cannot be read, because they exist only in the object store and that store is
    /// failing. `None` while the object store works.
    pub unreadable_before: Option<Offset>,
}

impl PartitionOffsetBounds {
    /// Creates the offset bounds of a partition whose leader reports only the end offset.
    pub fn from_end_offset(end: Offset) -> Self {
        Self {
            start: None,
            end,
            time: None,
            is_led: true,
            uncommitted_end: None,
            unreadable_before: None,
        }
    }

    /// Returns the last stable offset for a `read_committed` reader, and the high watermark for any other reader.
    pub fn end_for(&self, reads_committed: bool) -> Offset {
        if reads_committed { self.end } else { self.uncommitted_end.unwrap_or(self.end) }
    }
}

/// Looks up the end offsets of partitions. Callable from any thread.
pub trait EndOffsetsApi: Send + Sync + fmt::Debug {
    /// Returns the end offset of each partition that this node leads, and `None` for the other partitions. The end
    /// offset is one past the newest committed record.
    fn local_end_offsets(&self, partitions: &[TopicPartition]) -> Vec<Option<Offset>>;

    /// Returns the end offset of each partition from its leader, or `None` where the leader is unreachable.
    fn end_offsets(&self, partitions: Vec<TopicPartition>) -> EndOffsetsFuture;

    /// Like [`EndOffsetsApi::local_end_offsets`], but also returns each partition's start offset and the requested record's
    /// timestamp. At most [`TIMES_MAX`] timestamps are read.
    fn local_extents(&self, queries: Vec<ExtentQuery>) -> PartitionExtentsFuture {
        let partitions: Vec<_> = queries.into_iter().map(|(at, _)| at).collect();
        Box::pin(std::future::ready(extents_from_ends(self.local_end_offsets(&partitions))))
    }

    /// Returns the extent of each partition from its leader, as [`EndOffsetsApi::end_offsets`] does for end offsets.
    fn extents(&self, queries: Vec<ExtentQuery>) -> PartitionExtentsFuture {
        let ends = self.end_offsets(queries.into_iter().map(|(at, _)| at).collect());
        Box::pin(async move { extents_from_ends(ends.await) })
    }

    /// Returns the number of partitions of a topic, or 0 if the topic is unknown.
    fn partitions(&self, _topic: &TopicName) -> u32 {
        0
    }

    /// Returns the id of a topic, if it is known. A topic that is recreated under the same name gets a new id.
    fn topic_id(&self, _topic: &TopicName) -> Option<TopicId> {
        None
    }

    /// Returns the offsets that a partition's recoveries have skipped, oldest first.
    fn recovery_gaps(&self, _partition: &TopicPartition) -> Vec<Range<Offset>> {
        Vec::new()
    }
}

fn extents_from_ends(ends: Vec<Option<Offset>>) -> Vec<Option<PartitionOffsetBounds>> {
    ends.into_iter().map(|end| end.map(PartitionOffsetBounds::from_end_offset)).collect()
}
