//! The node's default values for topic settings.

use std::time::Duration;

/// The default values of settings that a topic does not set.
#[derive(Debug, Clone, Default)]
pub struct TopicDefaults {
    /// How long records are retained, or `None` for no limit.
    pub retention_age: Option<Duration>,
    /// The maximum size of a partition, or `None` for no limit.
    pub retention_bytes: Option<u64>,
    /// The size at which a segment is closed.
    pub segment_bytes: u64,
    /// The age at which a segment is closed, or `None` for no limit.
    pub segment_age: Option<Duration>,
    /// The maximum size of a batch.
    pub batch_bytes_max: u64,
    /// The durability level that a record has reached when it is acknowledged.
    pub durability: String,
    /// Whether this node has an object store.
    pub has_store: bool,
    /// Whether a new value must be within the range that Apache Kafka allows.
    pub enforces_ranges: bool,
}
