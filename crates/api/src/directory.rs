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

/// What the node that takes registrations can be asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DirectoryRequest {
    /// Registers an address of a service, or extends its registration.
    Register {
        /// The name of the service.
        service: String,
        address: SocketAddr,
        /// For how long.
        ttl: Duration,
    },
    /// Ends registrations, and answers with them.
    Deregister {
        /// The name of the service.
        service: String,
        /// Its address; `None`: all of them.
        address: Option<SocketAddr>,
    },
    /// Answers with the registrations.
    List {
        /// The name of a service; `None`: all services.
        service: Option<String>,
    },
}

/// An address of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The name of the service.
    pub service: String,
    /// The address.
    pub address: String,
    /// The time until the registration ends.
    pub left: Duration,
}

/// The answer to a [`DirectoryRequest`].
pub type DirectoryAnswer = Result<Vec<Registration>, DirectoryError>;

/// Registers and finds services. Callable from any thread.
pub trait DirectoryApi: fmt::Debug + Send + Sync {
    /// Resolves once the request's changes are stored.
    fn ask(
        &self,
        request: DirectoryRequest,
    ) -> Pin<Box<dyn Future<Output = DirectoryAnswer> + Send>>;

    /// The addresses of a service; `None`: this node has no copy of the registrations.
    fn find(&self, service: &str) -> Option<Vec<SocketAddr>>;

    /// All registrations that this node knows.
    fn list(&self) -> Vec<Registration>;
}

/// Why a request was not carried out.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DirectoryError {
    /// Another node takes registrations; with its name for people.
    #[error("{1} takes registrations: ask there")]
    Elsewhere(LeaderHint, String),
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
