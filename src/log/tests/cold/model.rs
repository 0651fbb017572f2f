//! Model tests of compaction. After any sequence of compaction runs, crashes and snapshots, replaying a replica must
//! give the same key-value map as replaying all the records that were ever appended.

use super::replica::*;
use crate::LogError;
use crate::batch::{BatchHeader, ValidBatches};
use crate::compact::{CompactionMode, TopicCompactionRules};
use crate::disk::SimDisk;
use crate::disk::sim::CrashMode;
use duramen_model::Chance;

/// Returns compaction settings whose key map holds only about a dozen keys, so that compaction takes several rounds.
fn cramped() -> TopicCompactionRules {
    TopicCompactionRules { map_bytes_max: 384, ..rules(CompactionMode::ByKey) }
}

fn check(replica: &Replica, history: &[ValidBatches], case: &str) {
    let history = stamped(&history[..replica.log.last_index().0 as usize]);
    let batches = replica.batches(600);
    let end = |batch: &bytes::Bytes| BatchHeader::parse(batch).unwrap().next_offset();
    assert_eq!(batches.last().map(end), history.last().map(end), "{case}: the last record stays");
    assert_eq!(fold(batches), fold(history), "{case}");
    replica.check_tidy();
}

/// Checks that after two compaction runs an hour apart, only the live records and the last record are left.
fn check_minimal(replica: &mut Replica, history: &[ValidBatches], case: &str) {
    for hour in [1000, 1001] {
        replica.compact(&rules(CompactionMode::ByKey), hours(hour)).unwrap();
    }
    check(replica, history, case);
    let live = fold(stamped(history)).len() as u64;
    let held = replica.cold.view().list().records();
    assert!((live..=live + 1).contains(&held), "{case}: {held} records for {live} keys");
}

/// Tests a crash at every write that `work` makes. Each attempt runs on a fresh copy of `disk`, and `after` checks the
/// recovered replica.
fn crash_everywhere(
    disk: &SimDisk,
    work: &dyn Fn(&mut Replica) -> Result<(), LogError>,
    after: &dyn Fn(Replica, &str),
) {
    for stop in 0.. {
        let disk = disk.after_crash(0, CrashMode::Clean);
        let mut replica = Replica::open(&disk).unwrap();
        disk.stop_after(disk.mutations() + stop);
        let is_complete = work(&mut replica).is_ok();
        for mode in CrashMode::ALL {
            let case = format!("a crash ({mode:?}) after {stop} writes");
            let replica = Replica::open(&disk.after_crash(stop, mode));
            after(replica.unwrap_or_else(|error| panic!("{case}: {error}")), &case);
        }
        if is_complete {
            assert!(stop > 20, "only {stop} writes");
            return;
        }
    }
}

#[test]
fn a_crash_at_any_write_of_a_pass_changes_no_key() {
    let history = history(1, 36);
    let mut before = Replica::with(&history[..22]);
    before.compact(&cramped(), hours(0)).unwrap();
    before.follow(&history).unwrap();
    assert!(before.files().len() > 1 && !before.cold.view().list().tombstone_times.is_empty());
    // This run removes tombstones, rewrites and merges files, and takes several rounds.
    let work = |replica: &mut Replica| replica.compact(&cramped(), hours(1));
    crash_everywhere(&before.disk, &work, &|mut replica, case| {
        assert_eq!(replica.log.last_index().0, history.len() as u64, "{case}");
        check(&replica, &history, case);
        if case.contains("Torn") {
            check_minimal(&mut replica, &history, case);
        }
    });
}

#[test]
fn a_crash_at_any_write_of_the_first_pass_loses_nothing() {
    let history = history(2, 10);
    let work = |replica: &mut Replica| replica.compact(&rules(CompactionMode::ByKey), hours(0));
    crash_everywhere(&Replica::with(&history).disk, &work, &|replica, case| {
        assert_eq!(replica.log.last_index().0, history.len() as u64, "{case}");
        check(&replica, &history, case);
    });
}

#[test]
fn a_key_that_was_deleted_while_a_follower_was_away_never_returns() {
    let mut history = vec![plain("gone=1 kept=2")];
    let mut follower = Replica::with(&history);
    follower.compact(&rules(CompactionMode::ByKey), hours(0)).unwrap();
    history.extend([plain("gone"), plain("later=3")]);
    let mut leader = Replica::with(&history);
    for hour in [0, 1] {
        leader.compact(&rules(CompactionMode::ByKey), hours(hour)).unwrap();
    }
    assert_eq!(leader.text(), "1:kept=2 3:later=3");
    crash_everywhere(&follower.disk, &|replica| replica.install(&leader), &|replica, case| {
        let is_installed = replica.log.last_index().0 == 3;
        let expected = if is_installed { "1:kept=2 3:later=3" } else { "0:gone=1 1:kept=2" };
        assert_eq!(replica.text(), expected, "{case}");
        replica.check_tidy();
    });
}

#[test]
fn three_replicas_that_compact_at_different_times_fold_to_the_same_map() {
    for seed in 0..6 {
        let history = history(seed, 120);
        let mut dice = Chance::new(seed);
        let mut replicas = [(); 3].map(|()| Replica::with(&[]));
        for (hour, known) in (0..).zip((3..=120).step_by(3)) {
            // Never stop between an aborted batch and its abort marker. Without the marker, the replica could not tell
            // that the batch was aborted.
            let last = BatchHeader::parse(history[known - 1].bytes()).unwrap();
            let known = known + usize::from(is_aborted(&last));
            let [one, other] = [(); 2].map(|()| dice.below(3) as usize);
            replicas[one].follow(&history[..known]).unwrap();
            match dice.below(7) {
                0 => {
                    let disk = replicas[one].disk.crash(seed, CrashMode::Torn);
                    replicas[one] = Replica::open(&disk).unwrap();
                }
                1 if one != other && replicas[one].log.first_index().0 > 1 => {
                    let [leader, follower] = replicas.get_disjoint_mut([one, other]).unwrap();
                    follower.install(leader).unwrap();
                    follower.follow(&history[..known]).unwrap();
                    check(follower, &history, &format!("seed {seed}, installed in hour {hour}"));
                }
                2 => {
                    replicas[one].compact(&rules(CompactionMode::DropAborted), hours(hour)).unwrap()
                }
                3 | 4 => replicas[one].compact(&cramped(), hours(hour)).unwrap(),
                _ => replicas[one].compact(&rules(CompactionMode::ByKey), hours(hour)).unwrap(),
            }
            check(&replicas[one], &history, &format!("seed {seed}, hour {hour}"));
        }
        for replica in &mut replicas {
            replica.follow(&history).unwrap();
            check_minimal(replica, &history, &format!("seed {seed}, at the end"));
            let list = replica.cold.view().list().clone();
            let all = replica.log.next_offset().0;
            assert_eq!(list.removed_records + list.records(), all, "seed {seed}");
            assert!(list.removed_records > all / 2 && list.reclaimed_bytes > list.size_bytes());
        }
    }
}
