//! The front ends: gRPC, HTTP, Kafka and DNS.
//!
//! Front ends hold no state of the log. They check requests, pass them on through
//! [`crate::api::topics::TopicsApi`] and [`crate::api::partition::PartitionApi`], and translate the answers.

pub mod backend;
mod calls;
pub mod cluster;
mod directory;
pub mod dns;
pub mod forward;
mod groups;
pub mod grpc;
pub mod http;
pub mod kafka;
pub mod links;
mod observe;
pub mod queue;
mod refusal;
pub mod route;
