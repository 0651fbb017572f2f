//! Tests of which records a compaction run keeps, and of how it stops early.

use super::replica::*;
use crate::batch::{BatchBuilder, BatchHeader, Compression};
use crate::compact::{CompactionMode, CompactionStepOutcome, TopicCompactionRules};
use crate::disk::sim::{DiskCall, Errno, Fault};
use crate::tests::harness::NOW;
use duramen_model::{Offset, Timestamp};

fn by_key() -> TopicCompactionRules {
    rules(CompactionMode::ByKey)
}

#[test]
fn a_tombstone_stays_for_its_retention_across_merges_and_for_ever_as_the_last_record() {
    let mut replica = Replica::with(&[plain("a=1 b=2 =x c=3"), plain("a b=4 =y")]);
    replica.compact(&by_key(), hours(0)).unwrap();
    assert_eq!(replica.text(), "2:=x 3:c=3 4:a 5:b=4 6:=y");
    replica.append(&[plain("c")]).unwrap();
    replica.compact(&by_key(), Timestamp(hours(1).0 - 1)).unwrap();
    assert_eq!((replica.text(), replica.files().len()), ("2:=x 4:a 5:b=4 6:=y 7:c".into(), 1));
    for hour in [1, 9] {
        replica.compact(&by_key(), hours(hour)).unwrap();
        assert_eq!(replica.text(), "2:=x 5:b=4 6:=y 7:c");
    }
    replica.append(&[plain("d=5")]).unwrap();
    replica.compact(&by_key(), hours(9)).unwrap();
    assert_eq!((replica.text(), replica.start()), ("2:=x 5:b=4 6:=y 8:d=5".into(), Offset(0)));
}

#[test]
fn an_aborted_value_displaces_nothing_and_only_the_last_marker_stays() {
    let history = [
        plain("a=0"),
        transactional(7, "a=1"),
        marker(7),
        transactional(ABORTED, "a=2"),
        marker(ABORTED),
    ];
    for (mode, kept) in
        [(CompactionMode::ByKey, &[1, 4][..]), (CompactionMode::DropAborted, &[0, 1, 4])]
    {
        let mut replica = Replica::with(&history);
        replica.compact(&rules(mode), NOW).unwrap();
        let all = stamped(&history);
        assert_eq!(replica.batches(1), kept.iter().map(|at| all[*at].clone()).collect::<Vec<_>>());
        assert_eq!(replica.log.log_start(), Offset(5));
    }
}

#[test]
fn a_rebuilt_batch_keeps_codec_producer_and_timestamps_and_ends_at_its_last_record() {
    let records =
        ["a", "b", "c", "d", "e"].map(|key| format!("{key}={}", key.repeat(90))).join(" ");
    for (compression, has_append_time) in Compression::ALL.into_iter().zip([true, false].repeat(3))
    {
        let builder = BatchBuilder::new().with_compression(compression).with_producer(5, 2, 40);
        let mut first = batch_of(builder, &records, NOW);
        if has_append_time {
            first = first.with_append_time(hours(3));
        }
        let history = [first, plain("a=1 c=1 e=1")];
        let mut replica = Replica::with(&history);
        replica.compact(&by_key(), NOW).unwrap();
        let before = stamped(&history).remove(0);
        let after = replica.batches(1).remove(0);
        let [old, new] = [&before, &after].map(|batch| BatchHeader::parse(batch).unwrap());
        let max_timestamp = if has_append_time { hours(3) } else { Timestamp(NOW.0 + 3) };
        let BatchHeader { length_bytes, crc, .. } = new;
        let record_count = 2;
        let last_offset_delta = 3;
        let expected = BatchHeader {
            length_bytes,
            crc,
            record_count,
            last_offset_delta,
            max_timestamp,
            ..old
        };
        assert_eq!((new, new.compression()), (expected, Ok(compression)));
        let all = committed([before]);
        assert_eq!(committed([after]), [all[1].clone(), all[3].clone()]);
    }
}

#[test]
fn a_batch_with_more_keys_than_the_map_holds_is_compacted_too() {
    let keys = (0..40).map(|key| format!("k{key}=1")).collect::<Vec<_>>().join(" ");
    let mut replica = Replica::with(&[plain(&keys), plain(&keys)]);
    replica.compact(&TopicCompactionRules { map_bytes_max: 64, ..by_key() }, NOW).unwrap();
    assert_eq!(replica.batches(1), stamped(&[plain(&keys), plain(&keys)])[1..]);
}

#[test]
fn a_file_that_loses_nothing_is_not_written_again() {
    let distinct = |from: u32| (from..from + 20).map(|key| plain(&format!("k{key}={key:0100}")));
    let mut replica = Replica::with(&distinct(0).collect::<Vec<_>>());
    replica.compact(&by_key(), NOW).unwrap();
    let before = replica.files();
    let writes = replica.disk.mutations();
    replica.compact(&by_key(), NOW).unwrap();
    assert_eq!(replica.disk.mutations(), writes);
    assert!(before.len() > 1 && before.iter().all(|file| file.bytes < 2000), "{before:?}");
}

#[test]
fn retention_removes_expired_batches_at_the_front_and_then_whole_files() {
    let at = |records, hour| batch_of(BatchBuilder::new(), records, hours(hour));
    let history = [at("a=1", 0), at("b=1", 0), at("c=1", 5), at("d=1", 0), at("a=2", 6)];
    let mut replica = Replica::with(&history);
    replica.compact(&by_key(), hours(6)).unwrap();
    let keeping =
        |count| TopicCompactionRules { retention_age_max: Some(HOUR * count), ..by_key() };
    replica.compact(&keeping(9), hours(6)).unwrap();
    assert_eq!(replica.start(), Offset(0), "a consumer in the first hole is still in range");
    replica.compact(&keeping(2), hours(6)).unwrap();
    assert_eq!((replica.text(), replica.start()), ("2:c=1 3:d=1 4:a=2".into(), Offset(2)));
    assert_eq!(replica.cold.view().list().records(), 3);

    let view = replica.cold.view();
    assert!(view.retain(Some(HOUR * 2), Some(view.size_bytes() + 9), 9, hours(7)).is_none());
    let change = view.retain(Some(HOUR * 2), None, 0, hours(8)).unwrap();
    assert!(replica.cold.switch(change, replica.log.log_start()).unwrap());
    assert!(replica.cold.view().is_empty() && replica.start() == Offset(5));
    replica.check_tidy();
}

#[test]
fn size_retention_removes_a_file_only_if_the_limit_remains_without_it() {
    let mut replica = Replica::with(&[plain("a=1"), plain("b=1")]);
    replica.compact(&by_key(), NOW).unwrap();
    let view = replica.cold.view();
    assert!(view.size_bytes() > 10);
    assert!(view.retain(None, Some(10), 0, NOW).is_none(), "the file has all records");
    assert!(view.retain(None, Some(10), 9, NOW).is_none());
    assert!(view.retain(None, Some(10), 10, NOW).unwrap().list().files.is_empty());
    assert!(view.evict(None, Some(10), 0, NOW).unwrap().list().files.is_empty());
}

#[test]
fn a_full_disk_at_any_write_stops_a_pass_and_leaves_nothing_behind() {
    let history = history(3, 20);
    for call in [DiskCall::Create, DiskCall::Write] {
        for nth in 1.. {
            let mut replica = Replica::with(&history);
            let mut pass = replica.pass(&by_key(), NOW).unwrap();
            replica.disk.fail(Fault::nth(call, nth).with(Errno::NoSpace));
            let mut run = || {
                while let CompactionStepOutcome::Switch(change) =
                    pass.step(NOW, &is_aborted, &mut |_| true)?
                {
                    replica.cold.switch(change, Offset(0))?;
                }
                Ok::<_, crate::LogError>(())
            };
            let Err(error) = run() else {
                assert!(nth > 3);
                break;
            };
            assert!(error.is_disk_full(), "{call:?} {nth}: {error}");
            replica.check_tidy();
            replica.compact(&by_key(), NOW).unwrap();
            assert_eq!(fold(replica.batches(4096)), fold(stamped(&history)));
        }
    }
    let mut replica = Replica::with(&history);
    replica.disk.set_capacity(1 << 20);
    let error =
        replica.compact(&TopicCompactionRules { reserve_free_bytes: 1 << 20, ..by_key() }, NOW);
    assert!(error.unwrap_err().is_disk_full(), "the reserve is for appends");
}

#[test]
fn a_cancelled_pass_has_reported_progress_and_leaves_nothing_behind() {
    let mut replica = Replica::with(&history(4, 60));
    let mut pass = replica.pass(&by_key(), NOW).unwrap();
    let mut seen = Vec::new();
    let step = pass.step(NOW, &is_aborted, &mut |progress| {
        seen.push(progress);
        progress.done_bytes == 0
    });
    assert!(matches!(step, Ok(CompactionStepOutcome::Cancelled)), "{step:?}");
    assert!(seen.len() == 2 && seen[1].done_bytes < seen[1].total_bytes, "{seen:?}");
    replica.check_tidy();
}

#[test]
fn a_change_is_refused_after_a_snapshot_or_retention_of_the_log() {
    for is_snapshot in [true, false] {
        let mut replica = Replica::with(&[plain("a=1 a=2")]);
        let mut pass = replica.pass(&by_key(), NOW).unwrap();
        let Ok(CompactionStepOutcome::Switch(change)) = pass.step(NOW, &is_aborted, &mut |_| true)
        else {
            panic!()
        };
        if is_snapshot {
            replica.cold.reload().unwrap();
        } else {
            replica.log.release(Offset(2)).unwrap();
        }
        assert!(!replica.cold.switch(change, replica.log.log_start()).unwrap());
        assert!(matches!(
            pass.step(NOW, &is_aborted, &mut |_| true),
            Ok(CompactionStepOutcome::Superseded)
        ));
        assert!(replica.files().is_empty());
        replica.check_tidy();
    }
}

#[test]
fn the_first_pass_begins_at_the_start_that_retention_left() {
    let mut replica = Replica::with(&[plain("a=1 b=1")]);
    replica.log.release(Offset(2)).unwrap();
    replica.append(&[plain("c=1 c=2")]).unwrap();
    replica.compact(&by_key(), NOW).unwrap();
    assert_eq!((replica.text(), replica.start()), ("3:c=2".into(), Offset(2)));
}
