//! Helpers that format explanations.

pub(super) fn plural(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

/// Formats a count of waiting items, such as "1 request waits" or "7 requests wait".
pub(super) fn format_waiting_count(noun: &str, count: usize) -> String {
    format!("{} wait{}", plural(count, noun), if count == 1 { "s" } else { "" })
}
