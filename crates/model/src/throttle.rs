//! Limits how often a message is repeated, so that one cause does not flood the log.

use std::time::Duration;

/// A rate limiter for one log message. It holds the monotonic time at which the message was last logged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogThrottle(Option<Duration>);

impl LogThrottle {
    /// Returns whether the message may be logged now. It may if it was never logged, or last logged at least `every`
    /// ago.
    pub fn is_due(&self, now: Duration, every: Duration) -> bool {
        self.0.is_none_or(|last| now.saturating_sub(last) >= every)
    }

    /// Records that the message was logged at `now`.
    pub fn tell(&mut self, now: Duration) {
        self.0 = Some(now);
    }

    /// Returns whether the message may be logged again, and if so, records that it was logged at `now`.
    pub fn take(&mut self, now: Duration, every: Duration) -> bool {
        let is_due = self.is_due(now, every);
        if is_due {
            self.tell(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_report_is_due_at_once_and_the_next_after_the_interval() {
        let at = Duration::from_millis;
        let mut throttle = LogThrottle::default();
        let every = at(1000);
        assert!(throttle.take(at(0), every));
        assert!(!throttle.take(at(999), every));
        assert!(throttle.is_due(at(1000), every) && throttle.take(at(1000), every));
        assert!(!throttle.is_due(at(1500), every), "counted from the last time");
    }
}
