//! duramen is a commit log built from supervised actors. It runs as a single node or as a cluster.
//!
//! These modules, and the types in their public interfaces, stay compatible from release to release:
//!
//! - [`node`]: builds a node from its settings; also the in-process API.
//! - [`wire::client`]: the client. A program that needs nothing else should depend on the crate `duramen-client`.
//! - [`log`]: the commit log as a plain library.
//! - [`guards`]: TLS certificates, rate limiters, circuit breaker, retries.
//! - [`testing`]: runs nodes inside a test's process, with fault injection and helpers that wait for and check results.
//!
//! `ARCHITECTURE.md` explains the crates and their modules.

#![warn(missing_docs)]

pub mod log;
pub mod node;
pub mod testing;

pub use duramen_api as api;
pub use duramen_guards as guards;
pub use duramen_metadata::cluster;
pub use duramen_model as model;
pub use duramen_observe as observe;
pub use duramen_ops as ops;
pub use duramen_supervision as supervision;

/// The client, and the protocol that it speaks.
pub mod wire {
    pub use duramen_client as client;
    pub use duramen_client::wire::*;
}

// The modules below are internal. Some are public only for the binary and the integration tests.
#[doc(hidden)]
pub mod actors;
#[doc(hidden)]
pub mod backup;
mod clustering;
#[doc(hidden)]
pub mod diagnosis;
#[doc(hidden)]
pub mod history;
mod hosting;
mod integrity;
mod memory;
mod metrics;
mod mirror;
#[doc(hidden)]
pub mod partition;
#[doc(hidden)]
pub mod ports;
#[doc(hidden)]
pub mod raft;
mod recovery;
mod replicas;
mod security;
#[doc(hidden)]
pub mod tiering;
mod transactions;
mod tree;
#[doc(hidden)]
pub use duramen_frontends::{self as frontends, net};
#[doc(hidden)]
pub use duramen_metadata::access;
#[doc(hidden)]
pub use duramen_services as services;
