//! Ends reads from a replica that leaves the node or restarts. No more records arrive there, so a
//! reader that waits for the next one would wait for ever.

use super::Local;
use crate::api::readers::Gone;
use crate::cluster::Catalogue;

/// Ends the reads with a reason. If `catalogue` no longer lists the group, the topic was deleted;
/// otherwise clients can go on at another replica.
pub(crate) fn end(local: &Local, catalogue: Option<&Catalogue>) {
    let Some(planted) = local.planted() else { return };
    let is_listed = catalogue.is_none_or(|known| known.placement(local.plan.group).is_some());
    let gone = if is_listed { Gone::Replaced } else { Gone::Deleted };
    planted.handle.published().end_readers(gone);
}
