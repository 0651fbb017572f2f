//! The node operations that the gRPC port needs to make backups and to restore topics into a running cluster.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::refusal::Refusal;
use futures_util::future::BoxFuture;
use std::fmt;

/// A node's side of a backup. Callable from any thread; the port has already checked the client's permissions.
pub trait BackupApi: Send + Sync + fmt::Debug {
    /// Prevents the node from removing or compacting records until the returned value is dropped.
    fn hold(&self) -> Box<dyn BackupHoldHandle>;

    /// Returns the age of the state captured by the last backup, or `None` if this node knows of no backup.
    fn age_ms(&self) -> Option<u64>;

    /// Reads the next batches of a partition, from `request.from` up to the end offset that the backup has chosen (its
    /// cut).
    fn read<'a>(
        &'a self,
        request: &'a pb::ReadCutRequest,
    ) -> BoxFuture<'a, Result<pb::FetchResponse, Refusal>>;
}

/// A handle that keeps a node from removing or compacting records for the duration of one backup.
pub trait BackupHoldHandle: Send {
    /// Performs one step of the backup. After an error, the node no longer retains records for this backup.
    fn step(&mut self, step: pb::HoldRequest) -> BoxFuture<'_, Result<pb::HoldResponse, Refusal>>;
}

/// Receives the files of partitions that are being restored. Callable from any thread; the port has already checked the
/// client's permissions.
pub trait RestoreApi: Send + Sync + fmt::Debug {
    /// Stores a part of a file.
    fn upload(&self, request: pb::UploadPartRequest) -> BoxFuture<'_, Result<(), Refusal>>;

    /// Durably prepares the uploaded files for use by a replica. If any files are missing, only returns their names.
    fn seal(
        &self,
        request: pb::FillPartitionRequest,
    ) -> BoxFuture<'_, Result<Vec<String>, Refusal>>;
}
