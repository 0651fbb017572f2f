//! HTTP: the API of chapter 1 of *Distributed Services with Go*
//! ("the book") on `/`, records as JSON on `/v1`, health and metrics.

mod admit;
mod body;
mod book;
mod directory;
mod error;
mod health;
pub(crate) mod hostile;
mod json;
mod measured;
mod observe;
mod page;
mod queue;
mod records;
mod serve;

pub use measured::PROTOCOL;
pub use serve::{HttpFrontend, HttpLimits};
