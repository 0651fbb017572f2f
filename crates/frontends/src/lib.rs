//! The front ends: gRPC, HTTP, Kafka and DNS, on the listeners of [`net`]; and [`edge`], an HTTP cache that is no part
//! of a node. Internal to duramen.
//!
//! Front ends hold no state of the log. They check requests, pass them on through
//! [`duramen_api::topics::Topics`] and [`duramen_api::partition::Partition`], and translate the answers.

pub mod backend;
pub mod backup;
mod cache;
mod calls;
pub mod cluster;
pub mod compaction;
mod directory;
pub mod dns;
pub mod edge;
pub mod forward;
mod groups;
pub mod grpc;
pub mod health;
pub mod http;
pub mod integrity;
pub mod kafka;
mod keys;
pub mod links;
pub mod net;
mod observe;
pub mod peer_calls;
mod queue;
mod refusal;
pub mod route;
pub mod schemas;
pub mod transactions;
mod troubles;
mod users;
