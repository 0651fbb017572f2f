//! Makes all requests of a node to its object store. [`crate::tiering`] decides which requests a replica needs.

mod access;
mod context;
mod deleted;
mod loads;
mod marking;
mod requests;

pub(crate) use access::{Order, StoreAccess};
pub(crate) use context::Tiering;
