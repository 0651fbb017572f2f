//! The front ends: gRPC, HTTP, Kafka and DNS, on the listeners of [`duramen_net`]. Internal to duramen.
//!
//! Front ends hold no log state. They check requests, pass them on through [`duramen_api::topics::Topics`] and
//! [`duramen_api::partition::Partition`], and translate the responses. Start reading at `backend.rs`, and then at the
//! `serve.rs` of a protocol.
//!
//! Administrative requests are in `duramen-admin`, which is compiled without optimisation. The `admin.rs` of each
//! protocol is the interface between the two crates.

pub mod backend;
pub mod cache;
mod calls;
pub mod dns;
pub mod grpc;
pub mod http;
pub mod kafka;
mod keys;
mod queue;

pub use queue::{namespace_name, shard_count};
