//! A simulated kernel for deterministic tests of unmodified programs. Start reading at `simulate` and `Machine`.
//!
//! Threads are real, but only one runs at a time, and a seed chooses which. Every system call is routed to one
//! function, which provides time, randomness, a network and disks. When all threads wait, time jumps ahead. A seed
//! therefore repeats a run exactly, however busy the real machine is.
//!
//! ```text
//! launch     starts the test program again, for one seed
//! machine    the simulated machines, and the faults that tests inject
//! boundary/  takes over system calls and some functions of libc; all `unsafe` code is here
//! kernel/    implements the system calls
//! ```
//!
//! It needs Linux on x86-64 with glibc. Elsewhere only [`simulate`] exists, and runs its test on the real kernel.

#![cfg(feature = "kernel")]

#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
mod boundary;
#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
mod kernel;
#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
mod launch;
#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
mod machine;

#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
pub use {
    boundary::unobserved,
    kernel::files::{PowerCutDataLoss, SimulatedDiskFault},
    kernel::net::{DelayedTrafficDirection, InjectedTcpDelayGuard},
    kernel::{LatencyAndFaultConfig, elapsed, set_timing},
    launch::{
        SEEDS_VARIABLE, SimulationLauncher, SimulationRunResult, TRACE_FILE, enter, launched_seed,
        parse_seeds, simulate,
    },
    machine::Machine,
};

/// Runs a test on the real kernel, since this platform has no simulated one.
#[cfg(not(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu")))]
pub fn simulate(test: impl FnOnce() + Send + 'static) {
    test();
}
