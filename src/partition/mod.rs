//! A partition as the rest of a node sees it, apart from its actors.
//!
//! Start with [`handle`], which implements the traits of [`duramen_api`] through which front ends produce and read.
//! The handle sends writes to the raft actor. Reads involve no actor, and use the state in [`published`]. [`table`]
//! indexes a partition's keys, and [`gather`] decides when a flush starts. [`groups`] delivers incoming Raft
//! messages, and [`peers`] sends outgoing ones.

pub(crate) mod commit_wait;
pub(crate) mod entry_memory;
pub mod gather;
pub mod groups;
pub mod handle;
pub mod peers;
pub mod published;
pub(crate) mod rollback;
pub mod table;
