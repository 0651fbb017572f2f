//! Replicated services: state machines whose input is the committed records of a partition.
//!
//! Internal to duramen: only the types that its released modules name are stable.

pub mod directory;
pub mod fold;
pub mod groups;
pub mod host;
pub mod queue;
pub mod schemas;
pub mod transactions;
