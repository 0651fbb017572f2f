//! Why a service did not respond, and what that means to the clients of each service.

use super::QUEUED_REQUESTS_MAX;
use duramen_api::groups::GroupError;
use duramen_api::schemas::RegistryUnavailableError;
use duramen_api::transactions::TransactionError;

/// The reason why a service did not respond. None of the request's changes are known to be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ServiceUnavailable {
    /// This replica is not the leader. The request has changed nothing.
    #[error("this node does not lead the service: send the request to the leader, or try again")]
    NotLeader,
    /// The service stopped or lost its leadership before it could respond. The request's changes may be stored.
    #[error("the service was interrupted, and may have carried out the request")]
    Interrupted,
    /// The request queue is full.
    #[error("{QUEUED_REQUESTS_MAX} requests are queued for this service: try again in a moment")]
    Busy,
}

impl From<ServiceUnavailable> for GroupError {
    fn from(error: ServiceUnavailable) -> Self {
        if error == ServiceUnavailable::Busy { Self::Loading } else { Self::NotCoordinator }
    }
}

impl From<ServiceUnavailable> for TransactionError {
    fn from(error: ServiceUnavailable) -> Self {
        if error == ServiceUnavailable::Busy { Self::Loading } else { Self::NotCoordinator }
    }
}

impl From<ServiceUnavailable> for RegistryUnavailableError {
    fn from(error: ServiceUnavailable) -> Self {
        if error == ServiceUnavailable::Interrupted { Self::Unknown } else { Self::NoLeader }
    }
}
