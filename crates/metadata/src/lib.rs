//! The cluster metadata that all nodes agree on, implemented as state machines without disk or network access. Start
//! reading at `Catalogue` in the `cluster` module.
//!
//! - [`cluster`]: the catalogue of nodes and topics, and the placement of replicas.
//! - [`access`]: policies, tokens, the hash chain of the audit log.
//!
//! This crate is internal to duramen. Its types are stable only where the `duramen` crate's public API exposes them.

pub mod access;
pub mod cluster;
