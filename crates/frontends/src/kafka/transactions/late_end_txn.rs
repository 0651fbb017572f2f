//! Prevents an older client's delayed `EndTxn` from ending the next transaction. The request is only accepted on a
//! connection that was used in the open transaction. `docs/build/transactions.md` describes the check.

use duramen_model::{Clock, LogThrottle};
use parking_lot::Mutex;
use slog::{Logger, info};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The minimum interval between log entries about rejected requests.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The state that all connections share for rejecting delayed `EndTxn` requests.
#[derive(Debug)]
pub struct StaleEndTxnDetector {
    /// The same clock that this node's transaction coordinators use.
    pub clock: Arc<dyn Clock>,
    logger: Logger,
    log_throttle: Mutex<LogThrottle>,
}

impl StaleEndTxnDetector {
    pub fn new(clock: Arc<dyn Clock>, logger: Logger) -> Self {
        Self { clock, logger, log_throttle: Mutex::default() }
    }

    pub(super) fn note_rejection(&self, id: &str, client: &str, peer: SocketAddr) {
        if self.log_throttle.lock().take(self.clock.monotonic(), LOG_INTERVAL) {
            info!(self.logger,
                "an EndTxn came on a connection that was not used in its transaction, and has to be repeated; \
                 for a client that fails instead, such as KafkaJS, set kafka.reject_late_end_txn = false";
                "transactional_id" => id, "client" => client, "peer" => %peer);
        }
    }
}

/// The monotonic time of the response to a connection's `ApiVersions` request.
///
/// The time helps to detect a delayed `EndTxn`, because it shows that the client was still using the connection then.
/// It shows nothing if the network delayed all of the connection's data, so that `ApiVersions` and a stale `EndTxn`
/// arrive together. The time therefore stays unconfirmed until the node sends a response with no further request
/// waiting to be read.
#[derive(Debug, Default)]
pub struct ApiVersionsResponseTimestamp {
    unconfirmed: Option<Duration>,
    confirmed: Option<Duration>,
}

impl ApiVersionsResponseTimestamp {
    pub fn record_response(&mut self, now: Duration) {
        self.unconfirmed = Some(now);
    }

    /// Accepts the `ApiVersions` time as evidence of a live client, unless `has_input` reports that the next request
    /// has already arrived. Call it before writing a response.
    pub fn confirm_unless(&mut self, has_input: impl FnOnce() -> bool) {
        if self.unconfirmed.is_some() && !has_input() {
            self.confirmed = self.unconfirmed.take();
        }
    }

    pub(super) fn confirmed_at(&self) -> Option<Duration> {
        self.confirmed
    }
}
