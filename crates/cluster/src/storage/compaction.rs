//! The node's interface for compaction and cold files, as used by the gRPC port.

use bytes::Bytes;
use duramen_api::compaction::CompactionStatus;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::cluster::Topic;
use duramen_model::{GroupId, TopicId, TopicName};
use futures_util::future::BoxFuture;
use std::fmt;

/// Reports the compaction status of replicas, and reads their cold files. It can be called from any thread. If a
/// method's `start` argument is set, the method first requests a compaction run on each replica that it reports.
pub trait CompactionApi: Send + Sync + fmt::Debug {
    /// Returns the compaction status of a topic's replicas on this node.
    fn local_status<'a>(
        &'a self,
        name: &'a str,
        topic: TopicId,
        start: bool,
    ) -> BoxFuture<'a, Vec<pb::ReplicaCompaction>>;

    /// Returns the compaction status of all replicas of a topic, by partition and node.
    fn cluster_status<'a>(
        &'a self,
        name: &'a TopicName,
        topic: &'a Topic,
        start: bool,
    ) -> BoxFuture<'a, Vec<pb::ReplicaCompaction>>;

    /// Reads a chunk of a cold file from this node's replica of the Raft group `group`. The result is empty at the end
    /// of the file.
    fn read_cold(
        &self,
        group: GroupId,
        file: String,
        position_bytes: u64,
        bytes_max: u64,
    ) -> BoxFuture<'_, Result<Bytes, String>>;
}

/// Converts a compaction status to its protobuf message.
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
