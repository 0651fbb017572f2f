//! Tests of the log's guarantees on a disk that fails.
//!
//! Each kind of fault has a negative control: its check must fail when a bug is injected.

mod background;
mod basics;
mod by_index;
mod cold;
mod copy_on_write;
mod crash;
mod damage;
mod early_roll;
mod faults;
mod file_cache;
mod format;
mod harness;
mod journal;
mod model;
mod partial_reads;
mod preallocation;
mod reset;
mod short_writes;
mod tail;
mod times;
