//! The interface through which front ends and services use a node: to look up topics, append and read records, change
//! the catalogue, and observe the node. It consists of traits and their types, which the `duramen` crate implements,
//! and of shared tables of the cluster's nodes and leaders. Start reading at the modules `topics` and `partition`.
//!
//! This crate is internal to duramen. Its types are stable only where the `duramen` crate's public API exposes them.

pub mod addresses;
#[doc(hidden)]
pub mod append;
#[doc(hidden)]
pub mod blocking;
pub mod changes;
#[doc(hidden)]
pub mod cluster_observer;
#[doc(hidden)]
pub mod cluster_time;
pub mod compaction;
#[doc(hidden)]
pub mod conditions;
pub mod confirm;
#[doc(hidden)]
pub mod confirmed_catalogue;
pub mod control;
#[doc(hidden)]
pub mod current_topic;
mod deprecated;
pub mod directory;
pub mod end_offsets;
#[doc(hidden)]
pub mod fast_commits;
pub mod groups;
#[doc(hidden)]
pub mod keys;
pub mod lag;
pub mod leadership;
#[doc(hidden)]
pub mod names;
pub mod observe;
#[doc(hidden)]
pub mod pacing;
pub mod partition;
mod partition_errors;
mod partition_object;
mod parts;
pub mod plugins;
pub mod presence;
pub mod producers;
pub mod queue;
pub mod readers;
pub mod readiness;
mod reads;
mod reason;
mod record_faults;
pub mod replicas;
#[doc(hidden)]
pub mod schemas;
pub mod target_confirmations;
pub mod tiering;
pub mod topics;
pub mod transactions;
#[doc(hidden)]
pub mod wait;

// Earlier releases called this module `coordinator`. The alias keeps that path working.
#[doc(hidden)]
pub use transactions as coordinator;

#[doc(hidden)]
pub use deprecated::ends;
