//! Object storage for backups and tiered topics: a directory, or S3 and what speaks its protocol.
//!
//! An object appears whole and durable, or not at all. Every request has a time limit and a bounded
//! number of retries, and a store that cannot answer is never taken for an empty one.

mod backend;
mod directory;
mod error;
mod location;
mod memory;
mod options;
mod s3;
mod store;
#[cfg(test)]
mod tests;
mod transport;
mod upload;

pub use error::StoreError;
pub use location::Location;
pub use memory::Faults;
pub use options::{Secret, StoreOptions};
pub use s3::is_endpoint;
pub use store::{Object, Store};
pub use upload::Upload;

/// The most that one call reads into memory. Larger objects are read by ranges.
pub const READ_BYTES_MAX: u64 = 256 << 20;
/// The most objects that one listing returns.
pub const LISTED_OBJECTS_MAX: usize = 10_000_000;
