//! The gRPC front end. It serves proglog's `log.v1`, duramen's own `duramen.v1`, health and reflection. The
//! administrative services are in `duramen-admin`, and are added through [`AdminServices`].
//!
//! Start reading at `serve.rs`, which serves connections, and `dispatch.rs`, which authorizes and routes calls.

mod acks;
mod admin;
mod count_back;
mod cursor;
pub mod deadline;
mod deleted;
mod dispatch;
mod fetch;
mod groups;
mod health;
mod holes;
mod idle;
mod key_filter;
mod keys;
mod log;
mod log_v1;
mod message_limit;
mod methods;
mod pauses;
mod peer;
mod peer_cold;
pub mod peer_condition;
mod peer_processes;
mod peer_transactions;
mod queue;
mod reauthorize;
mod relay;
mod reply;
mod serve;
mod unbuffered;
mod web;

use std::pin::Pin;
use tokio_stream::Stream;
use tonic::{Response, Status};

pub use admin::{AdminServices, BoxedService};
pub use dispatch::ConnectedClient;
pub use groups::GroupsServiceDeps;
pub use methods::{Forwarding, METHODS, PROTOCOL};
pub use peer::{PeerService, PeerServiceDeps};
pub use serve::{GrpcClusterDeps, GrpcFrontend, RpcLimits};
pub(super) use web::GrpcWebEndpoint;

/// The result of a gRPC method.
pub type GrpcResult<T> = Result<Response<T>, Status>;
/// The response stream of a server-streaming method.
pub type GrpcResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
