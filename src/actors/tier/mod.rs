//! Tiering in a running node: what a replica knows of its objects, and the cache through which all replicas read them.
//!
//! Nothing here waits for the store, except the marker and the functions for `duramen recover`. The node's task `tiering` makes the
//! requests, and notes their results in each replica's `Tier`.

mod cache;
mod marker;
mod objects;
mod plan;
mod state;
mod status;

pub(crate) use cache::{Cache, Load, PART_BYTES, Piece};
pub(crate) use marker::Marker;
pub use objects::{copy_partition, list_again, list_objects, stored_end};
pub(crate) use plan::Due;
pub(crate) use state::Tier;
