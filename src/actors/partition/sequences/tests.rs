//! Tests of the rules for sequence numbers.

use super::expiry::{AGE_MAX, KEPT_MIN, LOW_MEMORY_AGE_MAX, STEP_PRODUCERS_MAX};
use super::retry_window::RETRY_AGE_MAX;
use super::saving::SAVE_EMPTY_AFTER;
use super::*;
use duramen_log::batch::{BatchBuilder, ValidBatches};
use duramen_log::producers::PRODUCER_MEMORY_BYTES;
use duramen_model::memory::MemoryPool;
use duramen_model::{Record, Timestamp};
use std::time::Duration;

fn batch(id: i64, epoch: i16, sequence: i32, records: usize) -> ValidBatches {
    let mut builder = BatchBuilder::new().with_producer(id, epoch, sequence);
    for _ in 0..records {
        builder.push(&Record::of_value("x", Timestamp(5))).unwrap();
    }
    builder.finish().unwrap()
}

fn facts(id: i64, epoch: i16, sequence: i32, records: usize) -> ProducerBatch {
    batch(id, epoch, sequence, records).producer_batches().next().unwrap()
}

/// Appends entry `index` with these batches at offset `base`.
pub(super) fn store(
    sequences: &mut ProducerSequenceTracker,
    index: u64,
    base: u64,
    batches: Vec<ValidBatches>,
) {
    let payload = EntryPayload::Data(batches);
    let index = RaftIndex(index);
    let records = payload.records() as u32;
    sequences.append(index, &payload);
    sequences.record_base_offset(&Placed { index, base: Offset(base), records });
}

impl ProducerSequenceTracker {
    fn plain(&mut self, batch: &ProducerBatch) -> BatchAdmissionDecision {
        self.decide_admission(batch, BatchTransactionInfo::default())
    }

    fn resumed(&mut self, batch: &ProducerBatch) -> BatchAdmissionDecision {
        self.decide_admission(batch, BatchTransactionInfo { number: None, may_resume: true })
    }
}

fn refused(judged: &BatchAdmissionDecision, part: &str) -> bool {
    matches!(judged, BatchAdmissionDecision::Refused(error) if error.to_string().contains(part))
}

#[test]
fn a_batch_is_new_then_under_way_then_stored() {
    let mut sequences = ProducerSequenceTracker::default();
    let first = facts(7, 0, 0, 3);
    assert_eq!(sequences.plain(&first), BatchAdmissionDecision::New);
    assert_eq!(sequences.plain(&first), BatchAdmissionDecision::InFlight);
    assert_eq!(
        sequences.plain(&facts(7, 0, 3, 2)),
        BatchAdmissionDecision::New,
        "the next one behind it"
    );
    assert!(refused(&sequences.plain(&facts(7, 0, 9, 1)), "where 5 comes next"));
    store(&mut sequences, 1, 100, vec![batch(9, 0, 0, 4), batch(7, 0, 0, 3)]);
    assert_eq!(
        sequences.plain(&first),
        BatchAdmissionDecision::InFlight,
        "in the log is not committed"
    );
    sequences.commit(RaftIndex(1));
    assert_eq!(sequences.plain(&first), BatchAdmissionDecision::Stored(Offset(104)));
    assert_eq!(sequences.plain(&facts(7, 0, 3, 2)), BatchAdmissionDecision::InFlight);
    assert_eq!(sequences.plain(&facts(9, 0, 0, 4)), BatchAdmissionDecision::Stored(Offset(100)));
}

#[test]
fn what_cannot_be_next_is_refused_with_what_to_do() {
    let mut sequences = ProducerSequenceTracker::default();
    let unknown = sequences.plain(&facts(7, 0, 4, 1));
    assert!(refused(&unknown, "whether it is stored is unknown"), "{unknown:?}");
    assert_eq!(sequences.plain(&facts(7, 3, 0, 1)), BatchAdmissionDecision::New);
    let fenced = sequences.plain(&facts(7, 2, 0, 1));
    assert!(refused(&fenced, "its epoch 2 is over"), "{fenced:?}");
    assert!(refused(&sequences.plain(&facts(7, 4, 5, 1)), "where 0 comes next"));
    assert_eq!(
        sequences.plain(&facts(7, 4, 0, 1)),
        BatchAdmissionDecision::New,
        "a later life begins anew"
    );
    assert!(refused(&sequences.plain(&facts(7, 3, 1, 1)), "its epoch 3 is over"));
}

#[test]
fn an_unknown_producer_resumes_at_any_sequence_and_a_follower_gets_the_same_table() {
    let mut leader = ProducerSequenceTracker::default();
    let mut follower = ProducerSequenceTracker::default();
    assert_eq!(leader.resumed(&facts(7, 0, 40, 2)), BatchAdmissionDecision::New);
    assert_eq!(leader.resumed(&facts(7, 0, 40, 2)), BatchAdmissionDecision::InFlight);
    assert!(refused(&leader.resumed(&facts(7, 0, 50, 1)), "where 42 comes next"));
    for replica in [&mut leader, &mut follower] {
        store(replica, 1, 0, vec![batch(7, 0, 40, 2)]);
        replica.commit(RaftIndex(1));
        assert_eq!(replica.plain(&facts(7, 0, 40, 2)), BatchAdmissionDecision::Stored(Offset(0)));
        assert_eq!(replica.plain(&facts(7, 0, 42, 1)), BatchAdmissionDecision::New);
    }
    assert_eq!(leader.committed(), follower.committed());
}

#[test]
fn an_entry_that_was_replaced_leaves_no_trace() {
    let mut sequences = ProducerSequenceTracker::default();
    store(&mut sequences, 1, 0, vec![batch(1, 0, 0, 1)]);
    store(&mut sequences, 2, 1, vec![batch(2, 0, 0, 1)]);
    store(&mut sequences, 2, 1, vec![batch(3, 0, 0, 1)]);
    sequences.commit(RaftIndex(2));
    assert_eq!(sequences.plain(&facts(2, 0, 0, 1)), BatchAdmissionDecision::New);
    assert_eq!(sequences.plain(&facts(3, 0, 0, 1)), BatchAdmissionDecision::Stored(Offset(1)));
}

#[test]
fn a_leader_that_lost_what_was_under_way_judges_by_what_is_committed() {
    let mut sequences = ProducerSequenceTracker::default();
    assert_eq!(sequences.plain(&facts(1, 0, 0, 1)), BatchAdmissionDecision::New);
    store(&mut sequences, 4, 0, vec![batch(1, 0, 0, 1)]);
    sequences.forget_in_flight();
    sequences.become_leader(RaftIndex(5));
    assert!(!sequences.is_complete(), "an entry of an earlier leader may yet be committed");
    sequences.commit(RaftIndex(5));
    assert!(sequences.is_complete());
    assert_eq!(sequences.plain(&facts(1, 0, 0, 1)), BatchAdmissionDecision::Stored(Offset(0)));
    assert_eq!(sequences.plain(&facts(1, 0, 1, 1)), BatchAdmissionDecision::New);
}

#[test]
fn a_start_applies_what_lies_behind_the_saved_table_once_it_is_committed() {
    let mut before = ProducerSequenceTracker::default();
    store(&mut before, 1, 0, vec![batch(1, 0, 0, 2)]);
    before.commit(RaftIndex(1));
    let (upto, table) = before.take_unsaved().unwrap();
    assert_eq!((upto, before.take_unsaved()), (RaftIndex(1), None));
    let behind = vec![
        (RaftIndex(2), Offset(2), vec![facts(1, 0, 2, 2)]),
        (RaftIndex(3), Offset(4), vec![facts(1, 0, 4, 2)]),
    ];
    let mut after =
        ProducerSequenceTracker::recovered(RecoveredProducerState { upto, table, behind });
    after.commit(RaftIndex(2));
    assert_eq!(after.plain(&facts(1, 0, 2, 2)), BatchAdmissionDecision::Stored(Offset(2)));
    after.forget_from(RaftIndex(3));
    assert_eq!(after.plain(&facts(1, 0, 4, 2)), BatchAdmissionDecision::New);
}

#[test]
fn an_empty_table_is_saved_only_now_and_then() {
    let mut sequences = ProducerSequenceTracker::default();
    sequences.commit(RaftIndex(SAVE_EMPTY_AFTER - 1));
    assert_eq!(sequences.take_unsaved(), None);
    sequences.commit(RaftIndex(SAVE_EMPTY_AFTER));
    assert!(sequences.take_unsaved().is_some_and(|(upto, _)| upto.0 == SAVE_EMPTY_AFTER));
    store(&mut sequences, 2000, 0, vec![batch(1, 0, 0, 1)]);
    sequences.commit(RaftIndex(2000));
    assert!(sequences.take_unsaved().is_some_and(|(_, table)| table.len() == 1));
}

/// Commits one entry with the first batches of `count` new producers. Each producer's id is its offset.
fn add_producers(sequences: &mut ProducerSequenceTracker, count: usize) {
    let base = sequences.committed.applied_end().0;
    let index = sequences.applied_index.next();
    let batches = (base as i64..).take(count).map(|id| batch(id, 0, 0, 1));
    store(sequences, index.0, base, batches.collect());
    sequences.commit(index);
}

fn remembers(sequences: &ProducerSequenceTracker, id: i64) -> bool {
    matches!(sequences.committed.check(&facts(id, 0, 0, 1).facts), Verdict::Duplicate { .. })
}

#[test]
fn producers_expire_after_a_day_in_bounded_steps_except_for_the_most_recent() {
    let pool = MemoryPool::default();
    let mut expiry = ProducerExpiry::new(&pool);
    let mut sequences = ProducerSequenceTracker::default();
    add_producers(&mut sequences, STEP_PRODUCERS_MAX + 50);
    let usual_delay = expiry.step(&mut sequences, Duration::ZERO).unwrap();
    add_producers(&mut sequences, 1100);
    expiry.step(&mut sequences, AGE_MAX - Duration::from_secs(1));
    assert!(remembers(&sequences, 0));

    assert!(expiry.step(&mut sequences, AGE_MAX).unwrap() < usual_delay);
    assert_eq!(sequences.committed.len(), 1150);
    assert_eq!(expiry.step(&mut sequences, AGE_MAX), Some(usual_delay));
    assert_eq!(sequences.committed.len(), 1100);
    assert!(!remembers(&sequences, 0));

    sequences.take_unsaved();
    for days in [2, 3] {
        expiry.step(&mut sequences, AGE_MAX * days);
    }
    assert_eq!(pool.used_bytes(), 1000 * PRODUCER_MEMORY_BYTES);
    assert_eq!(sequences.take_unsaved().unwrap().1.len(), 1000, "the file shrinks too");
}

#[test]
fn a_table_stays_within_its_memory_pool_and_then_expires_sooner() {
    let pool = MemoryPool::new(1200 * PRODUCER_MEMORY_BYTES);
    let mut expiry = ProducerExpiry::new(&pool);
    let mut sequences = ProducerSequenceTracker::default();
    for (count, shortages) in [(1200, 0), (10, 1)] {
        add_producers(&mut sequences, count);
        expiry.charge(&mut sequences);
        assert_eq!((pool.used_bytes(), pool.shortages()), (pool.bytes_max(), shortages));
    }
    assert_eq!([9, 10].map(|id| remembers(&sequences, id)), [false, true]);
    expiry.step(&mut sequences, Duration::ZERO);
    expiry.step(&mut sequences, LOW_MEMORY_AGE_MAX);
    assert_eq!(sequences.committed.len(), KEPT_MIN);
    assert_eq!(expiry.step(&mut sequences, AGE_MAX), None);
}

#[test]
fn many_small_tables_share_the_pool_and_idle_ones_give_way() {
    let pool = MemoryPool::new(500 * PRODUCER_MEMORY_BYTES);
    let [mut idle, mut busy] =
        [(); 2].map(|()| (ProducerExpiry::new(&pool), ProducerSequenceTracker::default()));
    let add = |(expiry, sequences): &mut (ProducerExpiry, ProducerSequenceTracker), count, now| {
        for count in [0, count, 0] {
            add_producers(sequences, count);
            expiry.protect_retries(sequences, true, now);
            expiry.charge(sequences);
        }
        expiry.step(sequences, now);
        !sequences.rejects_new_producers
    };
    assert!(add(&mut idle, 450, Duration::ZERO));
    assert!(!add(&mut busy, 50, Duration::ZERO), "all of them may still retry");
    assert!(add(&mut busy, 10, RETRY_AGE_MAX));
    assert_eq!((pool.free_bytes(), busy.1.committed.len()), (0, 50));
    add(&mut idle, 0, LOW_MEMORY_AGE_MAX);
    assert_eq!(pool.used_bytes(), (50 + KEPT_MIN) * PRODUCER_MEMORY_BYTES);
}

#[test]
fn a_restart_without_memory_neither_forgets_producers_nor_locks_new_ones_out() {
    let mut expiry = ProducerExpiry::new(&MemoryPool::new(0));
    let mut sequences = ProducerSequenceTracker::default();
    for count in [100, 99, 0] {
        add_producers(&mut sequences, count);
        expiry.protect_retries(&mut sequences, true, Duration::ZERO);
        expiry.charge(&mut sequences);
    }
    assert!(remembers(&sequences, 0) && !sequences.rejects_new_producers);
}

#[test]
fn a_leader_without_memory_rejects_new_producers_while_the_oldest_may_retry() {
    let mut expiry = ProducerExpiry::new(&MemoryPool::new(1000 * PRODUCER_MEMORY_BYTES));
    let mut sequences = ProducerSequenceTracker::default();
    for count in [0, 1010, 0] {
        add_producers(&mut sequences, count);
        expiry.protect_retries(&mut sequences, true, Duration::ZERO);
        expiry.charge(&mut sequences);
    }
    assert!(remembers(&sequences, 0));
    let newcomer = facts(1010, 0, 0, 1);
    assert!(refused(&sequences.plain(&newcomer), "node.memory_bytes"));
    assert_eq!(sequences.plain(&facts(5, 0, 1, 1)), BatchAdmissionDecision::New);

    expiry.protect_retries(&mut sequences, true, RETRY_AGE_MAX);
    assert_eq!(sequences.plain(&newcomer), BatchAdmissionDecision::New);
    add_producers(&mut sequences, 1);
    expiry.charge(&mut sequences);
    let remembered = [0, 1, 2].map(|id| remembers(&sequences, id));
    assert_eq!(remembered, [false, false, true], "an overfull pool shrinks");
}

#[test]
fn a_full_table_rejects_new_producers_while_the_oldest_may_retry() {
    let mut expiry = ProducerExpiry::new(&MemoryPool::default());
    let mut sequences = ProducerSequenceTracker::default();
    let capacity = sequences.committed.free_places();
    for count in [0, capacity, 0] {
        add_producers(&mut sequences, count);
        expiry.protect_retries(&mut sequences, true, Duration::ZERO);
    }
    let newcomer = facts(capacity as i64, 0, 0, 1);
    assert!(refused(&sequences.plain(&newcomer), "no room for another producer"));
    expiry.protect_retries(&mut sequences, true, RETRY_AGE_MAX);
    assert_eq!(sequences.plain(&newcomer), BatchAdmissionDecision::New);
}

#[test]
fn a_follower_without_memory_keeps_the_producers_that_may_retry() {
    let mut expiry = ProducerExpiry::new(&MemoryPool::new(1000 * PRODUCER_MEMORY_BYTES));
    let mut sequences = ProducerSequenceTracker::default();
    for count in [0, 1010] {
        add_producers(&mut sequences, count);
        expiry.protect_retries(&mut sequences, false, Duration::ZERO);
        expiry.charge(&mut sequences);
    }
    assert!(remembers(&sequences, 0));
}

#[test]
fn a_large_table_is_saved_only_when_the_log_has_grown_in_proportion() {
    let mut sequences = ProducerSequenceTracker::default();
    add_producers(&mut sequences, 1100);
    sequences.mark_unsaved();
    assert!(sequences.take_unsaved().is_some());
    let mut saves = 0;
    for sequence in 1..=1500 {
        let index = sequences.applied_index.next();
        store(&mut sequences, index.0, 1099 + sequence as u64, vec![batch(0, 0, sequence, 1)]);
        sequences.commit(index);
        let is_saved = sequences.take_unsaved().is_some();
        assert_eq!(sequences.would_replay(index), !is_saved);
        saves += u32::from(is_saved);
    }
    assert_eq!(saves, 1);
}
