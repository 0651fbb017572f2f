//! What the gRPC port asks of a node about compaction and cold files.

use bytes::Bytes;
use duramen_api::compaction::CompactionStatus;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::Topic;
use duramen_model::{GroupId, TopicId, TopicName};
use futures_util::future::BoxFuture;
use std::fmt;

/// Callable from any thread. With `start`, a method first requests a pass on each replica that it reports.
pub trait CompactionApi: Send + Sync + fmt::Debug {
    /// The replicas of a topic on this node.
    fn here(&self, name: &str, topic: TopicId, start: bool) -> Vec<pb::ReplicaCompaction>;

    /// All replicas of a topic, by partition and node.
    fn everywhere<'a>(
        &'a self,
        name: &'a TopicName,
        topic: &'a Topic,
        start: bool,
    ) -> BoxFuture<'a, Vec<pb::ReplicaCompaction>>;

    /// Bytes of a cold file of the group's replica on this node; none at the end of the file.
    fn read_cold(
        &self,
        group: GroupId,
        file: String,
        position_bytes: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>>;
}

/// The status as clients get it.
pub fn to_pb(status: CompactionStatus) -> pb::Compaction {
    pb::Compaction {
        state: status.state.code().into(),
        reason: status.reason,
        cold_bytes: status.cold_bytes,
        cold_files: status.cold_files,
        cold_end: status.cold_end.0,
        dirty_bytes: status.dirty_bytes,
        open_bytes: status.open_bytes,
        reclaimed_bytes: status.reclaimed_bytes,
        reclaimed_records: status.reclaimed_records,
        passes: status.passes,
        last_pass_ms: status.last_pass.map_or(0, |at| at.0),
        last_pass_took_ms: status.last_pass_took.as_millis() as u64,
        done_bytes: status.done_bytes,
        total_bytes: status.total_bytes,
        requested: status.is_requested,
        tombstones_due_before: None,
    }
}
