//! Holds clients back while a node that starts learns whether access control was turned on in its absence. The gate
//! rejects their requests meanwhile; ports wait here first, so that clients of an open cluster see no error.

use super::Authenticator;
use std::time::Duration;

/// The longest that a member of an open cluster waits to hear from the others.
pub const START_HOLD_MAX: Duration = Duration::from_secs(3);

impl Authenticator {
    /// Whether requests of clients should wait for [`Authenticator::until_released`].
    pub fn holds_clients(&self) -> bool {
        !self.start.is_closed()
    }

    /// Lets clients go on, for good.
    pub fn release_clients(&self) {
        self.start.close();
    }

    /// Waits until clients may go on. The time is limited also if the task that releases them has failed.
    pub async fn until_released(&self) {
        if self.holds_clients() {
            let _ = tokio::time::timeout(2 * START_HOLD_MAX, self.start.acquire()).await;
        }
    }
}
