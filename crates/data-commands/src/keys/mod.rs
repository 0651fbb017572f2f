//! `duramen get`, `put` and `delete`: reads and writes by key.

pub mod get;
mod schema_hint;
pub mod write;

use bytes::Bytes;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// How long to retry while no node can answer. A little more than a node's own deadline, whose error says more.
const PATIENCE: Duration = Duration::from_secs(32);

fn bytes_of(argument: &OsStr) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
}
