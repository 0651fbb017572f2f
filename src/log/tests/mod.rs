//! The log on a disk that fails: each promise is tested against what can go wrong.
//!
//! Names of tests such as `a1_…` begin with a rung of the reliability ladder: A1 torn tails, A2
//! flipped bits, A3 blocks out of place, A6 failing calls, A7 full disks, A8 short writes, A9 bad
//! reads; then crash points. Each has a negative control: its check must fail when a bug is injected.

mod basics;
mod by_index;
mod cold;
mod copy_on_write;
mod crash;
mod damage;
mod early_roll;
mod faults;
mod format;
mod harness;
mod journal;
mod model;
mod parts;
mod reset;
mod short_writes;
mod times;
