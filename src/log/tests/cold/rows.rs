//! Tests of cold files with fixed-length rows. They are compared with an ordinary log that holds the same records.

use super::replica::*;
use crate::batch::{self, BatchBuilder, ValidBatches};
use crate::compact::{CompactionMode, TopicCompactionRules};
use crate::tests::harness::NOW;
use crate::{ReadMode, ReadOutcome};
use duramen_model::{Chance, Offset, Timestamp};

/// Generates batches of 1 to 3 fixed-length values whose timestamps are out of order.
fn values(count: u64, record_bytes: usize, dice: &mut Chance) -> Vec<ValidBatches> {
    let mut builder = BatchBuilder::new();
    let mut batches = Vec::new();
    for number in 1..=count {
        let value = vec![dice.next_u64() as u8; record_bytes];
        let at = Timestamp(NOW.0 + (number + dice.below(8)) as i64);
        builder.push_parts(None, Some(&value), [], at).unwrap();
        if number == count || builder.len() == 3 || dice.coin() {
            batches.extend(builder.finish());
        }
    }
    batches
}

#[test]
fn every_offset_and_time_reads_as_in_an_ordinary_log_at_the_edges_of_blocks_and_files() {
    // A block has room for 187 bytes of rows. Each pair is a value size and the resulting number of rows per block.
    for (record_bytes, per_block) in [(1, 20), (32, 4), (179, 1), (400, 1)] {
        let mut dice = Chance::new(record_bytes as u64);
        let rules = rules(CompactionMode::Rows { record_bytes: record_bytes as u32 });
        let mut ordinary = Replica::with(&[]);
        let mut fixed = Replica::with(&[]);
        let counts = [1, per_block + 1, per_block, (2 * per_block - 1).max(2), 2 * per_block];
        for count in counts {
            let batches = values(count, record_bytes, &mut dice);
            ordinary.append(&batches).unwrap();
            fixed.append(&batches).unwrap();
            fixed.compact(&rules, NOW).unwrap();
        }
        let size =
            |count: u64| 64 + count * (8 + record_bytes as u64) + count.div_ceil(per_block) * 12;
        let sizes: Vec<u64> = fixed.files().iter().map(|file| file.bytes).collect();
        assert_eq!(sizes, counts.map(size), "a header, rows and trailers, and no table");

        let all = committed(ordinary.batches(4096));
        let end = ordinary.log.next_offset();
        assert_eq!(fixed.log.log_start(), end);
        for from in 0..end.0 {
            for (until, max_bytes) in [(end.0, 0), (end.0, 200), (end.0, 1 << 20), (from + 2, 999)]
            {
                let read =
                    fixed.cold.read(Offset(from), Offset(until), max_bytes, ReadMode::Blocking);
                let Ok(ReadOutcome::Chunk(chunk)) = read else { panic!("{read:?}") };
                assert!(chunk.base.0 == from && (from + 1..=until).contains(&chunk.next.0));
                let found = committed(batch::batches(&chunk.batches).map(|one| one.unwrap().1));
                assert_eq!(found, all[from as usize..chunk.next.0 as usize]);
            }
        }
        for at in (NOW.0..NOW.0 + 2 * per_block as i64 + 10).map(Timestamp) {
            let found = fixed.cold.find_time_from(at, Offset(0), end).unwrap().unwrap_or(end);
            assert_eq!(found, ordinary.log.view().find_time(at, end).unwrap(), "at {at}");
        }
    }
}

#[test]
fn append_times_and_records_that_are_no_rows_are_kept_as_they_are() {
    let extreme = |at| batch_of(BatchBuilder::new(), "=zz", Timestamp(at));
    let history = [
        extreme(i64::MIN),
        extreme(i64::MAX - 1),
        plain("=cc =dd").with_append_time(hours(1)),
        plain("=ee").with_append_time(hours(2)),
        plain("=ff key=gg"),
        plain("=long"),
    ];
    let mut replica = Replica::with(&history);
    let rules = TopicCompactionRules {
        file_bytes_max: 1 << 20,
        ..rules(CompactionMode::Rows { record_bytes: 2 })
    };
    replica.compact(&rules, NOW).unwrap();
    let kinds: Vec<_> = replica.files().iter().map(|file| file.record_bytes()).collect();
    assert_eq!(kinds, [Some(2), Some(2), None]);
    let before = stamped(&history);
    let after = replica.batches(4096);
    let attributes = |batch: &bytes::Bytes| batch::verify_crc(batch).unwrap().attributes;
    assert!(before.iter().map(attributes).eq(after.iter().map(attributes)));
    assert_eq!(committed(after), committed(before));
}
