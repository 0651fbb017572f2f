//! Tiering moves old records from the local disk to an object store. `docs/dev/formats/tiered.md` describes the
//! objects.
//!
//! Start with `state.rs`, which holds a replica's knowledge of its objects. It is a pure state machine, and a part of
//! [`crate::history`]. A replica works on the store in *sync cycles* (also called turns), each a short sequence of
//! requests: `plan.rs` decides when a cycle is due, and `sync_cycle.rs` decides which requests it needs.
//! [`crate::actors::tiering`] makes those requests. `object.rs` and `listing.rs` interpret the names in the store.
//! Readers enter through `read.rs`, and share `cache.rs`.

mod cache;
pub(crate) mod explain;
pub(crate) mod floor;
mod listing;
mod marker;
pub(crate) mod metrics;
mod object;
mod objects;
mod plan;
mod read;
mod replica;
mod state;
mod status;
mod sync_cycle;
#[cfg(test)]
mod tests;

pub(crate) use cache::{CachedObjectRange, ObjectRangeRequest, PART_BYTES, TieredObjectCache};
pub use floor::{read_floor, save_floor};
pub use listing::{PartitionObjectListing, TieredRetentionLimits};
pub(crate) use marker::ObjectStoreIdentityMarker;
pub use object::{TieredObject, conflict_name, partition_prefix, start_name};
pub(crate) use objects::{check_marker, list_twice};
pub use objects::{copy_partition, list_again, list_objects, stored_end};
pub(crate) use replica::{ReplicaTieringDeps, TieredReplica};
pub use state::{ReplicaTieringState, TieringDiagnosticEvent, TopicTieringSettings};
pub use sync_cycle::{ObjectStoreRequest, ObjectStoreResponse};
