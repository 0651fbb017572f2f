//! A token bucket: allows bursts up to its capacity, then a steady rate. It is pure and exact:
//! tokens are counted in whole billionths, so that rounding never admits one call too many.

use std::time::Duration;

/// One token, expressed in billionths of a token, the unit of the bucket's fill level.
const TOKEN: i128 = 1_000_000_000;

/// The capacity and refill rate of a token bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenBucketOptions {
    /// The number of tokens in a full bucket, which is the largest burst. Default: 100.
    pub capacity: u32,
    /// The number of tokens that are added each second. Default: 10.
    pub refill_per_second: u32,
}

impl Default for TokenBucketOptions {
    fn default() -> Self {
        Self { capacity: 100, refill_per_second: 10 }
    }
}

/// A rate limit that allows bursts up to its capacity, then a steady rate. All times must come from one monotonic
/// clock.
#[derive(Debug, Clone)]
pub struct TokenBucket {
    options: TokenBucketOptions,
    /// The fill level in billionths of a token. It is negative after tokens were taken in advance.
    level: i128,
    refilled_at: Duration,
}

impl TokenBucket {
    /// Creates a full bucket.
    ///
    /// # Panics
    /// Panics if the capacity or the refill rate is 0.
    pub fn new(options: TokenBucketOptions, now: Duration) -> Self {
        assert!(
            options.capacity > 0 && options.refill_per_second > 0,
            "the capacity and the refill rate must be positive"
        );
        Self { options, level: i128::from(options.capacity) * TOKEN, refilled_at: now }
    }

    /// Takes a token if one is available. Returns whether it did.
    pub fn allow(&mut self, now: Duration) -> bool {
        let has_token = self.wait(now).is_zero();
        if has_token {
            self.take(1, now);
        }
        has_token
    }

    /// Takes `tokens` tokens, even if that makes the fill level negative. No further tokens are available until refills
    /// have made up the deficit.
    pub fn take(&mut self, tokens: u64, now: Duration) {
        self.refill(now);
        self.level -= i128::from(tokens) * TOKEN;
    }

    /// Returns the time until a token is available, or zero if one is available now. Does not take the token.
    pub fn wait(&mut self, now: Duration) -> Duration {
        self.wait_for(1, now)
    }

    /// Returns the time until `tokens` tokens are available, or until the bucket is full if that is sooner. Takes no
    /// token.
    pub fn wait_for(&mut self, tokens: u64, now: Duration) -> Duration {
        self.refill(now);
        let wanted = i128::from(tokens.min(self.options.capacity.into())) * TOKEN;
        let missing = u128::try_from(wanted - self.level).unwrap_or(0);
        let nanos = missing.div_ceil(u128::from(self.options.refill_per_second));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Returns the number of available tokens, which is fractional while a token is being refilled. The number is
    /// negative if [`Self::take`] has taken more tokens than were available.
    pub fn tokens(&mut self, now: Duration) -> f64 {
        self.refill(now);
        self.level as f64 / TOKEN as f64
    }

    fn refill(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(self.refilled_at).as_nanos() as i128;
        let full = i128::from(self.options.capacity) * TOKEN;
        self.level = full.min(self.level + elapsed * i128::from(self.options.refill_per_second));
        self.refilled_at = self.refilled_at.max(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_full_bucket_gives_its_capacity_at_once_and_then_its_rate() {
        let mut bucket = TokenBucket::new(TokenBucketOptions::default(), Duration::ZERO);
        assert_eq!((0..150).filter(|_| bucket.allow(Duration::ZERO)).count(), 100);
        assert_eq!(bucket.wait(Duration::ZERO), Duration::from_millis(100));
        assert!((bucket.tokens(Duration::from_millis(50)) - 0.5).abs() < 1e-9);
        assert!(!bucket.allow(Duration::from_millis(99)));
        assert!(bucket.allow(Duration::from_millis(100)));
    }

    #[test]
    fn tokens_taken_in_advance_are_paid_off_first() {
        let options = TokenBucketOptions { capacity: 10, refill_per_second: 10 };
        let mut bucket = TokenBucket::new(options, Duration::ZERO);
        let second = Duration::from_secs(1);
        assert_eq!(bucket.wait_for(30, Duration::ZERO), Duration::ZERO, "it is full");
        bucket.take(30, Duration::ZERO);
        assert_eq!(bucket.wait_for(0, Duration::ZERO), 2 * second);
        assert_eq!(bucket.wait_for(30, second), 2 * second, "until it is full again");
        assert!(!bucket.allow(2 * second) && bucket.allow(3 * second));
    }

    proptest! {
        #[test]
        fn never_more_than_capacity_and_what_came_back_and_a_wait_is_never_too_short(
            capacity in 1u32..50,
            refill_per_second in 1u32..1_000,
            steps in proptest::collection::vec(0u64..200_000_000, 1..200),
        ) {
            let options = TokenBucketOptions { capacity, refill_per_second };
            let mut bucket = TokenBucket::new(options, Duration::ZERO);
            let mut now = Duration::ZERO;
            let mut given = 0u128;
            for step in steps {
                now += Duration::from_nanos(step);
                let wait = bucket.wait(now);
                let allowed = bucket.allow(now);
                prop_assert_eq!(allowed, wait.is_zero());
                given += u128::from(allowed);
                let came_back = now.as_nanos() * u128::from(refill_per_second) / TOKEN as u128;
                prop_assert!(given <= u128::from(capacity) + came_back);
                if !allowed {
                    now += wait;
                    prop_assert!(bucket.allow(now), "a caller that waited as asked gets one");
                    given += 1;
                }
            }
        }

        #[test]
        fn a_clock_that_goes_back_gives_nothing_away(first in 0u64..1 << 40, back in 0u64..1 << 40) {
            let options = TokenBucketOptions { capacity: 1, refill_per_second: 1 };
            let mut bucket = TokenBucket::new(options, Duration::from_nanos(first));
            prop_assert!(bucket.allow(Duration::from_nanos(first)));
            prop_assert!(!bucket.allow(Duration::from_nanos(first.saturating_sub(back))));
            prop_assert!(!bucket.allow(Duration::from_nanos(first)));
        }
    }
}
