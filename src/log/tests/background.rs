//! Tests syncs and checkpoints between whose steps the log's writer continues.

use super::harness::{data, directory, open, small, store_path, value};
use crate::control::{InjectedLogBug, with_injected};
use crate::disk::SimDisk;
use crate::disk::sim::{CrashMode, DiskCall, Errno, Fault};
use crate::{Log, LogError, ResetTo};
use duramen_model::{Offset, RaftIndex, Term};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SNAPSHOT: ResetTo = ResetTo { index: RaftIndex(50), term: Term(1), offset: Offset(100) };
/// A truncation, a snapshot and retention.
const REMOVALS: [fn(&mut Log); 3] = [
    |log| log.truncate_after(RaftIndex(1)).unwrap(),
    |log| log.reset(SNAPSHOT).unwrap(),
    |log| assert_eq!(log.release(Offset(3)).unwrap().segments, 1),
];

fn append(log: &mut Log) -> Result<(), LogError> {
    let index = log.last_index().0 + 1;
    log.append(&[data(index, 1, &[value(index, 100)])]).map(drop)
}

fn log_with_three_unsynced_entries() -> (SimDisk, Log) {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, &small()).unwrap();
    (0..3).for_each(|_| append(&mut log).unwrap());
    (disk, log)
}

/// Makes `change` after the sync of a checkpoint, before or after its file is written. Returns whether a power cut then
/// leaves exactly the entries that the log counts as durable.
fn survives_power_cut(change: fn(&mut Log), is_written_first: bool) -> bool {
    let (disk, mut log) = log_with_three_unsynced_entries();
    let sync = log.begin_sync().unwrap();
    let checkpoint = log.begin_checkpoint(Some(&sync)).unwrap();
    let synced = sync.run().unwrap();
    if is_written_first {
        checkpoint.run();
        change(&mut log);
    } else {
        change(&mut log);
        checkpoint.run();
    }
    log.finish_sync(&synced);
    log.finish_checkpoint().unwrap();
    open(&disk.after_crash(0, CrashMode::Lost), &small()).is_ok_and(|(recovered, _)| {
        recovered.log_start() == log.log_start() && recovered.last_index() == log.durable_index()
    })
}

#[test]
fn a_checkpoint_covers_only_the_position_before_its_syncs() {
    let survives = || survives_power_cut(|log| append(log).unwrap(), false);
    assert!(survives());
    assert!(!with_injected(InjectedLogBug::SyncCoversLaterAppends, survives));
}

#[test]
fn a_checkpoint_stays_valid_across_a_roll() {
    assert!(survives_power_cut(|log| log.close_segment().unwrap(), false));
}

#[test]
fn a_roll_waits_for_two_syncs_and_leaves_the_others_to_a_checkpoint() {
    let (disk, mut log) = log_with_three_unsynced_entries();
    let syncs = || disk.calls(DiskCall::Sync) + disk.calls(DiskCall::SyncDir);
    let recover = |seed, mode| open(&disk.after_crash(seed, mode), &small()).unwrap().1;
    let before = syncs();
    log.close_segment().unwrap();
    assert_eq!(syncs() - before, 2);
    assert!((0..20).all(|seed| recover(seed, CrashMode::Torn).last_index == RaftIndex(3)));
    let recovered = recover(0, CrashMode::Lost);
    assert_eq!((recovered.last_index, recovered.rebuilt_indexes), (RaftIndex(3), 1));

    log.checkpoint().unwrap();
    assert_eq!(recover(0, CrashMode::Lost).scanned_bytes, 0);
    let before = disk.calls_on(DiskCall::Sync, store_path(0));
    log.checkpoint().unwrap();
    assert_eq!(disk.calls_on(DiskCall::Sync, store_path(0)), before);
}

#[test]
fn a_roll_syncs_an_index_that_may_hold_stale_entries() {
    let causes: [fn(&SimDisk, &mut Log); 3] = [
        |_, log| log.truncate_after(RaftIndex(2)).unwrap(),
        |disk, log| *log = open(disk, &small()).unwrap().0,
        |disk, log| {
            disk.fail(Fault::every(DiskCall::Write).with(Errno::NoSpace).on(store_path(0)));
            assert!(append(log).unwrap_err().is_disk_full());
            disk.heal();
        },
    ];
    for cause in causes {
        let (disk, mut log) = log_with_three_unsynced_entries();
        cause(&disk, &mut log);
        let syncs = || disk.calls_on(DiskCall::Sync, store_path(0).with_extension("index"));
        let before = syncs();
        log.close_segment().unwrap();
        assert_eq!(syncs() - before, 1);
    }
}

#[test]
fn a_failed_sync_of_a_sealed_segment_ends_the_writes_of_the_log() {
    for file in [store_path(0), store_path(0).with_extension("index")] {
        let (disk, mut log) = log_with_three_unsynced_entries();
        log.close_segment().unwrap();
        disk.fail(Fault::nth(DiskCall::Sync, 1).on(&file));
        log.begin_checkpoint(None).unwrap().run();
        assert!(matches!(append(&mut log), Err(LogError::Poisoned { .. })), "{file:?}");
    }
}

#[test]
fn removing_entries_cancels_a_checkpoint() {
    for removal in REMOVALS {
        assert!(survives_power_cut(removal, true));
        let survives = || survives_power_cut(removal, false);
        assert!(survives());
        assert!(!with_injected(InjectedLogBug::CheckpointNotCancelled, survives));
    }
}

#[test]
fn a_sync_does_not_count_for_entries_that_replaced_the_synced_ones() {
    fn replace_entries(log: &mut Log) {
        log.truncate_after(RaftIndex(1)).unwrap();
        (0..2).for_each(|_| append(log).unwrap());
    }
    let survives = || survives_power_cut(replace_entries, false);
    assert!(survives());
    assert!(!with_injected(InjectedLogBug::SyncOutlivesCut, survives));
}

#[test]
fn a_snapshot_cancels_the_write_of_an_older_producer_table() {
    let (_disk, mut log) = log_with_three_unsynced_entries();
    let write = log.begin_table_write();
    log.reset(SNAPSHOT).unwrap();
    write.run(|| Ok(()));
    assert!(!write.finish().unwrap());
}

#[test]
fn a_failed_background_sync_ends_the_writes_of_the_log() {
    for file in [store_path(0), store_path(0).with_extension("index"), "checkpoint.tmp".into()] {
        let (disk, mut log) = log_with_three_unsynced_entries();
        let sync = log.begin_sync().unwrap();
        let checkpoint = log.begin_checkpoint(Some(&sync)).unwrap();
        disk.fail(Fault::nth(DiskCall::Sync, 1).on(&file));
        let _may_have_failed = sync.run();
        checkpoint.run();
        assert!(matches!(append(&mut log), Err(LogError::Poisoned { .. })), "{file:?}");
        assert!(log.sync().is_err() && log.finish_checkpoint().is_err());
        assert_eq!(disk.calls_on(DiskCall::Rename, "checkpoint.tmp"), 0);
    }
}

#[test]
fn no_sync_succeeds_beside_one_that_fails() {
    assert_fails_beside_a_failing_sync(|log| log.sync().map(drop));
}

#[test]
fn no_truncation_succeeds_beside_a_sync_that_fails() {
    assert_fails_beside_a_failing_sync(|log| log.truncate_after(RaftIndex(1)));
}

fn assert_fails_beside_a_failing_sync(change: fn(&mut Log) -> Result<(), LogError>) {
    let (disk, mut log) = log_with_three_unsynced_entries();
    let (entered, has_entered) = std::sync::mpsc::channel();
    let is_first = AtomicBool::new(true);
    disk.set_sync_hook(Some(Arc::new(move |_| {
        if is_first.swap(false, Ordering::SeqCst) {
            entered.send(()).unwrap();
            // The outcome must not depend on this delay, which only invites the other sync to overtake.
            std::thread::sleep(Duration::from_millis(100));
        }
    })));
    disk.fail(Fault::nth(DiskCall::Sync, 1));
    let sync = log.begin_sync().unwrap();
    let background = std::thread::spawn(move || sync.run());
    has_entered.recv().unwrap();
    assert!(change(&mut log).is_err());
    assert!(background.join().unwrap().is_err());
}

#[test]
fn closing_the_log_cancels_a_checkpoint() {
    let (disk, mut log) = log_with_three_unsynced_entries();
    let _synced = log.sync().unwrap();
    let checkpoint = log.begin_checkpoint(None).unwrap();
    log.close().unwrap();
    checkpoint.run();
    assert!(open(&disk, &small()).unwrap().1.clean);
}

#[test]
fn cancelling_waits_for_a_write_that_has_begun() {
    let (_disk, mut log) = log_with_three_unsynced_entries();
    let write = log.begin_table_write();
    std::thread::scope(|scope| {
        write.run(|| {
            let cancelling = scope.spawn(|| write.cancel());
            // The outcome must not depend on this delay, which only invites the other thread to overtake.
            std::thread::sleep(Duration::from_millis(100));
            assert!(!cancelling.is_finished());
            Ok(())
        });
    });
    assert!(write.finish().unwrap());
}

#[test]
fn a_background_write_that_panics_ends_the_writes_of_the_log() {
    let (_disk, mut log) = log_with_three_unsynced_entries();
    let write = log.begin_table_write();
    let background = Arc::clone(&write);
    assert!(std::thread::spawn(move || background.run(|| panic!("injected"))).join().is_err());
    write.cancel();
    assert!(log.is_poisoned());
}

#[test]
fn the_files_must_have_a_pending_checkpoint_exactly_when_it_is_written() {
    let (disk, mut log) = log_with_three_unsynced_entries();
    log.checkpoint().unwrap();
    let _synced = log.sync().unwrap();
    let checkpoint = log.begin_checkpoint(None).unwrap();
    let pending = log.pending_checkpoint.as_ref().unwrap();
    let accepted = || {
        [&log.persisted, &pending.content].map(|content| {
            content.write(&disk, directory()).unwrap();
            log.compare_with_files(&disk, |path| path).is_ok()
        })
    };
    assert_eq!(accepted(), [true, false]);
    pending.write.run(|| {
        assert_eq!(accepted(), [true, true]);
        Err(LogError::DiskFull { needed_bytes: 1, free_bytes: 0, reserve_bytes: 0 })
    });
    assert_eq!(accepted(), [true, false]);
    checkpoint.run();
    assert_eq!(accepted(), [false, true]);
}
