//! Object storage for backups and tiered topics, in a directory or an S3-compatible bucket. Start reading at `Store` in
//! `store.rs`; `backend.rs` has the trait that each kind of store implements.
//!
//! An object appears whole and durable, or not at all. Every request has a timeout and is retried for a bounded time.
//! An unreachable store is never mistaken for an empty one. However, a server may return an incomplete listing, so only
//! a request for an object proves that it is absent.
//!
//! `object_store` speaks S3 over our own HTTP client (`transport.rs`), with our own retries (`retry.rs`) and checks of
//! responses (`exchange.rs`). The directory store is our own code, and cleans up after interrupted uploads. `memory.rs` is
//! a store with fault injection, for tests.

mod backend;
mod directory;
mod error;
mod exchange;
mod keys;
mod location;
mod memory;
mod options;
mod rejection;
mod retry;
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
pub use retry::Patience;
pub use s3::is_endpoint;
pub use store::{Object, Store};
pub use tls::{REISSUE_ADVICE, outdated_certificate};
pub use upload::Upload;
pub use xml::listing_page;

/// The maximum number of bytes that one call reads into memory. Larger objects are read by ranges.
pub const READ_BYTES_MAX: u64 = 256 << 20;
/// The maximum number of objects that one listing returns.
pub const LISTED_OBJECTS_MAX: usize = 10_000_000;
