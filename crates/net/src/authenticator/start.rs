//! Delays client requests while a starting node learns whether access control was turned on during its downtime. Until
//! the node knows that, the permission check rejects every request. Ports therefore wait here before the check, so that
//! clients of a cluster without access control see no error.

use super::Authenticator;
use std::time::Duration;

/// The maximum time that a starting node delays clients while it waits for other nodes to confirm that access control
/// is still off.
pub const START_HOLD_MAX: Duration = Duration::from_secs(3);

impl Authenticator {
    /// Returns whether the starting node is still delaying client requests. If so, a request must first await
    /// [`Authenticator::until_released`].
    pub fn holds_clients(&self) -> bool {
        !self.startup_barrier.is_closed()
    }

    /// Lets the clients that were held back during startup proceed. Clients are never held back again.
    pub fn release_clients(&self) {
        self.startup_barrier.close();
    }

    /// Waits until the starting node stops delaying client requests. The wait has a timeout, in case the task that
    /// calls `release_clients` has failed.
    pub async fn until_released(&self) {
        if self.holds_clients() {
            let _ = tokio::time::timeout(2 * START_HOLD_MAX, self.startup_barrier.acquire()).await;
        }
    }
}
