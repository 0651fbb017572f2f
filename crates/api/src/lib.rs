//! The interface through which front ends and services use a node: to look up topics, append and read records, change
//! the catalogue, and observe the node. It consists of traits and their types, which the `duramen` crate implements,
//! and of shared tables of the cluster's nodes and leaders. Start reading at the modules `topics` and `partition`.
//!
//! This crate is internal to duramen. Its types are stable only where the `duramen` crate's public API exposes them.

pub mod addresses;
pub mod append;
pub mod blocking;
pub mod changes;
pub mod cluster_observer;
pub mod cluster_time;
pub mod compaction;
pub mod conditions;
pub mod confirm;
pub mod confirmed_catalogue;
pub mod control;
pub mod current_topic;
pub mod directory;
pub mod end_offsets;
pub mod fast_commits;
pub mod groups;
pub mod image;
pub mod keys;
pub mod lag;
pub mod leadership;
pub mod live;
pub mod observe;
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
mod record_faults;
pub mod replicas;
pub mod schemas;
pub mod target_confirmations;
pub mod tiering;
pub mod topics;
pub mod transactions;
pub mod wait;
