//! Decides which tiering work is due for a replica: listing, uploading or deleting objects.

use super::TierState;
use super::state::PAUSE_MIN;
use crate::history::{Command, HistoryInputs};
use duramen_model::Offset;
use std::ops::Range;
use std::time::Duration;

/// The interval between routine listings, which detect lost objects.
const REFRESH: Duration = Duration::from_secs(600);
/// The interval between listings while objects are missing.
const REFRESH_WITH_GAP: Duration = Duration::from_secs(15);
/// The number of objects in one page of a listing. If a partition has more, routine listings cover only its newest
/// objects, with one full listing per `REFRESH`.
const PAGE_OBJECTS: usize = 1000;
/// The interval at which an idle replica checks for work.
const LOOK_AT_REST: Duration = Duration::from_secs(5);

/// The tiering work that is due for a replica. The objects are listed first, and the result may change the remaining
/// work. Followers only list objects, because only the leader modifies the object store.
#[derive(Debug, Default)]
pub(super) struct DueTieringWork {
    pub lists: bool,
    /// The initial start offset to record in the object store, if earlier records were deleted before tiering began.
    pub begins_at: Option<Offset>,
    /// The new start offset to record in the object store, if retention or a client's deletion has advanced it.
    pub starts_at: Option<Offset>,
    /// Whether objects below the start offset must be deleted.
    pub deletes: bool,
    /// The offsets to upload. They are in closed segments, below the last stable offset, and not in any object yet.
    pub uploads: Option<Range<Offset>>,
    /// Whether the replica can check for work less often, because only an append or a read could make work due soon.
    is_at_rest: bool,
}

impl DueTieringWork {
    /// Returns whether any work other than an upload is due.
    pub fn has_upkeep(&self) -> bool {
        self.lists || self.deletes || self.begins_at.or(self.starts_at).is_some()
    }
}

impl TierState {
    /// The delay after an append before a replica checks for work, and the interval between checks while work is
    /// imminent.
    pub const LOOK_SOON: Duration = Duration::from_millis(500);

    /// Checks whether the replica has tiering work to do, and if so, asks for permission to run a sync cycle with the
    /// object store. Also schedules the next check.
    pub(crate) fn check_for_work(&mut self, facts: &HistoryInputs<'_>, out: &mut Vec<Command>) {
        if !self.has_store || !self.is_open {
            return;
        }
        let due = self.due_work(facts);
        let needs = [due.has_upkeep(), due.uploads.is_some()];
        if self.turn.is_none() {
            for may_upload in [false, true] {
                let kind = usize::from(may_upload);
                if needs[kind] && !std::mem::replace(&mut self.awaited[kind], true) {
                    out.push(Command::AwaitTurn { may_upload });
                }
            }
        }
        let is_at_rest = due.is_at_rest && needs == [false; 2];
        out.push(Command::LookIn(if is_at_rest { LOOK_AT_REST } else { Self::LOOK_SOON }));
    }

    /// Chooses the offset from which to list the partition's objects, or returns `None` to list them all. A partial
    /// listing starts at the object that contains the local start offset `local`, or else at the newest object.
    pub(super) fn begin_listing(
        &mut self,
        local: Offset,
        facts: &HistoryInputs<'_>,
    ) -> Option<Offset> {
        let is_routine = self.listed_whole.is_some_and(|at| facts.instant - at < REFRESH)
            && self.listed.is_some_and(|(_, listed_as)| listed_as == facts.led)
            && !self.is_doubted
            && self.suspected.is_none()
            && self.failure.is_none();
        let long = Some(&self.listing).filter(|it| is_routine && it.objects().len() > PAGE_OBJECTS);
        let first =
            long.and_then(|it| it.object_containing(local).or(it.objects().last().copied()));
        if first.is_none() {
            self.listed_whole = Some(facts.instant);
        }
        first.map(|object| object.base)
    }

    pub(super) fn due_work(&self, facts: &HistoryInputs<'_>) -> DueTieringWork {
        let HistoryInputs { instant: now, deleted, led, .. } = *facts;
        let listing = &self.listing;
        if self.retry_at.is_some_and(|at| at > now) {
            return DueTieringWork::default();
        }
        let Some(local) = facts.local else {
            return DueTieringWork::default();
        };
        let (Some((listed_at, listed_as)), Some(start)) = (self.listed, self.start) else {
            return DueTieringWork { lists: true, ..DueTieringWork::default() };
        };
        if listing.conflict().is_some() {
            return DueTieringWork {
                lists: now - listed_at >= REFRESH_WITH_GAP,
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
        let retained =
            listing.retention_start(self.retention, pending, facts.wall).min(seen).max(deleted);
        let awaits_leader = led.is_none() && (self.wanted > covered || retained > first);
        let pause = self.listing_interval(covered, local.start(), awaits_leader);
        let lists =
            now - listed_at >= pause || self.listed_whole.is_some_and(|at| now - at >= REFRESH);
        let is_at_rest = pause == REFRESH && self.retention.age_max.is_none_or(|age| age > REFRESH);
        if led.is_none() {
            return DueTieringWork { lists, is_at_rest, ..DueTieringWork::default() };
        }
        let until = local.closed_end().min(facts.stable);
        let reached = from.max(self.searched);
        DueTieringWork {
            lists: lists || listed_as != led,
            begins_at: Some(start).filter(|start| *start > listing.start()),
            starts_at: Some(retained).filter(|retained| *retained > start),
            deletes: !listing.obsolete_names(1).is_empty(),
            uploads: (until > reached).then_some(from..until),
            is_at_rest: is_at_rest && local.closed_end() <= reached,
        }
    }

    /// Returns the time between the last listing and the next.
    fn listing_interval(
        &self,
        covered: Offset,
        local_start: Offset,
        awaits_leader: bool,
    ) -> Duration {
        // List again soon if local records are waiting to be removed. Their removal requires a fresh listing, which
        // ensures that none is removed while the object store is unreachable.
        let may_release = self.wanted.min(covered) > self.granted.max(local_start);
        let is_behind = covered < local_start && self.gap.is_none();
        if may_release || is_behind || self.is_doubted || self.failure.is_some() {
            PAUSE_MIN
        } else if self.gap.is_some() {
            REFRESH_WITH_GAP
        } else if awaits_leader {
            self.poll.max(PAUSE_MIN)
        } else {
            REFRESH
        }
    }
}
