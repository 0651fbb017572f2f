//! Tests of reads that return only some of the batches in a log frame.

use super::harness::*;
use crate::batch::{self, PREFIX_BYTES};
use crate::disk::SimDisk;
use crate::disk::sim::DiskCall;
use crate::frame::HEADER_BYTES;
use crate::{Chunk, Entry, EntryPayload, Log, LogError, LogOptions, ReadMode, ReadOutcome};
use duramen_model::{Chance, Offset, RaftIndex, Term};

/// Builds a log in which `frames[i][j]` describes batch `j` of frame `i`. Every batch has two records, and the number
/// gives the size in bytes of the first record's value.
fn log_of(disk: &SimDisk, frames: &[Vec<usize>]) -> Log {
    let options = LogOptions { segment_bytes_max: 8 << 20, frame_bytes_max: 4 << 20, ..small() };
    let (mut log, _) = open(disk, &options).unwrap();
    for (index, sizes) in (1..).zip(frames) {
        let batches = sizes.iter().map(|size| batch_at(&[value(0, *size), value(1, 0)], NOW));
        let payload = EntryPayload::Data(batches.collect());
        log.append(&[Entry { term: Term(3), index: RaftIndex(index), payload }]).unwrap();
    }
    log
}

fn read(log: &Log, from: u64, max_bytes: usize) -> Result<Chunk, LogError> {
    let until = log.view().next_offset();
    match log.view().read_within(Offset(from), until, max_bytes, ReadMode::Blocking)? {
        ReadOutcome::Chunk(chunk) => Ok(chunk),
        other => panic!("{other:?} at {from}"),
    }
}

#[test]
fn only_a_single_batch_exceeds_the_limit_wherever_a_read_begins() {
    for seed in 0..5 {
        let mut chance = Chance::new(seed);
        let mut sizes = |count, max| (0..count).map(|_| chance.below(max) as usize).collect();
        let frames = [sizes(300, 900), sizes(5, 900), sizes(1, 200_000), sizes(9, 60_000)];
        let log = log_of(&SimDisk::new(), &frames);
        let end = log.view().next_offset().0;
        let stored = batch::batches(&read(&log, 0, usize::MAX).unwrap().batches);
        let stored: Vec<_> = stored.map(|one| one.unwrap().1).collect();
        for _ in 0..200 {
            let from = [chance.below(end), end - 1 - chance.below(40)][chance.below(2) as usize];
            let max_bytes = chance.below(100_000) as usize >> chance.below(8);
            let Chunk { batches, base, next, records } = read(&log, from, max_bytes).unwrap();
            assert!(batches.len() <= max_bytes || records == 2, "seed {seed}");
            assert_eq!((base.0, next.0), (from / 2 * 2, base.0 + records), "seed {seed}");
            assert!(batches == stored[base.0 as usize / 2..next.0 as usize / 2].concat());
        }
    }
}

#[test]
fn a_reader_goes_on_inside_a_frame_without_a_search_and_never_beyond_its_bound() {
    let disk = SimDisk::new();
    let log = log_of(&disk, &[vec![10_000; 100]]);
    let before = disk.calls(DiskCall::Read);
    let mut from = 0;
    let mut reads = 0;
    while from < 200 {
        from = read(&log, from, 25_000).unwrap().next.0;
        reads += 1;
    }
    assert_eq!((reads, disk.calls(DiskCall::Read) - before), (50, 3 * 50));
    let bounded = log.view().read_within(Offset(0), Offset(199), 25_000, ReadMode::Blocking);
    assert!(matches!(bounded, Ok(ReadOutcome::AtEnd)), "{bounded:?}");
}

#[test]
fn a_part_of_a_frame_has_no_damaged_batch_and_needs_no_other_batch() {
    let size = batch_at(&[value(0, 10_000), value(1, 0)], NOW).len_bytes();
    // Damage each byte of the batch prefix, which only the frame's checksum covers, and then one byte of record data.
    for byte in (0..PREFIX_BYTES).chain([5_000]) {
        let disk = SimDisk::new();
        let log = log_of(&disk, &[vec![10_000; 10]]);
        disk.flip_bit(store_path(0), (HEADER_BYTES + 4 * size + byte) as u64, 0);
        assert_eq!(read(&log, 4, 3 * size).unwrap().next, Offset(8), "byte {byte}");
        assert!(matches!(read(&log, 8, 3 * size), Err(LogError::Corrupt { .. })), "byte {byte}");
    }
}
