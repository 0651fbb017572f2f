//! Reports the status of a replica's objects in the object store. Readers, metrics and the `describe` and `explain`
//! commands use it.

use super::ReplicaTieringState;
use crate::objects::TieredObject;
use crate::{Event, LocalLogOffsetsAndSize};
use duramen_api::tiering::{TieringState as State, TieringStatus};
use duramen_model::Offset;
use std::ops::Range;
use std::time::{Duration, Instant};

/// How long the status reports a failed download, unless another download completes in the meantime.
const LOAD_FAILURE_SHOWN: Duration = Duration::from_secs(30);
const REPAIR_ADVICE: &str =
    "docs/runbooks.md (\"An object is missing or damaged\") says what to do";

fn describe_gap(gap: &Range<Offset>) -> String {
    format!(
        "the object store lacks the records {} to {}: an object was lost or is not listed, or \
         store.url differs between the nodes; {REPAIR_ADVICE}",
        gap.start,
        gap.end.0 - 1
    )
}

impl ReplicaTieringState {
    /// Returns the tiered object that holds `offset`. The offset must be at or after the partition's start offset, and
    /// before the first locally stored record.
    pub fn object_containing(&self, offset: Offset) -> Option<TieredObject> {
        self.listing.object_containing(offset)
    }

    /// Returns the error message for a read of an offset that no tiered object holds. Returns `None` unless it is
    /// certain that the object is lost.
    pub fn lost_object_message(&self, offset: Offset) -> Option<String> {
        // Do not report a loss after a failed request, because the last listings before the failure may have been
        // incomplete.
        let is_sure = self.gap.is_some() && self.failure.is_none();
        if !is_sure {
            return None;
        }
        self.listing.gap(offset..self.checked_until).map(|gap| describe_gap(&gap))
    }

    /// Returns the reason why this node has no listing of the objects that hold the old records.
    pub fn unlisted_reason(&self) -> &str {
        match &self.failure {
            _ if !self.has_store => "this node has no store.url",
            Some(failure) => failure,
            None => "this node has not listed them yet",
        }
    }

    /// Returns whether an event that a reader reports, such as a damaged object, would change the tiering state.
    pub fn would_change_state(&self, report: &Event) -> bool {
        let damaged_at = self.damage.as_ref().map(|(at, _)| *at);
        match report {
            Event::ObjectUnlisted => !self.is_listing_stale,
            Event::ObjectLoaded(None) => self.load_failure.is_some(),
            Event::ObjectRead(at, damage) => damage.is_some() != (damaged_at == Some(*at)),
            _ => true,
        }
    }

    /// Describes the damage that listing the partition's objects in the object store has revealed, if any.
    pub(super) fn damage_in_store(&self, deleted: Offset) -> Option<String> {
        if let Some(end) = self.listing.conflict() {
            return Some(format!(
                "from offset {end} on, the object store has other records than the partition, so \
                 tiering has stopped; docs/runbooks.md (\"The store is ahead of the nodes\") says \
                 what to do"
            ));
        }
        let first = self.start.unwrap_or_default().max(deleted);
        self.gap.as_ref().filter(|gap| gap.end > first).map(describe_gap)
    }

    /// Returns the tiering status, without the counters of uploaded and downloaded bytes.
    pub fn status(
        &self,
        local: Option<&dyn LocalLogOffsetsAndSize>,
        deleted: Offset,
        now: Instant,
    ) -> TieringStatus {
        let local_start = local.map_or(Offset(0), |local| local.start());
        let first = self.start.unwrap_or_default().max(deleted);
        let stored_end = self.listing.contiguous_end(first);
        let damage = self.damage.as_ref().filter(|(offset, _)| *offset >= first);
        let load = self.load_failure.as_ref().filter(|(at, _)| now - *at < LOAD_FAILURE_SHOWN);
        let (state, reason) = if !self.has_store {
            (State::NoStore, "this node has no store.url".into())
        } else if let Some(damage) = self.damage_in_store(deleted) {
            (State::Damaged, damage)
        } else if let Some((_, damage)) = damage {
            (State::Damaged, format!("{damage}; {REPAIR_ADVICE}"))
        } else if let Some(failure) = self.failure.as_ref().or(load.map(|(_, why)| why)) {
            (State::Failing, failure.clone())
        } else if self.start.is_none() {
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
        let mut status = TieringStatus::new(state, reason);
        status.is_start_known = self.start.is_some() || local.is_some() && local_start <= deleted;
        status.local_start = local_start;
        status.stored_end = stored_end;
        status.stored_bytes = self.listing.bytes();
        let from = self.listing.contiguous_end(first.max(local_start));
        status.pending_bytes = local.map_or(0, |local| local.bytes_from(from));
        status
    }
}
