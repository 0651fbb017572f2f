use super::layout::{is_name, new_name};
use super::manifest::Unreadable;
use super::reuse::{FILE_BYTES, reusable};
use super::sample::sample;
use super::{Manifest, Partition, StoredFile};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_model::{Chance, Offset};

fn file(base: u64, end: u64, bytes: u64) -> StoredFile {
    let name = format!("{base:020}-{end:020}-7-0123abcd.cold");
    let records = end - base;
    let like = sample().partitions.remove(0).files.remove(0);
    StoredFile { name, base: Offset(base), end: Offset(end), records, bytes, ..like }
}

fn partition(files: Vec<StoredFile>, stable: u64) -> Partition {
    let end = files.last().map_or(0, |file| file.end.0).max(stable);
    let start = Offset(0);
    let end = Offset(end);
    let stable = Offset(stable);
    Partition { start, end, stable, files, ..sample().partitions.remove(0) }
}

#[test]
fn a_manifest_reads_back_and_any_changed_or_missing_byte_is_damage() {
    for seed in 0..30 {
        let mut chance = Chance::new(seed);
        let mut files = Vec::new();
        let mut next = 0;
        for _ in 0..chance.below(6) {
            let base = next + chance.below(3);
            next = base + 1 + chance.below(1 << 40);
            files.push(file(base, next, chance.next_u64()));
        }
        let manifest = Manifest { partitions: vec![partition(files, next / 2)], ..sample() };
        let bytes = manifest.encode();
        assert_eq!(Manifest::decode(&bytes), Ok(manifest), "seed {seed}");
        for at in (0..50).chain((0..50).map(|_| chance.below(bytes.len() as u64) as usize)) {
            let mut changed = bytes.to_vec();
            changed[at] ^= 1 << (at % 8);
            for wrong in [&changed[..], &bytes[..at]] {
                let read = Manifest::decode(wrong);
                assert!(matches!(read, Err(Unreadable::Damaged(_))), "seed {seed}, byte {at}");
            }
        }
    }
    let newer = format!("duramen-backup 2 {:08x}\n", crc32c::crc32c(b"duramen-backup 2"));
    assert_eq!(Manifest::decode(newer.as_bytes()), Err(Unreadable::Newer));
}

#[test]
fn a_manifest_with_a_path_for_a_name_or_with_impossible_offsets_is_refused() {
    let changes: [fn(&mut Manifest); 7] = [
        |it| it.name = "../x".into(),
        |it| it.partitions[0].files[0].backup = "..".into(),
        |it| it.partitions[0].files[0].name = format!("{:020}-{:020}-/../7-0123abcd.cold", 2, 9),
        |it| it.partitions[0].files.push(file(8, 10, 1)),
        |it| it.partitions[0].files.push(file(10, 13, 1)),
        |it| it.partitions[0].start = Offset(9),
        |it| it.partitions.clear(),
    ];
    assert!(Manifest::decode(&sample().encode()).is_ok());
    for (number, change) in changes.into_iter().enumerate() {
        let mut manifest = sample();
        change(&mut manifest);
        assert!(Manifest::decode(&manifest.encode()).is_err(), "change {number}");
    }
}

#[test]
fn a_new_name_is_the_last_also_if_the_clock_has_gone_back() {
    let first = new_name(1_800_000_000_000, None);
    assert!(is_name(&first) && first.starts_with("20270115T080000.000Z-"), "{first}");
    assert!(new_name(5, Some(&first)).starts_with("20270115T080000.001Z-"));
}

#[test]
fn files_are_shared_only_while_they_are_what_the_partition_has() {
    let earlier = partition(vec![file(0, 10, 900), file(10, 18, 90), file(25, 30, 9)], 20);
    let ends = |start, stable, compacted| {
        let cut = pb::PartitionCut { start, stable, compacted, end: 99, ..Default::default() };
        reusable(&earlier, &cut).iter().map(|it| it.end.0).collect::<Vec<_>>()
    };
    assert_eq!(ends(0, 99, 0), [10, 18], "not beyond a transaction that was open");
    assert_eq!(ends(10, 99, 10), [18], "retention has moved the start");
    assert_eq!(ends(0, 99, 20), [10, 18], "no pass has reached a newer record");
    assert!(ends(0, 99, 21).is_empty(), "a newer tombstone may be gone");
    assert!(ends(0, 19, 0).is_empty(), "the partition has gone back");
}

#[test]
fn a_year_of_hourly_backups_leaves_few_small_files_and_writes_each_record_a_few_times() {
    const HOURLY: u64 = 5_000;
    let like = file(0, 1, 0);
    let mut stored = partition(Vec::new(), 0);
    let mut written = 0;
    for end in (1..=24 * 365).map(|hour| hour * HOURLY) {
        let cut = pb::PartitionCut { stable: end, end, ..Default::default() };
        stored.files = reusable(&stored, &cut);
        let mut next = stored.files.last().map_or(0, |file| file.end.0);
        written += end - next;
        while next < end {
            let base = Offset(next);
            let bytes = FILE_BYTES.min(end - next);
            stored.files.push(StoredFile { base, end: base.plus(bytes), bytes, ..like.clone() });
            next += bytes;
        }
        stored.end = Offset(end);
        stored.stable = Offset(end);
        assert!(stored.files.len() <= 24, "{} files", stored.files.len());
    }
    assert!(written <= 12 * stored.end.0, "{written}");
}
