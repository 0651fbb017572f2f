//! A strict rate limit: no window of the given length ever has more calls than the limit. A token bucket
//! can admit nearly twice its capacity within a window. This limit remembers the time of each call instead.

use std::collections::VecDeque;
use std::time::Duration;

/// A strict rate limit: no window of the given length has more calls than the limit.
/// It uses 16 bytes of memory for each call in the last window, and for each call that has reserved a future slot.
#[derive(Debug, Clone)]
pub struct SlidingWindow {
    calls_max: usize,
    window: Duration,
    /// The admission times of the calls in the last window, oldest first.
    calls: VecDeque<Duration>,
}

impl SlidingWindow {
    /// Creates a limit of at most `calls_max` calls in any `[t, t + window)`.
    ///
    /// # Panics
    /// If `calls_max` is 0.
    pub fn new(calls_max: usize, window: Duration) -> Self {
        assert!(calls_max > 0, "calls_max must be positive");
        Self { calls_max, window, calls: VecDeque::new() }
    }

    /// Admits or rejects a call.
    pub fn allow(&mut self, now: Duration) -> bool {
        let is_allowed = self.wait(now).is_zero();
        if is_allowed {
            self.reserve(now);
        }
        is_allowed
    }

    /// Reserves a slot for a call, and returns the time that the caller must wait first. The call counts from the end
    /// of that wait.
    pub fn reserve(&mut self, now: Duration) -> Duration {
        let wait = self.wait(now);
        // Keep the queue sorted even if the clock goes back, by never recording a time before the last entry.
        let at = self.calls.back().map_or(now + wait, |last| (now + wait).max(*last));
        self.calls.push_back(at);
        wait
    }

    /// Returns the time until the next call would be admitted, or zero if it would be admitted now.
    pub fn wait(&mut self, now: Duration) -> Duration {
        while self.calls.front().is_some_and(|oldest| *oldest + self.window <= now) {
            self.calls.pop_front();
        }
        // Calls that reserved a future slot are queued too, so the queue can be longer than the limit.
        match self.calls.len().checked_sub(self.calls_max) {
            Some(last) => (self.calls[last] + self.window).saturating_sub(now),
            None => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn reserved_calls_follow_each_other_as_the_limit_allows() {
        let mut limiter = SlidingWindow::new(2, Duration::from_secs(1));
        let waits = [0; 5].map(|_| limiter.reserve(Duration::from_millis(500)).as_secs());
        assert_eq!(waits, [0, 0, 1, 1, 2]);
        let then = Duration::from_millis(2600);
        assert!(limiter.allow(then) && !limiter.allow(then), "one reserved call is in the window");
    }

    proptest! {
        #[test]
        fn no_window_wherever_it_begins_holds_more_than_the_limit(
            calls_max in 1usize..8,
            window in 1u64..100,
            steps in proptest::collection::vec(0u64..40, 1..200),
        ) {
            let window = Duration::from_nanos(window);
            let mut limiter = SlidingWindow::new(calls_max, window);
            let mut now = Duration::ZERO;
            let mut let_through = Vec::new();
            let mut refused = 0;
            for step in steps {
                now += Duration::from_nanos(step);
                if limiter.allow(now) {
                    let_through.push(now);
                } else {
                    refused += 1;
                    let recent = let_through.iter().filter(|at| **at + window > now).count();
                    prop_assert_eq!(recent, calls_max, "refused only when it is full");
                    now += limiter.wait(now);
                    prop_assert!(limiter.allow(now), "a caller that waited as asked is allowed");
                    let_through.push(now);
                }
            }
            for first in &let_through {
                let inside = let_through.iter().filter(|at| *first <= **at && **at < *first + window);
                prop_assert!(inside.count() <= calls_max, "{refused} refused");
            }
        }
    }
}
