//! The node's backup and restore interfaces. The gRPC services call these traits to back up the node's data, and to
//! restore topics into the running cluster.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_cluster::refusal::Refusal;
use futures_util::future::BoxFuture;
use std::fmt;

/// The operations that a node performs for a client that makes a backup. They can be called from any thread. They do
/// not check the client's permissions, because the gRPC port has already done so.
pub trait BackupApi: Send + Sync + fmt::Debug {
    /// Prevents the node from removing or compacting records until the returned value is dropped.
    fn hold(&self) -> Box<dyn BackupRetentionGuard>;

    /// Returns the age of the state captured by the last backup, or `None` if this node knows of no backup.
    fn age_ms(&self) -> Option<u64>;

    /// Reads a partition's next batches for a backup. The read starts at `request.from`, and never goes beyond the end
    /// offset that the backup has chosen for the partition.
    fn read<'a>(
        &'a self,
        request: &'a pb::ReadCutRequest,
    ) -> BoxFuture<'a, Result<pb::FetchResponse, Refusal>>;
}

/// A handle that keeps a node from removing or compacting records for the duration of one backup.
pub trait BackupRetentionGuard: Send {
    /// Performs one step of the backup. After an error, the node no longer retains records for this backup.
    fn step(&mut self, step: pb::HoldRequest) -> BoxFuture<'_, Result<pb::HoldResponse, Refusal>>;
}

/// Receives the files of partitions that are being restored. The methods can be called from any thread. They do not
/// check the client's permissions, because the gRPC port has already done so.
pub trait RestoreApi: Send + Sync + fmt::Debug {
    /// Stores one uploaded chunk of a restored partition's file.
    fn upload(&self, request: pb::UploadPartRequest) -> BoxFuture<'_, Result<(), Refusal>>;

    /// Completes a partition's upload by making its files durable and ready for use by a replica. If any files are
    /// still missing, this method returns their names and leaves the upload incomplete.
    fn seal(
        &self,
        request: pb::FillPartitionRequest,
    ) -> BoxFuture<'_, Result<Vec<String>, Refusal>>;
}
