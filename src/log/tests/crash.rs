//! Tests a crash after each mutating disk call of a workload, with unsynced data lost, kept or torn. Afterwards the log
//! must open, hold every acknowledged entry, and hold no entry that was never written.

use super::harness::*;
use crate::disk::SimDisk;
use crate::disk::sim::{CrashMode, DiskCall, Fault};
use crate::{Log, LogError, LogOptions};
use duramen_model::{Chance, Offset, RaftIndex};

/// The result of running a test workload on a log. It is an error if the simulated machine crashed during the run.
pub type WorkloadResult = Result<(), LogError>;

/// When the test's writer acknowledges an entry. Acknowledging before the sync is a deliberate bug that the test must
/// detect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AckPolicy {
    AcknowledgesAfterSync,
    AcknowledgesAfterWrite,
}

/// Runs a seeded mix of appends, internal entries, rolls, checkpoints, truncations at both ends and idle work.
pub fn workload(
    log: &mut Log,
    model: &mut ExpectedLogState,
    seed: u64,
    ack_policy: AckPolicy,
) -> WorkloadResult {
    let mut rng = Chance::new(seed);
    model.term += 1;
    for _ in 0..40 {
        match rng.below(20) {
            0 => {
                let entry = model.propose_internal();
                log.append(&[entry])?;
            }
            1 => {
                // Truncate some entries, as after a conflict, but not below the log's start.
                let back = rng.below(6);
                let floor = model.start.1.max(1);
                let to = model.last().saturating_sub(back);
                if to > 0 && model.next_after(to) > floor && to >= log.first_index().0 {
                    let cuts = to < model.last();
                    model.durable = model.durable.min(to);
                    log.truncate_after(RaftIndex(to))?;
                    if cuts {
                        // A truncation that removes entries also syncs the remaining ones, so they are now durable.
                        model.cut(to);
                        model.durable = to;
                    }
                    model.term += 1;
                }
            }
            2 => {
                let segments = log.view().segments.load_full();
                let upto = segments[segments.len() / 2].base.0.max(model.start.1);
                model.start.1 = upto;
                let removed = log.truncate_before(Offset(upto))?;
                model.start = (removed.log_start.0, removed.log_start.0);
            }
            3 => log.checkpoint()?,
            4 => drop(log.zero_ahead(512)?),
            5..9 => {
                let entries: Vec<_> = (0..1 + rng.below(6))
                    .map(|_| model.propose(1 + rng.below(3) as usize, rng.below(400) as usize))
                    .collect();
                log.append(&entries)?;
            }
            _ => {
                let entry = model.propose(1, rng.below(900) as usize);
                log.append(&[entry])?;
            }
        }
        if ack_policy == AckPolicy::AcknowledgesAfterWrite {
            model.durable = model.last();
        }
        if rng.below(3) > 0 {
            model.durable = log.sync()?.upto().0.max(model.durable);
        }
    }
    Ok(())
}

/// Crashes a workload after `stop` disk changes. Checks that the log recovers correctly and accepts further writes.
fn one_crash(
    options: &LogOptions,
    seed: u64,
    stop: u64,
    mode: CrashMode,
    ack_policy: AckPolicy,
) -> Result<(), String> {
    let disk = SimDisk::new();
    disk.stop_after(stop);
    let mut model = ExpectedLogState::default();
    if let Ok((mut log, _)) = open(&disk, options) {
        let ended = workload(&mut log, &mut model, seed, ack_policy);
        if ended.is_ok() {
            let _ = log.close();
        }
    }
    let mut disk = disk.crash(seed ^ stop, mode);
    for round in 0..2 {
        let (mut log, recovered) = open(&disk, options).map_err(|e| format!("open: {e}"))?;
        model.check_recovered(&log, &recovered)?;
        // Continue in a much later term, so that frames from before the crash cannot be mistaken for new ones.
        model.term += 10;
        for _ in 0..3 {
            let entry = model.propose(2, 150);
            log.append(&[entry]).map_err(|e| format!("append after recovery: {e}"))?;
        }
        let synced = log.sync().map_err(|e| format!("sync after recovery: {e}"))?;
        model.durable = synced.upto().0;
        model.check(&log)?;
        disk = disk.crash(seed ^ stop ^ round, CrashMode::Lost);
    }
    let (log, recovered) = open(&disk, options).map_err(|e| format!("last open: {e}"))?;
    model.check_recovered(&log, &recovered)
}

fn mutations_of(options: &LogOptions, seed: u64) -> u64 {
    let disk = SimDisk::new();
    let (mut log, _) = open(&disk, options).unwrap();
    let mut model = ExpectedLogState::default();
    workload(&mut log, &mut model, seed, AckPolicy::AcknowledgesAfterSync).unwrap();
    model.check(&log).unwrap();
    log.close().unwrap();
    disk.mutations()
}

#[test]
fn no_crash_point_loses_what_was_acknowledged_or_keeps_the_log_from_opening() {
    let options = small();
    for seed in 1..=4 {
        let mutations = mutations_of(&options, seed);
        assert!(mutations > 100, "{mutations} mutations are no workload");
        for stop in 1..=mutations + 1 {
            let mode = CrashMode::ALL[((stop + seed) % 3) as usize];
            one_crash(&options, seed, stop, mode, AckPolicy::AcknowledgesAfterSync)
                .unwrap_or_else(|error| panic!("seed {seed}, stop {stop}, {mode:?}: {error}"));
        }
    }
}

#[test]
fn torn_crashes_at_random_points_of_many_workloads_lose_nothing() {
    let options = LogOptions { segment_bytes_max: 6000, ..small() };
    for seed in 100..200 {
        let mutations = mutations_of(&options, seed);
        let mut rng = Chance::new(seed);
        for _ in 0..8 {
            let stop = 1 + rng.below(mutations);
            let mode = CrashMode::Torn;
            one_crash(&options, seed, stop, mode, AckPolicy::AcknowledgesAfterSync)
                .unwrap_or_else(|error| panic!("seed {seed}, stop {stop}, {mode:?}: {error}"));
        }
    }
}

/// Negative control: a writer that acknowledges before its sync must be caught by the same check.
#[test]
fn a_writer_that_acknowledges_before_the_sync_is_caught() {
    let options = small();
    let caught = (1..mutations_of(&options, 1)).step_by(7).any(|stop| {
        let lies = AckPolicy::AcknowledgesAfterWrite;
        one_crash(&options, 1, stop, CrashMode::Lost, lies).is_err()
    });
    assert!(caught);
}

/// After a failed sync, data may exist only in the page cache. If the log is reopened without a reboot, recovery must
/// rewrite that data. Otherwise it could be acknowledged, and then lost in a later crash.
#[test]
fn what_a_failed_sync_left_in_the_page_cache_is_written_again_at_the_next_open() {
    let disk = SimDisk::new();
    let options = small();
    let mut model = ExpectedLogState { term: 1, ..ExpectedLogState::default() };
    let (mut log, _) = open(&disk, &options).unwrap();
    log.append(&[model.propose(2, 100)]).unwrap();
    let _ = log.sync().unwrap();
    log.append(&[model.propose(2, 100)]).unwrap();
    disk.fail(Fault::nth(DiskCall::Sync, 1));
    assert!(matches!(log.sync(), Err(LogError::SyncFailed { .. })));
    assert!(matches!(log.sync(), Err(LogError::Poisoned { .. })));
    drop(log);
    model.durable = 1;
    let (log, recovered) = open(&disk, &options).unwrap();
    assert!(recovered.rewritten_bytes > 0, "{recovered:?}");
    model.check_recovered(&log, &recovered).unwrap();
    assert_eq!(model.last(), 2, "the page cache had it, so it counts from now on");
    let disk = disk.crash(1, CrashMode::Lost);
    let (log, recovered) = open(&disk, &options).unwrap();
    model.check_recovered(&log, &recovered).unwrap();
}
