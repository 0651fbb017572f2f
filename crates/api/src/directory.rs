//! The service directory. Users register the addresses of their own services under a name, for a limited time.

use super::partition::LeaderHint;
use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

/// The internal topic that stores the registrations. To register a service, a client needs permission to produce to it.
pub const DIRECTORY_TOPIC: &str = "_services";
/// The maximum number of addresses that can be registered at once.
pub const ADDRESSES_MAX: usize = 10_000;

/// A request to register, deregister or list service addresses. It goes to the node that accepts registrations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceDiscoveryRequest {
    /// Registers an address of a service, or extends its registration.
    Register {
        /// The name of the service.
        service: String,
        address: SocketAddr,
        /// The time until the registration expires.
        ttl: Duration,
    },
    /// Removes registrations and returns them.
    Deregister {
        /// The name of the service.
        service: String,
        /// The address to remove, or `None` for all addresses of the service.
        address: Option<SocketAddr>,
    },
    /// Returns the registrations.
    List {
        /// The service to list, or `None` for all services.
        service: Option<String>,
    },
}

/// One registered address of a service, with its remaining lifetime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisteredServiceAddress {
    /// The name of the service.
    pub service: String,
    /// The address.
    pub address: String,
    /// The time until the registration expires.
    pub left: Duration,
}

/// The response to a [`ServiceDiscoveryRequest`].
pub type DirectoryResult = Result<Vec<RegisteredServiceAddress>, ServiceDirectoryError>;

/// Registers and finds services. Callable from any thread.
pub trait DirectoryApi: fmt::Debug + Send + Sync {
    /// Executes a directory request. The future resolves once any changes that the request makes are stored.
    fn send_request(
        &self,
        request: ServiceDiscoveryRequest,
    ) -> Pin<Box<dyn Future<Output = DirectoryResult> + Send>>;

    /// Returns the addresses of a service, or `None` if this node has no copy of the registrations.
    fn find(&self, service: &str) -> Option<Vec<SocketAddr>>;

    /// All registrations that this node knows.
    fn list(&self) -> Vec<RegisteredServiceAddress>;
}

/// The reason why a directory request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ServiceDirectoryError {
    /// The request must go to another node, which accepts the registrations. The string is that node's display name.
    #[error("{1} accepts registrations: send the request there")]
    Elsewhere(LeaderHint, String),
    /// No node accepts registrations at the moment.
    #[error("no node accepts registrations now: try again")]
    Busy,
    /// The request cannot be served at the moment, for the given reason.
    #[error("{0}")]
    NotNow(String),
    /// The directory is full, because [`ADDRESSES_MAX`] addresses are already registered.
    #[error(
        "{ADDRESSES_MAX} addresses are registered, and no more are accepted: wait until some of \
         them expire"
    )]
    Full,
}
