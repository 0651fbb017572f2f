//! Decides which tiering work is due for a replica: listing, uploading or deleting objects.

use super::ReplicaTieringState;
use super::state::PAUSE_MIN;
use crate::{HistoryCommand, HistoryInputs};
use duramen_hooks::{coverage_point, knob};
use duramen_model::Offset;
use std::ops::Range;
use std::time::Duration;

/// The interval at which a replica routinely lists its objects in the object store, in order to detect lost ones.
const REFRESH: Duration = Duration::from_secs(600);
/// The shorter interval at which a replica lists its objects while some of them are missing from the object store.
const REFRESH_WITH_GAP: Duration = Duration::from_secs(15);
/// The number of objects in one page of a listing. If a partition has more, routine listings cover only its newest
/// objects, with one full listing per `REFRESH`.
const PAGE_OBJECTS: usize = 1000;
/// The interval at which an idle replica checks whether tiering work is due.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The tiering work that is due for a replica. The objects are listed first, and the result may change the remaining
/// work. Followers only list objects, because only the leader modifies the object store.
#[derive(Debug, Default)]
pub(super) struct DueTieringWork {
    pub needs_listing: bool,
    /// The initial start offset to record in the object store, if earlier records were deleted before tiering began.
    pub initial_start: Option<Offset>,
    /// The new start offset to record in the object store, if retention or a client's deletion has advanced it.
    pub required_start: Option<Offset>,
    /// Whether objects below the start offset must be deleted.
    pub needs_deletion: bool,
    /// The offsets to upload. They are in closed segments, below the last stable offset, and not in any object yet.
    pub upload_range: Option<Range<Offset>>,
    /// Whether the replica can check for work less often, because only an append or a read could make work due soon.
    is_idle: bool,
}

impl DueTieringWork {
    /// Returns whether any work other than an upload is due.
    pub fn has_upkeep(&self) -> bool {
        self.needs_listing
            || self.needs_deletion
            || self.initial_start.or(self.required_start).is_some()
    }
}

impl ReplicaTieringState {
    /// The delay after an append before a replica checks for work, and the interval between checks while work is
    /// imminent.
    pub const ACTIVE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

    /// Checks whether the replica has tiering work to do, and if so, asks for permission to run a sync cycle with the
    /// object store. Also schedules the next check.
    pub(crate) fn check_for_work(
        &mut self,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        if !self.has_store || !self.is_open {
            return;
        }
        let due = self.due_work(inputs);
        let needs = [due.has_upkeep(), due.upload_range.is_some()];
        if self.cycle.is_none() {
            for may_upload in [false, true] {
                let kind = usize::from(may_upload);
                if needs[kind] && !std::mem::replace(&mut self.requested_cycles[kind], true) {
                    out.push(HistoryCommand::AcquireStorePermit { may_upload });
                }
            }
        }
        let is_at_rest = due.is_idle && needs == [false; 2];
        out.push(HistoryCommand::ScheduleCheck(if is_at_rest {
            IDLE_CHECK_INTERVAL
        } else {
            Self::ACTIVE_CHECK_INTERVAL
        }));
    }

    /// Chooses the offset from which to list the partition's objects, or returns `None` to list them all. A partial
    /// listing starts at the object that contains the local start offset `local`, or else at the newest object.
    pub(super) fn begin_listing(
        &mut self,
        local: Offset,
        inputs: &HistoryInputs<'_>,
    ) -> Option<Offset> {
        let is_routine = self.last_full_listing_at.is_some_and(|at| inputs.instant - at < REFRESH)
            && self.last_listing.is_some_and(|(_, listed_as)| listed_as == inputs.leader_term)
            && !self.is_listing_stale
            && self.suspected_gap.is_none()
            && self.failure.is_none();
        let page_objects = knob!("tiering.page-objects", PAGE_OBJECTS, [1, 3]);
        let long = Some(&self.listing).filter(|it| is_routine && it.objects().len() > page_objects);
        let first =
            long.and_then(|it| it.object_containing(local).or(it.objects().last().copied()));
        if first.is_none() {
            self.last_full_listing_at = Some(inputs.instant);
        }
        coverage_point!("tiering.partial-listing", first.is_some());
        first.map(|object| object.base)
    }

    pub(super) fn due_work(&self, inputs: &HistoryInputs<'_>) -> DueTieringWork {
        let HistoryInputs { instant: now, deleted_before: deleted, leader_term: led, .. } = *inputs;
        let listing = &self.listing;
        if self.retry_at.is_some_and(|at| at > now) {
            return DueTieringWork::default();
        }
        let Some(local) = inputs.local else {
            return DueTieringWork::default();
        };
        let (Some((listed_at, listed_as)), Some(start)) = (self.last_listing, self.start) else {
            return DueTieringWork { needs_listing: true, ..DueTieringWork::default() };
        };
        if listing.conflict().is_some() {
            return DueTieringWork {
                needs_listing: now - listed_at >= REFRESH_WITH_GAP,
                ..DueTieringWork::default()
            };
        }
        let first = start.max(deleted);
        let covered = listing.contiguous_end(first);
        let from = listing.contiguous_end(first.max(local.start()));
        let pending = self.retention.bytes_max.map_or(0, |_| local.bytes_from(from));
        // Retention must not pass a gap in the listing until a second listing has confirmed the gap. The missing object
        // may still exist, and its records may have newer timestamps than those after it.
        let seen = if self.gap.is_some() { listing.end() } else { covered };
        let overdue = self.closing_times.expired_before(first, self.retention.age_max, inputs.wall);
        let retained = listing
            .retention_start(self.retention, pending, inputs.wall)
            .max(overdue)
            .min(seen)
            .max(deleted);
        let awaits_leader = led.is_none() && (self.retention_target > covered || retained > first);
        let pause = self.listing_interval(covered, local.start(), awaits_leader);
        let lists = now - listed_at >= pause
            || self.last_full_listing_at.is_some_and(|at| now - at >= REFRESH);
        let is_at_rest = pause == REFRESH && self.retention.age_max.is_none_or(|age| age > REFRESH);
        if led.is_none() {
            return DueTieringWork {
                needs_listing: lists,
                is_idle: is_at_rest,
                ..DueTieringWork::default()
            };
        }
        let until = local.closed_end().min(inputs.stable);
        let reached = from.max(self.aborted_until);
        DueTieringWork {
            needs_listing: lists || listed_as != led,
            initial_start: Some(start).filter(|start| *start > listing.start()),
            required_start: Some(retained).filter(|retained| *retained > start),
            needs_deletion: !listing.obsolete_names(1).is_empty(),
            upload_range: (until > reached).then_some(from..until),
            is_idle: is_at_rest && local.closed_end() <= reached,
        }
    }

    /// Returns how long the replica waits after listing its objects in the object store before it lists them again.
    fn listing_interval(
        &self,
        covered: Offset,
        local_start: Offset,
        awaits_leader: bool,
    ) -> Duration {
        // List again soon if local records are waiting to be removed. Their removal requires a fresh listing, which
        // ensures that none is removed while the object store is unreachable.
        let may_release =
            self.retention_target.min(covered) > self.removable_before.max(local_start);
        let is_behind = covered < local_start && self.gap.is_none();
        if may_release || is_behind || self.is_listing_stale || self.failure.is_some() {
            PAUSE_MIN
        } else if self.gap.is_some() {
            REFRESH_WITH_GAP
        } else if awaits_leader {
            self.poll_interval.max(PAUSE_MIN)
        } else {
            REFRESH
        }
    }
}
