//! Parses durations in command-line arguments.

use duramen_ops::settings::parse_duration;
use std::time::Duration;

/// Parses a duration with its unit, such as `500ms`.
pub fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text)
        .ok_or_else(|| "expected a time with its unit, such as 500ms, 30s or 5m".into())
}
