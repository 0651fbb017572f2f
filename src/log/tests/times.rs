//! Tests that retention uses the records' own timestamps, and not the maximum timestamp in the batch header. Some
//! clients leave that field unset, and older releases stored and indexed it without correcting it.

use super::harness::*;
use crate::batch::{self, BatchLimits, ValidBatches};
use crate::disk::sim::{CrashMode, DiskCall};
use crate::disk::{Disk, SimDisk};
use crate::segment::{SegmentFileKind, TIME_MAGIC, TIME_VERSION};
use crate::{Entry, EntryPayload, Log, LogOptions, frame, stable};
use bytes::Bytes;
use duramen_model::{ManualClock, Offset, RaftIndex, Term, Timestamp};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Builds a batch of two records a minute apart, whose header leaves the maximum timestamp unset.
fn unset(at: Timestamp) -> Bytes {
    let mut builder = batch::BatchBuilder::new();
    for time in [at, Timestamp(at.0 + 60_000)] {
        builder.push(&duramen_model::Record::of_value("value", time)).unwrap();
    }
    let mut batch = builder.finish().unwrap().into_bytes().to_vec();
    batch[35..43].copy_from_slice(&(-1i64).to_be_bytes());
    let crc = crc32c::crc32c(&batch[batch::PREFIX_BYTES..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

fn entry(index: u64, batches: ValidBatches) -> Entry {
    let payload = EntryPayload::Data(vec![batches]);
    Entry { term: Term(1), index: RaftIndex(index), payload }
}

/// Builds an entry from a batch without a maximum timestamp, which is validated as if a client had sent it.
fn sent(index: u64) -> Entry {
    entry(index, batch::validate(unset(NOW), &BatchLimits::default()).unwrap())
}

/// Builds an entry whose batch has no maximum timestamp in its header, as older versions stored such batches.
fn stored_before(index: u64) -> Entry {
    entry(index, batch::receive(unset(NOW), &BatchLimits::default()).unwrap())
}

fn a_day() -> LogOptions {
    let retention_age_max = Some(Duration::from_secs(24 * 3600));
    LogOptions { retention_age_max, segment_entries_max: 1, ..small() }
}

/// Builds a log with two entries in a closed segment, and a further entry in the active segment.
fn two_segments(entry: impl Fn(u64) -> Entry) -> (SimDisk, Log, Arc<ManualClock>) {
    let disk = SimDisk::new();
    let clock = clock();
    let (mut log, _) = open_at(&disk, &a_day(), clock.clone()).unwrap();
    log.append(&[entry(1), entry(2)]).unwrap();
    let _ = log.sync().unwrap();
    assert_eq!(log.view().segments(), 2);
    (disk, log, clock)
}

fn removed(log: &mut Log) -> u32 {
    log.retain(Offset(4)).unwrap().segments
}

#[test]
fn fresh_records_stay_though_their_batch_leaves_out_its_latest_timestamp() {
    for entry in [sent, stored_before] {
        let (_, mut log, clock) = two_segments(entry);
        assert_eq!(removed(&mut log), 0);
        clock.advance(Duration::from_secs(25 * 3600));
        assert_eq!(removed(&mut log), 2, "they go when they are old");
    }
}

#[test]
fn a_record_is_found_by_its_time_though_its_batch_leaves_out_its_latest_timestamp() {
    let (_, log, _) = two_segments(sent);
    let found = log.view().find_time(Timestamp(NOW.0 + 30_000), Offset(4)).unwrap();
    assert_eq!(found, Offset(1));
}

/// Returns the time index that older releases wrote for batches whose maximum timestamp is unset (-1).
fn believed() -> Vec<u8> {
    (-1i64).to_be_bytes().to_vec()
}

fn replace(disk: &SimDisk, path: &Path, content: &[u8]) {
    disk.remove(path).unwrap();
    disk.create_new(path).unwrap().write_at(&[content], 0).unwrap();
}

#[test]
fn time_indexes_of_older_versions_are_rebuilt_once() {
    let (disk, log, clock) = two_segments(stored_before);
    drop(log);
    let path = SegmentFileKind::Time.path(directory(), Offset(0));
    replace(&disk, &path, &stable::encode(TIME_MAGIC, 1, &believed()));
    let (mut log, _) = open_at(&disk, &a_day(), clock).unwrap();
    assert_eq!(removed(&mut log), 0);
    log.checkpoint().unwrap();
    let (version, times) = stable::read(&disk, &path, TIME_MAGIC, TIME_VERSION).unwrap();
    assert_eq!((version, times), (TIME_VERSION, NOW.0.to_be_bytes().to_vec()));
}

fn record_at(index: u64, time: Timestamp) -> Entry {
    entry(index, batch_at(&[value(index, 10)], time))
}

#[test]
fn the_time_file_of_an_earlier_segment_does_not_make_records_expire() {
    let last_week = Timestamp(NOW.0 - 7 * 24 * 3_600_000);
    let (disk, log, clock) = two_segments(|index| record_at(index, NOW));
    log.close().unwrap();
    let path = SegmentFileKind::Time.path(directory(), Offset(0));
    replace(&disk, &path, &stable::encode(TIME_MAGIC, TIME_VERSION, &last_week.0.to_be_bytes()));
    let (mut log, _) = open_at(&disk, &a_day(), clock).unwrap();
    assert_eq!(removed(&mut log), 0);
}

#[test]
fn a_damaged_timestamp_does_not_overrule_the_time_file() {
    /// The position in a batch header of the second most significant byte of the maximum timestamp.
    const BYTE_IN_BATCH: usize = 36;
    let (disk, log, clock) = two_segments(|index| record_at(index, NOW));
    log.close().unwrap();
    disk.flip_bit(store_path(0), (frame::HEADER_BYTES + BYTE_IN_BATCH) as u64, 0);
    let (mut log, _) = open_at(&disk, &a_day(), clock.clone()).unwrap();
    clock.advance(Duration::from_secs(25 * 3600));
    assert_eq!(removed(&mut log), 2);
}

#[test]
fn a_crash_does_not_bring_back_the_time_file_from_before_a_truncation() {
    let options = LogOptions { segment_entries_max: 2, ..small() };
    let later = Timestamp(NOW.0 + 3_600_000);
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, &options).unwrap();
    log.append(&[1, 2, 3].map(|index| record_at(index, NOW))).unwrap();
    let _ = log.sync().unwrap();
    log.checkpoint().unwrap();
    // Sync the time index file, as the operating system does by itself after a while.
    let path = SegmentFileKind::Time.path(directory(), Offset(0));
    disk.open(&path).unwrap().sync_data().unwrap();
    log.truncate_after(RaftIndex(1)).unwrap();
    log.append(&[2, 3].map(|index| record_at(index, later))).unwrap();
    let _ = log.sync().unwrap();
    for mode in CrashMode::ALL {
        let (log, _) = open(&disk.after_crash(0, mode), &options).unwrap();
        assert_eq!(log.view().find_time(later, Offset(3)).unwrap(), Offset(1), "{mode:?}");
    }
}

#[test]
fn the_times_in_a_checkpoint_of_an_older_version_are_not_relied_on() {
    let (disk, log, clock) = two_segments(stored_before);
    log.close().unwrap();
    let path = directory().join("checkpoint");
    let (_, mut content) = stable::read(&disk, &path, *b"DRcp", 1).unwrap();
    content[72..76].fill(0);
    content.truncate(96);
    content.extend(believed());
    replace(&disk, &path, &stable::encode(*b"DRcp", 1, &content));

    let (mut log, recovered) = open_at(&disk, &a_day(), clock.clone()).unwrap();
    assert!(recovered.clean, "nothing was read again: {recovered:?}");
    log.append(&[sent(3)]).unwrap();
    assert_eq!(log.retain(Offset(6)).unwrap().segments, 0);
    let found = log.view().find_time(Timestamp(NOW.0 - 1), Offset(6)).unwrap();
    assert_eq!(found, Offset(0));
    clock.advance(Duration::from_secs(25 * 3600));
    assert_eq!(log.retain(Offset(6)).unwrap().segments, 3, "the last one was closed by its age");
}

/// Kafka clients may send -1 for "no timestamp". Retention must keep such a record until the records after it expire.
#[test]
fn records_without_a_time_go_with_the_next_that_have_expired() {
    let disk = SimDisk::new();
    let clock = clock();
    let (mut log, _) = open_at(&disk, &a_day(), clock.clone()).unwrap();
    let at = |index, time| entry(index, batch_at(&[value(index, 10)], time));
    log.append(&[at(1, Timestamp(-1)), at(2, NOW), at(3, NOW)]).unwrap();
    assert_eq!(log.retain(Offset(3)).unwrap().segments, 0);
    clock.advance(Duration::from_secs(25 * 3600));
    assert_eq!(log.retain(Offset(3)).unwrap().segments, 3);
}

#[test]
fn records_without_any_time_are_as_old_as_the_first_look_at_them() {
    let disk = SimDisk::new();
    let clock = clock();
    let (mut log, _) = open_at(&disk, &a_day(), clock.clone()).unwrap();
    let untimed = |index| entry(index, batch_at(&[value(index, 10)], Timestamp(-1)));
    log.append(&[untimed(1), untimed(2), untimed(3)]).unwrap();
    let kept = log.retain(Offset(3)).unwrap();
    assert_eq!((kept.segments, kept.unjudged), (0, 0));
    log.close().unwrap();
    clock.advance(Duration::from_secs(25 * 3600));
    let (mut log, _) = open_at(&disk, &a_day(), clock).unwrap();
    assert!(log.retain(Offset(3)).unwrap().segments > 0, "also after a restart");
}

#[test]
fn an_upgraded_log_reads_no_segment_again_to_learn_that_its_records_are_young() {
    let (disk, log, clock) = two_segments(sent);
    log.close().unwrap();
    let path = SegmentFileKind::Time.path(directory(), Offset(0));
    replace(&disk, &path, &stable::encode(TIME_MAGIC, 1, &NOW.0.to_be_bytes()));
    let (mut log, _) = open_at(&disk, &a_day(), clock.clone()).unwrap();
    let store = SegmentFileKind::Store.path(directory(), Offset(0));
    let reads = disk.calls_on(DiskCall::Read, &store);
    assert_eq!(removed(&mut log), 0);
    assert_eq!(disk.calls_on(DiskCall::Read, &store), reads);
    clock.advance(Duration::from_secs(25 * 3600));
    assert!(removed(&mut log) > 0);
}

#[test]
fn records_of_a_quiet_log_expire_with_nothing_but_their_retention_set() {
    let options = LogOptions { segment_entries_max: 100, ..a_day() };
    let disk = SimDisk::new();
    let clock = clock();
    let (mut log, _) = open_at(&disk, &options, clock.clone()).unwrap();
    log.append(&[data(1, 1, &[value(1, 10)])]).unwrap();
    clock.advance(Duration::from_secs(23 * 3600));
    assert_eq!(log.retain(Offset(1)).unwrap().segments, 0);
    clock.advance(Duration::from_secs(2 * 3600));
    let removed = log.retain(Offset(1)).unwrap();
    assert_eq!((removed.segments, removed.log_start), (1, Offset(1)));
    assert_eq!(log.retain(Offset(1)).unwrap().segments, 0, "an empty segment is left alone");
    assert_eq!(log.view().segments(), 1);
}
