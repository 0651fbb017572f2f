//! gRPC: `log.v1` of *Distributed Services with Go*, duramen's own `duramen.v1`, health and reflection.

mod acks;
mod admin;
mod cursor;
mod deadline;
mod deleted;
mod directory;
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
mod observe;
mod pauses;
mod peer;
mod peer_cold;
mod peer_condition;
mod queue;
mod reauthorize;
mod relay;
mod reply;
mod schemas;
mod serve;
mod transactions;
mod web;

use std::pin::Pin;
use tokio_stream::Stream;
use tonic::{Response, Status};

pub use admin::{AdminService, Backups};
pub(super) use dispatch::Client;
pub use groups::GroupParts;
pub use methods::PROTOCOL;
pub use peer::{PeerParts, PeerService};
pub use serve::{GrpcFrontend, RpcLimits};
pub(super) use web::GrpcWeb;

/// What a method answers.
pub(crate) type Answer<T> = Result<Response<T>, Status>;
/// What a method answers that has a stream of responses.
type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;
