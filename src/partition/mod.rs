//! A partition as the rest of a node sees it, apart from its actors.
//!
//! Start with [`handle`]: front ends produce and read through it, by the traits of [`duramen_api`]. It sends writes
//! to the raft actor, and reads without any actor, from the state in [`published`]. [`table`] is the index of a
//! partition's keys, [`gather`] decides when a flush starts, and [`groups`] and [`peers`] carry Raft's messages in
//! and out.

pub mod gather;
pub mod groups;
pub mod handle;
pub mod peers;
pub mod published;
pub mod table;
