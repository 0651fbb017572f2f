//! Decides when to retry a read from an external schema registry.

use duramen_guards::RetryPolicy;
use duramen_model::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use std::time::Duration;

const BACKOFF: RetryPolicy =
    RetryPolicy::doubling(Duration::from_millis(100), Duration::from_secs(5));

/// The limits on retrying one request.
#[derive(Debug, Clone, Copy)]
pub struct RetryLimits {
    /// The time after which a failing request is no longer retried.
    retry_timeout: Duration,
    /// The longest `Retry-After` that is honoured.
    retry_after_max: Duration,
}

impl RetryLimits {
    /// The limits for commands that encode or decode records. They are short, because such a command stalls while it
    /// fetches a schema.
    pub const BRIEF: Self =
        Self { retry_timeout: Duration::from_secs(5), retry_after_max: Duration::from_secs(10) };
    /// The limits for an import. They are longer, because a failed import has to start over.
    pub const IMPORT: Self =
        Self { retry_timeout: Duration::from_secs(60), retry_after_max: Duration::from_secs(300) };

    /// Returns the delay before the next retry, or `None` to give up. `number` is 0 for the first retry.
    pub fn pause(
        &self,
        number: u32,
        elapsed: Duration,
        retry_after: Option<Duration>,
    ) -> Option<Duration> {
        let pause = BACKOFF.pause(number, 0.5).max(retry_after.unwrap_or_default());
        (elapsed < self.retry_timeout && pause <= self.retry_after_max).then_some(pause)
    }
}

/// Returns whether an HTTP status indicates a temporary failure. Confluent's client retries the same statuses.
pub fn is_retriable(status: u32) -> bool {
    matches!(status, 408 | 429 | 500 | 502..=504)
}

/// Parses a `Retry-After` header, which holds either seconds or a date.
pub fn retry_after(value: &str, now: Timestamp) -> Option<Duration> {
    if let Ok(seconds) = value.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let at = DateTimeParser::new().parse_timestamp(value).ok()?;
    let millis = at.as_millisecond().saturating_sub(now.0);
    Some(Duration::from_millis(millis.max(0).cast_unsigned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        let now = Timestamp(784_111_770_000);
        assert_eq!(retry_after("3", now), Some(3 * SECOND));
        assert_eq!(retry_after("Sun, 06 Nov 1994 08:49:37 GMT", now), Some(7 * SECOND));
        assert_eq!(retry_after("Sun, 06 Nov 1994 08:00:00 GMT", now), Some(Duration::ZERO));
        assert_eq!(retry_after("soon", now), None);
    }

    #[test]
    fn pauses_heed_the_registry_and_retries_end() {
        let limits = RetryLimits::IMPORT;
        assert_eq!(limits.pause(0, Duration::ZERO, Some(90 * SECOND)), Some(90 * SECOND));
        assert_eq!(limits.pause(20, 59 * SECOND, Some(Duration::ZERO)), Some(5 * SECOND));
        assert_eq!(limits.pause(20, 60 * SECOND, None), None);
        assert_eq!(limits.pause(0, Duration::ZERO, Some(3600 * SECOND)), None);
    }
}
