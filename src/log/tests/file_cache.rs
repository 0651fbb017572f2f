//! Tests of logs that have more segments than their disk's cache keeps open.

use super::harness::{ExpectedLogState, clock, directory, open_on, small, store_path};
use crate::disk::sim::DiskCall;
use crate::disk::{Disk, FileCachingDisk, SimDisk};
use crate::{Log, LogError, ReadMode, ReadOutcome, ResetTo};
use duramen_model::{Offset, RaftIndex, Term};
use std::sync::Arc;

/// The four cached files and the active segment's two, each with at most one mapping.
const HANDLES_MAX: usize = 12;

fn open(disk: &SimDisk) -> Log {
    let disk = FileCachingDisk::minimal(Arc::new(disk.clone()));
    open_on(Arc::new(disk), &small(), clock()).unwrap().0
}

/// Appends 20 segments of three entries each.
fn fill(log: &mut Log, model: &mut ExpectedLogState, records_per_entry: usize) {
    for _ in 0..60 {
        log.append(&[model.propose(records_per_entry, 1000 / records_per_entry)]).unwrap();
    }
}

fn filled() -> (SimDisk, Log, ExpectedLogState) {
    let disk = SimDisk::new();
    let mut log = open(&disk);
    let mut model = ExpectedLogState { term: 1, ..ExpectedLogState::default() };
    fill(&mut log, &mut model, 1);
    assert_eq!(log.view().segments(), 20);
    (disk, log, model)
}

#[test]
fn open_files_and_mappings_do_not_grow_with_segments() {
    let (disk, log, model) = filled();
    assert!(disk.handles() <= HANDLES_MAX, "{} after writing", disk.handles());
    drop(log);
    assert_eq!(disk.handles(), 0);

    // Recovery reports progress on the active segment, which it inspects last.
    let mut handles = 0;
    let mut progress = |_: u64, _: u64| handles = disk.handles();
    let caching = Arc::new(FileCachingDisk::minimal(Arc::new(disk.clone())));
    let (log, _) = Log::open(caching, clock(), directory(), small(), &mut progress).unwrap();
    assert_eq!(handles, 1);
    model.check(&log).unwrap();
    assert!(disk.handles() <= HANDLES_MAX, "{} after reading", disk.handles());
    assert!(!log.view().has_suspect_index());
}

#[test]
fn calls_that_must_not_block_open_no_file() {
    let (disk, log, _) = filled();
    let view = log.view();
    let read = |mode| view.read_within(Offset(0), Offset(60), 100, mode).unwrap();
    let opened = disk.calls(DiskCall::Open);
    assert_eq!(read(ReadMode::Cached), ReadOutcome::NeedsBlocking);
    assert_eq!(view.fit(RaftIndex(1), RaftIndex(9), 2500), 1);
    assert_eq!(view.fit(RaftIndex(1), RaftIndex(9), 4096), 3);
    assert_eq!(view.end_of(RaftIndex(2)), None);
    assert_eq!(view.end_of(RaftIndex(3)), Some(Offset(3)));
    assert_eq!(disk.calls(DiskCall::Open), opened);

    let chunk = read(ReadMode::Blocking);
    assert_eq!(read(ReadMode::Cached), chunk);
    assert_eq!(view.fit(RaftIndex(1), RaftIndex(9), 2500), 2);
    assert_eq!(view.load_end_of(RaftIndex(5)), Some(Offset(5)));
}

#[test]
fn the_ends_of_uncommitted_entries_stay_known_until_the_entries_are_replaced() {
    let (_, mut log, mut model) = filled();
    let view = log.view();
    view.keep_ends_from(RaftIndex(2));
    assert!((2..=60).all(|index| view.end_of(RaftIndex(index)) == Some(Offset(index))));
    log.truncate_after(RaftIndex(4)).unwrap();
    model.cut(4);
    fill(&mut log, &mut model, 2);
    assert_eq!(view.end_of(RaftIndex(4)), Some(Offset(4)));
    assert_eq!(view.end_of(RaftIndex(5)), None);
    assert_eq!(view.load_end_of(RaftIndex(5)), Some(Offset(6)));
    model.check(&log).unwrap();
}

#[test]
fn a_reader_of_a_removed_segment_never_opens_its_successor() {
    let (disk, mut log, mut model) = filled();
    let old = log.view().segments.load_full();
    let start = ResetTo { index: RaftIndex(100), term: Term(2), offset: Offset(3) };
    log.reset(start).unwrap();
    model.reset(start);
    fill(&mut log, &mut model, 1);
    assert!(disk.exists(&old[1].path).unwrap());
    for segment in &old[..2] {
        assert!(segment.header_at(0).unwrap_err().is_stale_read());
        assert!(segment.open_index().is_err());
    }
    model.check(&log).unwrap();
}

#[test]
fn a_lost_index_is_rebuilt_and_a_lost_data_file_is_reported() {
    let (disk, mut log, model) = filled();
    let index = store_path(0).with_extension("index");
    disk.remove(&index).unwrap();
    model.check(&log).unwrap();
    log.checkpoint().unwrap();
    assert!(disk.exists(&index).unwrap());
    model.check(&log).unwrap();
    assert!(!log.view().has_suspect_index());

    disk.remove(&store_path(3)).unwrap();
    assert!(matches!(log.view().entry(RaftIndex(4)), Err(LogError::FileMissing { .. })));
}
