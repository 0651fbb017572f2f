//! Terminates the reads of a replica that is removed from this node. The replica gets no more records, so a reader that
//! waits for the next record would otherwise wait forever.

use super::LocalReplica;
use duramen_api::readers::Gone;
use duramen_metadata::cluster::Catalogue;

/// Terminates the replica's reads, and tells the readers why. If `catalogue` no longer lists the replica's Raft group,
/// the reason is that the topic was deleted. Otherwise the replica was replaced, and clients can use another one.
pub(crate) fn end(local: &LocalReplica, catalogue: Option<&Catalogue>) {
    let Some(started) = local.started() else { return };
    let is_listed = catalogue.is_none_or(|known| known.placement(local.plan.group).is_some());
    let gone = if is_listed { Gone::Replaced } else { Gone::Deleted };
    started.handle.published().end_readers(gone);
}
