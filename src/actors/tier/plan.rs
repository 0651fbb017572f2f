//! Decides which requests to the store a replica needs now.

use super::Tier;
use super::state::{Notes, PAUSE_MIN};
use crate::actors::published::Published;
use crate::model::{Offset, Term, Timestamp};
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// How often the objects are listed without a reason, which finds those that are lost.
const REFRESH: Duration = Duration::from_secs(600);
/// How often they are listed while some are missing.
const REFRESH_WITH_GAP: Duration = Duration::from_secs(15);
/// So many objects fill a page of a listing. With more, only the newest are listed between two refreshes.
const PAGE_OBJECTS: usize = 1000;

/// What is to be done. A listing comes first, and may change the rest. Only a leader changes the store.
#[derive(Debug, Default)]
pub(crate) struct Due {
    pub lists: bool,
    /// The start to store because the records before it were gone when tiering began.
    pub begins_at: Option<Offset>,
    /// The start that retention or a client asks for.
    pub starts_at: Option<Offset>,
    /// Whether objects lie before the start.
    pub deletes: bool,
    /// The closed, stable records that the store lacks.
    pub uploads: Option<Range<Offset>>,
}

impl Due {
    /// Whether there is more to do than an upload.
    pub fn has_upkeep(&self) -> bool {
        self.lists || self.deletes || self.begins_at.or(self.starts_at).is_some()
    }
}

impl Tier {
    /// The offset at which the next listing begins: that of the oldest object whose records are also local. `None` if
    /// it must show all objects.
    pub fn begin_listing(&self, local_start: Offset, led: Option<Term>) -> Option<Offset> {
        let mut notes = self.notes.lock();
        let is_routine = notes.listed_whole.is_some_and(|at| at.elapsed() < REFRESH)
            && notes.listed.is_some_and(|(_, listed_as)| listed_as == led)
            && !notes.is_doubted
            && notes.suspected.is_none()
            && notes.failure.is_none();
        let long =
            notes.listing.as_ref().filter(|it| is_routine && it.objects().len() > PAGE_OBJECTS);
        let first = long.and_then(|it| it.holding(local_start).or(it.objects().last().copied()));
        if first.is_none() {
            notes.listed_whole = Some(Instant::now());
        }
        first.map(|object| object.base)
    }

    /// `led`: the term in which the replica leads.
    pub fn due(&self, published: &Published, led: Option<Term>, wall: Timestamp) -> Due {
        let (Some(local), now) = (published.local(), Instant::now()) else { return Due::default() };
        let (settled, deleted) = (published.settled(), published.deleted_before());
        let notes = self.notes.lock();
        if notes.retry_at.is_some_and(|at| now < at) {
            return Due::default();
        }
        let (Some(listing), Some((listed_at, listed_as)), Some(start)) =
            (&notes.listing, notes.listed, self.start())
        else {
            return Due { lists: true, ..Due::default() };
        };
        if listing.conflict().is_some() {
            return Due { lists: now - listed_at >= REFRESH_WITH_GAP, ..Due::default() };
        }
        let first = start.max(deleted);
        let (covered, from) = (listing.reach(first), listing.reach(first.max(local.start())));
        let pending = self.retention.bytes_max.map_or(0, |_| local.bytes_from(from));
        // An object that one listing lacks may exist, and be younger than those after it.
        let seen = if notes.gap.is_some() { listing.end() } else { covered };
        let retained = listing.retained(self.retention, pending, wall).min(seen).max(deleted);
        let awaits_leader = led.is_none() && (notes.wanted > covered || retained > first);
        let pause = pause(&notes, covered, local.start(), awaits_leader);
        let lists =
            now - listed_at >= pause || notes.listed_whole.is_some_and(|at| now - at >= REFRESH);
        if led.is_none() {
            return Due { lists, ..Due::default() };
        }
        let until = local.closed_end().min(settled.stable);
        Due {
            lists: lists || listed_as != led,
            begins_at: Some(start).filter(|start| *start > listing.start()),
            starts_at: Some(retained).filter(|retained| *retained > start),
            deletes: !listing.needless(1).is_empty(),
            uploads: (until > from.max(notes.searched)).then_some(from..until),
        }
    }
}

/// How long after the last listing the next one is due.
fn pause(notes: &Notes, covered: Offset, local_start: Offset, awaits_leader: bool) -> Duration {
    // Local records go only by a new listing, so none goes while the store is away.
    let may_release = notes.wanted.min(covered) > notes.granted.max(local_start);
    let is_behind = covered < local_start && notes.gap.is_none();
    if may_release || is_behind || notes.is_doubted || notes.failure.is_some() {
        PAUSE_MIN
    } else if notes.gap.is_some() {
        REFRESH_WITH_GAP
    } else if awaits_leader {
        notes.poll.max(PAUSE_MIN)
    } else {
        REFRESH
    }
}
