//! duramen is a commit log built from supervised actors. It runs as a single node or as a cluster.
//!
//! Users' programs can rely on the names that the manual shows, which are in these modules:
//!
//! - [`wire::client`]: the client. A program that needs nothing else should depend on the crate `duramen-client`.
//! - [`wire::pb`]: the messages and services of the gRPC protocols, including those of plugins.
//! - [`guards`]: rate limiters, a circuit breaker and retries.
//! - [`testing`]: runs nodes inside a test's process, with fault injection and helpers that wait for and check results.
//!   Its methods take the types of [`observe`], [`supervision`], [`ops::settings`] and [`log::disk::sim`].
//!
//! The rest of [`log`] is the commit log as a plain library, which may change in any release.
//! `ARCHITECTURE.md` explains the crates and their modules.

#![warn(missing_docs)]

pub mod testing;

pub use duramen_guards as guards;
pub use duramen_log as log;

/// The client, and the protocol that it speaks.
pub mod wire {
    pub use duramen_client as client;
    pub use duramen_client::wire::pb;
}

/// The faults that a test can inject into an actor's messages, and what became of a message.
pub mod observe {
    pub use duramen_observe::{Entry, MessageFault, Outcome};
}

/// The faults that a test can inject into an actor, and the states and events of actors.
pub mod supervision {
    pub use duramen_supervision::{
        ActorPath, Event, EventKind, ExitReason, Fault, Load, State, TreeStatus,
    };
}

/// The settings of a node that a test starts.
pub mod ops {
    pub use duramen_ops::settings;
}

/// Compiles the program in `docs/build/queue.md`.
#[cfg(doctest)]
#[doc = include_str!("../docs/build/queue.md")]
struct QueueGuideDoctests;

// The modules below are internal. Some are public only for the binary and the integration tests.
#[doc(hidden)]
pub mod diagnosis;
mod metrics;
#[doc(hidden)]
pub mod node;
#[doc(hidden)]
pub mod ports;
