//! The transaction state in a partition's producer table: the open transactions, the aborted transactions, and each
//! producer's last transaction marker.

use super::aborted::{Aborted, AbortedTransactionRange};
use super::eviction::base_limit;
use super::table::ProducerTable;
use crate::batch::{BatchFacts, BatchKind, OpenTransaction, ProducerBatch};
use duramen_model::{Offset, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How long an idle producer's last transaction marker is remembered when the producer table is over its limit. Once
/// the marker is forgotten, a late batch or marker of that transaction is no longer recognised.
pub(super) const MARKER_RETENTION_MS: i64 = 3_600_000;
/// The maximum number of idle producers whose last transaction marker is remembered. This limit ensures that the
/// producer table fits into a Raft snapshot.
pub(super) const MARKERS_MAX: usize = 50_000;
/// The placeholder start time of a transaction that was opened after the last
/// [`ProducerTable::stamp_open_transactions`].
const UNDATED: Timestamp = Timestamp(i64::MIN);

/// The state of a producer that has used transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TransactionalProducerEntry {
    /// The highest epoch of the producer's transactional batches and markers.
    pub epoch: i16,
    /// The transaction number in the producer's last commit or abort marker, or 0 if it has no marker yet.
    pub last_marker: u32,
    pub marked_at: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PartitionTransactionTable {
    pub producers: BTreeMap<i64, TransactionalProducerEntry>,
    /// The producers without an open transaction, ordered by the time of their last marker.
    pub idle: BTreeSet<(Timestamp, i64)>,
    /// The open transactions, by ascending producer id. They are shared with readers' views.
    pub open: Arc<Vec<OpenTransaction>>,
    /// The aborted transactions whose records may still be read.
    pub aborted: Aborted,
}

/// A producer's transaction state in one partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProducerTransactionState {
    /// The producer's highest transactional epoch, below which batches are fenced. `None` if the producer has used no
    /// transactions in this partition.
    pub epoch: Option<i16>,
    /// The transaction number in the producer's last commit or abort marker, or 0 if there is no marker.
    pub last_marker: u32,
    /// The epoch of the producer's open transaction, if it has one.
    pub open_epoch: Option<i16>,
}

impl ProducerTransactionState {
    /// Returns the transaction state that the producer will have once `batch` is stored.
    pub fn after(self, batch: &ProducerBatch) -> Self {
        let epoch = self.epoch.max(Some(batch.facts.epoch));
        match batch.kind {
            BatchKind::Plain => self,
            BatchKind::Transactional => {
                Self { epoch, open_epoch: self.open_epoch.or(Some(batch.facts.epoch)), ..self }
            }
            BatchKind::Marker { number, .. } => {
                Self { epoch, last_marker: self.last_marker.max(number), open_epoch: None }
            }
        }
    }
}

/// An immutable snapshot of a partition's transactions for readers, as of one offset.
#[derive(Debug, Clone, Default)]
pub struct PartitionTransactionsSnapshot {
    /// The offset at which the snapshot was taken. The snapshot reflects all batches below it.
    pub applied: Offset,
    /// The first offset of the oldest open transaction.
    pub first_open: Option<Offset>,
    /// The open transactions, by ascending producer id.
    pub open: Arc<Vec<OpenTransaction>>,
    /// The aborted transactions whose records may still be read.
    pub aborted: Aborted,
}

impl PartitionTransactionTable {
    fn find_open(&self, id: i64) -> Result<usize, usize> {
        self.open.binary_search_by_key(&id, |open| open.producer_id)
    }

    /// Records the epoch of a batch or marker, and removes the producer from the idle set.
    fn touch(&mut self, facts: &BatchFacts) -> &mut TransactionalProducerEntry {
        let new = TransactionalProducerEntry {
            epoch: facts.epoch,
            last_marker: 0,
            marked_at: Timestamp(0),
        };
        let known = self.producers.entry(facts.producer_id).or_insert(new);
        self.idle.remove(&(known.marked_at, facts.producer_id));
        known.epoch = known.epoch.max(facts.epoch);
        known
    }

    fn begin(&mut self, facts: &BatchFacts, first_offset: Offset) {
        self.touch(facts);
        let BatchFacts { producer_id, epoch, .. } = *facts;
        if let Err(at) = self.find_open(producer_id) {
            let open = OpenTransaction { producer_id, epoch, first_offset, since: UNDATED };
            Arc::make_mut(&mut self.open).insert(at, open);
        }
    }

    fn end(&mut self, facts: &BatchFacts, marker: Offset, number: u32, is_commit: bool) {
        let BatchFacts { producer_id, max_timestamp: now, .. } = *facts;
        let known = self.touch(facts);
        known.last_marker = known.last_marker.max(number);
        known.marked_at = now;
        self.idle.insert((now, producer_id));
        let Ok(at) = self.find_open(producer_id) else { return };
        let first = Arc::make_mut(&mut self.open).remove(at).first_offset;
        if !is_commit {
            self.aborted.push(AbortedTransactionRange { producer_id, first, marker });
        }
    }
}

impl ProducerTable {
    /// Returns whether the partition has seen a transaction. If so, the producer table is encoded in format 2, and
    /// readers need it to filter out aborted records.
    pub fn has_transactions(&self) -> bool {
        !self.transactions.producers.is_empty()
    }

    /// Like [`ProducerTable::apply`], but also handles transactional batches and transaction markers. Returns false if
    /// the batch was already applied.
    pub fn apply_batch(&mut self, batch: &ProducerBatch, base_offset: Offset) -> bool {
        if base_offset < self.applied {
            return false;
        }
        let facts = &batch.facts;
        match batch.kind {
            BatchKind::Plain => self.apply(facts, base_offset),
            BatchKind::Transactional => {
                self.transactions.begin(facts, base_offset);
                self.apply(facts, base_offset);
            }
            BatchKind::Marker { number, is_commit } => {
                self.applied = base_offset.next();
                self.transactions.end(facts, base_offset, number, is_commit);
                self.exempt(facts.producer_id);
                self.forget_idle(facts.max_timestamp);
            }
        }
        true
    }

    /// Removes a producer from the eviction order of non-transactional producers, so their limit no longer applies.
    pub(super) fn exempt(&mut self, id: i64) {
        if let Some(newest) =
            self.producers.get(&id).and_then(|producer| producer.recent_batches.back())
        {
            self.by_last_offset.remove(&newest.base_offset);
        }
    }

    /// Evicts idle transactional producers, oldest first, while there are more than `idle_limit` of them. A producer
    /// is kept for an hour after its last transaction marker, unless more than `MARKERS_MAX` producers are idle.
    /// Returns whether any were evicted.
    pub fn forget_idle(&mut self, now: Timestamp) -> bool {
        self.forget_idle_beyond(usize::MAX, now)
    }

    /// Like [`ProducerTable::forget_idle`], but keeps at most `kept` producers for longer than the hour.
    pub fn forget_idle_beyond(&mut self, kept: usize, now: Timestamp) -> bool {
        let limit = self.idle_limit().min(kept);
        let PartitionTransactionTable { producers, idle, .. } = &mut self.transactions;
        let before = idle.len();
        while idle.len() > limit
            && let Some(&(marked_at, id)) = idle.first()
            && (idle.len() > MARKERS_MAX
                || now.0.saturating_sub(marked_at.0) >= MARKER_RETENTION_MS)
        {
            idle.pop_first();
            producers.remove(&id);
            self.producers.remove(&id);
        }
        idle.len() < before
    }

    /// Returns the number of transactional producers without an open transaction.
    pub fn idle_count(&self) -> usize {
        self.transactions.idle.len()
    }

    /// Returns whether more transactional producers are idle than the limit allows. If so,
    /// [`ProducerTable::forget_idle`] will eventually remove some.
    pub fn is_over_limit(&self) -> bool {
        self.transactions.idle.len() > self.idle_limit()
    }

    /// Returns how many idle transactional producers are kept regardless of their age. This does not grow with the table.
    fn idle_limit(&self) -> usize {
        self.producers_max.min(base_limit()) as usize
    }

    /// Forgets the aborted transactions that lie below the log's start. Returns whether there were any.
    pub fn forget_aborted(&mut self, log_start: Offset) -> bool {
        self.transactions.aborted.drop_before(log_start)
    }

    /// Records `now` as the start time of the transactions that were opened since the last call.
    pub fn stamp_open_transactions(&mut self, now: Timestamp) {
        let open = &mut self.transactions.open;
        if open.iter().any(|transaction| transaction.since == UNDATED) {
            let undated =
                Arc::make_mut(open).iter_mut().filter(|transaction| transaction.since == UNDATED);
            undated.for_each(|transaction| transaction.since = now);
        }
    }

    /// Returns the state of a producer's transactions, which is the default for an unknown producer.
    pub fn transaction_state(&self, id: i64) -> ProducerTransactionState {
        let all = &self.transactions;
        let Some(known) = all.producers.get(&id) else {
            return ProducerTransactionState::default();
        };
        let open_epoch = all.find_open(id).ok().map(|at| all.open[at].epoch);
        ProducerTransactionState {
            epoch: Some(known.epoch),
            last_marker: known.last_marker,
            open_epoch,
        }
    }

    /// Returns the number of open transactions, and the number of aborted transactions that are still tracked.
    pub fn transaction_counts(&self) -> (usize, usize) {
        (self.transactions.open.len(), self.transactions.aborted.len())
    }

    /// Returns a snapshot of the transactions for readers, without copying any list.
    pub fn transaction_view(&self) -> PartitionTransactionsSnapshot {
        let PartitionTransactionTable { open, aborted, .. } = &self.transactions;
        PartitionTransactionsSnapshot {
            applied: self.applied,
            first_open: open.iter().map(|transaction| transaction.first_offset).min(),
            open: Arc::clone(open),
            aborted: aborted.clone(),
        }
    }

    /// Calls `each` for every producer, in order of ids. The arguments are the producer's id, its epoch, its last
    /// sequence number in that epoch, the time of its last batch or marker, and its last marker's transaction number.
    pub fn each_producer(&self, mut each: impl FnMut(i64, i16, Option<i32>, Timestamp, u32)) {
        let transactors = &self.transactions.producers;
        let ids: BTreeSet<i64> = self.producers.keys().chain(transactors.keys()).copied().collect();
        for id in ids {
            let sender = self.producers.get(&id);
            let marks = transactors.get(&id);
            let epoch = sender
                .map(|transaction| transaction.epoch)
                .max(marks.map(|transaction| transaction.epoch))
                .unwrap_or(0);
            let newest = sender.and_then(|transaction| transaction.recent_batches.back());
            let is_current_epoch = sender.is_some_and(|transaction| transaction.epoch == epoch);
            let sequence = if is_current_epoch { newest } else { None };
            let time = newest
                .map(|transaction| transaction.max_timestamp)
                .max(marks.map(|transaction| transaction.marked_at));
            let last_marker = marks.map_or(0, |transaction| transaction.last_marker);
            each(
                id,
                epoch,
                sequence.map(|transaction| transaction.last_sequence),
                time.unwrap_or_default(),
                last_marker,
            );
        }
    }
}
