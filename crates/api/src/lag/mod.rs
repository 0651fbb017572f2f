//! Measures how far a consumer group lags behind, and diagnoses why. Start reading at `Progress` in `progress.rs`.
//!
//! ```text
//! group, positions ─▶ Progress of each partition ─▶ History (the last two minutes) ─▶ Finding
//!                        ▲ measure: ends and times
//! ```
//!
//! Only [`measure`] sends requests. Everything else is pure, and takes the time as an argument.

mod findings;
mod history;
mod pace;
mod progress;
pub mod share;
#[cfg(test)]
mod tests;
mod wording;

pub use findings::{Finding, Kind, Severity, findings};
pub use history::{History, LOOK_INTERVAL};
pub use progress::{Progress, Times, measure, oldest, progress_of, unread};
pub use wording::{quoted, start_consumers};

use duramen_model::Timestamp;
use std::fmt;
use std::time::Duration;

/// Access to the histories of the groups that a node coordinates. Callable from any thread.
pub trait HistoryApi: Send + Sync + fmt::Debug {
    /// The history of a group, which is empty if the node has not seen it yet.
    fn history(&self, group: &str) -> History;

    /// Returns the time of the clock that histories use, and the wall-clock time.
    fn now(&self) -> (Duration, Timestamp);
}
