//! The part of [`crate`] that decides which requests to the object store a replica needs.
//!
//! Start with `state.rs`, which holds a replica's knowledge of its objects. A replica works on the store in *sync
//! cycles* (also called turns), each a short sequence of requests: `plan.rs` decides when a cycle is due, and
//! `sync_cycle.rs` decides which requests it needs. `duramen_actors::tiering` makes those requests.

mod plan;
mod state;
mod status;
mod sync_cycle;

pub use state::{ReplicaTieringState, TieringDiagnosticEvent, TopicTieringSettings};
pub use sync_cycle::{ObjectStoreRequest, ObjectStoreResponse};
