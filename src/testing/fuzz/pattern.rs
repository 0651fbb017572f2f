//! Fuzzes the regular expressions with which consumers subscribe to topics.

use duramen_services::groups::compile_pattern;

const NAME: &[u8] = b"Shop.orders-eu_1";

/// Checks that a pattern never matches only part of a topic name, and that text quoted as a literal matches itself.
pub(super) fn run(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Some(found) = compile_pattern(text).ok().and_then(|regex| regex.find(NAME)) {
        assert_eq!(found.as_bytes(), NAME);
    }
    if text.is_ascii() && text.len() < 256 && !text.contains(r"\E") {
        assert!(compile_pattern(&format!(r"\Q{text}")).is_ok_and(|regex| regex.is_match(bytes)));
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    [r"(?i)\Qshop.\E[\w-.]{1,20}", r"^(?P<a>\pL+?)\056[^[:digit:]\x{e9}-\x{ff}]*|a{,"]
        .map(Vec::from)
        .into()
}
