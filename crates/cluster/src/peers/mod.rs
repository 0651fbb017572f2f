//! Calls to other nodes, which receive them in `grpc/peer.rs`. The folders `groups/`, `storage/` and `transactions/`
//! add the calls of their features to [`RemoteNodeClient`]. Start reading at `connection_pool.rs`.

pub mod connection_pool;
pub mod forward;
mod leader_wait;
pub mod renewal;
pub mod router;

use crate::peers::connection_pool::PeerConnectionPool;
use duramen_model::NodeId;
use std::time::Duration;

/// The timeout of a call to another node.
pub const CALL_MAX: Duration = Duration::from_secs(5);

/// A client for calls to one other node of this cluster.
#[derive(Debug)]
pub struct RemoteNodeClient<'l> {
    pub links: &'l PeerConnectionPool,
    pub node: NodeId,
    pub address: String,
    pub cluster_id: String,
}
