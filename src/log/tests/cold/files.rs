//! Tests of cold files and of the list that tracks them: reading across offset gaps, corruption, copying and limits.

use super::replica::*;
use crate::batch::{self, BatchBuilder};
use crate::cold::{ColdFileReader, ColdList};
use crate::compact::{CompactionMode, TopicCompactionRules};
use crate::disk::Disk;
use crate::disk::sim::CrashMode;
use crate::tests::harness::{NOW, directory};
use crate::{LogError, ReadMode, ReadOutcome};
use duramen_model::{Chance, Offset, Timestamp};

fn compacted(seed: u64) -> Replica {
    let mut replica = Replica::with(&history(seed, 60));
    replica.compact(&rules(CompactionMode::ByKey), NOW).unwrap();
    assert!(replica.files().len() > 1, "seed {seed}");
    replica
}

#[test]
fn a_read_at_any_offset_begins_with_the_next_batch_and_a_time_finds_its_record() {
    for seed in 0..3 {
        let replica = compacted(seed);
        let all = replica.batches(1 << 20);
        let end = replica.cold.view().end();
        let next_of = |batch: &bytes::Bytes| batch::verify_crc(batch).unwrap().next_offset();
        for from in (0..end.0).map(Offset) {
            let next = all.iter().find(|batch| next_of(batch) > from).unwrap();
            let read = |until| replica.cold.read(from, until, 0, ReadMode::Blocking).unwrap();
            let ReadOutcome::Chunk(chunk) = read(end) else { panic!("seed {seed} at {from}") };
            assert_eq!((&chunk.batches, chunk.next), (next, next_of(next)), "seed {seed}");
            if chunk.base > from {
                let ReadOutcome::Chunk(hole) = read(chunk.base) else { panic!("at {from}") };
                assert_eq!((hole.batches.len(), hole.next), (0, chunk.base), "seed {seed}");
            }
        }
        assert_eq!(replica.cold.read(end, ALL, 0, ReadMode::Cached).unwrap(), ReadOutcome::AtEnd);
        let records = committed(all);
        for at in (NOW.0..NOW.0 + 6).map(Timestamp) {
            let first = records.iter().find(|(_, record)| record.timestamp >= at);
            let expected = first.map(|(offset, _)| *offset);
            assert_eq!(
                replica.cold.find_time_from(at, Offset(0), end).unwrap(),
                expected,
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_flipped_bit_anywhere_is_found_and_never_served() {
    for (mode, record) in [
        (CompactionMode::DropAborted, "k=0123456789"),
        (CompactionMode::Rows { record_bytes: 30 }, ""),
    ] {
        let record = if record.is_empty() { format!("={:030}", 1) } else { record.into() };
        let history = vec![plain(&record); 7];
        let mut replica = Replica::with(&history);
        replica.compact(&rules(mode), NOW).unwrap();
        let file = replica.files()[0];
        let all = committed(stamped(&history));
        let path = directory().join(file.name());
        let mut most_served = 0;
        for byte in 0..file.bytes {
            replica.disk.flip_bit(&path, byte, (byte % 8) as u8);
            let reader = ColdFileReader::open(&replica.disk, &path, Some(&file));
            let verified = reader.and_then(|reader| reader.verify());
            assert!(matches!(verified, Err(LogError::Corrupt { .. })), "byte {byte}: {verified:?}");
            replica.cold.reload().unwrap();
            let mut served = Vec::new();
            let error = loop {
                match replica.cold.read(Offset(served.len() as u64), ALL, 4096, ReadMode::Blocking)
                {
                    Ok(ReadOutcome::Chunk(chunk)) => served.extend(committed(
                        batch::batches(&chunk.batches).map(|one| one.unwrap().1),
                    )),
                    other => break other,
                }
            };
            assert!(matches!(error, Err(LogError::Corrupt { .. })), "byte {byte}: {error:?}");
            assert_eq!(served, all[..served.len()], "byte {byte}");
            most_served = most_served.max(served.len());
            replica.disk.flip_bit(&path, byte, (byte % 8) as u8);
        }
        assert!(most_served > 0, "the blocks before the damage can be read");
    }
}

#[test]
fn a_start_without_a_listed_file_or_without_the_list_fails_and_removes_nothing() {
    let replica = compacted(1);
    for name in [replica.files()[1].name(), "cold".into()] {
        let disk = replica.disk.after_crash(0, CrashMode::Clean);
        disk.remove(&directory().join(&name)).unwrap();
        let Err(LogError::FileMissing { file }) = Replica::open(&disk) else { panic!("{name}") };
        assert!(file.ends_with(&name));
        assert!(disk.exists(&directory().join(replica.files()[0].name())).unwrap());
    }
}

#[test]
fn a_log_that_never_had_cold_files_gets_none_by_a_snapshot() {
    let mut leader = Replica::with(&[plain("a=1")]);
    leader.log.release(Offset(1)).unwrap();
    let mut follower = Replica::with(&[]);
    follower.install(&leader).unwrap();
    assert_eq!(follower.start(), Offset(1));
    assert!(follower.disk.list(directory()).unwrap().iter().all(|name| !name.contains("cold")));
}

#[test]
fn a_copy_resumes_is_checked_and_replaces_a_damaged_file() {
    let leader = compacted(1);
    let follower = Replica::with(&[]);
    let file = leader.files()[0];
    let bytes = leader.cold.read_raw(&file.name(), 0, usize::MAX).unwrap().to_vec();
    let unlisted = leader.cold.read_raw("checkpoint", 0, 9);
    assert!(matches!(unlisted, Err(LogError::FileMissing { .. })));
    let copy = |rest: &[u8]| {
        follower.cold.receive(&file).unwrap().write(&bytes[..100], 0).unwrap();
        let mut resumed = follower.cold.receive(&file).unwrap();
        assert_eq!(resumed.position_bytes(), 100);
        assert!(resumed.write(&bytes, 0).is_err(), "more than the file has");
        resumed.write(rest, 0).unwrap();
        resumed.finish()
    };
    let mut wrong = bytes[100..].to_vec();
    wrong[50] ^= 1;
    assert!(matches!(copy(&wrong), Err(LogError::Corrupt { .. })));
    follower.check_tidy();
    copy(&bytes[100..]).unwrap();
    follower.disk.flip_bit(directory().join(file.name()), 200, 0);
    copy(&bytes[100..]).unwrap();
    follower.cold.discard_copies(leader.cold.view().list()).unwrap();
    assert!(follower.cold.receive(&file).unwrap().is_complete());
    follower.cold.discard_copies(&ColdList::default()).unwrap();
    follower.check_tidy();
}

#[test]
fn only_a_few_files_stay_open_and_a_closed_one_is_not_opened_without_blocking() {
    let mut replica = Replica::with(&vec![plain("a=1"); 100]);
    replica
        .compact(
            &TopicCompactionRules { file_bytes_max: 1, ..rules(CompactionMode::DropAborted) },
            NOW,
        )
        .unwrap();
    let before = replica.disk.handles();
    let first = Offset(0);
    assert_eq!(
        replica.cold.read(first, ALL, 0, ReadMode::Cached).unwrap(),
        ReadOutcome::NeedsBlocking
    );
    assert_eq!((replica.files().len(), replica.batches(4096).len()), (100, 100));
    assert!(replica.disk.handles() <= before + 64);
}

/// Returns a replica with one cold file for each of its 40 records.
fn with_forty_files() -> Replica {
    let mut replica = Replica::with(&vec![plain("a=1"); 40]);
    let rules = TopicCompactionRules { file_bytes_max: 1, ..rules(CompactionMode::DropAborted) };
    replica.compact(&rules, NOW).unwrap();
    assert_eq!(replica.files().len(), 40);
    replica
}

fn remove_thirty_files(replica: &Replica) {
    let change = replica.cold.view().remove_before(Offset(30)).unwrap();
    assert!(replica.cold.switch(change, replica.log.log_start()).unwrap());
}

#[test]
fn a_long_removal_of_cold_files_ends_beside_appends_or_at_the_next_start() {
    for is_cut_short in [false, true] {
        let mut replica = with_forty_files();
        remove_thirty_files(&replica);
        let names = replica.disk.list(directory()).unwrap();
        assert_eq!(names.iter().filter(|name| name.ends_with(".cold")).count(), 40 - 16);
        replica.append(&[plain("a=2")]).unwrap();
        replica.cold.run_deferred_removals(|| !is_cut_short).unwrap();
        assert_eq!(replica.cold.has_deferred_removals(), is_cut_short);
        if is_cut_short {
            replica = Replica::open(&replica.disk.crash(0, CrashMode::Lost)).unwrap();
        }
        replica.check_tidy();
        assert_eq!((replica.start(), replica.batches(4096).len()), (Offset(30), 11));
    }
}

#[test]
fn a_deferred_removal_spares_the_files_that_a_snapshot_lists_again() {
    let leader = with_forty_files();
    let list = leader.cold.view().list().clone();
    for is_copied_again in [false, true] {
        let mut follower = with_forty_files();
        remove_thirty_files(&follower);
        assert_eq!(follower.cold.missing(&list).unwrap(), list.files[..30]);
        if is_copied_again {
            for file in &list.files[16..30] {
                follower.disk.flip_bit(directory().join(file.name()), 0, 0);
            }
        } else {
            follower.cold.discard_copies(&list).unwrap();
        }
        follower.install(&leader).unwrap();
        follower.cold.run_deferred_removals(|| true).unwrap();
        follower.check_tidy();
        assert_eq!(follower.text(), leader.text());
    }
}

#[test]
fn tombstone_times_stay_few_and_never_expire_a_tombstone_early() {
    for seed in 0..20 {
        let mut dice = Chance::new(seed);
        let mut now = NOW;
        let mut list = ColdList { end: Offset(200), ..ColdList::default() };
        let mut times = Vec::new();
        for offset in 1..=200 {
            now = Timestamp(now.0 + dice.below(120_000) as i64);
            list.compact_to(Offset(offset), Some(now));
            times.push(now);
            let expiring = list.expiring(HOUR, now);
            let older = |age| times.iter().filter(|at| now.0 - at.0 >= age).count() as u64;
            assert!((older(4_200_000)..=older(3_600_000)).contains(&expiring.0), "seed {seed}");
            list.expire_before(expiring);
            assert_eq!(ColdList::decode(&list.encode()).as_ref(), Ok(&list), "seed {seed}");
        }
    }
}

#[test]
fn a_replica_lets_tombstones_expire_only_a_while_after_it_has_compacted_or_copied_them() {
    let mut list = ColdList { end: Offset(30), ..ColdList::default() };
    list.compact_to(Offset(10), Some(hours(0)));
    list.compact_to(Offset(20), Some(hours(1)));
    list.compact_to(Offset(30), None);
    let due = |list: &ColdList, hour| list.tombstones_due_before(HOUR, hours(hour)).0;
    assert_eq!([0, 1, 2].map(|hour| due(&list, hour)), [0, 10, 30]);
    let copied = list.adopted_at(hours(5));
    assert_eq!([5, 6].map(|hour| due(&copied, hour)), [0, 30]);
}

#[test]
fn a_changed_list_is_rejected_or_reads_back_as_it_was_written() {
    let bytes = compacted(2).cold.view().list().encode();
    let mut dice = Chance::new(1);
    let mut accepted = 0;
    for _ in 0..2000 {
        let mut changed = bytes.clone();
        changed[dice.below(bytes.len() as u64) as usize] = dice.next_u64() as u8;
        if dice.below(10) == 0 {
            changed.truncate(dice.below(bytes.len() as u64) as usize);
        }
        if let Ok(list) = ColdList::decode(&changed) {
            assert_eq!(list.encode(), changed);
            accepted += 1;
        }
    }
    assert!((1..1000).contains(&accepted), "{accepted}");
}

#[test]
fn the_bytes_of_a_file_do_not_change() {
    let names = [CompactionMode::ByKey, CompactionMode::Rows { record_bytes: 2 }].map(|mode| {
        let mut replica = Replica::with(&[batch_of(BatchBuilder::new(), "=ab =cd", Timestamp(7))]);
        replica.compact(&TopicCompactionRules::new(mode), NOW).unwrap();
        replica.files()[0].name()
    });
    let offsets = "00000000000000000000-00000000000000000002";
    assert_eq!(names, ["9076dd2f", "ed350cd9"].map(|crc| format!("{offsets}-8-{crc}.cold")));
}
