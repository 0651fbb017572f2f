// Tests the contents of a machine's files after a kill or a power cut.

use crate::millis;
use duramen_sim::{Machine, PowerCutDataLoss, SimulatedDiskFault, simulate};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

const MACHINE: Machine = Machine::new(1);

fn path(name: &str) -> PathBuf {
    MACHINE.directory().join(name)
}

fn sync(name: &str) {
    File::open(path(name)).unwrap().sync_all().unwrap();
}

fn write_durably(name: &str, bytes: &[u8]) {
    fs::write(path(name), bytes).unwrap();
    sync(name);
    sync("");
}

fn run(work: fn()) {
    MACHINE.spawn(work).join().unwrap();
}

fn text(name: &str) -> Option<String> {
    fs::read_to_string(path(name)).ok()
}

#[test]
fn a_kill_keeps_everything_and_a_power_cut_only_what_was_synced() {
    simulate(|| {
        run(|| {
            write_durably("overwritten", b"old");
            write_durably("removed", b"back");
            fs::write(path("overwritten"), "new").unwrap();
            fs::remove_file(path("removed")).unwrap();
            fs::create_dir(path("directory")).unwrap();
            for name in ["unnamed", "directory/file"] {
                fs::write(path(name), "synced").unwrap();
                sync(name);
            }
            sync("directory");
        });
        let texts = || ["overwritten", "removed", "unnamed", "directory/file"].map(text);
        MACHINE.kill();
        let [new, old, back, synced] =
            ["new", "old", "back", "synced"].map(|it| Some(it.to_owned()));
        assert_eq!(texts(), [new, None, synced.clone(), synced]);
        for _ in 0..2 {
            MACHINE.cut_power(PowerCutDataLoss::Lost);
            assert_eq!(texts(), [old.clone(), back.clone(), None, None]);
        }
        MACHINE.wipe();
        assert_eq!(fs::read_dir(path("")).unwrap().count(), 0);
    });
}

#[test]
fn directories_are_renamed_and_removed_durably() {
    simulate(|| {
        run(|| {
            for directory in ["moved", "removed"] {
                fs::create_dir(path(directory)).unwrap();
                write_durably(&format!("{directory}/file"), b"content");
                sync(directory);
            }
            fs::rename(path("moved"), path("here")).unwrap();
            fs::remove_dir_all(path("removed")).unwrap();
            sync("");
        });
        MACHINE.cut_power(PowerCutDataLoss::Lost);
        assert_eq!(fs::read_dir(path("")).unwrap().count(), 1);
        assert_eq!(text("here/file").unwrap(), "content");
    });
}

#[test]
fn a_torn_write_keeps_any_of_its_sectors_whole() {
    simulate(|| {
        let mut outcomes = BTreeSet::new();
        for _ in 0..100 {
            run(|| {
                write_durably("file", &[0; 1024]);
                let file = File::options().write(true).open(path("file")).unwrap();
                file.write_all_at(&[1; 4], 510).unwrap();
            });
            MACHINE.cut_power(PowerCutDataLoss::Torn);
            outcomes.insert(fs::read(path("file")).unwrap()[510..514].to_vec());
        }
        assert_eq!(
            Vec::from_iter(outcomes),
            [[0, 0, 0, 0], [0, 0, 1, 1], [1, 1, 0, 0], [1, 1, 1, 1]]
        );
    });
}

#[test]
fn a_machine_pauses_at_each_step_and_its_death_frees_its_locks() {
    simulate(|| {
        for (step, expected) in [(1, "old"), (2, "old"), (3, "old"), (4, "new")] {
            run(|| write_durably("file", b"old"));
            MACHINE.pause_at_disk_step(step);
            MACHINE.spawn(|| {
                let lock = File::open(path("")).unwrap();
                lock.try_lock().unwrap();
                fs::write(path("next"), "new").unwrap();
                sync("next");
                fs::rename(path("next"), path("file")).unwrap();
                sync("");
                sync("");
                unreachable!("it has paused");
            });
            std::thread::sleep(millis(1000));
            assert!(MACHINE.is_paused() && File::open(path("")).unwrap().try_lock().is_err());
            MACHINE.kill();
            File::open(path("")).unwrap().try_lock().unwrap();
            assert_eq!(text("file").unwrap(), if step < 3 { "old" } else { "new" });
            MACHINE.cut_power(PowerCutDataLoss::Lost);
            assert_eq!(text("file").unwrap(), expected, "step {step}");
        }
    });
}

#[test]
fn on_a_full_disk_files_can_be_overwritten_and_removed_but_not_grow() {
    simulate(|| {
        run(|| write_durably("old", b"1234"));
        MACHINE.set_disk_fault(Some(SimulatedDiskFault::Full));
        run(|| {
            let file = File::options().write(true).open(path("old")).unwrap();
            file.write_all_at(b"ab", 2).unwrap();
            let rejected = [
                file.write_all_at(b"ab", 3),
                fs::write(path("new"), ""),
                fs::create_dir(path("d")),
            ];
            for outcome in rejected {
                assert_eq!(outcome.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
            }
            assert_eq!(text("old").as_deref(), Some("12ab"));
            fs::remove_file(path("old")).unwrap();
        });
        MACHINE.set_disk_fault(None);
        run(|| write_durably("new", b"room"));
    });
}

#[test]
fn a_sync_that_fails_makes_nothing_durable() {
    simulate(|| {
        run(|| {
            write_durably("file", b"old");
            fs::write(path("file"), "new").unwrap();
        });
        MACHINE.set_disk_fault(Some(SimulatedDiskFault::Failing { one_in: 1 }));
        run(|| {
            let file = File::options().write(true).open(path("file")).unwrap();
            for outcome in [file.sync_all(), file.write_all_at(b"x", 0)] {
                assert_eq!(outcome.unwrap_err().raw_os_error(), Some(libc::EIO));
            }
        });
        MACHINE.cut_power(PowerCutDataLoss::Lost);
        assert_eq!(text("file").as_deref(), Some("old"));
    });
}

#[test]
fn removing_a_file_makes_room_on_a_disk_of_limited_size() {
    simulate(|| {
        run(|| write_durably("old", &[1; 8192]));
        MACHINE.set_free_space(Some(4096));
        run(|| {
            let write = || fs::write(path("new"), [2; 12_288]);
            assert_eq!(write().unwrap_err().kind(), std::io::ErrorKind::StorageFull);
            fs::remove_file(path("old")).unwrap();
            write().unwrap();
            assert!(fs::write(path("more"), "x").is_err());
        });
        MACHINE.set_free_space(None);
        run(|| write_durably("more", b"x"));
    });
}

#[test]
fn a_stalled_read_waits_while_writes_continue() {
    simulate(|| {
        MACHINE.set_reads_stalled(true);
        run(|| write_durably("file", b"x"));
        assert!(!MACHINE.has_blocked_read());
        let reader = MACHINE.spawn(|| File::open(path("file")).unwrap().read_at(&mut [0], 0));
        std::thread::sleep(millis(60_000));
        assert!(MACHINE.has_blocked_read() && !reader.is_finished());
        MACHINE.set_reads_stalled(false);
        assert_eq!(reader.join().unwrap().unwrap(), 1);
    });
}
