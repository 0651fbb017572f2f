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
mod directory;
pub mod dns;
pub mod edge;
mod groups;
pub mod grpc;
pub mod http;
pub mod kafka;
mod keys;
pub mod net;
mod observe;
pub mod peers;
mod queue;
mod refusal;
pub mod route;
pub mod schemas;
pub mod storage;
pub mod transactions;
mod users;
