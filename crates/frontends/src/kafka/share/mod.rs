//! Share groups. Members send heartbeats to the group's coordinator. They fetch and acknowledge at the partition
//! leaders, which in turn call the coordinator.
//!
//! ```text
//! members.rs    ShareGroupHeartbeat, ShareGroupDescribe
//! offsets.rs    describing, changing and deleting a group's offsets
//! request.rs    decodes ShareFetch and ShareAcknowledge
//! sessions.rs   the share sessions that a node keeps between these requests
//! fetch.rs      handles both requests, and calls the coordinator
//! fetch_partition.rs       the state of each partition in a request
//! stored.rs     loads records from the object store before they are locked
//! read.rs       reads the batches that hold the locked records
//! response.rs   encodes the responses
//! ```

mod fetch;
mod fetch_partition;
mod members;
mod offsets;
mod read;
mod request;
mod response;
mod sessions;
mod stored;

pub use fetch::handle_share_request;
pub use members::{describe, heartbeat};
pub use offsets::{alter_offsets, delete_offsets, describe_offsets};
pub use sessions::{ConnectionShareSessions, ShareSessions};

use super::errors::{Code, KafkaError};
use super::groups::{GroupClientConnection, code};
use super::session::KafkaSession;
use duramen_api::groups::GroupError;
use duramen_api::groups::share::{
    RelayError, RelayedShareRequest, RelayedShareResponse, ShareGroupError,
};
use duramen_metadata::access::{Action, Named};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long a request waits for a coordinator that is being elected.
const ELECTION_MAX: Duration = Duration::from_secs(5);
/// The pause before retrying a request to the coordinator.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl KafkaSession {
    /// Sends a request to a share group's coordinator, and retries long enough for a new coordinator to be elected.
    /// Returns the result of the last attempt, and whether an earlier attempt may have taken effect.
    pub async fn relay(
        &self,
        group: &str,
        request: RelayedShareRequest,
    ) -> (Result<RelayedShareResponse, RelayError>, bool) {
        let until = Instant::now() + ELECTION_MAX.min(self.app.limits.request_deadline);
        let mut is_repeated = false;
        loop {
            let response = self.app.groups.relay(group, request.clone()).await;
            let next = Instant::now() + RETRY_PAUSE;
            if response != Err(RelayError::Unavailable) || next >= until {
                return (response, is_repeated);
            }
            is_repeated = true;
            sleep_until(next).await;
        }
    }

    /// Checks that the ACLs allow the client to perform `action` on a share group.
    pub fn check_group(&self, action: Action, group: &str) -> Result<(), KafkaError> {
        let checked = self
            .caller_permissions()
            .map_or(Ok(()), |by| by.check_named(action, Named::Group, group));
        checked.map_err(|error| share_rejection(&error.into()))
    }
}

/// Returns the error code and message for a share group error.
pub fn share_rejection(error: &ShareGroupError) -> KafkaError {
    let code = match error {
        ShareGroupError::Group(error) => code(error),
        ShareGroupError::OtherType => Code::GroupIdNotFound,
        ShareGroupError::FencedEpoch => Code::FencedMemberEpoch,
        ShareGroupError::TooLarge => code(&GroupError::GroupFull),
        _ => Code::InvalidRequest,
    };
    (code, error.to_string())
}

/// Returns the error to report when the coordinator's response is of the wrong type for the request.
pub fn unexpected() -> KafkaError {
    (Code::UnknownServerError, "the coordinator returned an unexpected response type".into())
}
