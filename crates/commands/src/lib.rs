//! The administrative subcommands of `duramen`.
//!
//! Each subcommand lives in the module of the same name, where `run` parses its arguments, calls the client and prints
//! the result. Start with a small one such as `health`, then read [`support`], which has the code that all subcommands
//! share. The commands that handle records or jobs are in `duramen-data-commands`, because the `release` profile does
//! not optimise this crate.
//!
//! Results go to standard output, and everything else to standard error. If the reader of standard output goes away (`|
//! head`), a command exits without an error. Errors are reported as [`Failure`]s.

pub mod acl;
pub mod actor;
pub mod alerts;
pub mod apply;
pub mod audit;
pub mod clients;
pub mod cluster;
pub mod config;
pub mod crash;
pub mod describe;
pub mod dns;
pub mod explain;
pub mod export;
pub mod fault;
pub mod getservers;
pub mod group;
pub mod health;
pub mod limit;
pub mod log;
mod maintenance;
pub mod man;
pub mod manifest;
pub mod mcp;
pub mod node;
pub mod partition;
pub mod plugin;
pub mod ps;
pub mod queue;
pub mod quota;
pub mod schema;
pub mod service;
pub mod support;
pub mod tap;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod token;
pub mod top;
pub mod topic;
pub mod transaction;
pub mod user;
pub mod version;

pub use support::address::{ClusterAddress, DataDirectoryArgs, NodeAddress, RPC_ADDR_DEFAULT};
pub use support::exit::{Failure, FailureClass};

use std::pin::Pin;

/// Runs a client command on a single-threaded runtime, which is enough for one connection.
pub fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::io("cannot start the runtime", &error))?;
    // Box the future, so that the runtime's `block_on` is compiled once rather than for each command.
    let outcome = runtime.block_on(Box::pin(work) as Pin<Box<dyn Future<Output = _>>>);
    // A blocking read of standard input may still be in progress; do not wait for it.
    runtime.shutdown_background();
    outcome
}
