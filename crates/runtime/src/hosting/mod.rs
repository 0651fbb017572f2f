//! Runs the replicated services on this node: consumer groups, the work queue, the schema registry and the directory of
//! user-registered services. Their logic is in [`duramen_services`], and these modules connect it to internal topics
//! and to the front ends.
//!
//! Start reading at `hosts.rs`, which runs any service on the replicas of its topic, and then `directory.rs`, a small
//! example of its use. [`crate::transactions`] hosts its coordinators in the same way.

pub mod directory;
pub mod groups;
pub mod hosts;
mod memory;
pub mod queues;
pub mod schemas;
