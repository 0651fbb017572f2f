use super::ballast::{NAME, STEP_BYTES, fill_if_sparse};
use super::*;
use crate::disk::sim::{CrashMode, DiskCall};
use crate::disk::{RealDisk, SimDisk};

const MIB: u64 = 1 << 20;
const RESERVE: u64 = 16 * MIB;

fn directory() -> &'static Path {
    Path::new("/data")
}

fn disk_with(free_bytes: u64) -> SimDisk {
    let disk = SimDisk::new();
    disk.create_dir_all(directory()).unwrap();
    disk.set_capacity(free_bytes);
    disk
}

fn open(disk: &SimDisk, ballast_bytes: u64) -> Arc<SpaceAccount> {
    let account = SpaceAccount::new(Arc::new(disk.clone()), directory(), RESERVE);
    Arc::new(account.with_ballast(ballast_bytes))
}

/// Creates a file of `bytes` bytes, and removes it again if the write fails.
fn write(disk: &SimDisk, name: &str, bytes: u64) -> io::Result<()> {
    let path = directory().join(name);
    let written = disk.create_new(&path)?.write_at(&[&vec![1; bytes as usize]], 0);
    written.inspect_err(|_| disk.remove(&path).unwrap())
}

fn ballast_bytes(disk: &SimDisk) -> u64 {
    disk.open(&directory().join(NAME)).unwrap().len().unwrap()
}

#[test]
fn writes_in_progress_stop_at_the_reserve_together() {
    let disk = disk_with(RESERVE + 4 * MIB + MIB / 2);
    let account = open(&disk, 0);
    let claims: Vec<_> =
        (0..24).filter_map(|_| account.claim(MIB, Priority::Records).ok()).collect();
    assert_eq!(claims.len(), 4);
    drop(claims);
    assert!(account.claim(MIB, Priority::Records).is_ok(), "nothing was written");
}

#[test]
fn each_priority_leaves_space_for_the_next() {
    use Priority::{Commit, Freeing, Optional, Records, Upkeep};
    let all = [Optional, Records, Upkeep, Commit, Freeing];
    for (first, free_mib) in [33, 17, 9, 5, 1, 0].into_iter().enumerate() {
        let account = open(&disk_with(free_mib * MIB), 0);
        let admitted: Vec<_> = all.into_iter().filter(|one| account.has_room(*one)).collect();
        assert_eq!(admitted, all[first..], "with {free_mib} MiB");
    }
}

#[test]
fn the_disk_counts_as_full_from_a_refusal_until_appends_resume() {
    let disk = disk_with(RESERVE + MIB);
    let account = open(&disk, 0);
    account.maintain().unwrap();
    assert!(account.is_short() && !account.is_full());
    assert!(account.claim(2 * MIB, Priority::Records).is_err());
    account.maintain().unwrap();
    assert!(account.is_full());
    disk.set_capacity(RESERVE + RESUME_BYTES);
    account.maintain().unwrap();
    assert!(!account.is_full());
}

#[test]
fn a_removal_ends_the_wait_for_space_at_once() {
    let disk = disk_with(RESERVE + MIB);
    let account = open(&disk, 0);
    assert!(account.claim(2 * MIB, Priority::Records).is_err());
    assert!(FreeSpaceWaiter::new(&account, RESERVE).is_none());
    let wait = FreeSpaceWaiter::new(&account, RESERVE + RESUME_BYTES).unwrap();
    account.note_removal();
    assert!(!wait.is_satisfied());
    disk.set_capacity(RESERVE + RESUME_BYTES);
    account.note_removal();
    assert!(wait.is_satisfied());
}

#[test]
fn the_ballast_goes_in_steps_to_writes_that_free_space_and_comes_back() {
    let disk = disk_with(64 * MIB);
    open(&disk, 5 * MIB).maintain().unwrap();
    disk.set_capacity(disk.used_bytes());
    let account = open(&disk, 5 * MIB);
    let attempt = |priority, name: &str, bytes| {
        account.using_ballast(priority, || write(&disk, name, bytes)).is_ok()
    };
    assert!(!attempt(Priority::Records, "records", 100));
    assert!(attempt(Priority::Commit, "vote", 100));
    assert_eq!(ballast_bytes(&disk), 5 * MIB - STEP_BYTES);
    assert!(!attempt(Priority::Commit, "entries", 2 * MIB));
    assert_eq!(ballast_bytes(&disk), FREEING_BYTES);
    assert!(attempt(Priority::Freeing, "list", 2 * MIB));
    assert!(!attempt(Priority::Freeing, "more than there is", 8 * MIB));

    disk.set_capacity(RESERVE + 8 * MIB);
    account.maintain().unwrap();
    assert_eq!(ballast_bytes(&disk), 0, "records need that space");
    disk.set_capacity(64 * MIB);
    account.maintain().unwrap();
    assert_eq!(ballast_bytes(&disk), 5 * MIB);
    open(&disk, 0).maintain().unwrap();
    assert!(!disk.exists(&directory().join(NAME)).unwrap());
}

#[test]
fn the_ballast_survives_a_power_cut() {
    let disk = disk_with(64 * MIB);
    disk.sync_dir(Path::new("/")).unwrap();
    open(&disk, MIB).maintain().unwrap();
    assert_eq!(ballast_bytes(&disk.crash(1, CrashMode::Lost)), MIB);
}

#[test]
fn each_step_of_the_ballast_is_allocated_separately() {
    let disk = disk_with(64 * MIB);
    open(&disk, 4 * STEP_BYTES).maintain().unwrap();
    assert_eq!(disk.calls(DiskCall::Allocate), 4);
}

#[test]
fn a_sparse_ballast_counts_as_empty_and_is_filled_with_incompressible_bytes() {
    const BYTES: u64 = 64 << 10;
    let directory = tempfile::tempdir().unwrap();
    let file = RealDisk.create_new(&directory.path().join(NAME)).unwrap();
    file.set_len(BYTES).unwrap();
    assert_eq!(BallastFile::open(Arc::new(RealDisk), directory.path(), BYTES).bytes(), 0);
    fill_if_sparse(&*file, 0..BYTES).unwrap();
    let mut content = vec![0; BYTES as usize];
    file.read_at(&mut content, 0).unwrap();
    let words: std::collections::BTreeSet<_> = content.chunks(8).collect();
    assert_eq!(words.len(), content.len() / 8);
}
