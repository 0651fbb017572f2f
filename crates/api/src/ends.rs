//! Where partitions end, wherever they are led: with that, a group's position says how much it has yet to read.

use super::groups::TopicPartition;
use duramen_model::{Offset, Timestamp, TopicId, TopicName};
use std::fmt;
use std::pin::Pin;

/// Records that one request reads for their time.
pub const TIMES_MAX: usize = 100;

// The name in earlier releases.
#[doc(hidden)]
pub use PendingEnds as Ending;

/// The pending ends of partitions, in the order in which they were asked for.
pub type PendingEnds = Pin<Box<dyn Future<Output = Vec<Option<Offset>>> + Send>>;

/// The pending extents of partitions, in the order in which they were asked for; `None` where nothing is known.
pub type PendingExtents = Pin<Box<dyn Future<Output = Vec<Option<Extent>>> + Send>>;

/// A partition, and the offset of a record whose timestamp is wanted.
pub type Sought = (TopicPartition, Option<Offset>);

/// Which records a partition holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    /// The oldest offset that can be read. Nodes of older releases do not say.
    pub start: Option<Offset>,
    /// The stable offset. If a record was sought and only a hole lies from there to the end: the offset sought.
    pub end: Offset,
    /// The timestamp of the record that was sought, if it was read.
    pub time: Option<Timestamp>,
    /// Whether the leader says so. If not, a follower does, and the end may be old.
    pub is_led: bool,
    /// The high watermark, while an open transaction keeps the stable offset below it.
    pub uncommitted_end: Option<Offset>,
    /// Set while the object store fails: the records before this offset are only there.
    pub unreadable_before: Option<Offset>,
}

impl Extent {
    /// From a leader that names only the end.
    pub fn to(end: Offset) -> Self {
        Self {
            start: None,
            end,
            time: None,
            is_led: true,
            uncommitted_end: None,
            unreadable_before: None,
        }
    }

    /// Returns where the partition ends for a reader that does or does not wait for open transactions.
    pub fn end_for(&self, reads_committed: bool) -> Offset {
        if reads_committed { self.end } else { self.uncommitted_end.unwrap_or(self.end) }
    }
}

/// Finds out where partitions end. Callable from any thread.
pub trait EndsApi: Send + Sync + fmt::Debug {
    /// One past the newest committed record of each partition that this node leads; `None` for the others.
    fn here(&self, partitions: &[TopicPartition]) -> Vec<Option<Offset>>;

    /// The same for all partitions, from the nodes that lead them. `None` where the leader cannot be asked.
    fn ends(&self, partitions: Vec<TopicPartition>) -> PendingEnds;

    /// As [`EndsApi::here`], with the starts, and the times of at most [`TIMES_MAX`] records.
    fn extents_here(&self, sought: Vec<Sought>) -> PendingExtents {
        let partitions: Vec<_> = sought.into_iter().map(|(at, _)| at).collect();
        Box::pin(std::future::ready(only(self.here(&partitions))))
    }

    /// The same for all partitions, as [`EndsApi::ends`].
    fn extents(&self, sought: Vec<Sought>) -> PendingExtents {
        let ends = self.ends(sought.into_iter().map(|(at, _)| at).collect());
        Box::pin(async move { only(ends.await) })
    }

    /// How many partitions a topic has; 0 if it is not known.
    fn partitions(&self, _topic: &TopicName) -> u32 {
        0
    }

    /// The number of a topic, if it is known. One that is created anew under the same name has another.
    fn topic_id(&self, _topic: &TopicName) -> Option<TopicId> {
        None
    }
}

fn only(ends: Vec<Option<Offset>>) -> Vec<Option<Extent>> {
    ends.into_iter().map(|end| end.map(Extent::to)).collect()
}
