//! Tracks the batches of a partition's idempotent producers, in order to distinguish duplicates from new batches. It
//! covers committed batches, uncommitted batches in the log, and batches that the leader has in flight. This module
//! does no I/O.
//!
//! The producer table is built only from committed entries, in log order, so all replicas build the same one. A leader
//! tracks its in-flight batches separately, and forgets them when it steps down, because the next leader's table shows
//! their outcome. Replicas differ only in the moment at which they forget an old producer (`expiry.rs`).

mod expiry;
mod retry_window;
mod rules;
mod saving;

pub(crate) use expiry::ProducerExpiry;

use duramen_api::partition::{ProduceError, SequenceFault};
use duramen_hooks::coverage_point;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_log::batch::{BatchFacts, BatchKind, ProducerBatch, sequence_after};
use duramen_log::producers::{
    PartitionTransactionsSnapshot, ProducerTable, ProducerTransactionState, Verdict,
};
use duramen_log::{EntryPayload, Placed};
use duramen_model::{Offset, RaftIndex, Timestamp};
use std::collections::{BTreeMap, VecDeque};

/// The state of idempotent producers that recovery finds on disk.
#[derive(Debug, Default)]
pub struct RecoveredProducerState {
    /// The index of the last entry that is applied to `table`.
    pub upto: RaftIndex,
    /// The producer table after applying all Raft entries up to `upto`.
    pub table: ProducerTable,
    /// The entries after `upto` that contain idempotent batches, in order. Each item holds the entry's index, its base
    /// offset and those batches.
    pub behind: Vec<(RaftIndex, Offset, Vec<ProducerBatch>)>,
}

/// The idempotent batches of a Raft entry that is not yet known to be committed.
#[derive(Debug)]
struct UncommittedProducerBatches {
    index: RaftIndex,
    /// The entry's base offset, which is known once the entry is in the log.
    base: Option<Offset>,
    batches: Vec<ProducerBatch>,
}

/// The transaction information that a front end supplies with a batch.
#[derive(Debug, Clone, Copy, Default)]
pub struct BatchTransactionInfo {
    /// The number of the transaction in which the coordinator has enlisted the partition.
    pub number: Option<u32>,
    /// Whether the front end knows that none of the producer's earlier batches is missing. If so, the batch is accepted
    /// at its sequence number even if the partition does not know the producer.
    pub may_resume: bool,
}

/// The leader's decision on whether to store an idempotent batch or a transaction marker.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BatchAdmissionDecision {
    /// The batch must be stored, and counts as in flight from now on.
    New,
    /// The batch is a duplicate of one that is stored at this base offset.
    Stored(Offset),
    /// The same batch is already in flight.
    InFlight,
    /// The marker's transaction has already ended in this partition. The marker is acknowledged but not stored, so that
    /// it cannot end the producer's next transaction.
    Superseded,
    Refused(ProduceError),
}

#[derive(Debug, Default)]
pub(crate) struct ProducerSequenceTracker {
    committed: ProducerTable,
    /// The index of the last applied entry.
    applied_index: RaftIndex,
    uncommitted: VecDeque<UncommittedProducerBatches>,
    /// The in-flight batches of each producer, oldest first. The limit on pending proposals bounds their number.
    in_flight: BTreeMap<i64, VecDeque<ProducerBatch>>,
    /// The log's last index when this replica became the leader. The producer table is complete once that entry is
    /// applied.
    complete_at_index: RaftIndex,
    /// The last entry that the producer table covered when it was last handed out for saving.
    saved_index: RaftIndex,
    /// The work that saving the producer table would spare a restart, as a number of bytes to read.
    replay_bytes: u64,
    /// Whether the producer table must be saved again, even if no further entry is applied.
    is_unsaved: bool,
    /// Whether the open or aborted transactions have changed since they were last published to readers.
    is_unpublished: bool,
    /// Whether the producer that a new one would replace may still retry.
    protects_oldest: bool,
    /// Whether that producer would be replaced for lack of memory.
    rejects_new_producers: bool,
    /// Whether less than a quarter of the node's memory for producers was free when the table last changed.
    is_memory_short: bool,
}

/// Returns whether `batch` duplicates `earlier`, so that both get the same response.
pub(crate) fn is_duplicate_of(earlier: &ProducerBatch, batch: &ProducerBatch) -> bool {
    let key = |facts: &BatchFacts| (facts.epoch, facts.first_sequence, facts.record_count);
    earlier.facts.producer_id == batch.facts.producer_id
        && match (earlier.kind, batch.kind) {
            (BatchKind::Marker { number: stored, .. }, BatchKind::Marker { number, .. }) => {
                number <= stored
            }
            (one, other) => one == other && key(&earlier.facts) == key(&batch.facts),
        }
}

fn facts_of(payload: &EntryPayload) -> Vec<ProducerBatch> {
    let mut all = Vec::new();
    let mut before = 0;
    if let EntryPayload::Data(groups) = payload {
        for group in groups {
            let here = |mut batch: ProducerBatch| {
                batch.facts.relative_offset += before;
                batch
            };
            all.extend(group.producer_batches().map(here));
            before += u64::from(group.record_count());
        }
    }
    all
}

impl ProducerSequenceTracker {
    /// Builds the state after recovery. Entries that the saved producer table does not cover are applied later, once
    /// they are known to be committed.
    pub fn recovered(found: RecoveredProducerState) -> Self {
        let RecoveredProducerState { upto, table, behind } = found;
        let uncommitted = behind.into_iter().map(|(index, base, facts)| {
            UncommittedProducerBatches { index, base: Some(base), batches: facts }
        });
        let uncommitted = uncommitted.collect();
        let is_unpublished = table.has_transactions();
        Self {
            committed: table,
            applied_index: upto,
            uncommitted,
            saved_index: upto,
            // Do not defer the first save, or the entries to replay would add up over several restarts.
            replay_bytes: u64::MAX,
            is_unpublished,
            ..Self::default()
        }
    }

    /// Returns the producer table of the committed batches.
    pub fn committed(&self) -> &ProducerTable {
        &self.committed
    }

    /// Replaces the state with the producer table from the leader's snapshot at `index`. Called when the log is reset.
    pub fn reset_to_snapshot(&mut self, index: RaftIndex, table: ProducerTable) {
        *self =
            Self { committed: table, applied_index: index, saved_index: index, ..Self::default() };
    }

    /// Records an entry that is being written. It replaces all entries from its index on.
    pub fn append(&mut self, index: RaftIndex, payload: &EntryPayload) {
        self.forget_from(index);
        let facts = facts_of(payload);
        self.add_replay_work(1 + facts.len(), payload.len_bytes());
        if !facts.is_empty() {
            self.uncommitted.push_back(UncommittedProducerBatches {
                index,
                base: None,
                batches: facts,
            });
        }
    }

    /// Discards the tracked batches of the uncommitted Raft entries at or after `index`.
    pub fn forget_from(&mut self, index: RaftIndex) {
        while self.uncommitted.back().is_some_and(|uncommitted| uncommitted.index >= index) {
            self.uncommitted.pop_back();
        }
    }

    /// Records the base offset at which an entry was written to the log.
    pub fn record_base_offset(&mut self, placed: &Placed) {
        if let Ok(at) =
            self.uncommitted.binary_search_by_key(&placed.index, |uncommitted| uncommitted.index)
        {
            self.uncommitted[at].base = Some(placed.base);
        }
    }

    /// Applies all entries up to `index`, which must be committed and in the log. Returns the numbers of commit markers
    /// and abort markers that were applied.
    pub fn commit(&mut self, index: RaftIndex) -> (u64, u64) {
        let mut commits = 0;
        let mut aborts = 0;
        while let Some(uncommitted) =
            self.uncommitted.pop_front_if(|uncommitted| uncommitted.index <= index)
        {
            let base = uncommitted.base.expect("what is committed here is in the log");
            for batch in &uncommitted.batches {
                self.committed.make_room();
                let is_new =
                    self.committed.apply_batch(batch, base.plus(batch.facts.relative_offset));
                self.is_unpublished |= batch.kind != BatchKind::Plain;
                match batch.kind {
                    BatchKind::Marker { is_commit: true, .. } => commits += u64::from(is_new),
                    BatchKind::Marker { is_commit: false, .. } => aborts += u64::from(is_new),
                    BatchKind::Plain | BatchKind::Transactional => {}
                }
                self.arrived(batch);
            }
        }
        self.applied_index = self.applied_index.max(index);
        (commits, aborts)
    }

    /// Returns the view of transactions for readers, if it has changed since the last call.
    pub fn take_unpublished(
        &mut self,
        now: impl FnOnce() -> Timestamp,
    ) -> Option<PartitionTransactionsSnapshot> {
        std::mem::take(&mut self.is_unpublished).then(|| {
            self.committed.stamp_open_transactions(now());
            self.committed.transaction_view()
        })
    }

    /// Forgets aborted transactions below the log's start, and producers that have been idle for a long time.
    pub fn forget_old(&mut self, log_start: Offset, now: Timestamp) {
        let has_dropped = self.committed.forget_aborted(log_start);
        self.is_unpublished |= has_dropped;
        let kept = self.idle_kept_max();
        let has_shrunk = self.committed.forget_idle_beyond(kept, now) || has_dropped;
        self.is_unsaved |= has_shrunk && !self.may_defer_save();
    }

    /// Returns how many idle transactional producers the node's memory allows to keep regardless of their age.
    fn idle_kept_max(&self) -> usize {
        if self.is_memory_short { expiry::KEPT_MIN } else { usize::MAX }
    }

    fn arrived(&mut self, batch: &ProducerBatch) {
        let id = batch.facts.producer_id;
        let Some(under_way) = self.in_flight.get_mut(&id) else { return };
        if under_way.front().is_some_and(|first| is_duplicate_of(batch, first)) {
            under_way.pop_front();
        }
        if under_way.is_empty() {
            self.in_flight.remove(&id);
        }
    }

    /// Records that this replica has become the leader. `last` is the newest entry of its log.
    pub fn become_leader(&mut self, last: RaftIndex) {
        self.in_flight.clear();
        self.complete_at_index = last;
    }

    /// Forgets the in-flight batches, which may or may not end up being stored.
    pub fn forget_in_flight(&mut self) {
        self.in_flight.clear();
    }

    /// Returns whether the producer table includes all batches that earlier leaders stored. Until it does, a new leader
    /// cannot check batches for duplicates.
    pub fn is_complete(&self) -> bool {
        self.applied_index >= self.complete_at_index
    }

    /// Decides whether to store a batch or a transaction marker. Only the leader decides. Every replica applies all
    /// committed entries to its producer table without checking them, so replicas of different versions agree.
    pub fn decide_admission(
        &mut self,
        batch: &ProducerBatch,
        claim: BatchTransactionInfo,
    ) -> BatchAdmissionDecision {
        let id = batch.facts.producer_id;
        let under_way = self.in_flight.get(&id).into_iter().flatten();
        if under_way.clone().any(|other| is_duplicate_of(other, batch)) {
            return BatchAdmissionDecision::InFlight;
        }
        let state =
            under_way.fold(self.committed.transaction_state(id), ProducerTransactionState::after);
        let decision = match batch.kind {
            BatchKind::Marker { number, .. }
                if number <= state.last_marker && !is_injected(InjectedBug::StoreLateMarkers) =>
            {
                BatchAdmissionDecision::Superseded
            }
            // Accept a marker whatever its epoch, because rejecting it would leave its transaction open.
            BatchKind::Marker { .. } => BatchAdmissionDecision::New,
            BatchKind::Plain | BatchKind::Transactional => {
                self.decide_records_admission(batch, claim, state)
            }
        };
        if decision == BatchAdmissionDecision::New {
            self.in_flight.entry(id).or_default().push_back(*batch);
        }
        decision
    }

    fn decide_records_admission(
        &self,
        batch: &ProducerBatch,
        claim: BatchTransactionInfo,
        state: ProducerTransactionState,
    ) -> BatchAdmissionDecision {
        let facts = &batch.facts;
        let under_way = self.in_flight.get(&facts.producer_id).into_iter().flatten();
        let newest = under_way.rev().find(|other| !matches!(other.kind, BatchKind::Marker { .. }));
        let is_at_capacity =
            self.protects_oldest && self.committed.free_places() <= self.in_flight.len();
        if (self.rejects_new_producers || is_at_capacity)
            && batch.kind == BatchKind::Plain
            && newest.is_none()
            && !self.committed.has_producer(facts.producer_id)
        {
            coverage_point!("producers.rejected-for-memory", self.rejects_new_producers);
            return BatchAdmissionDecision::Refused(rules::too_many_producers());
        }
        let verdict = match (state.epoch, newest) {
            (Some(epoch), _) if facts.epoch < epoch => Verdict::Fenced { epoch },
            (_, Some(newest)) => self.check_after_in_flight(&newest.facts, facts),
            (_, None) => self.committed.check(facts),
        };
        let verdict = match verdict {
            // Do not let a non-transactional batch fence a transactional one. Any client can send a plain batch with a
            // higher epoch, whereas the coordinator has verified this batch's epoch.
            Verdict::Fenced { .. } if claim.number.is_some() && state.epoch.is_none() => {
                match facts.first_sequence {
                    0 => Verdict::New,
                    _ => Verdict::OutOfOrder { expected: 0 },
                }
            }
            verdict => verdict,
        };
        match verdict {
            Verdict::Duplicate { base_offset } => {
                return BatchAdmissionDecision::Stored(base_offset);
            }
            Verdict::Fenced { .. } => return rejection_for(facts, verdict),
            _ => {}
        }
        if let Err(error) =
            rules::admit(batch, claim.number, state, self.committed.transaction_counts())
        {
            return BatchAdmissionDecision::Refused(error);
        }
        match verdict {
            Verdict::New => BatchAdmissionDecision::New,
            Verdict::Unknown { .. } if claim.may_resume => BatchAdmissionDecision::New,
            refused => rejection_for(facts, refused),
        }
    }

    /// Checks the epoch and sequence number of `batch` against `newest`, the same producer's latest in-flight batch.
    fn check_after_in_flight(&self, newest: &BatchFacts, batch: &BatchFacts) -> Verdict {
        if batch.epoch < newest.epoch {
            return Verdict::Fenced { epoch: newest.epoch };
        }
        let expected =
            if batch.epoch == newest.epoch { sequence_after(newest.last_sequence(), 1) } else { 0 };
        if batch.first_sequence == expected {
            return Verdict::New;
        }
        match self.committed.check(batch) {
            stored @ Verdict::Duplicate { .. } if batch.epoch == newest.epoch => stored,
            _ => Verdict::OutOfOrder { expected },
        }
    }
}

fn rejection_for(batch: &BatchFacts, verdict: Verdict) -> BatchAdmissionDecision {
    let BatchFacts { producer_id: id, epoch, first_sequence: first, .. } = batch;
    let (fault, message) = match verdict {
        Verdict::OutOfOrder { expected } => (
            SequenceFault::Gap,
            format!(
                "producer {id} sent a batch from sequence {first} on where {expected} comes next: \
                 one before it is missing, or it is older than what is remembered; read the log's \
                 end, then continue under a new producer id"
            ),
        ),
        Verdict::Fenced { epoch: newer } => (
            SequenceFault::Fenced,
            format!(
                "producer {id} was seen with epoch {newer}: its epoch {epoch} is over; another \
                 process sends under its id, stop this one or give it an id of its own"
            ),
        ),
        _ => (
            SequenceFault::Forgotten,
            format!(
                "nothing is known (any more) of producer {id}, and a batch from sequence {first} \
                 on is not its first: whether it is stored is unknown; read the log's end, then \
                 continue under a new producer id"
            ),
        ),
    };
    BatchAdmissionDecision::Refused(ProduceError::Sequence { message, fault })
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod transactions_tests;
