//! `duramen get`, `put` and `delete`: read and write records by key.
//!
//! `get` implements the read, and `write` the other two commands.

pub mod get;
mod schema_hint;
pub mod write;

use bytes::Bytes;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// The maximum time to retry while no node can serve the request. It slightly exceeds a node's own deadline, whose
/// error is more informative.
const PATIENCE: Duration = Duration::from_secs(32);

fn bytes_of(argument: &OsStr) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
}
