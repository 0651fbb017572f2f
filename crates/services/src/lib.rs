//! Replicated services: state machines whose input is the committed records of a partition. Start with `state_machine`,
//! which defines the `Service` trait, and `host`, which runs a service. `recovery` handles a partition that has
//! lost its majority. `split_table` has the hash tables for large state. Each of the other modules implements one
//! service.
//!
//! This crate is internal to duramen. Its types are stable only where the `duramen` crate's public API exposes them.

pub mod directory;
pub mod groups;
pub mod host;
pub mod memory;
pub mod queue;
pub mod recovery;
pub mod replay_check;
pub mod schemas;
mod split_table;
pub mod state_machine;
pub mod transactions;
