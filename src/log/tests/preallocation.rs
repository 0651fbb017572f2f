//! Tests which writes extend a file with zeros. Every zero is later overwritten, so it costs disk bandwidth.

use super::harness::{data, open, value};
use crate::disk::{Disk, SimDisk};
use crate::journal::{Journal, JournalOptions, LogKey};
use crate::{Entry, Log, LogOptions};
use std::path::Path;
use std::sync::Arc;

const SMALL_BYTES: usize = 16 << 10;

fn log_with_journal(disk: &SimDisk) -> (Log, Arc<Journal>) {
    let (mut log, mut recovered) = open(disk, &LogOptions::default()).unwrap();
    let options = JournalOptions { bytes_max: 16 << 20, reserve_free_bytes: 0, seed: 7 };
    let journal = Journal::open(Arc::new(disk.clone()), Path::new("/data"), options, |_| true);
    let journal = Arc::new(journal.unwrap());
    log.join(&journal, LogKey { group: 1, replica: 1 }, &mut recovered).unwrap();
    // The first append cannot use the journal.
    append_synced(&mut log, 100);
    (log, journal)
}

fn append(log: &mut Log, bytes: usize) -> [Entry; 1] {
    let index = log.last_index().0 + 1;
    let entries = [data(index, 1, &[value(index, bytes)])];
    log.append(&entries).unwrap();
    entries
}

fn append_synced(log: &mut Log, bytes: usize) {
    append(log, bytes);
    let _synced = log.sync().unwrap();
}

fn append_journaled(log: &mut Log, journal: &Journal, bytes: usize) {
    let entries = append(log, bytes);
    assert!(log.stage(&entries));
    journal.sync();
    assert!(log.is_covered());
}

fn zero_bytes(log: &Log) -> u64 {
    log.active.segment.open_store().unwrap().len().unwrap() - log.active.segment.extent().bytes
}

#[test]
fn a_segment_gets_no_zeros_until_its_log_stops_using_the_journal() {
    let (mut log, journal) = log_with_journal(&SimDisk::new());
    append_journaled(&mut log, &journal, SMALL_BYTES);
    for _ in 0..4 {
        let _synced = log.sync().unwrap();
        append_journaled(&mut log, &journal, SMALL_BYTES);
        assert_eq!(zero_bytes(&log), 0);
    }
    for _ in 0..16 {
        append_synced(&mut log, SMALL_BYTES);
    }
    assert!(zero_bytes(&log) > 512 << 10);
}

#[test]
fn a_small_append_between_large_ones_writes_no_zeros() {
    let (mut log, _) = open(&SimDisk::new(), &LogOptions::default()).unwrap();
    for _ in 0..4 {
        append_synced(&mut log, 64 << 10);
        append_synced(&mut log, SMALL_BYTES);
        assert_eq!(zero_bytes(&log), 0);
    }
}

#[test]
fn only_a_small_round_extends_the_journal_with_zeros() {
    let disk = SimDisk::new();
    let (mut log, journal) = log_with_journal(&disk);
    append_journaled(&mut log, &journal, 300 << 10);
    let file = disk.open(Path::new("/data/journal/0.journal")).unwrap();
    assert_eq!(file.len().unwrap(), journal.status().written_bytes);
    append_journaled(&mut log, &journal, SMALL_BYTES);
    assert_eq!(file.len().unwrap(), 1 << 20);
}
