//! The cluster metadata that all nodes agree on, implemented as state machines without disk or network access. Start
//! reading at `Catalogue` in the `cluster` module.
//!
//! - [`cluster`]: the catalogue of nodes and topics, and the placement of replicas.
//! - [`access`]: policies, tokens, the hash chain of the audit log.
//!
//! The other modules are hooks for the simulation, which do nothing outside test builds: [`injected`] bugs,
//! [`coverage`] points, [`knobs`] and [`raft_events`]. They live here so that every crate of the node can use them.
//!
//! This crate is internal to duramen. Its types are stable only where the `duramen` crate's public API exposes them.

pub mod access;
pub mod cluster;
pub mod coverage;
pub mod injected;
pub mod knobs;
pub mod raft_events;
