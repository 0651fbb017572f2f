//! The objects that hold a tiered topic's old records in an object store. `docs/dev/formats/tiered.md` describes them.
//!
//! Start with `object.rs` and `listing.rs`, which interpret the names in the store. `requests.rs` lists and copies
//! objects. `history/tiering/` decides what a replica uploads and deletes.

pub(crate) mod floor;
mod listing;
mod marker;
mod object;
mod requests;
#[cfg(test)]
mod tests;

pub use floor::{read_floor, save_floor};
pub use listing::{PartitionObjectListing, TieredRetentionLimits};
pub use marker::ObjectStoreIdentityMarker;
pub use object::{TieredObject, conflict_name, partition_prefix, start_name};
pub use requests::{check_marker, list_twice};
pub use requests::{copy_partition, list_again, list_objects, stored_end};
