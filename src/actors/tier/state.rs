//! What a tiered replica knows of its objects. Readers, the log's housekeeping and the node's task share it.

use super::Cache;
use crate::actors::published::Published;
use crate::api::partition::ReadError;
use crate::log::tier::{Listing, Local, Object, Retention};
use crate::model::{GroupId, Offset, Term};
use crate::wire::client::Refusal;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The shortest time between two listings of a partition, and the first pause after a failure.
pub(super) const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest pause after failures.
const RETRY_MAX: Duration = Duration::from_secs(16);
/// The longest time between two listings of a follower that waits for its leader's uploads or deletions.
const POLL_MAX: Duration = Duration::from_secs(60);
/// When readers should try again.
const RETRY_AFTER: Duration = Duration::from_millis(500);
const UNKNOWN: u64 = u64::MAX;

#[derive(Debug)]
pub(crate) struct Tier {
    pub group: GroupId,
    pub retention: Retention,
    pub object_bytes_max: u64,
    /// `None` on a node without a store.
    pub cache: Option<Arc<Cache>>,
    /// Held by the task while it works for this replica.
    pub turn: tokio::sync::Mutex<()>,
    pub uploaded_bytes: AtomicU64,
    pub downloaded_bytes: AtomicU64,
    start: AtomicU64,
    pub(super) notes: Mutex<Notes>,
}

#[derive(Debug, Default)]
pub(super) struct Notes {
    pub listing: Option<Arc<Listing>>,
    /// When the last listing ended, and the term in which the replica led when it began.
    pub listed: Option<(Instant, Option<Term>)>,
    /// When the last listing of all objects began.
    pub listed_whole: Option<Instant>,
    /// Grows while listings show nothing new.
    pub poll: Duration,
    /// A reader found the listing outdated.
    pub is_doubted: bool,
    /// The replica had no record below this offset when it became tiered.
    floor: Offset,
    /// Local retention would remove the records below this offset …
    pub wanted: Offset,
    /// … and may remove those below this one.
    pub granted: Offset,
    /// Up to here there was nothing to upload but aborted records.
    pub searched: Offset,
    /// What the last listing lacked below the local start.
    pub suspected: Option<Range<Offset>>,
    /// The same, if the listing before lacked it too. One alone may have run beside retention.
    pub gap: Option<Range<Offset>>,
    /// The local start before the last listing. With a gap, later ones up to here are damage too.
    judged_end: Offset,
    /// Why the task's last step failed.
    pub failure: Option<String>,
    pub retry_at: Option<Instant>,
    pause: Duration,
    /// Why the last load failed, and when.
    pub load_failure: Option<(Instant, String)>,
    /// Where a reader found an object damaged.
    pub damage: Option<(Offset, String)>,
}

impl Tier {
    pub fn new(
        group: GroupId,
        retention: Retention,
        object_bytes_max: u64,
        cache: Option<Arc<Cache>>,
    ) -> Self {
        Self {
            group,
            retention,
            object_bytes_max,
            cache,
            turn: tokio::sync::Mutex::default(),
            uploaded_bytes: AtomicU64::new(0),
            downloaded_bytes: AtomicU64::new(0),
            start: AtomicU64::new(UNKNOWN),
            notes: Mutex::default(),
        }
    }

    /// Where the partition starts, apart from what clients have deleted; `None` before the first listing.
    pub fn start(&self) -> Option<Offset> {
        Some(self.start.load(Ordering::Acquire)).filter(|start| *start != UNKNOWN).map(Offset)
    }

    pub fn listing(&self) -> Option<Arc<Listing>> {
        self.notes.lock().listing.clone()
    }

    /// Called before the log is published.
    pub fn set_floor(&self, floor: Offset) {
        self.notes.lock().floor = floor;
    }

    /// Whether the store must have objects of a replica whose records begin at `local_start`.
    pub fn expects_objects(&self, local_start: Offset, deleted: Offset) -> bool {
        self.notes.lock().floor.max(deleted) < local_start
    }

    /// The offset below which local records may be removed.
    pub fn granted(&self) -> Offset {
        self.notes.lock().granted
    }

    /// Notes that local retention would remove the records below this offset.
    pub fn want(&self, offset: Offset) {
        let mut notes = self.notes.lock();
        if offset > notes.wanted {
            notes.poll = Duration::ZERO;
        }
        notes.wanted = offset;
    }

    /// Takes a listing that began when the local records started at `local_start`. Returns whether more of them may
    /// be removed now.
    pub fn listed(
        &self,
        listing: Listing,
        (local_start, led): (Offset, Option<Term>),
        deleted: Offset,
    ) -> bool {
        let mut notes = self.notes.lock();
        let is_same = notes.listing.as_deref() == Some(&listing);
        notes.poll = if is_same { (2 * notes.poll).clamp(PAUSE_MIN, POLL_MAX) } else { PAUSE_MIN };
        (notes.listed, notes.is_doubted) = (Some((Instant::now(), led)), false);
        let start = self.publish(&mut notes, listing).max(deleted);
        let Some(listing) = notes.listing.clone() else { return false };
        let gap = listing.gap(start..local_start);
        notes.judged_end = local_start;
        let before = std::mem::replace(&mut notes.suspected, gap.clone());
        notes.gap = gap.filter(|gap| before.is_some_and(|before| before.contains(&gap.start)));
        let (before, covered) = (notes.granted, listing.reach(start));
        notes.granted = listing.conflict().map_or(notes.wanted.min(covered), |_| Offset(0));
        notes.granted > before.max(local_start)
    }

    /// Notes a change that this replica has made in the store.
    pub fn changed(&self, listing: Listing) {
        self.publish(&mut self.notes.lock(), listing);
    }

    fn publish(&self, notes: &mut Notes, listing: Listing) -> Offset {
        // What retention removed here before tiering began is not lost, even if another replica still had it.
        let is_below_floor = listing.reach(listing.start()) < notes.floor;
        let start = if is_below_floor { notes.floor } else { listing.start() };
        notes.listing = Some(Arc::new(listing));
        self.start.store(start.0, Ordering::Release);
        start
    }

    /// Notes that only aborted records wait for an upload, up to this offset.
    pub fn searched(&self, end: Offset) {
        self.notes.lock().searched = end;
    }

    /// Notes how the task's step has ended. Returns whether a failure has begun or ended with it.
    pub fn stepped(&self, failure: Option<String>) -> bool {
        let mut notes = self.notes.lock();
        notes.pause = match failure {
            Some(_) => (2 * notes.pause).clamp(PAUSE_MIN, RETRY_MAX),
            None => Duration::ZERO,
        };
        notes.retry_at = failure.as_ref().map(|_| Instant::now() + notes.pause);
        let is_failing = failure.is_some();
        std::mem::replace(&mut notes.failure, failure).is_some() != is_failing
    }

    /// Notes how a load has ended. Returns whether a failure has begun with it.
    pub fn loaded(&self, failure: Option<String>) -> bool {
        let mut notes = self.notes.lock();
        let is_new = failure.is_some() && notes.load_failure.is_none();
        notes.is_doubted |= failure.is_some();
        notes.load_failure = failure.map(|failure| (Instant::now(), failure));
        is_new
    }

    /// Notes whether the records at an offset are damaged. Returns whether they are the first that are.
    pub fn checked(&self, offset: Offset, damage: Option<&str>) -> bool {
        let mut notes = self.notes.lock();
        let Some(damage) = damage else {
            notes.damage.take_if(|(at, _)| *at == offset);
            return false;
        };
        notes.damage.replace((offset, damage.to_owned())).is_none()
    }

    /// The object with an offset that is below the local start, and not below the partition's.
    pub fn holding(&self, offset: Offset) -> Result<Object, ReadError> {
        let mut notes = self.notes.lock();
        if let Some(object) = notes.listing.as_ref().and_then(|listing| listing.holding(offset)) {
            return Ok(object);
        }
        notes.is_doubted = true;
        // The last listings before a failure may have been incomplete.
        let is_sure = notes.gap.is_some() && notes.failure.is_none();
        let listing = notes.listing.as_ref().filter(|_| is_sure);
        if let Some(gap) = listing.and_then(|listing| listing.gap(offset..notes.judged_end)) {
            return Err(ReadError::Corrupt { message: super::status::lacks(&gap) });
        }
        drop(notes);
        Err(self.not_listed())
    }

    /// Why a reader cannot be told where the old records are.
    pub fn not_listed(&self) -> ReadError {
        Self::not_now(&match (&self.cache, &self.notes.lock().failure) {
            (None, _) => "this node has no store.url".into(),
            (_, Some(failure)) => failure.clone(),
            _ => "this node has not listed them yet".into(),
        })
    }

    /// The error for old records that clients retry.
    pub fn not_now(why: &str) -> ReadError {
        let message = format!("{}, and {why}", Refusal::IN_STORE);
        ReadError::Unavailable { message, retry_after: RETRY_AFTER }
    }
}

impl Published {
    /// The records on this replica's disk; `None` until the log was recovered once.
    pub(crate) fn local(&self) -> Option<Local> {
        Some(Local { log: self.view()?, cold: self.cold().store()?.view() })
    }
}
