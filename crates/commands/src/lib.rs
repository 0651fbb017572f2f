//! The administrative subcommands of `duramen`, each in the module of its name, and in [`support`] what all subcommands
//! share. They parse arguments, call the client and print. The commands that handle records or jobs are in
//! `duramen-data-commands`, because the `release` profile does not optimise this crate.
//!
//! Standard output carries the result, standard error everything else. If its reader goes
//! away (`| head`), a command ends without an error. Failures are [`Failure`]s.

pub mod acl;
pub mod actor;
pub mod alerts;
pub mod audit;
pub mod cluster;
pub mod config;
pub mod crash;
pub mod describe;
pub mod dns;
pub mod explain;
pub mod fault;
pub mod getservers;
pub mod group;
pub mod health;
pub mod log;
pub mod man;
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

pub use support::address::{ClusterAddress, NodeAddress, NodeDirectory, RPC_ADDR_DEFAULT};
pub use support::exit::{Class, Failure};

use std::pin::Pin;

/// Runs a client command: one thread is enough for one connection.
pub fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::io("cannot start the runtime", &error))?;
    // Boxed, so that the commands share the machine code of `block_on`.
    let outcome = runtime.block_on(Box::pin(work) as Pin<Box<dyn Future<Output = _>>>);
    // A blocking read of standard input may still be in progress; do not wait for it.
    runtime.shutdown_background();
    outcome
}
