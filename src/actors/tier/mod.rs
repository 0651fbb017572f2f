//! Tiering in a running node: the task that makes all requests to the store, and the cache through which all replicas
//! read their objects. [`crate::history`] decides which requests a replica needs.

mod access;
mod cache;
mod deleted;
mod loads;
mod marker;
mod marking;
mod objects;
mod replica;
mod requests;
mod task;

pub(crate) use access::{Order, StoreAccess};
pub(crate) use cache::{Cache, Load, PART_BYTES, Piece};
pub(crate) use marker::Marker;
pub use objects::{copy_partition, list_again, list_objects, stored_end};
pub(crate) use replica::{Tier, TierConfig};
pub(crate) use task::Tiering;
