//! Limits on request bodies that are still arriving. All incomplete requests share one memory budget. When the budget
//! is exceeded, the oldest request is rejected. Each request, and each message of a stream, must also arrive within a
//! time limit. A stream may pause between two messages for any length of time.

mod body;
mod framing;

pub use body::{MessageSizeLimit, RequestBody};

use duramen_model::memory::{MemoryCharge, MemoryPool};
use duramen_observe::metrics::catalogue as metric;
use duramen_observe::metrics::{LabeledCounters, Protocol, Snapshot};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Sleep;

/// The retry delay suggested to a client whose request was rejected because the memory budget was exceeded.
pub const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The metric label for requests that were rejected because the memory budget was exceeded.
const OVER_BUDGET: &str = "bytes";
/// The metric label for requests that were rejected because they did not arrive in time.
const LATE: &str = "time";

/// An error that stops the rest of a request from being read.
#[derive(Debug, thiserror::Error)]
pub enum RequestBodyReadError {
    /// Partly received requests exceeded their shared memory budget, and this one was rejected as the oldest.
    #[error(
        "incomplete requests exceed {bytes_max} bytes (admission.incoming_bytes_max), and this one was the \
         oldest: retry, or send less at once"
    )]
    OverBudget {
        /// The size of the memory budget, in bytes.
        bytes_max: usize,
    },
    /// A message is longer than this method accepts.
    #[error(
        "the message has {bytes} bytes, over the limit of {bytes_max}{}; send less at once",
        if *is_setting { " (rpc.message_bytes_max)" } else { " of this method" }
    )]
    TooLarge {
        /// The message's length.
        bytes: usize,
        /// The limit that was exceeded.
        bytes_max: usize,
        /// Whether the limit comes from a setting.
        is_setting: bool,
    },
    /// The request did not arrive completely within this time limit.
    #[error("the request did not arrive within {0:?}; nothing was changed")]
    TimedOut(Duration),
    /// The request's body ended in the middle of a gRPC message.
    #[error(
        "the call ended {missing} bytes before the end of its message; that message was not \
         processed"
    )]
    Truncated {
        /// The number of bytes missing from the message, or from its prefix if that is incomplete.
        missing: usize,
    },
    /// The connection or the stream broke.
    #[error(transparent)]
    Broken(Box<dyn Error + Send + Sync>),
}

/// Limits the total memory of the requests that have been received only in part. Clones share the same budget.
#[derive(Debug, Clone)]
pub struct BodyMemoryBudget(Arc<BodyMemoryBudgetState>);

#[derive(Debug)]
struct BodyMemoryBudgetState {
    bytes_max: usize,
    pool: MemoryPool,
    incomplete: Mutex<BodyMemoryReservations>,
    rejected: LabeledCounters,
}

#[derive(Debug, Default)]
struct BodyMemoryReservations {
    bytes: usize,
    /// The next request id. Ids only grow, so the first entry of `by_age` is the oldest request.
    next: u64,
    by_age: BTreeMap<u64, BodyMemoryReservation>,
}

/// The memory that one partly received request has reserved from the shared budget.
#[derive(Debug)]
struct BodyMemoryReservation {
    charge: MemoryCharge,
    /// The task that waits for more of the request.
    reader: Waker,
}

impl BodyMemoryBudget {
    /// Creates a budget of `bytes_max`, which must fit the largest request.
    pub fn new(bytes_max: usize) -> Self {
        Self::in_pool(bytes_max, MemoryPool::default())
    }

    /// Like [`Self::new`], but also counts the requests in a pool of the node's memory budget.
    pub fn in_pool(bytes_max: usize, pool: MemoryPool) -> Self {
        let incomplete = Mutex::default();
        let rejected = LabeledCounters::default();
        Self(Arc::new(BodyMemoryBudgetState { bytes_max, pool, incomplete, rejected }))
    }

    /// Adds the budget's metrics to a snapshot.
    pub fn collect_metrics(&self, snapshot: &mut Snapshot, protocols: &[&'static Protocol]) {
        let bytes = self.incomplete().bytes;
        snapshot.number(&metric::INCOMING_BYTES, &[], bytes as f64);
        let reasons = [OVER_BUDGET, LATE];
        self.0.rejected.read(snapshot, &metric::INCOMING_REFUSED, protocols, &reasons);
    }

    fn incomplete(&self) -> MutexGuard<'_, BodyMemoryReservations> {
        self.0.incomplete.lock()
    }

    /// Sets how many bytes of the memory budget a request uses. Pass 0 once the request is complete, to release its
    /// share. Returns `false` if the request has been rejected because the budget was exceeded.
    fn set(&self, number: &mut Option<u64>, bytes: usize, reader: &Waker) -> bool {
        if number.is_none() && bytes == 0 {
            return true;
        }
        let mut incomplete = self.incomplete();
        let own = *number.get_or_insert_with(|| {
            let own = incomplete.next;
            incomplete.next += 1;
            let charge = self.0.pool.charge(0);
            incomplete.by_age.insert(own, BodyMemoryReservation { charge, reader: reader.clone() });
            own
        });
        let Some(share) = incomplete.by_age.get_mut(&own) else { return false };
        let before = share.charge.bytes();
        share.charge.resize(bytes);
        incomplete.bytes = incomplete.bytes - before + bytes;
        if bytes == 0 {
            incomplete.by_age.remove(&own);
            *number = None;
            return true;
        }
        while incomplete.bytes > self.0.bytes_max
            && let Some((_, oldest)) = incomplete.by_age.pop_first()
        {
            incomplete.bytes -= oldest.charge.bytes();
            oldest.reader.wake();
        }
        incomplete.by_age.contains_key(&own)
    }

    /// Registers the task that waits for the rest of a request. Returns `false` if the request was rejected.
    fn register_waker(&self, number: u64, reader: &Waker) -> bool {
        let mut incomplete = self.incomplete();
        let share = incomplete.by_age.get_mut(&number);
        share.map(|share| share.reader.clone_from(reader)).is_some()
    }

    fn release(&self, number: u64) {
        let mut incomplete = self.incomplete();
        if let Some(share) = incomplete.by_age.remove(&number) {
            incomplete.bytes -= share.charge.bytes();
        }
    }

    /// Creates the limiter that applies this budget and a receive timeout to the requests of a non-HTTP connection.
    pub fn frame_limiter(
        &self,
        protocol: &'static Protocol,
        time: Duration,
    ) -> RequestMemoryAndTimeLimiter {
        RequestMemoryAndTimeLimiter {
            budget: self.clone(),
            protocol,
            timeout: time,
            deadline: None,
            budget_id: None,
        }
    }

    fn exceeded(&self, protocol: &Protocol) -> RequestBodyReadError {
        self.0.rejected.increment(&metric::INCOMING_REFUSED, protocol, OVER_BUDGET);
        RequestBodyReadError::OverBudget { bytes_max: self.0.bytes_max }
    }
}

/// Limits the memory that a request may hold while it is being received, and the time that it may take to arrive. One
/// limiter serves the successive requests of a connection that does not use HTTP.
#[derive(Debug)]
pub struct RequestMemoryAndTimeLimiter {
    budget: BodyMemoryBudget,
    protocol: &'static Protocol,
    timeout: Duration,
    /// The deadline for receiving the current request. It is set the first time that a read has to wait.
    deadline: Option<Pin<Box<Sleep>>>,
    budget_id: Option<u64>,
}

impl RequestMemoryAndTimeLimiter {
    /// Polls the limits of the current request, of which `bytes` have arrived. Resolves with an error if the request
    /// must be abandoned.
    pub fn poll(&mut self, bytes: usize, cx: &mut Context<'_>) -> Poll<RequestBodyReadError> {
        if !self.budget.set(&mut self.budget_id, bytes, cx.waker())
            || self.budget_id.is_some_and(|number| !self.budget.register_waker(number, cx.waker()))
        {
            return Poll::Ready(self.budget.exceeded(self.protocol));
        }
        let time = self.timeout;
        let until = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(time)));
        std::task::ready!(until.as_mut().poll(cx));
        self.budget.0.rejected.increment(&metric::INCOMING_REFUSED, self.protocol, LATE);
        Poll::Ready(RequestBodyReadError::TimedOut(time))
    }

    /// Marks the current request as complete.
    pub fn complete(&mut self) {
        self.deadline = None;
        if let Some(number) = self.budget_id.take() {
            self.budget.release(number);
        }
    }
}

impl Drop for RequestMemoryAndTimeLimiter {
    fn drop(&mut self) {
        self.complete();
    }
}

#[cfg(test)]
mod tests;
