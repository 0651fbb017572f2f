//! Tracks the partitions to which the work queue repeatedly fails to append job results. These failures are logged, and
//! shown by `duramen explain`.

use duramen_model::LogThrottle;
use duramen_services::queue::ResultPartition;
use parking_lot::{Mutex, MutexGuard};
use slog::{Logger, warn};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The time for which failures must last before they are reported. Shorter ones are normal, for example during a leader
/// change.
const REPORTED_AFTER: Duration = Duration::from_secs(2);
/// The minimum interval between log messages about one series of failures.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// An ongoing failure to append the results of work queue jobs to a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobResultWriteFailure {
    /// The partition's name, for example `orders/3`.
    pub partition: String,
    /// The last error from appending a result.
    pub error: String,
    /// The time for which the appends have been failing.
    pub failing_for: Duration,
}

/// A queue shard's number, and the partition to which it appends job results.
type ResultFailureKey = (u32, ResultPartition);

#[derive(Debug, Default)]
pub struct JobResultAppendFailures(Mutex<BTreeMap<ResultFailureKey, JobResultWriteFailure>>);

impl JobResultAppendFailures {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ResultFailureKey, JobResultWriteFailure>> {
        self.0.lock()
    }

    /// Returns the failure series that are currently reported.
    pub fn list(&self) -> Vec<JobResultWriteFailure> {
        self.lock().values().cloned().collect()
    }

    /// Starts tracking a series of failed appends that began at the monotonic time `since`.
    pub fn begin(
        self: &Arc<Self>,
        key: ResultFailureKey,
        since: Duration,
    ) -> ConsecutiveAppendFailures {
        ConsecutiveAppendFailures {
            all: Arc::clone(self),
            key,
            since,
            log_throttle: LogThrottle::default(),
        }
    }
}

/// A series of consecutive failures to append results to one partition. Dropping it clears the report.
pub struct ConsecutiveAppendFailures {
    all: Arc<JobResultAppendFailures>,
    key: ResultFailureKey,
    since: Duration,
    log_throttle: LogThrottle,
}

impl ConsecutiveAppendFailures {
    pub fn add(&mut self, partition: String, error: String, now: Duration, logger: &Logger) {
        let lasts = now.saturating_sub(self.since);
        if lasts < REPORTED_AFTER {
            return;
        }
        if self.log_throttle.take(now, LOG_INTERVAL) {
            warn!(logger, "results of the work queue cannot be appended, and wait";
                "partition" => &partition, "seconds" => lasts.as_secs(), "error" => &error);
        }
        self.all
            .lock()
            .insert(self.key, JobResultWriteFailure { partition, error, failing_for: lasts });
    }
}

impl Drop for ConsecutiveAppendFailures {
    fn drop(&mut self) {
        self.all.lock().remove(&self.key);
    }
}
