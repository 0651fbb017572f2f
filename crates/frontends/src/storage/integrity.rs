//! What the gRPC port asks of a node about damage in the files of replicas.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::NodeId;
use futures_util::future::BoxFuture;
use std::fmt;
use std::ops::RangeInclusive;

/// Callable from any thread. `groups` are raw numbers of groups. With `start`, a method first requests a check of
/// each replica that it reports.
pub trait IntegrityApi: Send + Sync + fmt::Debug {
    /// The replicas of these groups on this node. Names are left to the caller.
    fn here(&self, groups: RangeInclusive<u64>, start: bool) -> Vec<pb::ReplicaCheck>;

    /// The same of any node, or why it is not known.
    fn at(
        &self,
        node: NodeId,
        groups: RangeInclusive<u64>,
        start: bool,
    ) -> BoxFuture<'_, Result<Vec<pb::ReplicaCheck>, String>>;
}
