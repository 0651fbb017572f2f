//! HTTP: the API of chapter 1 of *Distributed Services with Go*
//! ("the book") on `/`, records as JSON on `/v1`, health, metrics and the web console.

mod admit;
mod body;
mod book;
mod console;
mod crowding;
mod directory;
mod error;
#[cfg(any(debug_assertions, fuzzing))]
pub mod fuzz;
mod health;
mod json;
mod measured;
mod observe;
mod origin;
mod queue;
mod records;
mod reports;
mod serve;

pub use measured::PROTOCOL;
pub use origin::HostNames;
pub use reports::{Report, Reports};
pub use serve::{HttpFrontend, HttpLimits};
