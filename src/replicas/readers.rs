//! Terminates reads from a replica that leaves the node. No more records arrive there, so a reader that waits for the
//! next one would wait for ever.

use super::LocalReplica;
use duramen_api::readers::Gone;
use duramen_metadata::cluster::Catalogue;

/// Terminates the reads with a reason. If `catalogue` no longer lists the group, the topic was deleted. Otherwise
/// clients can continue at another replica.
pub(crate) fn end(local: &LocalReplica, catalogue: Option<&Catalogue>) {
    let Some(started) = local.started() else { return };
    let is_listed = catalogue.is_none_or(|known| known.placement(local.plan.group).is_some());
    let gone = if is_listed { Gone::Replaced } else { Gone::Deleted };
    started.handle.published().end_readers(gone);
}
