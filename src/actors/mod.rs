//! The actors: one file or folder each, with its messages, handlers and restart policy. They are thin
//! on purpose: pure cores such as `raft` make the decisions, and flush threads do the work that blocks.
//!
//! A partition has a [`log`] actor and a [`raft`] actor, and the state that both publish
//! ([`published`]). Front ends use it by its handle ([`handle`]), through the traits of [`crate::api`].

pub mod absent;
pub mod controller;
pub mod explain;
pub mod frontend;
pub mod gather;
pub mod groups;
pub mod handle;
pub mod housekeeping;
pub mod log;
pub mod membership;
pub mod observer;
pub mod peers;
pub mod plugins;
pub mod published;
pub mod raft;
pub mod replicator;
pub mod service_failures;

// Programs written for 0.1.0 use these paths.
pub use crate::api::{
    addresses, control, leadership, partition, presence, readers, readiness, topics,
};
