//! The HTTP front end. It serves the JSON form of `log.v1` on `/`, records as JSON on `/v1`, the work queue, health and
//! metrics. `duramen-admin` adds its routes and the web console through [`AdminRoutes`]. `openapi/` describes the whole
//! port. Start reading at `routes.rs` and `serve.rs`.

mod admin;
mod auth;
pub mod body;
pub mod error;
pub mod fields;
#[cfg(any(debug_assertions, fuzzing))]
pub mod fuzz;
mod health;
mod json;
mod keys;
mod log_v1;
mod metrics_only;
mod multi_partition;
mod offload;
pub mod openapi;
mod origin;
mod overload;
mod queue;
mod records;
mod request_metrics;
mod routes;
pub mod schemas;
mod serve;

pub use admin::AdminRoutes;
pub use metrics_only::serve_metrics;
pub use origin::AllowedHostNames;
pub use request_metrics::PROTOCOL;
pub use routes::{RouteTable, route_paths, router_of};
pub use serve::{HEADER_READ_MAX, HttpFrontend, HttpLimits};
