//! Tests of listing tiered objects in the object store, and of reading an object by byte ranges.

use super::*;
use bytes::Bytes;
use duramen_log::batch::BatchBuilder;
use duramen_log::cold::{ColdFileBlockIndex, ColdFileEncoder, ColdFileReader};
use duramen_log::{ReadMode, ReadOutcome};
use duramen_model::{Chance, Offset, Record, Timestamp};
use std::time::Duration;

/// Returns the name of an object that covers `base..end`, and whose newest timestamp equals `end`.
fn name(base: u64, end: u64) -> String {
    format!("{base:020}-{end:020}-{end}-0000abcd.cold")
}

fn listing(names: &[String]) -> PartitionObjectListing {
    PartitionObjectListing::new(&mut names.iter().map(|name| (name.as_str(), 10)))
}

#[test]
fn any_overlapping_objects_cover_just_the_offsets_that_one_of_them_has() {
    for seed in 0..300 {
        let mut chance = Chance::new(seed);
        let mut range = || {
            let base = chance.below(40);
            base..base + 1 + chance.below(12)
        };
        let ranges = [(); 7].map(|()| range());
        let start = range().start / 2;
        let mut names = ranges.clone().map(|range| name(range.start, range.end)).to_vec();
        names.extend([start_name(Offset(start)), start_name(Offset(start / 2)), "other".into()]);
        let listed = listing(&names);
        let rest = listed.without(&listed.obsolete_names(usize::MAX));
        assert!(rest.obsolete_names(1).is_empty() && rest.start() == Offset(start), "seed {seed}");
        let is_there = |offset: &u64| ranges.iter().any(|range| range.contains(offset));
        for offset in start..60 {
            let reach = (offset..).find(|offset| !is_there(offset)).unwrap();
            let holder = rest.object_containing(Offset(offset));
            assert_eq!(holder.is_some(), is_there(&offset), "seed {seed}");
            assert!(holder.is_none_or(|it| (it.base.0..it.end.0).contains(&offset)), "seed {seed}");
            let gap = rest.gap(Offset(offset)..Offset(99)).unwrap();
            let next = (reach..99).find(is_there).unwrap_or(99);
            assert_eq!((gap.start.0, gap.end.0), (reach, next), "seed {seed}");
        }
    }
}

#[test]
fn retention_counts_local_bytes_too_and_an_object_within_another_not_at_all() {
    let listed = listing(&[name(0, 10), name(2, 8), name(10, 20), name(20, 30)]);
    let start = |age: Option<u64>, bytes_max, local_bytes| {
        let limits = TieredRetentionLimits { age_max: age.map(Duration::from_millis), bytes_max };
        listed.retention_start(limits, local_bytes, Timestamp(100)).0
    };
    assert_eq!(
        [start(None, None, 9), start(None, Some(30), 0), start(None, Some(30), 1)],
        [0, 0, 10]
    );
    assert_eq!([start(Some(95), None, 0), start(Some(75), None, 0)], [0, 20]);
}

#[test]
fn a_large_object_goes_only_if_the_whole_limit_remains_without_it() {
    let names = [name(0, 10), name(10, 20)];
    let listed =
        PartitionObjectListing::new(&mut names.iter().map(|name| (name.as_str(), 1_000_000)));
    let limits = TieredRetentionLimits { age_max: None, bytes_max: Some(600_000) };
    let start = |local_bytes| listed.retention_start(limits, local_bytes, Timestamp(100)).0;
    assert_eq!([0, 599_999, 600_000].map(start), [10, 10, 20]);
}

#[test]
fn a_changed_name_is_ignored_or_read_back_as_it_is() {
    for seed in 0..2_000 {
        let mut chance = Chance::new(seed);
        let mut bytes = name(5, 17).into_bytes();
        let at = chance.below(bytes.len() as u64) as usize;
        bytes[at] = b"0189+-aF./"[chance.below(10) as usize];
        let changed = String::from_utf8(bytes).unwrap();
        let object = TieredObject::parse(&changed, 1);
        assert!(object.is_none_or(|it| it.name() == changed && it.base < it.end), "{changed}");
    }
}

/// Returns a cold file that covers the offsets 7 to 70, with a one-record batch at each even offset from 10 to 58.
fn encoded() -> Bytes {
    let mut encoder = ColdFileEncoder::new(Offset(7), 0);
    for offset in (10..60).step_by(2) {
        let mut builder = BatchBuilder::new();
        builder.push(&Record::of_value(vec![7; 30_000], Timestamp(offset))).unwrap();
        let batch = builder.finish().unwrap().stamped(Offset(offset as u64), 1).into_bytes();
        encoder.push(&batch).unwrap();
        assert!(encoder.push(&batch).is_err(), "batches ascend");
    }
    encoder.finish(Offset(70), Timestamp(0)).unwrap().1.into()
}

#[test]
fn every_offset_of_an_object_is_read_from_the_part_that_its_index_names() {
    let bytes = encoded();
    let (file, table) = ColdFileBlockIndex::header("o", &bytes, bytes.len() as u64).unwrap();
    let index = ColdFileBlockIndex::new("o", file, &bytes[table.start as usize..]).unwrap();
    assert_eq!(TieredObject::of(&file).unwrap().name(), file.name());
    for offset in (7..70).map(Offset) {
        let part = index.part(offset, 200_000);
        assert!(part.offsets.contains(&offset) && part.bytes.end - part.bytes.start < 300_000);
        let range = part.bytes.start as usize..part.bytes.end as usize;
        let reader = index.reader(&part, bytes.slice(range));
        let first = match reader.read(offset, Offset(70), 1, ReadMode::Cached).unwrap() {
            Some(ReadOutcome::Chunk(chunk)) => Some(chunk.base.0),
            _ => None,
        };
        assert_eq!(first, Some(offset.0.next_multiple_of(2).max(10)).filter(|next| *next < 60));
    }
}

#[test]
fn no_damaged_object_passes_for_whole() {
    let whole = encoded();
    let check =
        |bytes: Bytes| ColdFileReader::of_bytes("o", bytes).and_then(|reader| reader.verify());
    check(whole.clone()).unwrap();
    for seed in 0..60 {
        let mut chance = Chance::new(seed);
        let mut bytes = whole.to_vec();
        let length = bytes.len() as u64;
        let places = [chance.below(64), chance.below(length), length - 1 - chance.below(200)];
        let at = places[seed as usize % 3] as usize;
        match chance.below(4) {
            0 => bytes.truncate(at),
            _ => bytes[at] ^= 1 << chance.below(8),
        }
        assert!(check(bytes.into()).is_err(), "seed {seed}");
    }
}
