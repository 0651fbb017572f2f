//! The swarm: whole clusters on the simulated kernel. Each seed draws a cluster, its workloads and its faults.
//! `docs/dev/simulation.md` is the guide.
//!
//! `runner` starts a process for each seed. In it, `scenario` plays the seed's `plan`: `faults` hit the nodes of the
//! `cluster`, while `workloads` use them and check the answers. `story` prints what happens.

#![allow(clippy::disallowed_methods, reason = "the simulated kernel provides files and clocks")]
#![allow(missing_docs)]
#![recursion_limit = "256"] // for the layout of deeply nested futures
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
#[path = "swarm.rs"]
mod swarm;
#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
use swarm::*;

#[cfg(not(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu")))]
fn main() {
    println!("skipped: the simulation needs Linux on x86-64 with glibc");
}
