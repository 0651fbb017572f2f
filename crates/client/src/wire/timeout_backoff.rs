//! Lengthens the timeouts for a node that is slow. A starved node that always misses a fixed timeout would spend its
//! little CPU time on handshakes, and would never recover.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Timeouts stop doubling before the longest of them exceeds this.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// How long an expired timeout is remembered.
const MEMORY: Duration = Duration::from_secs(30);

/// The factor for the timeouts of the next connection to one node. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct TimeoutBackoff(Arc<Mutex<Option<(u32, Instant)>>>);

impl TimeoutBackoff {
    pub(super) fn factor(&self) -> u32 {
        let raised = *self.0.lock();
        raised.filter(|(_, at)| at.elapsed() < MEMORY).map_or(1, |(factor, _)| factor)
    }

    /// Records that a connection has timed out, although its `longest` timeout was multiplied by `factor`.
    pub(super) fn raise(&self, factor: u32, longest: Duration) {
        let may_double = longest.saturating_mul(2 * factor) <= TIMEOUT_MAX;
        *self.0.lock() = Some((if may_double { 2 * factor } else { factor }, Instant::now()));
    }

    /// Returns whether a connection holds this value, or a timeout is still remembered.
    pub fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.0) > 1 || self.factor() > 1
    }

    pub(super) fn reset(&self) {
        *self.0.lock() = None;
    }
}
