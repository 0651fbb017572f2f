//! Lets the partitions of full fetches take turns when the node's own size limit cuts responses short.
//!
//! Some clients list their partitions in a fixed order, and request enough bytes for all of them. If the node always
//! began with the first one, a backlog there would starve the others. Incremental fetches need no help from here,
//! because their session keeps an order of its own.

use super::listing::{FetchPartitionList, FetchPartitionState};
use super::request::TopicNameOrId;
use std::collections::VecDeque;

/// The maximum number of starting points that a connection remembers. A client needs several if it alternates between
/// lists of partitions.
const STARTS_MAX: usize = 16;

/// The partitions with which a connection's next full fetches begin to read.
#[derive(Debug, Default)]
pub struct FetchRotation {
    starts: VecDeque<(TopicNameOrId, i32)>,
}

impl FetchRotation {
    /// Returns whether a fetch that lists this partition should read it first.
    pub(super) fn starts_with(&self, part: &FetchPartitionState) -> bool {
        self.starts.iter().any(|start| is_same(start, part))
    }

    /// Replaces the starting point of `listing`, after a response with records.
    pub(super) fn advance(
        &mut self,
        listing: &FetchPartitionList,
        next: Option<&FetchPartitionState>,
    ) {
        self.starts.retain(|start| !listing.partitions().any(|part| is_same(start, part)));
        if let Some(part) = next {
            self.starts.push_front((part.topic.clone(), part.params.index));
            self.starts.truncate(STARTS_MAX);
        }
    }
}

fn is_same((topic, index): &(TopicNameOrId, i32), part: &FetchPartitionState) -> bool {
    *index == part.params.index && *topic == part.topic
}
