//! The node's settings that apply to topics without their own.

use std::time::Duration;

/// What holds for topics that do not set it.
#[derive(Debug, Clone, Default)]
pub struct TopicDefaults {
    /// How long records are kept; `None`: for ever.
    pub retention_age: Option<Duration>,
    /// How much a partition may hold; `None`: any amount.
    pub retention_bytes: Option<u64>,
    /// When a segment is closed.
    pub segment_bytes: u64,
    /// The same by its age; `None`: at any age.
    pub segment_age: Option<Duration>,
    /// The largest batch.
    pub batch_bytes_max: u64,
    /// How safe a record is when it is acknowledged.
    pub durability: String,
    /// Whether this node has an object store.
    pub has_store: bool,
}
