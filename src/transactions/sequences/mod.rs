//! Tracks the batches of a group's idempotent producers: those that are committed, those in the log that may
//! yet be, and those that the leader has in progress. So it can distinguish a repeated batch from a new one. Pure.
//!
//! The table is made from committed entries alone, in the order of the log, so it is
//! the same on every replica. A leader keeps the batches in progress beside it. It
//! forgets them when it steps down: the next leader's table shows what became of them.

mod rules;

use crate::log::batch::{BatchFacts, BatchKind, ProducerBatch, sequence_after};
use crate::log::producers::{ProducerTable, TransactionState, TransactionView, Verdict};
use crate::log::{EntryPayload, Placed};
use duramen_api::append::AppendError;
use duramen_api::partition::{ProduceError, SequenceFault};
use duramen_metadata::injected::{InjectedBug, is_injected};
use duramen_model::{Offset, RaftIndex, Timestamp};
use std::collections::{BTreeMap, VecDeque};

/// An empty table is saved only after this many entries. So a start has few entries
/// to read, and a partition without idempotent producers writes hardly anything.
const SAVE_EMPTY_AFTER: u64 = 1024;

/// The state of idempotent producers that a start finds on disk.
#[derive(Debug, Default)]
pub struct ProducersFound {
    /// The entries up to here are applied to the table.
    pub upto: RaftIndex,
    /// The producers as of `upto`.
    pub table: ProducerTable,
    /// Later entries with idempotent batches, in order: index, base offset and those batches.
    pub behind: Vec<(RaftIndex, Offset, Vec<ProducerBatch>)>,
}

/// An entry with idempotent batches that is not known to be committed.
#[derive(Debug)]
struct UncommittedEntry {
    index: RaftIndex,
    /// Known once it is in the log.
    base: Option<Offset>,
    facts: Vec<ProducerBatch>,
}

/// What a front end knows of a batch.
#[derive(Debug, Clone, Copy, Default)]
pub struct Claim {
    /// The transaction in which the coordinator has enlisted the partition.
    pub number: Option<u32>,
    /// No earlier batch is missing, so a producer that is not known may go on at this one.
    pub may_resume: bool,
}

/// The decision about an idempotent batch or a marker.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Judged {
    /// It must be stored, and counts as in progress from now on.
    New,
    /// It is already stored, from this offset on.
    Stored(Offset),
    /// The same batch is in progress.
    UnderWay,
    /// A marker whose transaction has ended here. It is acknowledged and not stored, so it cannot end the next one.
    Superseded,
    Refused(AppendError),
}

#[derive(Debug, Default)]
pub(crate) struct Sequences {
    committed: ProducerTable,
    /// The entries up to here are applied.
    upto: RaftIndex,
    uncommitted: VecDeque<UncommittedEntry>,
    /// Batches in progress by producer, oldest first. The limit of proposals bounds them.
    under_way: BTreeMap<i64, VecDeque<ProducerBatch>>,
    /// As leader: the table is complete once this entry is applied.
    leads_from: RaftIndex,
    /// The last entry in the table that was handed out to be saved.
    saved: RaftIndex,
    /// The table must be saved again, also if no entry is applied.
    is_unsaved: bool,
    /// The table's transactions have changed since they were handed out for readers.
    is_unpublished: bool,
}

/// Whether the answer for `earlier` is also the answer for `batch`.
pub(crate) fn stands_for(earlier: &ProducerBatch, batch: &ProducerBatch) -> bool {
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

impl Sequences {
    /// The state after a start. Entries after the saved table are applied only when they are committed.
    pub fn recovered(found: ProducersFound) -> Self {
        let ProducersFound { upto, table, behind } = found;
        let uncommitted = behind.into_iter().map(|(index, base, facts)| UncommittedEntry {
            index,
            base: Some(base),
            facts,
        });
        let uncommitted = uncommitted.collect();
        let is_unpublished = table.has_transactions();
        Self { committed: table, upto, uncommitted, saved: upto, is_unpublished, ..Self::default() }
    }

    /// The table of committed batches.
    pub fn committed(&self) -> &ProducerTable {
        &self.committed
    }

    /// Starts again after this entry, with the leader's table, because the log is reset.
    pub fn begin_anew(&mut self, index: RaftIndex, table: ProducerTable) {
        *self = Self { committed: table, upto: index, saved: index, ..Self::default() };
    }

    /// Records an entry that is being written. It replaces all entries from its index on.
    pub fn append(&mut self, index: RaftIndex, payload: &EntryPayload) {
        self.forget_from(index);
        let facts = facts_of(payload);
        if !facts.is_empty() {
            self.uncommitted.push_back(UncommittedEntry { index, base: None, facts });
        }
    }

    /// Forgets entries from `index` on.
    pub fn forget_from(&mut self, index: RaftIndex) {
        while self.uncommitted.back().is_some_and(|uncommitted| uncommitted.index >= index) {
            self.uncommitted.pop_back();
        }
    }

    /// Records the place of an entry in the log.
    pub fn placed(&mut self, placed: &Placed) {
        if let Ok(at) =
            self.uncommitted.binary_search_by_key(&placed.index, |uncommitted| uncommitted.index)
        {
            self.uncommitted[at].base = Some(placed.base);
        }
    }

    /// Applies all entries up to `index`, which are committed and in the log.
    /// Returns how many markers that applied: commits and aborts.
    pub fn commit(&mut self, index: RaftIndex) -> (u64, u64) {
        let (mut commits, mut aborts) = (0, 0);
        while let Some(uncommitted) =
            self.uncommitted.pop_front_if(|uncommitted| uncommitted.index <= index)
        {
            let base = uncommitted.base.expect("what is committed here is in the log");
            for batch in &uncommitted.facts {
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
        self.upto = self.upto.max(index);
        (commits, aborts)
    }

    /// The committed transactions for readers, if they have changed since the last call.
    pub fn take_unpublished(&mut self, now: impl FnOnce() -> Timestamp) -> Option<TransactionView> {
        std::mem::take(&mut self.is_unpublished).then(|| {
            self.committed.date_open(now());
            self.committed.transaction_view()
        })
    }

    /// Forgets aborted transactions below the log's start, and producers that have been idle for long.
    pub fn forget_old(&mut self, log_start: Offset, now: Timestamp) {
        let has_dropped = self.committed.forget_aborted(log_start);
        self.is_unpublished |= has_dropped;
        self.is_unsaved |= self.committed.forget_idle(now) || has_dropped;
    }

    /// Makes [`Sequences::take_unsaved`] return the table again, because it was not saved.
    pub fn save_again(&mut self) {
        self.is_unsaved = true;
    }

    /// Whether housekeeping has work here even if nothing more is appended.
    pub fn needs_housekeeping(&self) -> bool {
        self.is_unsaved || self.committed.is_over_limit()
    }

    fn arrived(&mut self, batch: &ProducerBatch) {
        let id = batch.facts.producer_id;
        let Some(under_way) = self.under_way.get_mut(&id) else { return };
        if under_way.front().is_some_and(|first| stands_for(batch, first)) {
            under_way.pop_front();
        }
        if under_way.is_empty() {
            self.under_way.remove(&id);
        }
    }

    /// This replica leads from now on; `last` is the newest entry of its log.
    pub fn lead(&mut self, last: RaftIndex) {
        self.under_way.clear();
        self.leads_from = last;
    }

    /// Forgets the batches in progress. They may or may not be stored in the end.
    pub fn forget_under_way(&mut self) {
        self.under_way.clear();
    }

    /// Whether the table has all batches that earlier leaders stored. Before that, no batch can be judged.
    pub fn is_complete(&self) -> bool {
        self.upto >= self.leads_from
    }

    /// Decides about a batch or a marker, as the leader. Only the leader decides: tables apply whatever is committed,
    /// so replicas of any version agree.
    pub fn judge(&mut self, batch: &ProducerBatch, claim: Claim) -> Judged {
        let id = batch.facts.producer_id;
        let under_way = self.under_way.get(&id).into_iter().flatten();
        if under_way.clone().any(|other| stands_for(other, batch)) {
            return Judged::UnderWay;
        }
        let state = under_way.fold(self.committed.transaction_state(id), TransactionState::after);
        let judged = match batch.kind {
            BatchKind::Marker { number, .. }
                if number <= state.last_marker && !is_injected(InjectedBug::StoreLateMarkers) =>
            {
                Judged::Superseded
            }
            // Never fenced: the transaction would stay open.
            BatchKind::Marker { .. } => Judged::New,
            BatchKind::Plain | BatchKind::Transactional => self.judge_records(batch, claim, state),
        };
        if judged == Judged::New {
            self.under_way.entry(id).or_default().push_back(*batch);
        }
        judged
    }

    fn judge_records(
        &self,
        batch: &ProducerBatch,
        claim: Claim,
        state: TransactionState,
    ) -> Judged {
        let facts = &batch.facts;
        let under_way = self.under_way.get(&facts.producer_id).into_iter().flatten();
        let newest = under_way.rev().find(|other| !matches!(other.kind, BatchKind::Marker { .. }));
        let verdict = match (state.epoch, newest) {
            (Some(epoch), _) if facts.epoch < epoch => Verdict::Fenced { epoch },
            (_, Some(newest)) => self.beside(&newest.facts, facts),
            (_, None) => self.committed.check(facts),
        };
        let verdict = match verdict {
            // That epoch comes from a plain batch, which any client can send. The coordinator has accepted this one.
            Verdict::Fenced { .. } if claim.number.is_some() && state.epoch.is_none() => {
                match facts.first_sequence {
                    0 => Verdict::New,
                    _ => Verdict::OutOfOrder { expected: 0 },
                }
            }
            verdict => verdict,
        };
        match verdict {
            Verdict::Duplicate { base_offset } => return Judged::Stored(base_offset),
            Verdict::Fenced { .. } => return refusal(facts, verdict),
            _ => {}
        }
        if let Err(error) =
            rules::admit(batch, claim.number, state, self.committed.transaction_counts())
        {
            return Judged::Refused(error);
        }
        match verdict {
            Verdict::New => Judged::New,
            Verdict::Unknown { .. } if claim.may_resume => Judged::New,
            refused => refusal(facts, refused),
        }
    }

    /// The verdict of the table, if `newest` were already in it.
    fn beside(&self, newest: &BatchFacts, batch: &BatchFacts) -> Verdict {
        if batch.epoch < newest.epoch {
            return Verdict::Fenced { epoch: newest.epoch };
        }
        let expected = match batch.epoch == newest.epoch {
            true => sequence_after(newest.last_sequence(), 1),
            false => 0,
        };
        if batch.first_sequence == expected {
            return Verdict::New;
        }
        match self.committed.check(batch) {
            stored @ Verdict::Duplicate { .. } if batch.epoch == newest.epoch => stored,
            _ => Verdict::OutOfOrder { expected },
        }
    }

    /// The table, to be saved before retention removes entries, and
    /// the last entry in it. `None` if the saved one is recent enough.
    pub fn take_unsaved(&mut self) -> Option<(RaftIndex, ProducerTable)> {
        let since = self.upto.0.saturating_sub(self.saved.0);
        let is_empty = self.committed.is_empty() && !self.committed.has_transactions();
        let is_recent = since == 0 || is_empty && since < SAVE_EMPTY_AFTER;
        if !std::mem::take(&mut self.is_unsaved) && is_recent {
            return None;
        }
        self.saved = self.upto;
        Some((self.upto, self.committed.clone()))
    }
}

fn refusal(batch: &BatchFacts, verdict: Verdict) -> Judged {
    let BatchFacts { producer_id: id, epoch, first_sequence: first, .. } = batch;
    let (fault, message) = match verdict {
        Verdict::OutOfOrder { expected } => (
            SequenceFault::Gap,
            format!(
                "producer {id} sent a batch from sequence {first} on where {expected} comes next: one \
                 before it is missing, or it is older than what is remembered; read the log's end, then go \
                 on under a new producer id"
            ),
        ),
        Verdict::Fenced { epoch: newer } => (
            SequenceFault::Fenced,
            format!(
                "producer {id} was heard of with epoch {newer}: its epoch {epoch} is over; another \
                 process sends under its id, stop this one or give it an id of its own"
            ),
        ),
        _ => (
            SequenceFault::Forgotten,
            format!(
                "nothing is known (any more) of producer {id}, and a batch from sequence {first} \
                 on is not its first: whether it is stored is unknown; read the log's end, then go \
                 on under a new producer id"
            ),
        ),
    };
    Judged::Refused(ProduceError::Sequence { message, fault }.into())
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod transactions_tests;
