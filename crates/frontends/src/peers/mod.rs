//! Calls to other nodes. They arrive in `grpc/peer.rs`. The folders `groups/`, `storage/` and `transactions/` add the
//! calls of their features to [`OtherNode`].

pub mod forward;
pub mod links;

use crate::peers::links::NodeLinks;
use std::time::Duration;

/// How long the node may take to answer.
pub const CALL_MAX: Duration = Duration::from_secs(5);

/// Another node of this cluster.
#[derive(Debug)]
pub struct OtherNode<'l> {
    pub links: &'l NodeLinks,
    pub address: String,
    pub cluster_id: String,
}
