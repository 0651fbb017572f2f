//! The transaction coordinator: a pure state machine on one partition of an internal topic, with one record for each
//! transactional id (`stored.rs`). Start with `TransactionCoordinatorState`; the state transitions are in `entry.rs`.
//!
//! ```text
//!              enlist         commit                  all markers are committed
//!  Empty ─────────────▶ Open ─────────▶ Committing ────────────────────────────▶ Committed
//!  Committed, Aborted    └────────────▶ Aborting ──────────────────────────────▶ Aborted
//!                         abort, timeout, a new producer
//! ```
//!
//! The node that runs this state machine delivers the transaction markers, and reports when all are committed. The
//! coordinator stores that completion after a delay, or when the next transaction begins. If it fails before then, the
//! new coordinator delivers the markers again, and the participants ignore the duplicates.

mod entry;
mod replay_check;
mod stored;
#[cfg(test)]
mod tests;

pub(crate) use stored::after_recovery;
pub use stored::reencode;

use super::memory::{LiveRecords, RoomToGrow};
use super::state_machine::{
    KeyValueUpdate, MonotonicAndWallTime, PendingRequestId, ServiceStateMachine,
    StateChangesAndResponses,
};
use bytes::Bytes;
use duramen_api::transactions::{
    ID_BYTES_MAX, IDLE_MAX, IDS_MAX, TransactionClientIdentity, TransactionDescription,
    TransactionError, TransactionFilter, TransactionParticipant, TransactionPhase,
    TransactionRequest, TxnCoordinatorResponse,
};
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_hooks::{coverage_point, knob};
use duramen_model::batch::Marker;
use duramen_model::{Chance, Timestamp};
use duramen_observe::metrics::Counter;
use entry::{TransactionTransitionOutcome, TransactionalIdState};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// The partition count of the internal topic. It never changes, because it determines which partition an id maps to.
pub const PARTITIONS: u32 = duramen_api::transactions::COORDINATORS;
/// The name of the transaction service. It identifies the internal topic that stores the coordinators' state.
pub const SERVICE: &str = duramen_metadata::cluster::TRANSACTIONS_SERVICE;

/// The idle time after which a transactional id expires when the coordinator is filling up. It applies instead of
/// [`IDLE_MAX`] while more than half of [`IDS_MAX`] ids are in use, or while memory is too short for new ids.
const CROWDED_IDLE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The interval between scans for expired transactional ids.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The minimum interval between the scans that new ids trigger while there is no room for them.
const EARLY_EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a transaction's completion is stored. If the next transaction begins sooner, its record covers the
/// completion, which saves a write.
const SAVED_AFTER: Duration = Duration::from_secs(1);
/// The delay after which the node's background task also delivers a transaction's markers. Normally the request that
/// ends the transaction delivers them.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// The maximum number of records that the coordinator writes in one timer tick.
const TICK_CHANGES_MAX: usize = 1_000;
/// The approximate maximum size of the records that the coordinator writes in one timer tick, in bytes.
const TICK_BYTES_MAX: usize = 1 << 20;

/// A request to a transaction coordinator.
#[derive(Debug, Clone)]
pub enum TransactionCoordinatorRequest {
    /// A request about one transactional id.
    Id(String, TransactionRequest, TransactionClientIdentity),
    /// Reports that all participants have stored this marker.
    MarkersStored(Arc<str>, Marker),
    List(TransactionFilter),
    /// Requests the transaction markers whose delivery is overdue, and the coordinator's statistics.
    Poll,
}

/// The response to a [`TransactionCoordinatorRequest`].
#[derive(Debug, derive_more::TryInto)]
pub enum TransactionCoordinatorResponse {
    /// The response for the client. It may be sent once the markers, if any, are delivered.
    Granted(TxnCoordinatorResponse, Option<PendingTransactionMarker>),
    /// The request can be retried once these markers are delivered.
    RetryAfterMarkers(PendingTransactionMarker),
    Refused(TransactionError),
    Listed(Vec<TransactionDescription>),
    Polled(Vec<PendingTransactionMarker>, TransactionStats),
    /// The response to [`TransactionCoordinatorRequest::MarkersStored`].
    Noted,
}

/// A transaction's marker, and the participants to which it must be delivered.
#[derive(Debug, Clone)]
pub struct PendingTransactionMarker {
    pub id: Arc<str>,
    pub marker: Marker,
    pub participants: Vec<TransactionParticipant>,
}

/// A summary of a coordinator's state, for metrics.
#[derive(Debug, Clone, Copy, Default)]
pub struct TransactionStats {
    pub ids: usize,
    pub unfinished: usize,
    /// The age of the oldest unfinished transaction.
    pub oldest: Duration,
}

/// Counts the decided transactions by outcome.
#[derive(Debug, Default)]
pub struct TransactionOutcomeCounters {
    pub committed: Counter,
    /// The transactions that their producer or an operator aborted.
    pub aborted: Counter,
    pub timed_out: Counter,
    /// The transactions that were aborted because a new producer took over the transactional id.
    pub fenced: Counter,
}

/// A coordinator's state: all transactional ids that map to one partition of the internal transaction topic.
#[derive(Debug)]
pub struct TransactionCoordinatorState {
    rng: Chance,
    room: RoomToGrow,
    entries: BTreeMap<Arc<str>, TransactionalIdState>,
    /// The monotonic times at which open transactions time out, and at which the completion of finished ones is stored.
    timers: BTreeSet<(Duration, Arc<str>)>,
    /// The ids with an unfinished transaction, and the monotonic time at which its markers become overdue.
    unfinished: BTreeMap<Arc<str>, Duration>,
    /// The monotonic time of the next scan for expired transactional ids.
    expiry_due: Duration,
    /// The monotonic time from which a new id that finds no room may trigger such a scan.
    early_expiry_from: Duration,
    /// The memory that expired ids have left to new ones during the current shortage. `room` shows it only later.
    freed_bytes: usize,
    /// Records written by a newer release. They are kept unchanged.
    unreadable: BTreeMap<Bytes, Bytes>,
    outcomes: Arc<TransactionOutcomeCounters>,
}

impl TransactionCoordinatorState {
    /// Creates a coordinator with no transactional ids. Every coordinator must use a different `seed`, because the seed
    /// determines the producer ids that it assigns.
    pub fn new(seed: u64, outcomes: Arc<TransactionOutcomeCounters>) -> Self {
        let (entries, timers, unfinished, unreadable) = Default::default();
        Self {
            rng: Chance::new(seed),
            room: RoomToGrow::Available,
            entries,
            timers,
            unfinished,
            expiry_due: Duration::ZERO,
            early_expiry_from: Duration::ZERO,
            freed_bytes: 0,
            unreadable,
            outcomes,
        }
    }

    fn handle_id_request(
        &mut self,
        id: &str,
        request: TransactionRequest,
        by: &TransactionClientIdentity,
        now: MonotonicAndWallTime,
        changes: &mut Vec<KeyValueUpdate>,
    ) -> Result<TransactionCoordinatorResponse, TransactionError> {
        let (id, is_new) = self.find_or_add(id, &request, now, changes)?;
        let fresh = self.fresh_producer_id();
        let entry = self.entries.get_mut(&id).ok_or(TransactionError::UnknownId)?;
        entry.check_owner(by)?;
        let was_open = entry.phase == TransactionPhase::Open;
        let is_init = matches!(request, TransactionRequest::Init { .. });
        let effect = match request {
            TransactionRequest::Init { timeout, current } => {
                entry.init(timeout, current, is_new, by, fresh)
            }
            TransactionRequest::Enlist(enlist) => entry.enlist(enlist, now.wall),
            TransactionRequest::End(end) => entry.end(end, fresh),
            TransactionRequest::Abort(number) => entry.abort(number, fresh),
        }?;
        let granted =
            TxnCoordinatorResponse { producer: entry.producer, transaction_number: entry.number };
        let response = match (effect, entry.delivery(&id)) {
            (TransactionTransitionOutcome::Blocked, Some(delivery)) => {
                TransactionCoordinatorResponse::RetryAfterMarkers(delivery)
            }
            (_, delivery) => TransactionCoordinatorResponse::Granted(granted, delivery),
        };
        if effect == TransactionTransitionOutcome::Changed {
            if !by.subject.is_empty() {
                entry.owner.clone_from(&by.subject);
            }
            match entry.phase {
                TransactionPhase::Committing => self.outcomes.committed.add(1),
                TransactionPhase::Aborting if is_init => self.outcomes.fenced.add(1),
                TransactionPhase::Aborting => self.outcomes.aborted.add(1),
                _ => {}
            }
            // Adding participants to an open transaction does not extend its timeout.
            let keeps_timer = was_open && entry.phase == TransactionPhase::Open;
            changes.push(entry.change(&id, now.wall));
            if !keeps_timer {
                self.schedule_timers(&id, now, OVERDUE_AFTER);
            }
        }
        Ok(response)
    }

    /// Looks up a transactional id, and adds it if it is unknown and `request` is a valid `Init`. Returns the id's key
    /// in `entries`, and whether the id was added.
    fn find_or_add(
        &mut self,
        id: &str,
        request: &TransactionRequest,
        now: MonotonicAndWallTime,
        changes: &mut Vec<KeyValueUpdate>,
    ) -> Result<(Arc<str>, bool), TransactionError> {
        if id.is_empty() || id.len() > ID_BYTES_MAX {
            return Err(TransactionError::InvalidId);
        }
        if let TransactionRequest::Init { timeout, .. } = request {
            entry::check_timeout(*timeout)?;
        }
        if let Some((known, _)) = self.entries.get_key_value(id) {
            return Ok((Arc::clone(known), false));
        }
        match request {
            _ if self.unreadable.contains_key(&stored::key(id)) => Err(TransactionError::Newer),
            TransactionRequest::Init { .. } => {
                self.make_room(id, now, changes)?;
                let id = Arc::from(id);
                let entry = TransactionalIdState::new(self.fresh_producer_id());
                self.entries.insert(Arc::clone(&id), entry);
                Ok((id, true))
            }
            TransactionRequest::Abort(_) => Err(TransactionError::UnknownId),
            _ => Err(TransactionError::UnknownProducer),
        }
    }

    /// Checks that a new transactional id fits. If it does not, the ids that may already expire give way first.
    fn make_room(
        &mut self,
        id: &str,
        now: MonotonicAndWallTime,
        changes: &mut Vec<KeyValueUpdate>,
    ) -> Result<(), TransactionError> {
        let bytes = estimated_bytes(id);
        let is_full =
            self.entries.len() >= IDS_MAX || self.is_memory_short() && self.freed_bytes < bytes;
        if is_full && self.early_expiry_from <= now.monotonic {
            let expired = self.expire(now, changes);
            coverage_point!("transactions.id-gave-way", expired > 0);
            if expired < TICK_CHANGES_MAX {
                self.early_expiry_from = now.monotonic + EARLY_EXPIRY_INTERVAL;
            }
        }
        if self.entries.len() >= IDS_MAX
            || self.freed_bytes < bytes && self.room.rejects_outside_reserve()
        {
            coverage_point!("transactions.id-rejected");
            return Err(TransactionError::TooManyIds);
        }
        self.freed_bytes = self.freed_bytes.saturating_sub(bytes);
        Ok(())
    }

    fn is_memory_short(&self) -> bool {
        !matches!(self.room, RoomToGrow::Available)
    }

    /// Generates a producer id. Like the id of an idempotent producer, it has 63 random bits, so that in practice no
    /// two producers get the same id.
    fn fresh_producer_id(&mut self) -> i64 {
        (self.rng.next_u64() >> 1).cast_signed()
    }

    /// Sets the timers of a transactional id after its transaction has entered a new phase.
    fn schedule_timers(
        &mut self,
        id: &Arc<str>,
        now: MonotonicAndWallTime,
        overdue_after: Duration,
    ) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        if entry.phase == TransactionPhase::Open {
            entry.open_since = now.monotonic;
        }
        let left = entry.timeout.saturating_sub(entry.age(now.wall));
        let due = (entry.phase == TransactionPhase::Open).then(|| now.monotonic + left);
        if TransactionPhase::UNFINISHED.contains(&entry.phase) {
            self.unfinished.insert(Arc::clone(id), now.monotonic + overdue_after);
        }
        self.set_timer(id, due);
    }

    fn set_timer(&mut self, id: &Arc<str>, due: Option<Duration>) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        if let Some(before) = std::mem::replace(&mut entry.timer_due, due) {
            self.timers.remove(&(before, Arc::clone(id)));
        }
        self.timers.extend(due.map(|due| (due, Arc::clone(id))));
    }

    fn on_markers_stored(&mut self, id: &Arc<str>, marker: Marker, now: MonotonicAndWallTime) {
        if self.entries.get_mut(id).is_some_and(|entry| entry.finish(marker)) {
            self.unfinished.remove(id);
            self.set_timer(id, Some(now.monotonic + SAVED_AFTER));
        }
    }

    fn list(&self, filter: &TransactionFilter, now: Timestamp) -> Vec<TransactionDescription> {
        let only = filter.id.as_deref().map_or(Bound::Unbounded, Bound::Included);
        let after = filter.after.as_deref().filter(|_| filter.id.is_none());
        let start = after.map_or(only, Bound::Excluded);
        let found = self.entries.range::<str, _>((start, only)).filter(|(_, entry)| {
            let is_its = |id: &i64| [entry.producer.id, entry.marker_producer.id].contains(id);
            (filter.phases.is_empty() || filter.phases.contains(&entry.phase))
                && (filter.producers.is_empty() || filter.producers.iter().any(is_its))
        });
        let found = found.take(filter.limit.unwrap_or(IDS_MAX));
        found.map(|(id, entry)| entry.to_description(id, now)).collect()
    }

    fn poll(&self, now: MonotonicAndWallTime) -> TransactionCoordinatorResponse {
        let ids = self.entries.len();
        let unfinished = self.unfinished.len();
        let mut summary = TransactionStats { ids, unfinished, ..TransactionStats::default() };
        let mut due = Vec::new();
        for (id, overdue) in &self.unfinished {
            let Some(entry) = self.entries.get(id) else { continue };
            summary.oldest = summary.oldest.max(entry.age(now.wall));
            if *overdue <= now.monotonic {
                due.extend(entry.delivery(id));
            }
        }
        TransactionCoordinatorResponse::Polled(due, summary)
    }

    /// Removes a limited number of the transactional ids that have been idle for too long, and returns that number.
    fn expire(&mut self, now: MonotonicAndWallTime, changes: &mut Vec<KeyValueUpdate>) -> usize {
        let idle_max = if self.entries.len() > IDS_MAX / 2 || self.is_memory_short() {
            knob!("churn.crowded-id-age", CROWDED_IDLE_MAX, [Duration::from_secs(1)])
        } else {
            knob!("churn.id-age", IDLE_MAX, [Duration::from_secs(3)])
        };
        let oldest = Timestamp(now.wall.0.saturating_sub(idle_max.as_millis() as i64));
        let expired = self.entries.iter().filter(|(_, entry)| {
            entry.updated_at <= oldest
                && entry.timer_due.is_none()
                && !TransactionPhase::UNFINISHED.contains(&entry.phase)
        });
        let expired: Vec<_> =
            expired.take(TICK_CHANGES_MAX).map(|(id, _)| Arc::clone(id)).collect();
        if expired.len() < TICK_CHANGES_MAX {
            self.expiry_due = now.monotonic + expiry_interval();
        }
        for id in &expired {
            self.entries.remove(id);
            self.freed_bytes += estimated_bytes(id);
            changes.push(KeyValueUpdate { key: stored::key(id), value: None });
        }
        coverage_point!("transactions.id-expired", !expired.is_empty());
        expired.len()
    }
}

fn expiry_interval() -> Duration {
    knob!("churn.id-expiry-interval", EXPIRY_INTERVAL, [Duration::from_secs(3)])
}

/// Estimates the memory of a transactional id without a transaction.
fn estimated_bytes(id: &str) -> usize {
    LiveRecords { count: 1, bytes: id.len() }.decoded_bytes()
}

impl ServiceStateMachine for TransactionCoordinatorState {
    type Request = TransactionCoordinatorRequest;
    type Response = TransactionCoordinatorResponse;
    type Key = Box<[u8]>;

    /// Names the request for `duramen tap`. The transactional id is left out, because a tap needs only the permission
    /// `observe`, which does not allow listing transactions.
    fn describe(request: &TransactionCoordinatorRequest) -> Option<(&'static str, &str)> {
        let name = match request {
            TransactionCoordinatorRequest::Id(_, TransactionRequest::Init { .. }, _) => {
                "InitProducer"
            }
            TransactionCoordinatorRequest::Id(_, TransactionRequest::Enlist(_), _) => "Enlist",
            TransactionCoordinatorRequest::Id(_, TransactionRequest::End(end), _)
                if end.is_commit =>
            {
                "CommitTransaction"
            }
            TransactionCoordinatorRequest::Id(..) => "AbortTransaction",
            TransactionCoordinatorRequest::MarkersStored(..) => "MarkersStored",
            TransactionCoordinatorRequest::List(_) => "ListTransactions",
            TransactionCoordinatorRequest::Poll => return None,
        };
        Some((name, ""))
    }

    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.unreadable.remove(key);
        let id = stored::read_key(key);
        if let Some((id, entry)) = id.zip(value.and_then(stored::read)) {
            self.entries.insert(id.into(), entry);
            return;
        }
        id.and_then(|id| self.entries.remove(id));
        if let Some(value) = value {
            self.unreadable.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        }
    }

    fn encoded(&self, key: &[u8], _: &Bytes) -> Option<Bytes> {
        let entry = stored::read_key(key).and_then(|id| self.entries.get(id));
        entry.map(stored::encode_entry).or_else(|| self.unreadable.get(key).cloned())
    }

    fn assert_restored_by(&self, successor: Self) {
        replay_check::compare(self, successor);
    }

    fn set_room(&mut self, room: RoomToGrow) {
        self.room = room;
        if !self.is_memory_short() {
            self.freed_bytes = 0;
        }
    }

    fn become_leader(&mut self, now: MonotonicAndWallTime) {
        // The cluster may have been off for a long time, so give the producers time to return.
        self.expiry_due = now.monotonic + expiry_interval();
        self.early_expiry_from = self.expiry_due;
        if is_injected(InjectedBug::ForgetTransactions) {
            return;
        }
        let all = self
            .entries
            .iter()
            .filter(|(_, entry)| TransactionPhase::UNFINISHED.contains(&entry.phase));
        let ids: Vec<_> = all.map(|(id, _)| Arc::clone(id)).collect();
        ids.iter().for_each(|id| self.schedule_timers(id, now, Duration::ZERO));
    }

    fn handle(
        &mut self,
        ticket: PendingRequestId,
        request: TransactionCoordinatorRequest,
        now: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<TransactionCoordinatorResponse> {
        let mut changes = Vec::new();
        let response = match request {
            TransactionCoordinatorRequest::Id(id, request, by) => self
                .handle_id_request(&id, request, &by, now, &mut changes)
                .unwrap_or_else(TransactionCoordinatorResponse::Refused),
            TransactionCoordinatorRequest::MarkersStored(id, marker) => {
                self.on_markers_stored(&id, marker, now);
                TransactionCoordinatorResponse::Noted
            }
            TransactionCoordinatorRequest::List(filter) => {
                TransactionCoordinatorResponse::Listed(self.list(&filter, now.wall))
            }
            TransactionCoordinatorRequest::Poll => self.poll(now),
        };
        StateChangesAndResponses { changes, responses: vec![(ticket, response)] }
    }

    fn next_tick(&self) -> Option<Duration> {
        let expiry = (!self.entries.is_empty()).then_some(self.expiry_due);
        self.timers.first().map(|(due, _)| *due).into_iter().chain(expiry).min()
    }

    fn tick(
        &mut self,
        now: MonotonicAndWallTime,
    ) -> StateChangesAndResponses<TransactionCoordinatorResponse> {
        let mut changes = Vec::new();
        let mut bytes = 0;
        while changes.len() < TICK_CHANGES_MAX
            && bytes < TICK_BYTES_MAX
            && self.timers.first().is_some_and(|(due, _)| *due <= now.monotonic)
            && let Some((_, id)) = self.timers.pop_first()
        {
            let fresh = self.fresh_producer_id();
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            if entry.phase == TransactionPhase::Open && entry.abort(None, fresh).is_ok() {
                coverage_point!("transactions.timed-out");
                self.outcomes.timed_out.add(1);
            }
            let change = entry.change(&id, now.wall);
            bytes += change.key.len() + change.value.as_ref().map_or(0, Bytes::len);
            changes.push(change);
            self.schedule_timers(&id, now, Duration::ZERO);
        }
        if changes.is_empty() && self.expiry_due <= now.monotonic {
            self.expire(now, &mut changes);
        }
        StateChangesAndResponses { changes, responses: Vec::new() }
    }

    /// Returns whether a response may be sent without confirming leadership. This is safe for responses that only drive
    /// the delivery of transaction markers. Markers are delivered only for decisions that are committed to the log, and
    /// those remain valid under any leader.
    fn is_hint(response: &TransactionCoordinatorResponse) -> bool {
        matches!(
            response,
            TransactionCoordinatorResponse::Polled(..)
                | TransactionCoordinatorResponse::Noted
                | TransactionCoordinatorResponse::RetryAfterMarkers(_)
        )
    }
}
