//! A limit on bytes per second that several transfers share, and that can change while they wait.
//!
//! Each piece reserves the next free stretch of time, and its transfer waits for the end of that stretch. Transfers
//! therefore take turns, and a piece of any size gets through.

use parking_lot::Mutex;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The unused time that a limiter saves up, so that late timers do not lower the rate.
const SAVED_TIME_MAX: Duration = Duration::from_millis(100);
/// The interval at which a waiting transfer checks whether the limit has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Limits the average rate of transfers. The default has no limit.
#[derive(Debug, Default)]
pub struct ByteRateLimiter(Mutex<Option<ByteRateLimit>>);

#[derive(Debug, Clone, Copy)]
struct ByteRateLimit {
    bytes_per_second: NonZeroU64,
    set_at: Instant,
    /// The end of the last reservation, measured from `set_at`.
    reserved_until: Duration,
}

/// The wait that a transfer owes for its last piece. A change of the limit cancels it. The default is no debt.
#[derive(Debug, Clone, Copy, Default)]
pub struct RateDebt(Option<ByteRateLimit>);

impl ByteRateLimiter {
    /// Returns the limit in bytes per second.
    pub fn rate(&self) -> Option<NonZeroU64> {
        self.0.lock().map(|limit| limit.bytes_per_second)
    }

    /// Sets or removes the limit, also for the transfers that are waiting.
    pub fn set_rate(&self, rate: Option<NonZeroU64>) {
        if self.rate() != rate {
            *self.0.lock() = rate.map(|bytes_per_second| ByteRateLimit {
                bytes_per_second,
                set_at: Instant::now(),
                reserved_until: Duration::ZERO,
            });
        }
    }

    /// Counts a piece. The caller must wait for [`Self::delay`] to become zero before it counts another.
    #[must_use]
    pub fn charge(&self, bytes: u64) -> RateDebt {
        let mut current = self.0.lock();
        if let Some(limit) = &mut *current {
            let earliest = limit.set_at.elapsed().saturating_sub(SAVED_TIME_MAX);
            let nanos = bytes.saturating_mul(1_000_000_000) / limit.bytes_per_second;
            limit.reserved_until = limit.reserved_until.max(earliest) + Duration::from_nanos(nanos);
        }
        RateDebt(*current)
    }

    /// Returns the time until `debt` is paid, unless the limit changes first.
    pub fn delay(&self, debt: RateDebt) -> Duration {
        let Some(charged) = debt.0 else { return Duration::ZERO };
        if self.0.lock().is_none_or(|limit| limit.set_at != charged.set_at) {
            return Duration::ZERO;
        }
        charged.reserved_until.saturating_sub(charged.set_at.elapsed())
    }

    /// Counts a piece, and waits until it is paid for.
    pub async fn acquire(&self, bytes: u64) {
        let debt = self.charge(bytes);
        loop {
            let delay = self.delay(debt);
            if delay.is_zero() {
                return;
            }
            sleep(delay.min(RECHECK_INTERVAL)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn transfers_take_turns_at_the_rate_until_it_changes() {
        let limiter = ByteRateLimiter::default();
        limiter.set_rate(NonZeroU64::new(1000));
        let started_at = Instant::now();
        limiter.acquire(5000).await;
        assert_eq!(started_at.elapsed().as_secs(), 5);

        sleep(Duration::from_secs(60)).await;
        let debts = [limiter.charge(1000), limiter.charge(1000)];
        let delays_ms = || debts.map(|debt| limiter.delay(debt).as_millis());
        limiter.set_rate(NonZeroU64::new(1000));
        assert_eq!(delays_ms(), [900, 1900], "the rate is the same, and little time is saved up");
        limiter.set_rate(NonZeroU64::new(2000));
        assert_eq!(delays_ms(), [0, 0]);
    }
}
