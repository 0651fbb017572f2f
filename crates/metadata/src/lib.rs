//! What the nodes of a cluster agree on about the cluster itself, as state machines without a disk or a network:
//!
//! - [`cluster`]: the catalogue of nodes and topics, and the placement of replicas.
//! - [`access`]: policies, tokens, the hash chain of the audit log.
//!
//! [`injected`] is here because this is the lowest crate that tests inject bugs into.
//!
//! Internal to duramen: only the types that its released modules name are stable.

pub mod access;
pub mod cluster;
pub mod injected;
