//! Helpers that format the human-readable explanations of consumer lag.

use super::GroupPartitionProgress;
use std::time::Duration;

/// The maximum number of items that an explanation lists by name.
const NAMED_MAX: usize = 5;

/// Quotes a name that a client chose, so that a shell treats it as a single word.
pub fn quoted(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/".contains(c);
    if name.chars().all(is_plain) {
        name.into()
    } else {
        format!("'{}'", name.replace('\'', r"'\''"))
    }
}

/// Returns the advice for a consumer group without members. The suggested command deliberately omits `--group`. With
/// that option it would commit offsets past the unread records, and the group's real consumers would never get them.
pub fn start_consumers_advice(topic: &str) -> String {
    format!(
        "start its consumers; `duramen consume {topic}` shows the records without committing an \
         offset"
    )
}

pub(super) fn format_partition(progress: &GroupPartitionProgress) -> String {
    format!("{}/{}", progress.topic_partition.topic, progress.topic_partition.partition)
}

pub(super) fn format_partitions(all: &[&GroupPartitionProgress]) -> String {
    join_names(all.iter().copied().map(format_partition))
}

pub(super) fn join_names(names: impl ExactSizeIterator<Item = String>) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let shown = names.take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    if more == 0 { shown } else { format!("{shown} and {more} more") }
}

pub(super) fn time(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

pub(super) fn rate(per_second: f64) -> String {
    let digits = match per_second {
        rate if rate <= 0.0 || rate >= 10.0 => 0,
        rate if rate >= 1.0 => 1,
        _ => 2,
    };
    format!("{per_second:.digits$}")
}
