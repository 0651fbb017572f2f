//! `duramen get`, `put` and `delete`: read and write records by key.
//!
//! The module `get` implements `duramen get`, and the module `write` implements `put` and `delete`.

pub mod get;
mod schema_hint;
pub mod write;

use bytes::Bytes;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// The maximum time to retry while no node can serve the request. It slightly exceeds a node's own request deadline, so
/// that the user sees the node's more informative error instead of a client-side timeout.
const RETRY_TIMEOUT: Duration = Duration::from_secs(32);

fn bytes_of(argument: &OsStr) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
}
