//! The subcommands of `duramen` that only talk to a node, and what all subcommands share. They parse arguments, call
//! the client and print. Only the binary uses this crate, which compiles beside the engine and is optimised for size.
//!
//! Standard output carries the result, standard error everything else. If its reader goes
//! away (`| head`), a command ends without an error. Failures are [`exit::Failure`]s.

pub mod address;
pub mod audit;
pub mod cluster;
pub mod consume;
pub mod crash;
pub mod describe;
pub mod duration;
pub mod exit;
pub mod health;
pub mod keys;
pub mod members;
pub mod misdirected;
mod names;
pub mod observe;
pub mod password;
pub mod path;
pub mod produce;
pub mod progress;
pub mod schema;
pub mod secure;
pub mod shape;
pub mod stdout;
pub mod table;
pub mod tls;
pub mod token;
pub mod traced;

pub use address::{ClusterAddress, NodeAddress, NodeDirectory, RPC_ADDR_DEFAULT};
pub use exit::{Class, Failure};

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
