//! The setting that makes a compacted topic a table: a topic that is indexed by key, with each key in one partition.

use super::catalogue::TopicSettings;
use super::command::Rejection;

/// The setting that makes a topic a table when it is `true`.
pub const KEY_INDEX: &str = "key_index";
/// The hidden setting that holds the partition count of a table with several partitions. Replicas get the count from
/// their settings, because they start before the catalogue is available.
pub(super) const TABLE_PARTITIONS: &str = "table_partitions";

impl TopicSettings {
    /// Returns whether the topic is a table, that is, a compacted topic with an index by key.
    pub fn is_table(&self) -> bool {
        self.0.get(KEY_INDEX).is_some_and(|value| value == "true")
    }

    /// Returns the number of partitions if the topic is a table.
    pub fn table_partitions(&self) -> Option<u32> {
        let several = self.0.get(TABLE_PARTITIONS).and_then(|count| count.parse().ok());
        self.is_table().then(|| several.unwrap_or(1))
    }

    /// Adds the partition count to a new topic's settings, if the topic is a table with more than one partition.
    pub(super) fn with_partitions(mut self, partitions: u32) -> Self {
        if self.is_table() && partitions > 1 {
            self.0.insert(TABLE_PARTITIONS.into(), partitions.to_string());
        }
        self
    }

    /// If the topic is a table, checks that it is compacted and has no retention. This check cannot change how older
    /// commands replay, because older protocol versions did not allow tables.
    pub(super) fn check_table(&self) -> Result<(), Rejection> {
        if !self.is_table() || self.asks_compaction() && !self.has_retention() {
            return Ok(());
        }
        Err(Rejection::invalid(
            "a table keeps the newest record of every key, so key_index=true needs cleanup=compact, without \
             delete: set both, or set key_index=false",
        ))
    }

    /// Checks that a change of a topic is compatible with a table's partitioning by key. `self` holds the new settings,
    /// `has` is the current partition count, and `wanted` is the new one.
    pub(super) fn check_table_partitions(&self, has: u32, wanted: u32) -> Result<(), Rejection> {
        let reason = match self.table_partitions() {
            Some(count) if count != has => {
                "a topic of several partitions can become a table only when it is created, because a key may be in \
                 several of them: create another topic with key_index=true, and copy the records"
            }
            Some(_) if wanted != has => {
                "partitions cannot be added to a table, because its keys would move: create another table, and \
                 copy the records"
            }
            _ => return Ok(()),
        };
        Err(Rejection::invalid(reason))
    }
}
