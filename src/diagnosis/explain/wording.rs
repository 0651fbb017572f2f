//! Helpers that build and format explanations.

use super::{Explanation, Reason};
use std::time::Duration;

/// Returns an explanation with empty texts, for the caller to fill in.
pub(super) fn blank_explanation(subject: &str, reason: Reason) -> Explanation {
    Explanation {
        subject: subject.to_owned(),
        reason,
        sentence: String::new(),
        since: None,
        next: String::new(),
        advice: String::new(),
        also: Vec::new(),
    }
}

pub(super) fn plural(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

/// Formats a count of waiting items, such as "1 request waits" or "7 requests wait".
pub(super) fn format_waiting_count(noun: &str, count: usize) -> String {
    format!("{} wait{}", plural(count, noun), if count == 1 { "s" } else { "" })
}

/// Formats a duration in human-readable form.
pub(super) fn format_duration(time: Duration) -> String {
    match time.as_millis() {
        ms @ 0..1_000 => format!("{ms} ms"),
        ms @ 1_000..120_000 => format!("{:.1} s", ms as f64 / 1000.0),
        ms @ 120_000..10_800_000 => format!("{} min", ms / 60_000),
        ms @ 10_800_000..172_800_000 => format!("{} h", ms / 3_600_000),
        ms => format!("{} days", ms / 86_400_000),
    }
}

/// Formats a size in human-readable form.
pub(super) fn format_size(bytes: u64) -> String {
    match bytes {
        0..0x10_0000 => format!("{:.1} KiB", bytes as f64 / 1024.0),
        0x10_0000..0x4000_0000 => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}
