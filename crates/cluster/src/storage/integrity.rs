//! The node's interface for integrity checks of replicas' files, as used by the gRPC port.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::NodeId;
use futures_util::future::BoxFuture;
use std::fmt;
use std::ops::RangeInclusive;

/// The data that an integrity check reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckScope {
    /// The replica's files.
    Files,
    /// The replica's files, and on a leader also the records that are only in the object store.
    FilesAndTiered,
}

impl CheckScope {
    /// Returns the scope of the check that a request starts, if it starts one.
    pub fn of_request(start: bool, tiered: bool) -> Option<Self> {
        start.then_some(if tiered { Self::FilesAndTiered } else { Self::Files })
    }
}

/// Reports the status of the integrity checks of replicas' files. It can be called from any thread.
///
/// In both methods, `groups` selects the replicas by a range of Raft group ids. If `start` is set, the method first
/// requests a new check of each selected replica.
pub trait IntegrityApi: Send + Sync + fmt::Debug {
    /// Returns the integrity check status of this node's replicas of the given Raft groups. The name fields of the
    /// results are left for the caller to fill in.
    fn local_status(
        &self,
        groups: RangeInclusive<u64>,
        start: Option<CheckScope>,
    ) -> BoxFuture<'_, Vec<pb::ReplicaCheck>>;

    /// Returns the integrity check status of the replicas that `node` has of the given Raft groups, or the error that
    /// prevented reading it.
    fn node_status(
        &self,
        node: NodeId,
        groups: RangeInclusive<u64>,
        start: Option<CheckScope>,
    ) -> BoxFuture<'_, Result<Vec<pb::ReplicaCheck>, String>>;
}
