//! HTTP: the JSON form of `log.v1` on `/`, records as JSON on `/v1`, the work queue, health, metrics and the web console.
//! `openapi/` describes all of it.

mod admit;
mod body;
mod console;
mod crowding;
mod directory;
mod error;
mod faults;
mod fields;
#[cfg(any(debug_assertions, fuzzing))]
pub mod fuzz;
mod health;
mod json;
mod keys;
mod log_v1;
mod measured;
mod metrics_only;
mod observe;
mod openapi;
mod origin;
mod queue;
mod records;
mod reports;
mod schemas;
mod serve;
mod spread;

pub use measured::PROTOCOL;
pub use metrics_only::serve_metrics;
pub use origin::HostNames;
pub use reports::{Report, Reports};
pub use serve::{HEADER_READ_MAX, HttpFrontend, HttpLimits};
