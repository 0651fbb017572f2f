//! The settings that move a topic's old records to the object store.

use super::catalogue::{INTERNAL, TopicSettings};
use super::command::Rejection;

/// The setting that limits how long records stay on the nodes' disks.
pub const LOCAL_RETENTION: &str = "local_retention";
/// The setting that limits how many bytes of a partition stay on the nodes' disks.
pub const LOCAL_RETENTION_BYTES: &str = "local_retention_bytes";
/// Kafka's setting that enables tiering. The stored value has no effect in duramen, where a topic is tiered if it sets
/// `local_retention` or `local_retention_bytes`.
pub const REMOTE_STORAGE: &str = "remote.storage.enable";
/// Kafka's names for the two local retention limits, each paired with duramen's name.
pub const LOCAL_RENAMED: [(&str, &str); 2] =
    [("local.retention.ms", LOCAL_RETENTION), ("local.retention.bytes", LOCAL_RETENTION_BYTES)];
/// The error message with which a node that has no object store rejects tiering settings.
pub const NO_STORE: &str = "this node has no object store for old records: give every node the same \
                            store.url, and start it again (docs/build/tiering.md)";
const COPY_DISABLE: &str = "remote.log.copy.disable";

impl TopicSettings {
    /// Returns whether the topic's old records move to the object store.
    pub fn is_tiered(&self) -> bool {
        self.0.contains_key(LOCAL_RETENTION) || self.0.contains_key(LOCAL_RETENTION_BYTES)
    }

    /// Checks that tiering is compatible with the other settings. This check cannot change how older commands replay,
    /// because older protocol versions did not allow tiering.
    pub(super) fn check_tiering(&self, before: Option<&Self>) -> Result<(), Rejection> {
        let reason = if !self.is_tiered() {
            if !before.is_some_and(Self::is_tiered) {
                return Ok(());
            }
            "tiering cannot be turned off, because old records may be in the store alone: to keep \
             new records on the nodes too, set local_retention=none (local.retention.ms=-2)"
        } else if self.0.contains_key(INTERNAL) {
            "an internal topic cannot be tiered: leave out local_retention"
        } else if self.asks_compaction() {
            "a topic cannot be both compacted and tiered: leave out cleanup=compact or \
             local_retention (remote.storage.enable)"
        } else if self.record_bytes().is_some() {
            "a topic with record_bytes cannot be tiered: leave out local_retention"
        } else if self.0.get(COPY_DISABLE).is_some_and(|value| value == "true") {
            "uploads of a tiered topic cannot be stopped: leave out remote.log.copy.disable"
        } else {
            return Ok(());
        };
        Err(Rejection::invalid(reason))
    }
}
