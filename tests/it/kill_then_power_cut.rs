// What a start finds must survive a power cut, also if the node before it was killed before it could sync that.

#![cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]

use duramen::log::disk::{Disk, RealDisk};
use duramen::ops::data_dir::DataDir;
use duramen_sim::{Machine, PowerCut, simulate};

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
            machine.cut_power(PowerCut::Lost);
            assert!(replica().is_dir(), "after a kill at step {step}");
            if !is_interrupted {
                return assert!(step > 4, "each of the four directories needs a sync");
            }
        }
    });
}
