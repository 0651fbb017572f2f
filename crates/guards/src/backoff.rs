//! Exponential backoff for a loop that does its own retries.

use super::RetryPolicy;
use std::time::Duration;

/// Counts consecutive failures, and uses a [`RetryPolicy`] to compute the pause before each retry.
#[derive(Debug, Clone)]
pub struct Backoff {
    policy: RetryPolicy,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff whose delay doubles from `initial` up to `pause_max`, without jitter.
    pub const fn doubling(initial: Duration, pause_max: Duration) -> Self {
        Self { policy: RetryPolicy::doubling(initial, pause_max), failures: 0 }
    }

    /// Counts a failure, and returns the pause before the next attempt.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.policy.pause(self.failures, 0.0);
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// Resets the failure count, so that the next pause is the initial one again.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_and_start_again_after_a_reset() {
        let mut backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(5));
        let pauses: Vec<_> = (0..5).map(|_| backoff.next_pause().as_secs()).collect();
        assert_eq!(pauses, [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.next_pause(), Duration::from_secs(1));
    }
}
