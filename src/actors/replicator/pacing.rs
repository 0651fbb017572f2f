//! Applies the node's rate limit for copies to one connection.

use super::PeersParts;
use duramen_api::pacing::{ByteRateLimiter, RateDebt};
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug)]
pub(super) struct CopyPacing {
    limiter: Arc<ByteRateLimiter>,
    debt: RateDebt,
}

impl CopyPacing {
    pub fn new(parts: &PeersParts) -> Self {
        Self { limiter: Arc::clone(parts.leadership.copies().limiter()), debt: RateDebt::default() }
    }

    /// Returns the time until the next copied entries may be sent. A change of the limit ends the wait early.
    pub fn delay(&self) -> Duration {
        self.limiter.delay(self.debt)
    }

    /// Counts the bytes of copied entries that were just sent.
    pub fn record_sent(&mut self, bytes: u64) {
        // A frame without copies must not move this connection behind the others.
        if bytes > 0 {
            self.debt = self.limiter.charge(bytes);
        }
    }
}
