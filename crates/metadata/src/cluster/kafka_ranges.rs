//! The ranges that Apache Kafka allows for numeric topic settings. The catalogue does not enforce them, because it must
//! accept the same commands as in earlier releases.

use std::ops::RangeInclusive;

/// The largest value of Kafka's type `int`.
const INT_MAX: i64 = i32::MAX as i64;

/// Returns a description of the problem if `value` is a number outside Kafka's range for the setting `name`.
pub fn range_violation(name: &str, value: &str) -> Option<String> {
    let range = range_of(name)?;
    let number: i64 = value.parse().ok()?;
    // Nodes report -1 as the default of these two, and tools write back what they have read.
    let is_default = number == -1 && matches!(name, "compression.gzip.level" | "segment.ms");
    if is_default || range.contains(&number) {
        return None;
    }
    Some(match range.into_inner() {
        (min, i64::MAX) => format!("{name} is {number}: give {min} or more"),
        (min, max) => format!("{name} is {number}: give a number from {min} to {max}"),
    })
}

fn range_of(name: &str) -> Option<RangeInclusive<i64>> {
    Some(match name {
        "compression.gzip.level" => 1..=9,
        "compression.lz4.level" => 1..=17,
        "compression.zstd.level" => -131_072..=22,
        "delete.retention.ms"
        | "file.delete.delay.ms"
        | "flush.ms"
        | "min.compaction.lag.ms"
        | "segment.jitter.ms" => 0..=i64::MAX,
        "flush.messages" | "max.compaction.lag.ms" | "segment.ms" => 1..=i64::MAX,
        "index.interval.bytes" | "max.message.bytes" => 0..=INT_MAX,
        "local.retention.bytes" | "local.retention.ms" => -2..=i64::MAX,
        "min.insync.replicas" => 1..=INT_MAX,
        "retention.ms" => -1..=i64::MAX,
        "segment.bytes" => 1_048_576..=INT_MAX,
        "segment.index.bytes" => 4..=INT_MAX,
        _ => return None,
    })
}
