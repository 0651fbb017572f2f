//! What the gRPC port asks of a node for backups, and for topics that are restored into its cluster.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::refusal::Refusal;
use futures_util::future::BoxFuture;
use std::fmt;

/// Callable from any thread. The port has checked the client's permissions.
pub trait BackupApi: Send + Sync + fmt::Debug {
    /// The node removes and compacts no records while the returned value lives.
    fn hold(&self) -> Box<dyn HeldNode>;

    /// How old the state in the last backup is; `None` if this node knows of none.
    fn age_ms(&self) -> Option<u64>;

    /// The next batches of a partition as it was at its cut, from `request.from` on.
    fn read<'a>(
        &'a self,
        request: &'a pb::ReadCutRequest,
    ) -> BoxFuture<'a, Result<pb::FetchResponse, Refusal>>;
}

/// A node for the time of one backup.
pub trait HeldNode: Send {
    /// Takes a step. An error ends the hold.
    fn step(&mut self, step: pb::HoldRequest) -> BoxFuture<'_, Result<pb::HoldResponse, Refusal>>;
}

/// The files of partitions that are being restored. Callable from any thread; the port has checked the client's
/// permissions.
pub trait RestoreApi: Send + Sync + fmt::Debug {
    /// Stores a part of a file.
    fn upload(&self, request: pb::UploadPartRequest) -> BoxFuture<'_, Result<(), Refusal>>;

    /// Makes the uploaded files ready for a replica, durably. If some are missing, it only returns their names.
    fn seal(
        &self,
        request: pb::FillPartitionRequest,
    ) -> BoxFuture<'_, Result<Vec<String>, Refusal>>;
}
