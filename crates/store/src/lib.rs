//! Object storage for backups and tiered topics: a directory, or S3 and what speaks its protocol.
//!
//! An object appears whole and durable, or not at all. Every request has a time limit, and is repeated
//! for a bounded time. A store that cannot answer is never taken for an empty one. But a server may
//! list too little: that an object is absent is known only from a request for it.

mod backend;
mod directory;
mod error;
mod exchange;
mod keys;
mod location;
mod memory;
mod options;
mod patience;
mod rejection;
mod s3;
mod store;
#[cfg(test)]
mod tests;
mod tls;
mod transport;
mod upload;
mod xml;

pub use error::StoreError;
pub use location::Location;
pub use memory::Faults;
pub use options::{Secret, StoreOptions};
pub use patience::Patience;
pub use s3::is_endpoint;
pub use store::{Object, Store};
pub use tls::{REISSUE_ADVICE, Trusted, outdated_certificate};
pub use upload::Upload;
pub use xml::listing_page;

/// The most that one call reads into memory. Larger objects are read by ranges.
pub const READ_BYTES_MAX: u64 = 256 << 20;
/// The most objects that one listing returns.
pub const LISTED_OBJECTS_MAX: usize = 10_000_000;
