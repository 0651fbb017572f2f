//! Tests how the producer table tracks transactions.

use super::aborted::AbortedTransactionRange;
use super::transactions::{MARKER_RETENTION_MS, MARKERS_MAX};
use super::*;
use crate::batch::{BatchBuilder, BatchFacts, BatchKind, ProducerBatch};
use crate::disk::{Disk, SimDisk};
use crate::{LogError, stable};
use duramen_model::{Chance, Offset, RaftIndex, Record, Timestamp};
use std::path::Path;

const ABORT: BatchKind = BatchKind::Marker { number: 1, is_commit: false };

fn append(table: &mut ProducerTable, producer_id: i64, kind: BatchKind, time: i64) {
    let facts = BatchFacts {
        producer_id,
        epoch: 0,
        first_sequence: 0,
        record_count: 1,
        relative_offset: 0,
        max_timestamp: Timestamp(time),
    };
    assert!(table.apply_batch(&ProducerBatch { facts, kind }, table.applied));
}

fn abort(table: &mut ProducerTable, id: i64, time: i64) {
    append(table, id, BatchKind::Transactional, time);
    append(table, id, ABORT, time);
}

fn known(table: &ProducerTable) -> Vec<i64> {
    let mut ids = Vec::new();
    table.each_producer(|id, _, _, _, _| ids.push(id));
    assert_eq!(ProducerTable::decode(&table.encode()).as_ref(), Ok(table));
    ids
}

#[test]
fn the_limit_evicts_neither_an_open_transaction_nor_a_recent_marker() {
    let mut table = ProducerTable::new(1);
    append(&mut table, 1, BatchKind::Transactional, 0);
    append(&mut table, 2, BatchKind::Plain, 0);
    append(&mut table, 2, ABORT, 0);
    abort(&mut table, 3, MARKER_RETENTION_MS - 1);
    (4..7).for_each(|id| append(&mut table, id, BatchKind::Plain, 0));
    assert_eq!((known(&table), table.len()), (vec![1, 2, 3, 6], 4));
    abort(&mut table, 7, MARKER_RETENTION_MS);
    assert_eq!(known(&table), [1, 3, 6, 7]);
    assert!(table.forget_idle(Timestamp(9 * MARKER_RETENTION_MS)));
    assert_eq!(known(&table), [1, 6, 7]);
}

#[test]
fn what_is_left_of_many_aborted_transactions_and_used_ids_does_not_depend_on_their_number() {
    let sizes = [2_000, MARKERS_MAX as i64 + 10].map(|count| {
        let mut table = ProducerTable::default();
        (0..count).for_each(|id| abort(&mut table, id, 0));
        assert_eq!(table.len(), MARKERS_MAX.min(count as usize));
        table.forget_aborted(Offset(table.applied.0 - 2));
        table.forget_idle(Timestamp(MARKER_RETENTION_MS));
        table.encode().len()
    });
    assert_eq!(sizes[0], sizes[1]);
}

#[test]
fn copies_of_the_aborted_ranges_keep_what_they_had() {
    let mut rng = Chance::new(1);
    let mut aborted = Aborted::default();
    let mut all = Vec::new();
    let mut copies = Vec::new();
    for marker in (1..1500).map(|number| Offset(2 * number)) {
        let first = Offset(marker.0.saturating_sub(1 + rng.below(700)));
        all.push(AbortedTransactionRange { producer_id: marker.0 as i64, first, marker });
        aborted.push(all[all.len() - 1]);
        if rng.below(100) == 0 {
            let start = Offset(rng.below(marker.0));
            all.retain(|range| range.marker >= start);
            aborted.drop_before(start);
            copies.push((aborted.clone(), all.clone()));
        }
    }
    let mut template = BatchBuilder::new().with_producer(0, 0, 0).transactional();
    template.push(&Record::of_value("x", Timestamp(0))).unwrap();
    let (mut header, _) = template.finish().unwrap().batches().next().unwrap();
    for (aborted, all) in copies {
        assert!(aborted.iter().eq(&all) && aborted.len() == all.len());
        let at = Offset(rng.below(3000));
        assert_eq!(aborted.count_before(at), all.iter().filter(|one| one.marker < at).count());
        let within = aborted.within(at..at.next());
        for range in all {
            header.producer_id = range.producer_id;
            header.base_offset = at;
            assert_eq!(within.holds(&header), (range.first..range.marker).contains(&at));
        }
    }
}

#[test]
fn only_a_table_with_transactions_has_format_2_and_must_fit_its_log() {
    let disk = SimDisk::new();
    let directory = Path::new("/log");
    disk.create_dir_all(directory).unwrap();
    let mut table = ProducerTable::default();
    append(&mut table, 1, BatchKind::Plain, 0);
    for version in [1, 2] {
        save(&disk, directory, RaftIndex(5), &table).unwrap();
        let (found, _) = stable::read(&disk, &directory.join("producers"), *b"DPRD", 9).unwrap();
        assert_eq!(found, version);
        assert_eq!(read_snapshot_state(snapshot_state(Offset(1), &table)).unwrap().1, table);
        let load = |first, last| load_matching(&disk, directory, RaftIndex(first), RaftIndex(last));
        assert_eq!(load(6, 9).unwrap().1, table);
        for unfit in [load(7, 9), load(1, 4)] {
            let is_damage = matches!(unfit, Err(LogError::ProducersDamaged { .. }));
            assert_eq!(is_damage, version == 2, "{unfit:?}");
        }
        abort(&mut table, 2, 0);
    }
}

#[test]
fn changed_bytes_are_rejected_or_are_another_table() {
    let mut table = ProducerTable::default();
    (0..3).for_each(|id| abort(&mut table, id, id));
    append(&mut table, 1, BatchKind::Transactional, 0);
    let bytes = table.encode();
    let mut rng = Chance::new(2);
    for _ in 0..2000 {
        let mut changed = bytes.to_vec();
        changed[rng.below(bytes.len() as u64) as usize] ^= 1 << rng.below(8);
        changed.truncate(bytes.len() - if rng.coin() { rng.below(99) as usize } else { 0 });
        if let Ok(other) = ProducerTable::decode(&changed) {
            assert_eq!(other.encode(), changed);
        }
    }
}
