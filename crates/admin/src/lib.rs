//! The administrative requests of all ports, the web console and the schema registry's API. Internal to duramen.
//!
//! The `release` profile does not optimise this crate, so nothing here may run for each record, commit or job. The node
//! plugs [`grpc::GrpcServices`], [`http::AdminRouteDependencies`] and [`kafka::serve`] into the front ends, which
//! authenticate each request and check its method's permission first.

pub mod backup;
mod console;
mod directory;
pub mod grpc;
pub mod http;
pub mod kafka;
mod observe;
pub mod schemas;
mod topic_deletion;
mod users;
