//! Tracks consecutive failures of the service that runs on an internal partition, for log messages and for `explain`.

use duramen_model::LogThrottle;
use parking_lot::{Mutex, MutexGuard};
use slog::{Logger, warn};
use std::time::Duration;

/// The number of consecutive failures from which a service is reported as failing. Isolated failures are normal, for
/// example during a leader change.
const REPORT_THRESHOLD: u64 = 3;
/// The time without a new failure after which a service is no longer reported as failing. The service may have moved to
/// another node, in which case this node would never see it succeed.
const SERIES_GAP: Duration = Duration::from_secs(30);
/// The minimum interval between log messages about a failing service.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A series of consecutive failures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailureSeries {
    pub count: u64,
    /// The monotonic time of the first failure.
    pub since: Duration,
    /// The monotonic time of the last failure.
    pub last: Duration,
    /// The reason for the last failure.
    pub reason: String,
}

#[derive(Debug, Default)]
pub(crate) struct ServiceFailureTracker(Mutex<(Option<FailureSeries>, LogThrottle)>);

impl ServiceFailureTracker {
    fn lock(&self) -> MutexGuard<'_, (Option<FailureSeries>, LogThrottle)> {
        self.0.lock()
    }

    pub fn add(&self, reason: &str, now: Duration, logger: &Logger) {
        let (series, last_logged) = &mut *self.lock();
        let before = series.take().filter(|series| series.is_ongoing(now));
        let (count, since) = before.map_or((1, now), |series| (series.count + 1, series.since));
        *series = Some(FailureSeries { count, since, last: now, reason: reason.into() });
        if count >= REPORT_THRESHOLD && last_logged.take(now, LOG_INTERVAL) {
            warn!(logger, "a service keeps failing to read or store its state";
                "failures" => count, "last" => reason);
        }
    }

    pub fn clear(&self) {
        self.lock().0 = None;
    }

    /// Returns the current series of failures, if it is long and recent enough to be reported.
    pub fn current(&self, now: Duration) -> Option<FailureSeries> {
        self.lock()
            .0
            .clone()
            .filter(|series| series.count >= REPORT_THRESHOLD && series.is_ongoing(now))
    }
}

impl FailureSeries {
    fn is_ongoing(&self, now: Duration) -> bool {
        now.saturating_sub(self.last) < SERIES_GAP
    }
}
