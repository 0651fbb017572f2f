//! Limits the number of open calls on a port, because a call holds memory for as long as its client keeps it open. Even
//! at the limit, each connection may open a few calls, so that one client cannot lock out all others.

use duramen_observe::metrics::Counter;
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue as metric;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The number of calls that a connection may always open. Each connection can therefore exceed the limit by this many.
const GUARANTEED_CALLS: usize = 8;
/// The retry delay for a client that has hit the limit.
pub const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The error for a call that would exceed the port's limit on concurrent calls.
#[derive(Debug, thiserror::Error)]
#[error(
    "{calls_max} calls are open on this port, which is the limit (rpc.calls_max), and {own} of \
     them are on this connection: close some, or make fewer at once"
)]
pub struct TooManyCalls {
    calls_max: usize,
    own: usize,
}

/// Limits the number of concurrent calls across all connections of a port. Clones share the count.
#[derive(Debug, Clone)]
pub struct ConcurrentCallLimiter(Arc<ConcurrentCallLimiterState>);

#[derive(Debug)]
struct ConcurrentCallLimiterState {
    calls_max: usize,
    /// The number of calls that a connection may always open, even at the limit.
    guaranteed_calls: usize,
    open_calls: AtomicUsize,
    refused: Counter,
}

/// Counts the calls in progress on one connection. Clones share the count.
#[derive(Debug, Clone)]
pub struct OpenCallCounter(Arc<OpenCallCounterState>);

#[derive(Debug)]
struct OpenCallCounterState {
    port: ConcurrentCallLimiter,
    open_calls: AtomicUsize,
}

/// A permit for one call. The call counts towards the limit until the permit is dropped.
#[derive(Debug)]
pub struct CallPermit(OpenCallCounter);

impl ConcurrentCallLimiter {
    /// Creates a limit of `calls_max` open calls.
    pub fn new(calls_max: usize) -> Self {
        Self::with(calls_max, GUARANTEED_CALLS)
    }

    /// Creates a limit of `calls_max` open calls that no connection may exceed, not even for its first few calls.
    pub fn strict(calls_max: usize) -> Self {
        Self::with(calls_max, 0)
    }

    fn with(calls_max: usize, few: usize) -> Self {
        let taken = AtomicUsize::new(0);
        let refused = Counter::default();
        Self(Arc::new(ConcurrentCallLimiterState {
            calls_max,
            guaranteed_calls: few,
            open_calls: taken,
            refused,
        }))
    }

    /// Creates the call counter for a new connection.
    pub fn for_connection(&self) -> OpenCallCounter {
        let taken = AtomicUsize::new(0);
        OpenCallCounter(Arc::new(OpenCallCounterState { port: self.clone(), open_calls: taken }))
    }

    /// Adds the limit's metrics to a snapshot.
    pub fn collect_metrics(&self, snapshot: &mut Snapshot) {
        snapshot.number(&metric::CALLS_OPEN, &[], self.0.open_calls.load(Ordering::Relaxed) as f64);
        snapshot.counter(&metric::CALLS_REFUSED, &[], &self.0.refused);
    }
}

impl OpenCallCounter {
    /// Admits a new call, and returns the permit that counts it as open.
    ///
    /// # Errors
    /// Returns [`TooManyCalls`] if the port is at its limit and this connection has used its guaranteed calls.
    pub fn try_acquire(&self) -> Result<CallPermit, TooManyCalls> {
        let OpenCallCounterState { port, open_calls: taken } = &*self.0;
        let ConcurrentCallLimiterState {
            calls_max,
            guaranteed_calls: few,
            open_calls: all,
            refused,
        } = &*port.0;
        let own = taken.load(Ordering::Relaxed);
        if own >= *few && all.load(Ordering::Relaxed) >= *calls_max {
            refused.one();
            return Err(TooManyCalls { calls_max: *calls_max, own });
        }
        taken.fetch_add(1, Ordering::Relaxed);
        all.fetch_add(1, Ordering::Relaxed);
        Ok(CallPermit(self.clone()))
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        let OpenCallCounterState { port, open_calls: taken } = &*self.0.0;
        taken.fetch_sub(1, Ordering::Relaxed);
        port.0.open_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(own: &OpenCallCounter, count: usize) -> Vec<CallPermit> {
        (0..count).map_while(|_| own.try_acquire().ok()).collect()
    }

    #[test]
    fn at_the_limit_a_connection_with_few_calls_is_served_and_one_with_many_is_refused() {
        let places = ConcurrentCallLimiter::new(100);
        let greedy = places.for_connection();
        let other = places.for_connection();
        let all = held(&greedy, 1_000);
        assert_eq!(all.len(), 100);
        let message = greedy.try_acquire().unwrap_err().to_string();
        assert!(
            message.contains("100 calls are open") && message.contains("rpc.calls_max"),
            "{message}"
        );
        let few = held(&other, 1_000);
        assert_eq!(few.len(), GUARANTEED_CALLS);
        drop(all);
        assert_eq!(held(&greedy, 1_000).len(), 100 - GUARANTEED_CALLS);
    }

    #[test]
    fn a_permit_is_free_again_when_its_call_ends() {
        let places = ConcurrentCallLimiter::new(10);
        let connections: Vec<_> = (0..20).map(|_| places.for_connection()).collect();
        let all: Vec<_> = connections.iter().flat_map(|own| held(own, 20)).collect();
        assert_eq!(all.len(), 10 + 19 * GUARANTEED_CALLS, "the first took all, and each has a few");
        drop(all);
        assert_eq!(places.0.open_calls.load(Ordering::Relaxed), 0);
        assert_eq!(held(&connections[0], 1_000).len(), 10);
        assert_eq!(places.0.refused.get(), 21);
    }
}
