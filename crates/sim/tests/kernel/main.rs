//! Small programs that check the simulated kernel. Those in `conformance` also run on the real one.

#![cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
#![allow(clippy::disallowed_methods, reason = "tests use files and clocks")]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod conformance;
mod disks;
mod machines;
mod runs;

use std::time::Duration;

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}
