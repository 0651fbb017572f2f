//! Services of users: each has a name and addresses, which are registered for a limited time.

use super::partition::LeaderHint;
use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

/// The internal topic that stores the registrations; clients need the permission to produce to it.
pub const DIRECTORY_TOPIC: &str = "_services";
/// Addresses that can be registered at once.
pub const ADDRESSES_MAX: usize = 10_000;

/// A pending registration.
pub type Registering = Pin<Box<dyn Future<Output = Result<(), DirectoryError>> + Send>>;

/// Registers and finds services. Callable from any thread.
pub trait DirectoryApi: fmt::Debug + Send + Sync {
    /// Registers an address of a service, or extends its registration. Resolves once that is stored.
    fn register(&self, service: String, address: SocketAddr, ttl: Duration) -> Registering;

    /// The addresses of a service; `None`: this node has no copy of the registrations.
    fn find(&self, service: &str) -> Option<Vec<SocketAddr>>;

    /// All registrations that this node knows: the service, its address, and the time that is left.
    fn list(&self) -> Vec<(String, String, Duration)>;
}

/// Why an address was not registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DirectoryError {
    /// Another node takes registrations.
    #[error("node {} ({}) takes registrations: ask there", .0.node, .0.rpc_addr)]
    Elsewhere(LeaderHint),
    /// Nobody takes registrations just now.
    #[error("no node takes registrations now: ask again")]
    Busy,
    /// It is not possible at present.
    #[error("{0}")]
    NotNow(String),
    /// There are [`ADDRESSES_MAX`] addresses already.
    #[error(
        "{ADDRESSES_MAX} addresses are registered, and no more are accepted: wait until some of them end"
    )]
    Full,
}
