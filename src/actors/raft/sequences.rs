//! Tracks the batches of a group's idempotent producers: those that are committed, those in the log that may
//! yet be, and those that the leader has in progress. So it can distinguish a repeated batch from a new one. Pure.
//!
//! The table is made from committed entries alone, in the order of the log, so it is
//! the same on every replica. A leader keeps the batches in progress beside it. It
//! forgets them when it steps down: the next leader's table shows what became of them.

use crate::api::partition::SequenceFault;
use crate::log::batch::{BatchFacts, sequence_after};
use crate::log::producers::{ProducerTable, Verdict};
use crate::log::{EntryPayload, Placed};
use crate::model::{Offset, RaftIndex};
use std::collections::{BTreeMap, VecDeque};

/// An empty table is saved only after this many entries. So a start has few entries
/// to read, and a partition without idempotent producers writes hardly anything.
const SAVE_EMPTY_AFTER: u64 = 1024;

/// The state of idempotent producers that a start finds on disk.
#[derive(Debug, Default)]
pub struct ProducersFound {
    /// The entries up to here are applied to the table.
    pub upto: RaftIndex,
    pub table: ProducerTable,
    /// Later entries with idempotent batches, in order: index, base offset and those batches.
    pub behind: Vec<(RaftIndex, Offset, Vec<BatchFacts>)>,
}

/// An entry with idempotent batches that is not known to be committed.
#[derive(Debug)]
struct UncommittedEntry {
    index: RaftIndex,
    /// Known once it is in the log.
    base: Option<Offset>,
    facts: Vec<BatchFacts>,
}

/// The decision about an idempotent batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Judged {
    /// It must be stored, and counts as in progress from now on.
    New,
    /// It is already stored, from this offset on.
    Stored(Offset),
    /// The same batch is in progress.
    UnderWay,
    /// It is rejected; the reason, and the same for people.
    Refused(SequenceFault, String),
}

#[derive(Debug, Default)]
pub(super) struct Sequences {
    committed: ProducerTable,
    /// The entries up to here are applied.
    upto: RaftIndex,
    uncommitted: VecDeque<UncommittedEntry>,
    /// Batches in progress by producer, oldest first. The limit of proposals bounds them.
    under_way: BTreeMap<i64, VecDeque<BatchFacts>>,
    /// As leader: the table is complete once this entry is applied.
    leads_from: RaftIndex,
    /// The last entry in the table that was handed out to be saved.
    saved: RaftIndex,
}

/// Whether both describe the same batch.
pub(super) fn is_same(one: &BatchFacts, other: &BatchFacts) -> bool {
    let key = |facts: &BatchFacts| {
        (facts.producer_id, facts.epoch, facts.first_sequence, facts.record_count)
    };
    key(one) == key(other)
}

fn facts_of(payload: &EntryPayload) -> Vec<BatchFacts> {
    let mut all = Vec::new();
    let mut before = 0;
    if let EntryPayload::Data(groups) = payload {
        for group in groups {
            let here = |facts: BatchFacts| {
                let relative_offset = before + facts.relative_offset;
                BatchFacts { relative_offset, ..facts }
            };
            all.extend(group.producers().map(here));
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
        Self { committed: table, upto, uncommitted, saved: upto, ..Self::default() }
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
    pub fn commit(&mut self, index: RaftIndex) {
        while let Some(uncommitted) =
            self.uncommitted.pop_front_if(|uncommitted| uncommitted.index <= index)
        {
            let base = uncommitted.base.expect("what is committed here is in the log");
            for facts in &uncommitted.facts {
                self.committed.apply(facts, base.plus(facts.relative_offset));
                self.arrived(facts);
            }
        }
        self.upto = self.upto.max(index);
    }

    fn arrived(&mut self, facts: &BatchFacts) {
        let Some(under_way) = self.under_way.get_mut(&facts.producer_id) else { return };
        if under_way.front().is_some_and(|first| is_same(first, facts)) {
            under_way.pop_front();
        }
        if under_way.is_empty() {
            self.under_way.remove(&facts.producer_id);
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

    /// Decides about a batch, as the leader.
    pub fn judge(&mut self, batch: &BatchFacts) -> Judged {
        let verdict = match self.under_way.get(&batch.producer_id) {
            None => self.committed.check(batch),
            Some(under_way) => {
                if under_way.iter().any(|other| is_same(other, batch)) {
                    return Judged::UnderWay;
                }
                let newest = under_way.back().expect("forgotten with its last batch");
                self.beside(newest, batch)
            }
        };
        match verdict {
            Verdict::New => {
                self.under_way.entry(batch.producer_id).or_default().push_back(*batch);
                Judged::New
            }
            Verdict::Duplicate { base_offset } => Judged::Stored(base_offset),
            refused => {
                let (fault, message) = describe(batch, refused);
                Judged::Refused(fault, message)
            }
        }
    }

    /// The same, but a producer that is not known goes on at this batch. Only the leader decides: tables apply
    /// whatever is committed, so replicas of any version agree.
    pub fn judge_resumed(&mut self, batch: &BatchFacts) -> Judged {
        match self.judge(batch) {
            Judged::Refused(SequenceFault::Forgotten, _) => {
                self.under_way.entry(batch.producer_id).or_default().push_back(*batch);
                Judged::New
            }
            judged => judged,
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
        if since == 0 || self.committed.is_empty() && since < SAVE_EMPTY_AFTER {
            return None;
        }
        self.saved = self.upto;
        Some((self.upto, self.committed.clone()))
    }
}

fn describe(batch: &BatchFacts, verdict: Verdict) -> (SequenceFault, String) {
    let BatchFacts { producer_id: id, epoch, first_sequence: first, .. } = batch;
    match verdict {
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::batch::{BatchBuilder, ValidBatches};
    use crate::model::{Record, Timestamp};

    fn batch(id: i64, epoch: i16, sequence: i32, records: usize) -> ValidBatches {
        let mut builder = BatchBuilder::new().with_producer(id, epoch, sequence);
        for _ in 0..records {
            builder.push(&Record::of_value("x", Timestamp(5))).unwrap();
        }
        builder.finish().unwrap()
    }

    fn facts(id: i64, epoch: i16, sequence: i32, records: usize) -> BatchFacts {
        batch(id, epoch, sequence, records).producers().next().unwrap()
    }

    /// Entry `index` with these batches is appended, and lies at `base`.
    fn store(sequences: &mut Sequences, index: u64, base: u64, batches: Vec<ValidBatches>) {
        let payload = EntryPayload::Data(batches);
        let (index, records) = (RaftIndex(index), payload.records() as u32);
        sequences.append(index, &payload);
        sequences.placed(&Placed { index, base: Offset(base), records });
    }

    fn refused(judged: &Judged, part: &str) -> bool {
        matches!(judged, Judged::Refused(_, message) if message.contains(part))
    }

    #[test]
    fn a_batch_is_new_then_under_way_then_stored() {
        let mut sequences = Sequences::default();
        let first = facts(7, 0, 0, 3);
        assert_eq!(sequences.judge(&first), Judged::New);
        assert_eq!(sequences.judge(&first), Judged::UnderWay);
        assert_eq!(sequences.judge(&facts(7, 0, 3, 2)), Judged::New, "the next one behind it");
        assert!(refused(&sequences.judge(&facts(7, 0, 9, 1)), "where 5 comes next"));
        store(&mut sequences, 1, 100, vec![batch(9, 0, 0, 4), batch(7, 0, 0, 3)]);
        assert_eq!(sequences.judge(&first), Judged::UnderWay, "in the log is not committed");
        sequences.commit(RaftIndex(1));
        assert_eq!(sequences.judge(&first), Judged::Stored(Offset(104)));
        assert_eq!(sequences.judge(&facts(7, 0, 3, 2)), Judged::UnderWay);
        assert_eq!(sequences.judge(&facts(9, 0, 0, 4)), Judged::Stored(Offset(100)));
    }

    #[test]
    fn what_cannot_be_next_is_refused_with_what_to_do() {
        let mut sequences = Sequences::default();
        let unknown = sequences.judge(&facts(7, 0, 4, 1));
        assert!(refused(&unknown, "whether it is stored is unknown"), "{unknown:?}");
        assert_eq!(sequences.judge(&facts(7, 3, 0, 1)), Judged::New);
        let fenced = sequences.judge(&facts(7, 2, 0, 1));
        assert!(refused(&fenced, "its epoch 2 is over"), "{fenced:?}");
        assert!(refused(&sequences.judge(&facts(7, 4, 5, 1)), "where 0 comes next"));
        assert_eq!(sequences.judge(&facts(7, 4, 0, 1)), Judged::New, "a later life begins anew");
        assert!(refused(&sequences.judge(&facts(7, 3, 1, 1)), "its epoch 3 is over"));
    }

    #[test]
    fn an_unknown_producer_resumes_at_any_sequence_and_a_follower_gets_the_same_table() {
        let (mut leader, mut follower) = (Sequences::default(), Sequences::default());
        assert_eq!(leader.judge_resumed(&facts(7, 0, 40, 2)), Judged::New);
        assert_eq!(leader.judge_resumed(&facts(7, 0, 40, 2)), Judged::UnderWay);
        assert!(refused(&leader.judge_resumed(&facts(7, 0, 50, 1)), "where 42 comes next"));
        for replica in [&mut leader, &mut follower] {
            store(replica, 1, 0, vec![batch(7, 0, 40, 2)]);
            replica.commit(RaftIndex(1));
            assert_eq!(replica.judge(&facts(7, 0, 40, 2)), Judged::Stored(Offset(0)));
            assert_eq!(replica.judge(&facts(7, 0, 42, 1)), Judged::New);
        }
        assert_eq!(leader.committed(), follower.committed());
    }

    #[test]
    fn an_entry_that_was_replaced_leaves_no_trace() {
        let mut sequences = Sequences::default();
        store(&mut sequences, 1, 0, vec![batch(1, 0, 0, 1)]);
        store(&mut sequences, 2, 1, vec![batch(2, 0, 0, 1)]);
        store(&mut sequences, 2, 1, vec![batch(3, 0, 0, 1)]);
        sequences.commit(RaftIndex(2));
        assert_eq!(sequences.judge(&facts(2, 0, 0, 1)), Judged::New);
        assert_eq!(sequences.judge(&facts(3, 0, 0, 1)), Judged::Stored(Offset(1)));
    }

    #[test]
    fn a_leader_that_lost_what_was_under_way_judges_by_what_is_committed() {
        let mut sequences = Sequences::default();
        assert_eq!(sequences.judge(&facts(1, 0, 0, 1)), Judged::New);
        store(&mut sequences, 4, 0, vec![batch(1, 0, 0, 1)]);
        sequences.forget_under_way();
        sequences.lead(RaftIndex(5));
        assert!(!sequences.is_complete(), "an entry of an earlier leader may yet be committed");
        sequences.commit(RaftIndex(5));
        assert!(sequences.is_complete());
        assert_eq!(sequences.judge(&facts(1, 0, 0, 1)), Judged::Stored(Offset(0)));
        assert_eq!(sequences.judge(&facts(1, 0, 1, 1)), Judged::New);
    }

    #[test]
    fn a_start_applies_what_lies_behind_the_saved_table_once_it_is_committed() {
        let mut before = Sequences::default();
        store(&mut before, 1, 0, vec![batch(1, 0, 0, 2)]);
        before.commit(RaftIndex(1));
        let (upto, table) = before.take_unsaved().unwrap();
        assert_eq!((upto, before.take_unsaved()), (RaftIndex(1), None));
        let behind = vec![
            (RaftIndex(2), Offset(2), vec![facts(1, 0, 2, 2)]),
            (RaftIndex(3), Offset(4), vec![facts(1, 0, 4, 2)]),
        ];
        let mut after = Sequences::recovered(ProducersFound { upto, table, behind });
        after.commit(RaftIndex(2));
        assert_eq!(after.judge(&facts(1, 0, 2, 2)), Judged::Stored(Offset(2)));
        after.forget_from(RaftIndex(3));
        assert_eq!(after.judge(&facts(1, 0, 4, 2)), Judged::New);
    }

    #[test]
    fn an_empty_table_is_saved_only_now_and_then() {
        let mut sequences = Sequences::default();
        sequences.commit(RaftIndex(SAVE_EMPTY_AFTER - 1));
        assert_eq!(sequences.take_unsaved(), None);
        sequences.commit(RaftIndex(SAVE_EMPTY_AFTER));
        assert!(sequences.take_unsaved().is_some_and(|(upto, _)| upto.0 == SAVE_EMPTY_AFTER));
        store(&mut sequences, 2000, 0, vec![batch(1, 0, 0, 1)]);
        sequences.commit(RaftIndex(2000));
        assert!(sequences.take_unsaved().is_some_and(|(_, table)| table.len() == 1));
    }
}
