//! Calls of one node's services to those of another. They arrive in `grpc/peer`.

mod cold_files;
pub(crate) mod shares;
mod transactions;

use crate::links::NodeLinks;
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
