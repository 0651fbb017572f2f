//! A shared token bucket whose callers can wait for a token.

use super::{TokenBucket, TokenBucketOptions};
use duramen_model::Clock;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;

/// A rate limiter: a token bucket that reads the time from a clock. Clones share the same bucket.
#[derive(Debug, Clone)]
pub struct Limiter(Arc<SharedRateLimiterState>);

#[derive(Debug)]
struct SharedRateLimiterState {
    bucket: Mutex<TokenBucket>,
    clock: Arc<dyn Clock>,
    /// The lock that a caller holds while it waits for a token, so that callers get their tokens in order of arrival.
    waiter_queue: tokio::sync::Mutex<()>,
}

impl Limiter {
    /// Creates a limiter with a full bucket.
    ///
    /// # Panics
    /// Panics like [`TokenBucket::new`].
    pub fn new(options: TokenBucketOptions, clock: Arc<dyn Clock>) -> Self {
        let bucket = Mutex::new(TokenBucket::new(options, clock.monotonic()));
        Self(Arc::new(SharedRateLimiterState {
            bucket,
            clock,
            waiter_queue: tokio::sync::Mutex::new(()),
        }))
    }

    /// Takes a token if one is available, without waiting. Returns whether it did.
    pub fn allow(&self) -> bool {
        let now = self.0.clock.monotonic();
        self.bucket().allow(now)
    }

    /// Waits for a token and takes it. Dropping the future ends the wait and takes nothing.
    pub async fn wait(&self) {
        let _guard = self.0.waiter_queue.lock().await;
        while !self.allow() {
            let now = self.0.clock.monotonic();
            let wait = self.bucket().wait(now);
            tokio::time::sleep(wait).await;
        }
    }

    /// Returns the number of available tokens, which is fractional while a token is being refilled.
    pub fn tokens(&self) -> f64 {
        let now = self.0.clock.monotonic();
        self.bucket().tokens(now)
    }

    fn bucket(&self) -> MutexGuard<'_, TokenBucket> {
        self.0.bucket.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::{ManualClock, SystemClock, Timestamp};

    #[tokio::test]
    async fn a_wait_ends_with_a_token_and_a_cancelled_one_takes_none() {
        let options = TokenBucketOptions { capacity: 1, refill_per_second: 1_000 };
        let limiter = Limiter::new(options, Arc::new(SystemClock::new()));
        for _ in 0..5 {
            limiter.wait().await;
        }

        let stopped = Limiter::new(options, Arc::new(ManualClock::at(Timestamp(0))));
        assert!(stopped.allow() && !stopped.allow());
        let mut waiting = Box::pin(stopped.wait());
        assert!(futures_util::poll!(waiting.as_mut()).is_pending());
        drop(waiting);
        assert_eq!(stopped.tokens(), 0.0);
        assert!(!stopped.allow());
    }
}
