//! The state of a replica's tiering, for `describe`, `explain` and metrics.

use super::Tier;
use crate::actors::published::Published;
use crate::api::tiering::{TieringState as State, TieringStatus};
use crate::model::Offset;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// For how long a failed load is reported, if no other follows.
const LOAD_FAILURE_SHOWN: Duration = Duration::from_secs(30);
const REPAIR: &str = "docs/tiering.md (\"An object is missing or damaged\") says what to do";

pub(super) fn lacks(gap: &Range<Offset>) -> String {
    format!(
        "the object store lacks the records {} to {}: an object was lost or is not listed, or \
         store.url differs between the nodes; {REPAIR}",
        gap.start,
        gap.end.0 - 1
    )
}

impl Tier {
    pub fn status(&self, published: &Published) -> TieringStatus {
        let (local, deleted) = (published.local(), published.deleted_before());
        let local_start = local.as_ref().map_or(Offset(0), |local| local.start());
        let notes = self.notes.lock();
        let (start, listing) = (self.start(), notes.listing.clone().unwrap_or_default());
        let first = start.unwrap_or_default().max(deleted);
        let stored_end = listing.reach(first);
        let gap = notes.gap.as_ref().filter(|gap| gap.end > first);
        let damage = notes.damage.as_ref().filter(|(offset, _)| *offset >= first);
        let load = notes.load_failure.as_ref().filter(|(at, _)| at.elapsed() < LOAD_FAILURE_SHOWN);
        let (state, reason) = if self.cache.is_none() {
            (State::NoStore, "this node has no store.url".into())
        } else if let Some(end) = listing.conflict() {
            let reason = format!(
                "from offset {end} on, the object store has other records than the partition, so \
                 tiering has stopped; docs/tiering.md (\"The store is ahead of the nodes\") says \
                 what to do"
            );
            (State::Damaged, reason)
        } else if let Some(gap) = gap {
            (State::Damaged, lacks(gap))
        } else if let Some((_, damage)) = damage {
            (State::Damaged, format!("{damage}; {REPAIR}"))
        } else if let Some(failure) = notes.failure.as_ref().or(load.map(|(_, why)| why)) {
            (State::Failing, failure.clone())
        } else if start.is_none() {
            (State::Listing, "this node has not listed the partition's objects yet".into())
        } else if stored_end == first {
            (State::Working, "no record is in the store yet; segments go there when closed".into())
        } else {
            let reason = format!(
                "the store has the records before offset {stored_end}, this node those from \
                 {local_start} on"
            );
            (State::Working, reason)
        };
        drop(notes);
        let mut status = TieringStatus::new(state, reason);
        status.is_start_known = start.is_some() || local.is_some() && local_start <= deleted;
        (status.local_start, status.stored_end) = (local_start, stored_end);
        status.stored_bytes = listing.bytes();
        let from = listing.reach(first.max(local_start));
        status.pending_bytes = local.map_or(0, |local| local.bytes_from(from));
        status.uploaded_bytes = self.uploaded_bytes.load(Ordering::Relaxed);
        status.downloaded_bytes = self.downloaded_bytes.load(Ordering::Relaxed);
        status
    }
}
