// What a start finds must survive a power cut, also if the node before it was killed before it could sync that.

#![cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]

use duramen::log::batch::BatchBuilder;
use duramen::log::disk::{Disk, RealDisk};
use duramen::log::{Entry, EntryPayload, Log, LogOptions};
use duramen_model::{Record, SystemClock, Term, Timestamp};
use duramen_ops::data_dir::DataDir;
use duramen_sim::{Machine, PowerCutDataLoss, simulate};
use std::sync::Arc;

#[test]
fn the_directory_of_a_replica_survives_wherever_the_first_start_was_killed() {
    simulate(|| {
        let machine = Machine::new(1);
        let replica = move || machine.directory().join("data/partitions/orders/0");
        let start = move || {
            let _locked = DataDir::open(&machine.directory().join("data")).unwrap();
            RealDisk.create_dir_all(&replica()).unwrap();
        };
        for step in 1.. {
            machine.wipe();
            machine.pause_at_disk_step(step);
            let first = machine.spawn(start);
            duramen::testing::until("it pauses or ends", || {
                machine.is_paused() || first.is_finished()
            });
            let is_interrupted = machine.is_paused();
            machine.kill();
            machine.spawn(start).join().unwrap();
            machine.cut_power(PowerCutDataLoss::Lost);
            assert!(replica().is_dir(), "after a kill at step {step}");
            if !is_interrupted {
                return assert!(step > 4, "each of the four directories needs a sync");
            }
        }
    });
}

/// Opens the log and syncs one more entry. Returns that entry's index, and leaves the log open, as a kill does.
fn append(machine: Machine) -> u64 {
    let disk = Arc::new(RealDisk);
    let clock = Arc::new(SystemClock::new());
    let opened =
        Log::open(disk, clock, &machine.directory(), LogOptions::default(), &mut |_, _| {});
    let mut log = opened.unwrap().0;
    let mut batch = BatchBuilder::new();
    batch.push(&Record::of_value("x", Timestamp(1))).unwrap();
    let index = log.last_index().next();
    let payload = EntryPayload::Data(vec![batch.finish().unwrap()]);
    log.append(&[Entry { term: Term(1), index, payload }]).unwrap();
    let _synced = log.sync().unwrap();
    std::mem::forget(log);
    index.0
}

#[test]
fn a_synced_entry_survives_wherever_the_creation_of_its_log_was_killed() {
    simulate(|| {
        let machine = Machine::new(1);
        for step in 1.. {
            machine.wipe();
            machine.pause_at_disk_step(step);
            let first = machine.spawn(move || append(machine));
            duramen::testing::until("it pauses or ends", || {
                machine.is_paused() || first.is_finished()
            });
            let is_interrupted = machine.is_paused();
            machine.kill();
            let synced = machine.spawn(move || append(machine)).join().unwrap();
            machine.cut_power(PowerCutDataLoss::Lost);
            let next = machine.spawn(move || append(machine)).join().unwrap();
            assert_eq!(next, synced + 1, "after a kill at step {step}");
            machine.kill();
            if !is_interrupted {
                return assert!(step > 2, "the directory and the entry each need a sync");
            }
        }
    });
}
