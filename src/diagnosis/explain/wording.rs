//! Helpers that build and format explanations.

use super::{Explanation, Reason};

/// Returns an explanation with empty texts, for the caller to fill in.
pub(super) fn blank_explanation(subject: &str, reason: Reason) -> Explanation {
    Explanation {
        subject: subject.to_owned(),
        reason,
        alert: None,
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
