//! Retries requests to a bucket within a time budget. Every request is safe to send twice.
//!
//! The retries of `object_store` are not used. Their budget counts from the start of a request, so a slow upload that
//! fails late would never be retried. It is also fixed when the client is built, and cannot be shorter until the store
//! has first responded. And they do not sign a request again, so they would miss rotated keys.

use crate::error::{BackendError, StoreErrorKind};
use parking_lot::Mutex;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The idle timeout of the first attempt. It is doubled after an attempt has timed out.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for which a node retries a failed request within one call to the store. It is short because the node's
/// components retry failed calls on their own schedule.
const NODE_RETRY_DURATION: Duration = Duration::from_secs(3);
/// The time for which a command-line tool retries a failed request.
const COMMAND_RETRY_DURATION: Duration = Duration::from_secs(5 * 60);
/// The maximum total time for all attempts of a request that should fail fast, because a user is waiting for a first
/// result.
const FAIL_FAST_TIMEOUT: Duration = Duration::from_secs(25);
/// The idle timeout of the first attempt of a request that should fail fast.
const FAIL_FAST_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum time that must be left to start an attempt. A shorter attempt could time out and hide the real cause of
/// the failure.
const ATTEMPT_DURATION_MIN: Duration = Duration::from_secs(3);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// The minimum interval between two reports that a request is being retried.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

tokio::task_local! {
    /// The idle timeout of the current attempt. It is task-local because the retry loop calls the transport through
    /// `object_store`, and so cannot pass the timeout as an argument.
    static CURRENT_IDLE_TIMEOUT: Duration;
}

/// Returns the idle timeout of the current attempt.
pub(crate) fn current_idle_timeout() -> Duration {
    CURRENT_IDLE_TIMEOUT.try_with(|idle_timeout| *idle_timeout).unwrap_or(IDLE_TIMEOUT)
}

type RetryCallback = Arc<dyn Fn(&str) + Send + Sync>;

/// The time budget for retrying a failed request to a bucket. The default is a few seconds.
#[derive(Clone)]
pub struct Patience {
    /// The time to keep retrying, counted from a request's first failure.
    retry_duration: Duration,
    idle_timeout: Duration,
    fail_fast: FailFastTimeoutScope,
    on_retry: Option<RetryCallback>,
}

/// Selects the requests that must complete within [`FAIL_FAST_TIMEOUT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FailFastTimeoutScope {
    None,
    UntilFirstResponse,
    All,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            retry_duration: NODE_RETRY_DURATION,
            idle_timeout: IDLE_TIMEOUT,
            fail_fast: FailFastTimeoutScope::None,
            on_retry: None,
        }
    }
}

impl Patience {
    /// Returns a retry budget of five minutes per request. Until the store has responded for the first time, the budget
    /// is less than 30 seconds, so that an unreachable store is reported quickly.
    ///
    /// `on_retry` receives a human-readable message at the first retry, and periodically afterwards.
    pub fn long(on_retry: impl Fn(&str) + Send + Sync + 'static) -> Self {
        let prompt = FailFastTimeoutScope::UntilFirstResponse;
        let on_retry = Some(Arc::new(on_retry) as RetryCallback);
        Self {
            retry_duration: COMMAND_RETRY_DURATION,
            idle_timeout: IDLE_TIMEOUT,
            fail_fast: prompt,
            on_retry,
        }
    }

    /// Returns a retry budget with which each request succeeds or fails in less than 30 seconds.
    pub fn short(on_retry: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { fail_fast: FailFastTimeoutScope::All, ..Self::long(on_retry) }
    }

    /// Overrides the time to keep retrying (`retry_duration`) and the idle timeout (`idle_timeout`).
    #[must_use]
    pub fn with_times(self, retry_duration: Duration, idle_timeout: Duration) -> Self {
        Self { retry_duration, idle_timeout, ..self }
    }
}

impl fmt::Debug for Patience {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Patience({:?}, {:?})", self.retry_duration, self.fail_fast)
    }
}

/// The retry state that all requests to one bucket share.
#[derive(Default)]
pub(crate) struct BucketRetryState {
    pub budget: Mutex<Patience>,
    has_responded: AtomicBool,
    reported_at: Mutex<Option<Instant>>,
}

impl BucketRetryState {
    /// Runs `attempt`, and retries it while the object store is unavailable, until the retry budget is spent.
    pub async fn run<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, BackendError>
    where
        F: Future<Output = Result<T, BackendError>>,
    {
        let mut schedule = RetrySchedule::new(self.budget.lock().clone(), &self.has_responded);
        loop {
            let cause = match CURRENT_IDLE_TIMEOUT.scope(schedule.idle_timeout(), attempt()).await {
                Err(cause) if cause.kind == StoreErrorKind::Unavailable => cause,
                outcome => {
                    self.has_responded.store(true, Relaxed);
                    return outcome;
                }
            };
            let Some((pause, left)) = schedule.after_failure() else {
                let seconds = schedule.started_at.elapsed().as_secs();
                return Err(cause.reworded(|reason| format!("{reason} (tried for {seconds} s)")));
            };
            self.report_retry(&schedule.budget, &cause, left);
            sleep(pause).await;
            schedule.tried_at = Instant::now();
        }
    }

    fn report_retry(&self, budget: &Patience, cause: &BackendError, left: Duration) {
        let mut noted_at = self.reported_at.lock();
        if let Some(on_retry) = &budget.on_retry
            && noted_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL)
        {
            *noted_at = Some(Instant::now());
            let seconds = left.as_secs_f64().ceil();
            on_retry(&format!(
                "a request to the store failed: {cause}; trying again for up to {seconds} s"
            ));
        }
    }
}

/// The retry schedule of one request.
struct RetrySchedule {
    budget: Patience,
    started_at: Instant,
    tried_at: Instant,
    failed_at: Option<Instant>,
    deadline: Option<Instant>,
    idle_timeout: Duration,
    backoff: Duration,
}

impl RetrySchedule {
    fn new(budget: Patience, has_responded: &AtomicBool) -> Self {
        let is_prompt = match budget.fail_fast {
            FailFastTimeoutScope::UntilFirstResponse => !has_responded.load(Relaxed),
            prompt => prompt == FailFastTimeoutScope::All,
        };
        let started_at = Instant::now();
        Self {
            started_at,
            tried_at: started_at,
            failed_at: None,
            deadline: is_prompt.then_some(started_at + FAIL_FAST_TIMEOUT),
            idle_timeout: budget.idle_timeout.min(if is_prompt {
                FAIL_FAST_IDLE_TIMEOUT
            } else {
                Duration::MAX
            }),
            backoff: BACKOFF_MIN,
            budget,
        }
    }

    fn idle_timeout(&self) -> Duration {
        self.deadline.map_or(self.idle_timeout, |end| self.idle_timeout.min(end - Instant::now()))
    }

    /// Returns the backoff before the next attempt and the remaining budget, or `None` if the budget is spent.
    fn after_failure(&mut self) -> Option<(Duration, Duration)> {
        let now = Instant::now();
        let end = *self.failed_at.get_or_insert(now) + self.budget.retry_duration;
        let left =
            self.deadline.map_or(end, |deadline| end.min(deadline - ATTEMPT_DURATION_MIN)) - now;
        if now - self.tried_at >= self.idle_timeout {
            self.idle_timeout = (2 * self.idle_timeout).min(2 * self.budget.idle_timeout);
        }
        // Add jitter, so that requests that failed together do not retry together.
        let percent = 50 + (RandomState::new().hash_one(0) % 51) as u32;
        let pause = (self.backoff * percent / 100).min(left);
        self.backoff = (2 * self.backoff).min(BACKOFF_MAX);
        (!left.is_zero()).then_some((pause, left))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a request to a store that fails for `bad` seconds, either by timing out or immediately. Returns the
    /// elapsed seconds.
    async fn request(retries: &BucketRetryState, bad: u64, is_silent: bool) -> Result<u64, u64> {
        let started_at = Instant::now();
        let outcome = retries.run(|| async move {
            if started_at.elapsed().as_secs() >= bad {
                return Ok(());
            }
            sleep(if is_silent { current_idle_timeout() } else { Duration::ZERO }).await;
            Err(BackendError::new(StoreErrorKind::Unavailable, "slow down"))
        });
        let is_ok = outcome.await.is_ok();
        let seconds = started_at.elapsed().as_secs();
        if is_ok { Ok(seconds) } else { Err(seconds) }
    }

    fn retries(budget: Patience) -> BucketRetryState {
        BucketRetryState { budget: Mutex::new(budget), ..BucketRetryState::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_waits_for_minutes_but_not_for_its_first_answer() {
        for is_silent in [false, true] {
            let lines = Arc::new(Mutex::new(Vec::new()));
            let noted = Arc::clone(&lines);
            let long = retries(Patience::long(move |line| noted.lock().push(line.to_owned())));
            assert!(matches!(request(&long, 999, is_silent).await, Err(20..=25)));
            assert!(request(&long, 5, is_silent).await.is_ok());
            assert!(request(&long, 240, is_silent).await.is_ok());
            assert!(matches!(request(&long, 999, is_silent).await, Err(300..=360)));
            let lines = lines.lock().clone();
            assert!(lines[0].contains("slow down; trying again") && lines.len() < 50, "{lines:?}");

            let short = retries(Patience::short(|_| {}));
            assert!(request(&short, 5, is_silent).await.is_ok());
            assert!(matches!(request(&short, 999, is_silent).await, Err(20..=25)));
        }
        assert_eq!(request(&BucketRetryState::default(), 999, false).await, Err(3));
    }
}
