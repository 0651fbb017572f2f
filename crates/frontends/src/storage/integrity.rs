//! The node's interface for integrity checks of replicas' files, as used by the gRPC port.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::NodeId;
use futures_util::future::BoxFuture;
use std::fmt;
use std::ops::RangeInclusive;

/// Reports on integrity checks. Callable from any thread. `groups` is a range of raw group ids. With `start`, a method
/// first requests a check of each replica that it reports.
pub trait IntegrityApi: Send + Sync + fmt::Debug {
    /// Returns the check status of these groups' replicas on this node. The caller fills in the names.
    fn here(&self, groups: RangeInclusive<u64>, start: bool) -> Vec<pb::ReplicaCheck>;

    /// Returns the check status of these groups' replicas on any node, or the error that prevented reading it.
    fn at(
        &self,
        node: NodeId,
        groups: RangeInclusive<u64>,
        start: bool,
    ) -> BoxFuture<'_, Result<Vec<pb::ReplicaCheck>, String>>;
}
