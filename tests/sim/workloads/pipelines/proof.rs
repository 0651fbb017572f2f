//! Runs each check on small histories, to show that it rejects invalid ones and accepts valid ones.

use super::features::{Retention, SEGMENT_BYTES};
use super::model::{
    AS_SENT, CheckResult, LOOKUP, ONE_PER_OFFSET, PartitionModel, REMOVAL, STORED_ONCE,
};
use duramen_model::{Record, Timestamp};

const TIMESTAMPS: [i64; 5] = [10, 30, 20, 40, 50];

pub fn prove() {
    let unlimited = || model(Retention::Unlimited);
    assert_eq!(broken_rule(unlimited().observe_record(1, &record(1, 30))), None);
    assert_eq!(broken_rule(unlimited().observe_record(1, &record(1, 31))), Some(AS_SENT));
    assert_eq!(broken_rule(unlimited().observe_record(5, &record(1, 30))), Some(STORED_ONCE));

    let mut overwritten = unlimited();
    overwritten.add_batch(vec![record(5, 60)], 1);
    assert_eq!(broken_rule(overwritten.observe_batch(5, 4)), Some(ONE_PER_OFFSET));
    overwritten.end = 7;
    assert_eq!(broken_rule(overwritten.check_length()), Some(STORED_ONCE));

    let by_age = Retention::ByAge { age_ms: 100 };
    for (retention, start_max) in [(Retention::Unlimited, 0), (Retention::BySize, 3), (by_age, 1)] {
        assert_eq!(broken_rule(model(retention).observe_start(start_max, 125)), None);
        assert_eq!(broken_rule(model(retention).observe_start(start_max + 1, 125)), Some(REMOVAL));
    }

    assert_eq!(broken_rule(unlimited().check_lookup(20, Some((1, 30)), 5, 0)), None);
    for found in [Some((0, 10)), Some((1, 20)), Some((2, 20)), None] {
        assert_eq!(broken_rule(unlimited().check_lookup(20, found, 5, 0)), Some(LOOKUP));
    }
}

fn broken_rule(result: CheckResult) -> Option<&'static str> {
    result.err().map(|violation| violation.rule)
}

fn record(batch: usize, timestamp: i64) -> Record {
    Record::of_value(format!("{batch}/0/").into_bytes(), Timestamp(timestamp))
}

/// Returns a partition in which each batch has one record, and fills half a segment.
fn model(retention: Retention) -> PartitionModel {
    let mut model = PartitionModel::new(retention);
    for (number, timestamp) in TIMESTAMPS.into_iter().enumerate() {
        model.add_batch(vec![record(number, timestamp)], SEGMENT_BYTES / 2);
        model.observe_batch(number, number as i64).unwrap();
    }
    model
}
