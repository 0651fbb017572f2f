//! Runs each check on small histories, to show that it rejects invalid ones and accepts valid ones.

use super::checks::{
    AS_SENT, FullRead, Guarantees, LAST_VALUE, MIN_LAG, TOMBSTONE_KEPT, Write, check,
};
use duramen_model::Record;
use std::time::Duration;

/// The keys and values, all of which are written at time zero.
const WRITES: [(&str, Option<&str>); 5] =
    [("a", Some("1")), ("b", Some("2")), ("a", Some("3")), ("b", None), ("c", None)];
const GUARANTEES: Guarantees = Guarantees {
    min_lag: Duration::from_secs(2),
    tombstone_retention: Duration::from_secs(10),
    rewrite_time_max: Duration::from_secs(1),
};

pub fn prove() {
    assert_eq!(
        broken_rule(&[read(1, &[0, 1, 2, 3, 4]), read(3, &[2, 3, 4]), read(12, &[2, 4])]),
        None
    );
    assert_eq!(broken_rule(&[read(1, &[2, 3, 4])]), Some(MIN_LAG));
    assert_eq!(broken_rule(&[read(3, &[0, 3, 4])]), Some(LAST_VALUE));
    assert_eq!(broken_rule(&[read(12, &[2])]), Some(LAST_VALUE));
    assert_eq!(broken_rule(&[read(3, &[2, 4])]), Some(TOMBSTONE_KEPT));
    assert_eq!(broken_rule(&[read(12, &[1, 2, 4])]), Some(TOMBSTONE_KEPT));
    assert_eq!(broken_rule(&[read(5, &[1, 2, 3, 4]), read(12, &[2, 4])]), Some(TOMBSTONE_KEPT));

    let mut moved = read(3, &[2, 3, 4]);
    moved.records.insert(1, record(0));
    assert_eq!(broken_rule(&[moved]), Some(AS_SENT));
}

fn broken_rule(reads: &[FullRead]) -> Option<&'static str> {
    let write = |offset| Write { record: record(offset), sent_at: Duration::ZERO };
    let writes: Vec<_> = (0..WRITES.len()).map(write).collect();
    check(&writes, reads, GUARANTEES).err().map(|(rule, _)| rule)
}

fn record(offset: usize) -> Record {
    let (key, value) = WRITES[offset];
    Record { key: Some(key.into()), value: value.map(Into::into), ..Record::default() }
}

fn read(second: u64, offsets: &[usize]) -> FullRead {
    let time = Duration::from_secs(second);
    let records = offsets.iter().map(|offset| (*offset, record(*offset))).collect();
    FullRead {
        node: 1,
        began: time,
        ended: time,
        records,
        end: WRITES.len(),
        written_end: WRITES.len(),
    }
}
