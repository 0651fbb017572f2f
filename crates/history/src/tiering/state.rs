//! What a tiered replica knows about its objects in the object store. `plan.rs` decides from this state which requests
//! are due, and `sync_cycle.rs` issues them one after another.

use super::sync_cycle::TieringSyncCycle;
use crate::objects::{PartitionObjectListing, TieredObject, TieredRetentionLimits};
use crate::{ClosingTimes, HistoryCommand, HistoryInputs, LogHousekeepingOutcome};
use duramen_model::{Offset, Term};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The minimum interval between two listings of a partition's objects in the object store. It is also the initial retry
/// delay after a failure.
pub(super) const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest interval at which a follower lists the objects while it waits for its leader to upload or delete some.
const POLL_MAX: Duration = Duration::from_secs(60);

/// An event that is written to the node's log for operators.
#[derive(Debug)]
pub enum TieringDiagnosticEvent {
    /// Requests to the object store have begun to fail.
    Failing(String),
    Working,
    /// The object store has lost records, or holds records that differ from the partition's.
    Damaged(String),
    LoadFailed(String),
    ObjectDamaged(String),
    /// The partition's records in the object store now start at this offset.
    StartAdvanced(Offset),
}

/// The settings that control a topic's tiering, combined from the topic's and the node's configuration.
#[derive(Debug, Clone, Copy)]
pub struct TopicTieringSettings {
    pub retention: TieredRetentionLimits,
    pub has_store: bool,
}

#[derive(Debug, Clone, Default)]
pub struct ReplicaTieringState {
    pub(super) retention: TieredRetentionLimits,
    pub(super) closing_times: Arc<ClosingTimes>,
    pub(super) has_store: bool,
    /// Whether the log has been opened since the replica last restarted.
    pub(super) is_open: bool,
    /// The replica's start offset when its topic became tiered. Earlier records do not count as lost.
    floor: Offset,
    /// The partition's start offset, not counting clients' requests to delete records. `None` until the object store
    /// has been listed for the first time.
    pub(super) start: Option<Offset>,
    pub(super) listing: Arc<PartitionObjectListing>,
    /// The time at which the last listing completed. The term is set if the replica was the leader when that listing
    /// began.
    pub(super) last_listing: Option<(Instant, Option<Term>)>,
    /// The time at which this replica last began to list all of the partition's objects in the object store.
    pub(super) last_full_listing_at: Option<Instant>,
    /// The interval at which a follower lists the objects. It doubles each time that a listing shows no change, up to
    /// `POLL_MAX`.
    pub(super) poll_interval: Duration,
    /// Whether a reader has found that `listing` no longer matches the object store.
    pub(super) is_listing_stale: bool,
    /// The offset below which local retention wants to remove records.
    pub(super) retention_target: Offset,
    /// The offset below which local retention may remove records, because a listing has shown them to be uploaded.
    pub(super) removable_before: Offset,
    /// The offset up to which the last upload attempt found only aborted records, and therefore uploaded nothing.
    pub(super) aborted_until: Offset,
    /// The first range of offsets that is neither on the local disk nor in the last listing, and so may be lost.
    pub(super) suspected_gap: Option<Range<Offset>>,
    /// The range of offsets that counts as lost, because two listings in a row have lacked it. One listing is not
    /// proof, because it may have raced with retention.
    pub(super) gap: Option<Range<Offset>>,
    /// The local start offset when the last listing began. Once `gap` is set, any further gap below this offset also
    /// counts as lost.
    pub(super) checked_until: Offset,
    /// Whether the replica has requested a sync cycle without an upload (index 0), and one with an upload (index 1).
    pub(super) requested_cycles: [bool; 2],
    pub(super) cycle: Option<TieringSyncCycle>,
    /// The error of the last sync cycle, if it failed.
    pub(super) failure: Option<String>,
    /// The number of consecutive failed sync cycles.
    pub(super) failures: u32,
    pub(super) retry_at: Option<Instant>,
    /// The time and error of the last download for a reader, if that download failed.
    pub(super) load_failure: Option<(Instant, String)>,
    /// The offset at which a reader found an object damaged, and a description.
    pub(super) damage: Option<(Offset, String)>,
}

impl ReplicaTieringState {
    pub fn new(retention: TieredRetentionLimits, has_store: bool) -> Self {
        Self { retention, has_store, ..Self::default() }
    }

    pub(crate) fn set_retention(&mut self, retention: TieredRetentionLimits) {
        self.retention = retention;
        if let Some(turn) = &mut self.cycle {
            turn.has_new_settings = true;
        }
    }

    pub fn restarted(&self) -> Self {
        Self { is_open: false, requested_cycles: [false; 2], cycle: None, ..self.clone() }
    }

    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Returns the partition's start offset, not counting clients' requests to delete records. Returns `None` until the
    /// object store has been listed for the first time.
    pub fn start(&self) -> Option<Offset> {
        self.start
    }

    /// Returns whether the object store should have objects of this partition. It should if there are records below
    /// `local_start` that were deleted neither by a client nor before tiering began.
    pub fn expects_objects(&self, local_start: Offset, deleted: Offset) -> bool {
        self.floor.max(deleted) < local_start
    }

    pub fn objects(&self) -> &[TieredObject] {
        self.listing.objects()
    }

    pub(crate) fn removable_before(&self) -> Offset {
        self.removable_before
    }

    pub(crate) fn on_log_opened(
        &mut self,
        floor: Option<Offset>,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        self.is_open = true;
        self.floor = floor.unwrap_or(self.floor);
        self.check_for_work(inputs, out);
    }

    pub(crate) fn on_housekeeping_done(
        &mut self,
        done: &LogHousekeepingOutcome,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        if let Some(times) = &done.closing_times {
            self.closing_times = Arc::clone(times);
        }
        let wanted = done.retention_target;
        if wanted > Some(self.retention_target) {
            self.poll_interval = Duration::ZERO;
        }
        self.retention_target = wanted.unwrap_or(self.retention_target);
        self.check_for_work(inputs, out);
    }

    /// Updates the state from a new listing of the objects. `local_start` is the local start offset at the time when
    /// the listing began. Returns whether retention may now remove more local records.
    pub(super) fn take_listing(
        &mut self,
        listing: PartitionObjectListing,
        local_start: Offset,
        leader_term: Option<Term>,
        inputs: &HistoryInputs<'_>,
    ) -> bool {
        let is_same = self.last_listing.is_some() && *self.listing == listing;
        self.poll_interval =
            if is_same { (2 * self.poll_interval).clamp(PAUSE_MIN, POLL_MAX) } else { PAUSE_MIN };
        self.last_listing = Some((inputs.instant, leader_term));
        self.is_listing_stale = false;
        let start = self.set_listing(listing).max(inputs.deleted_before);
        let gap = self.listing.gap(start..local_start);
        self.checked_until = local_start;
        let before = std::mem::replace(&mut self.suspected_gap, gap.clone());
        self.gap = gap.filter(|gap| before.is_some_and(|before| before.contains(&gap.start)));
        let before = self.removable_before;
        let covered = self.listing.contiguous_end(start);
        self.removable_before =
            self.listing.conflict().map_or(self.retention_target.min(covered), |_| Offset(0));
        self.removable_before > before.max(local_start)
    }

    /// Replaces the cached listing of the partition's objects, and returns the resulting start offset.
    pub(super) fn set_listing(&mut self, listing: PartitionObjectListing) -> Offset {
        // Records that retention removed here before tiering began do not count as lost, even if another replica still
        // had them.
        let is_below_floor = listing.contiguous_end(listing.start()) < self.floor;
        let start = if is_below_floor { self.floor } else { listing.start() };
        self.listing = Arc::new(listing);
        self.start = Some(start);
        start
    }

    pub(crate) fn mark_listing_suspect(
        &mut self,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        self.is_listing_stale = true;
        self.check_for_work(inputs, out);
    }

    pub(crate) fn on_load_finished(
        &mut self,
        failure: Option<String>,
        inputs: &HistoryInputs<'_>,
        out: &mut Vec<HistoryCommand>,
    ) {
        if self.load_failure.is_none()
            && let Some(reason) = &failure
        {
            out.push(HistoryCommand::Log(TieringDiagnosticEvent::LoadFailed(reason.clone())));
        }
        self.is_listing_stale |= failure.is_some();
        self.load_failure = failure.map(|failure| (inputs.instant, failure));
        self.check_for_work(inputs, out);
    }

    pub(crate) fn on_object_checked(
        &mut self,
        at: Offset,
        damage: Option<String>,
        out: &mut Vec<HistoryCommand>,
    ) {
        let Some(damage) = damage else {
            self.damage.take_if(|(known, _)| *known == at);
            return;
        };
        if self.damage.replace((at, damage.clone())).is_none() {
            out.push(HistoryCommand::Log(TieringDiagnosticEvent::ObjectDamaged(damage)));
        }
    }
}
