//! Tests of a full disk on copy-on-write file systems (btrfs, ZFS, snapshots). On those, even overwriting allocated
//! blocks needs free space.

use super::harness::*;
use crate::disk::sim::{CrashMode, DiskCall, Fault, SimDisk};
use crate::{Log, LogError, LogOptions};
use duramen_model::Offset;

/// Appends until the disk is full.
fn fill(log: &mut Log, model: &mut ExpectedLogState) -> LogError {
    loop {
        let before = model.clone();
        match log.append(&[model.propose(2, 300)]) {
            Ok(_) => model.durable = log.sync().unwrap().upto().0,
            Err(error) => {
                *model = before;
                return error;
            }
        }
    }
}

#[test]
fn a_full_copy_on_write_disk_refuses_appends_and_never_ends_the_process() {
    let options = LogOptions { segment_bytes_max: 64 << 10, ..small() };
    for spare in 0..12 {
        let disk = SimDisk::new();
        disk.set_copy_on_write();
        let (mut log, _) = open(&disk, &options).unwrap();
        let mut model = ExpectedLogState { term: 1, ..ExpectedLogState::default() };
        for _ in 0..=spare {
            log.append(&[model.propose(2, 300)]).unwrap();
        }
        // Simulate another program that takes the rest of the disk.
        disk.set_capacity(disk.used_bytes() + spare * 4096);
        let error = fill(&mut log, &mut model);
        assert!(matches!(error, LogError::DiskFull { .. }), "{spare} blocks left: {error}");
        assert!(!log.is_poisoned());
        model.check(&log).unwrap();
        disk.set_capacity(1 << 20);
        log.append(&[model.propose(2, 300)]).unwrap();
        let _ = log.sync().unwrap();
        model.check(&log).unwrap();
    }
}

#[test]
fn a_log_opens_for_reading_on_a_full_copy_on_write_disk_after_every_kind_of_crash() {
    let options = LogOptions { segment_bytes_max: 16 << 10, ..small() };
    for mode in CrashMode::ALL {
        for seed in 0..20 {
            let disk = SimDisk::new();
            disk.set_copy_on_write();
            let (mut log, _) = open(&disk, &options).unwrap();
            let mut model = ExpectedLogState { term: 1, ..ExpectedLogState::default() };
            disk.set_capacity(48 << 10);
            fill(&mut log, &mut model);
            let disk = disk.crash(seed, mode);
            disk.set_capacity(disk.used_bytes());
            let (mut log, recovered) = open(&disk, &options).unwrap();
            model.check_recovered(&log, &recovered).unwrap();
            log.append(&[model.clone().propose(2, 300)]).unwrap_err();
            assert!(!log.is_poisoned());

            disk.set_capacity(1 << 20);
            log.checkpoint().unwrap();
            model.term += 1;
            log.append(&[model.propose(2, 300)]).unwrap();
            model.durable = log.sync().unwrap().upto().0;
            // The log's indexes are complete again, so no read has to walk the frame headers.
            let reads = disk.calls(DiskCall::Read);
            log.view().read(Offset(1), Offset(2), 1, crate::ReadMode::Blocking).unwrap();
            assert!(disk.calls(DiskCall::Read) - reads <= 2, "{mode:?}, {seed}");
            log.close().unwrap();
            let (log, recovered) = open(&disk, &options).unwrap();
            assert_eq!(recovered.rebuilt_indexes, 0, "{mode:?}, {seed}");
            model.check_recovered(&log, &recovered).unwrap();
        }
    }
}

/// After a failed sync, some records exist only in the page cache. Recovery normally rewrites them to make them
/// durable. On a full disk it cannot, so it must not report them as durable.
#[test]
fn records_that_only_the_page_cache_holds_are_not_taken_for_durable_on_a_full_disk() {
    let disk = SimDisk::new();
    disk.set_copy_on_write();
    let (mut log, _) = open(&disk, &small()).unwrap();
    let mut model = ExpectedLogState { term: 1, ..ExpectedLogState::default() };
    log.append(&[model.propose(2, 300)]).unwrap();
    model.durable = log.sync().unwrap().upto().0;
    log.append(&[model.propose(2, 300)]).unwrap();
    disk.fail(Fault::every(DiskCall::Sync));
    log.sync().unwrap_err();
    drop(log);
    disk.heal();
    disk.set_capacity(disk.used_bytes());
    assert!(matches!(open(&disk, &small()), Err(LogError::DiskFull { .. })));

    // Although the disk is full, the log opens with the entries that really are durable.
    let (log, recovered) = open(&disk, &small()).unwrap();
    assert_eq!(recovered.last_index.0, model.durable);
    assert_eq!(log.durable_index(), recovered.last_index);
}

/// Mapping an index can fail on some shared and network file systems, or at the system's limit of memory mappings.
#[test]
fn a_log_whose_indexes_cannot_be_mapped_is_written_and_read_all_the_same() {
    let disk = SimDisk::new();
    disk.fail(Fault::every(DiskCall::Map));
    let (mut log, _) = open(&disk, &small()).unwrap();
    let mut model = ExpectedLogState { term: 1, ..ExpectedLogState::default() };
    for _ in 0..60 {
        log.append(&[model.propose(2, 100)]).unwrap();
    }
    model.check(&log).unwrap();
    log.close().unwrap();
    let (log, recovered) = open(&disk, &small()).unwrap();
    model.check_recovered(&log, &recovered).unwrap();
}
