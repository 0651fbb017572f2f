//! What a tiered replica knows of its objects. `plan` says which requests to the store it needs, and `turn` makes them
//! one after another.

use super::turn::Turn;
use crate::history::{Command, Facts};
use crate::tiering::{Listing, Retention};
use duramen_model::{Offset, Term};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The shortest time between two listings of a partition, and the first pause after a failure.
pub(super) const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest time between two listings of a follower that waits for its leader's uploads or deletions.
const POLL_MAX: Duration = Duration::from_secs(60);

/// What an operator should learn from the node's log.
#[derive(Debug)]
pub enum Note {
    /// Requests to the store have begun to fail.
    Failing(String),
    Working,
    /// The store lacks records, or has wrong ones.
    Damaged(String),
    LoadFailed(String),
    ObjectDamaged(String),
    /// The records in the store start here now.
    Starts(Offset),
}

/// What the settings of a tiered topic and of its node say about the store.
#[derive(Debug, Clone, Copy)]
pub struct TierSettings {
    pub retention: Retention,
    pub has_store: bool,
}

#[derive(Debug, Clone, Default)]
pub struct TierState {
    pub(super) retention: Retention,
    pub(super) has_store: bool,
    /// Whether this generation's log is open.
    pub(super) is_open: bool,
    /// The replica had no record below this offset when it became tiered.
    floor: Offset,
    /// Where the partition starts, apart from what clients have deleted; `None` before the first listing.
    pub(super) start: Option<Offset>,
    pub(super) listing: Arc<Listing>,
    /// When the last listing ended, and the term in which the replica led when it began.
    pub(super) listed: Option<(Instant, Option<Term>)>,
    /// When the last listing of all objects began.
    pub(super) listed_whole: Option<Instant>,
    /// Grows while listings show nothing new.
    pub(super) poll: Duration,
    /// A reader found the listing outdated.
    pub(super) is_doubted: bool,
    /// Local retention would remove the records below this offset …
    pub(super) wanted: Offset,
    /// … and may remove those below this one.
    pub(super) granted: Offset,
    /// Up to here there was nothing to upload but aborted records.
    pub(super) searched: Offset,
    /// What the last listing lacked below the local start.
    pub(super) suspected: Option<Range<Offset>>,
    /// The same, if the listing before lacked it too. One alone may have run beside retention.
    pub(super) gap: Option<Range<Offset>>,
    /// The local start before the last listing. With a gap, later ones up to here are damage too.
    pub(super) judged_end: Offset,
    /// Whether it waits for a turn without an upload, and for one with.
    pub(super) awaited: [bool; 2],
    pub(super) turn: Option<Turn>,
    /// Why the last turn failed.
    pub(super) failure: Option<String>,
    /// How many turns have failed in a row.
    pub(super) failures: u32,
    pub(super) retry_at: Option<Instant>,
    /// Why the last load failed, and when.
    pub(super) load_failure: Option<(Instant, String)>,
    /// Where a reader found an object damaged.
    pub(super) damage: Option<(Offset, String)>,
}

impl TierState {
    pub fn new(retention: Retention, has_store: bool) -> Self {
        Self { retention, has_store, ..Self::default() }
    }

    pub(crate) fn set_retention(&mut self, retention: Retention) {
        self.retention = retention;
        if let Some(turn) = &mut self.turn {
            turn.has_new_settings = true;
        }
    }

    pub(crate) fn restarted(&self) -> Self {
        Self { is_open: false, awaited: [false; 2], turn: None, ..self.clone() }
    }

    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Where the partition starts, apart from what clients have deleted; `None` before the first listing.
    pub fn start(&self) -> Option<Offset> {
        self.start
    }

    /// Whether the store must have objects of a replica whose records begin at `local_start`.
    pub fn expects_objects(&self, local_start: Offset, deleted: Offset) -> bool {
        self.floor.max(deleted) < local_start
    }

    pub(crate) fn granted(&self) -> Offset {
        self.granted
    }

    pub(crate) fn opened(
        &mut self,
        floor: Option<Offset>,
        facts: &Facts<'_>,
        out: &mut Vec<Command>,
    ) {
        (self.is_open, self.floor) = (true, floor.unwrap_or(self.floor));
        self.look(facts, out);
    }

    pub(crate) fn housekept(
        &mut self,
        wanted: Option<Offset>,
        facts: &Facts<'_>,
        out: &mut Vec<Command>,
    ) {
        if wanted > Some(self.wanted) {
            self.poll = Duration::ZERO;
        }
        self.wanted = wanted.unwrap_or(self.wanted);
        self.look(facts, out);
    }

    /// Takes a listing that began when the local records started at `local_start`. Returns whether more of them may
    /// be removed now.
    pub(super) fn take_listing(
        &mut self,
        listing: Listing,
        (local_start, led): (Offset, Option<Term>),
        facts: &Facts<'_>,
    ) -> bool {
        let is_same = self.listed.is_some() && *self.listing == listing;
        self.poll = if is_same { (2 * self.poll).clamp(PAUSE_MIN, POLL_MAX) } else { PAUSE_MIN };
        (self.listed, self.is_doubted) = (Some((facts.instant, led)), false);
        let start = self.set_listing(listing).max(facts.deleted);
        let gap = self.listing.gap(start..local_start);
        self.judged_end = local_start;
        let before = std::mem::replace(&mut self.suspected, gap.clone());
        self.gap = gap.filter(|gap| before.is_some_and(|before| before.contains(&gap.start)));
        let (before, covered) = (self.granted, self.listing.reach(start));
        self.granted = self.listing.conflict().map_or(self.wanted.min(covered), |_| Offset(0));
        self.granted > before.max(local_start)
    }

    /// Returns the partition's start.
    pub(super) fn set_listing(&mut self, listing: Listing) -> Offset {
        // What retention removed here before tiering began is not lost, even if another replica still had it.
        let is_below_floor = listing.reach(listing.start()) < self.floor;
        let start = if is_below_floor { self.floor } else { listing.start() };
        (self.listing, self.start) = (Arc::new(listing), Some(start));
        start
    }

    pub(crate) fn doubt(&mut self, facts: &Facts<'_>, out: &mut Vec<Command>) {
        self.is_doubted = true;
        self.look(facts, out);
    }

    pub(crate) fn loaded(
        &mut self,
        failure: Option<String>,
        facts: &Facts<'_>,
        out: &mut Vec<Command>,
    ) {
        let news = failure.clone().filter(|_| self.load_failure.is_none());
        out.extend(news.map(|why| Command::Note(Note::LoadFailed(why))));
        self.is_doubted |= failure.is_some();
        self.load_failure = failure.map(|failure| (facts.instant, failure));
        self.look(facts, out);
    }

    pub(crate) fn checked(&mut self, at: Offset, damage: Option<String>, out: &mut Vec<Command>) {
        let Some(damage) = damage else {
            self.damage.take_if(|(known, _)| *known == at);
            return;
        };
        if self.damage.replace((at, damage.clone())).is_none() {
            out.push(Command::Note(Note::ObjectDamaged(damage)));
        }
    }
}
