//! Tests that segments are rolled early when the log's retention size is small.

use super::harness::{data, internal, open, small, value};
use crate::disk::SimDisk;
use crate::{Log, LogOptions};

const ROLL_BYTES: u64 = 1000;

/// Appends one entry for each element of `sizes`, and returns the log's segment count. Each entry holds one record
/// whose value has that many bytes, except that a size of 0 gives an internal entry without records.
fn append(log: &mut Log, sizes: &[usize]) -> usize {
    for bytes in sizes {
        let index = log.last_index().0 + 1;
        let entry = match bytes {
            0 => internal(index, 1, b"leader"),
            _ => data(index, 1, &[value(index, *bytes)]),
        };
        log.append(&[entry]).unwrap();
    }
    log.view().segments()
}

fn reopened(disk: &SimDisk, log: Log) -> Log {
    log.close().unwrap();
    let (mut log, _) = open(disk, &small()).unwrap();
    log.roll_early(ROLL_BYTES);
    log
}

#[test]
fn a_segment_that_is_larger_already_fills_up_and_only_later_ones_end_early() {
    for before in [&[700, 700][..], &[1500]] {
        let disk = SimDisk::new();
        let (mut log, _) = open(&disk, &small()).unwrap();
        append(&mut log, before);
        let mut log = reopened(&disk, log);
        assert_eq!(append(&mut log, &[0, 700, 700]), 1);
        assert_eq!(append(&mut log, &[1500]), 2);
        assert_eq!(append(&mut log, &[0]), 2, "an election closes no segment");
        let mut log = reopened(&disk, log);
        assert_eq!(append(&mut log, &[200, 200]), 3, "one large entry makes no segment an old one");
        assert_eq!(append(&mut log, &[700]), 4);
    }
}

#[test]
fn only_a_segment_beyond_the_limit_is_closed_into_the_reserve() {
    for (limit, segments) in [(3000, 1), (1000, 2)] {
        let disk = SimDisk::new();
        let retention_bytes_max = Some(limit);
        let reserve_free_bytes = 1 << 20;
        let options = LogOptions { retention_bytes_max, reserve_free_bytes, ..small() };
        let (mut log, _) = open(&disk, &options).unwrap();
        append(&mut log, &[700, 700]);
        disk.set_capacity(disk.used_bytes() + reserve_free_bytes);
        log.space.forget();
        log.roll_if_space_allows().unwrap();
        assert_eq!(log.view().segments(), segments);
        log.append(&[data(3, 1, &[value(3, 700)])]).unwrap_err();
    }
}

#[test]
fn an_oversized_segment_stays_until_the_newer_records_reach_the_size_limit() {
    let options = LogOptions {
        retention_bytes_max: Some(100_000),
        segment_bytes_max: 200_000,
        frame_bytes_max: 200_000,
        ..LogOptions::default()
    };
    let (mut log, _) = open(&SimDisk::new(), &options).unwrap();
    assert_eq!(append(&mut log, &[60_000; 4]), 2);
    assert_eq!(log.retain(log.next_offset()).unwrap().segments, 0);
    append(&mut log, &[60_000]);
    assert_eq!(log.retain(log.next_offset()).unwrap().segments, 1);
}
