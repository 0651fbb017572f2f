//! Tiering without the store itself: what a listing of a partition's objects means, and how the next object is made
//! from local records. `docs/formats/tiered.md` has the layout.

pub(crate) mod floor;
mod listing;
mod object;
mod source;
#[cfg(test)]
mod tests;

pub use super::Local;
pub use floor::{floor, save_floor};
pub use listing::{Listing, Retention};
pub use object::{Object, conflict_name, partition_prefix, start_name};
