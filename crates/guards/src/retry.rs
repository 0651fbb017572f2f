//! Retries with exponential backoff after temporary errors. Jitter keeps callers from retrying at the same time.

use super::{Classify, ErrorClass};
use duramen_model::{Chance, Clock};
use std::time::Duration;

/// The number of retries and the backoff between them.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct RetryPolicy {
    /// The maximum number of attempts after the first one. Default: 3.
    pub retries_max: u32,
    /// The pause before the first retry. Default: 100 ms.
    pub initial: Duration,
    /// The factor by which each pause is longer than the one before. Default: 2.
    pub factor: f64,
    /// The longest pause. Default: 30 s.
    pub pause_max: Duration,
    /// The maximum random change of a pause, as a fraction of its length. Default: 0.2.
    pub jitter: f64,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            retries_max: 3,
            initial: Duration::from_millis(100),
            factor: 2.0,
            pause_max: Duration::from_secs(30),
            jitter: 0.2,
        }
    }
}

impl RetryPolicy {
    /// Returns a policy that retries forever. The pauses double from `initial` up to `pause_max`, without jitter.
    pub const fn doubling(initial: Duration, pause_max: Duration) -> Self {
        Self { retries_max: u32::MAX, initial, factor: 2.0, pause_max, jitter: 0.0 }
    }

    /// Returns the pause before retry `number`, counting from 0. `fraction` is a random number in `0.0..1.0`, which
    /// determines the jitter.
    pub fn pause(&self, number: u32, fraction: f64) -> Duration {
        let exponent = i32::try_from(number).unwrap_or(i32::MAX);
        let longest = self.pause_max.as_secs_f64();
        let plain = (self.initial.as_secs_f64() * self.factor.powi(exponent)).min(longest);
        let shaken = plain * (1.0 + self.jitter * (2.0 * fraction - 1.0));
        Duration::from_secs_f64(shaken.clamp(0.0, longest))
    }
}

/// The outcome of a call, including its retries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome<T, E> {
    /// The result of the last attempt.
    pub result: Result<T, E>,
    /// The number of attempts, including the first one.
    pub attempts: u32,
    /// The time from the first attempt to the last result, including pauses.
    pub elapsed: Duration,
}

/// Retries until the call succeeds, fails permanently, or has used up its retries. If an error requests a longer delay
/// than the policy's, that delay is used. Dropping the future cancels the retries.
pub async fn retry<T, E: Classify>(
    policy: RetryPolicy,
    clock: &dyn Clock,
    rng: &mut Chance,
    mut call: impl AsyncFnMut() -> Result<T, E>,
) -> Outcome<T, E> {
    let started_at = clock.monotonic();
    let mut attempts = 0;
    loop {
        let result = call().await;
        attempts += 1;
        let again = match &result {
            Err(error)
                if error.class() == ErrorClass::Retryable && attempts <= policy.retries_max =>
            {
                Some(error.retry_after())
            }
            _ => None,
        };
        let Some(requested_delay) = again else {
            let elapsed = clock.monotonic().saturating_sub(started_at);
            return Outcome { result, attempts, elapsed };
        };
        let pause = policy.pause(attempts - 1, rng.fraction());
        tokio::time::sleep(pause.max(requested_delay.unwrap_or_default())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{permanent, retryable};
    use duramen_model::SystemClock;
    use proptest::prelude::*;

    fn quick() -> RetryPolicy {
        RetryPolicy { initial: Duration::from_micros(10), ..RetryPolicy::default() }
    }

    #[test]
    fn pauses_double_to_their_limit() {
        let pauses: Vec<_> =
            (0..10).map(|number| RetryPolicy::default().pause(number, 0.5).as_millis()).collect();
        assert_eq!(pauses, [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 30_000]);
    }

    #[tokio::test]
    async fn what_may_pass_is_tried_again_and_what_will_not_is_not() {
        let clock = SystemClock::new();
        let mut rng = Chance::new(7);
        let mut left = 2;
        let outcome = retry(quick(), &clock, &mut rng, async || {
            left -= 1;
            if left < 0 { Ok("at last") } else { Err(retryable("not yet")) }
        });
        let outcome = outcome.await;
        assert_eq!((outcome.result, outcome.attempts), (Ok("at last"), 3));

        let no = async || Err::<(), _>(retryable("never"));
        assert_eq!(retry(quick(), &clock, &mut rng, no).await.attempts, 4);
        let no = async || Err::<(), _>(permanent("never"));
        let outcome = retry(quick(), &clock, &mut rng, no).await;
        assert_eq!((outcome.result, outcome.attempts), (Err(permanent("never")), 1));
    }

    #[tokio::test]
    async fn dropping_it_ends_the_wait() {
        let clock = SystemClock::new();
        let mut rng = Chance::new(7);
        let mut calls = 0;
        {
            let policy = RetryPolicy { initial: Duration::from_secs(30), ..RetryPolicy::default() };
            let mut retrying = Box::pin(retry(policy, &clock, &mut rng, async || {
                calls += 1;
                Err::<(), _>(retryable("no"))
            }));
            assert!(futures_util::poll!(retrying.as_mut()).is_pending());
        }
        assert_eq!(calls, 1);
    }

    proptest! {
        #[test]
        fn a_pause_is_within_its_jitter_and_never_beyond_the_limit(
            number in 0u32..10_000,
            fraction in 0.0f64..1.0,
        ) {
            let policy = RetryPolicy::default();
            let plain = policy.pause(number, 0.5).as_secs_f64();
            let pause = policy.pause(number, fraction);
            prop_assert!(pause <= policy.pause_max);
            prop_assert!((pause.as_secs_f64() - plain).abs() <= plain * 0.2 + 1e-6);
        }
    }
}
