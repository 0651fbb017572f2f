//! How far a consumer group is behind, and why.
//!
//! ```text
//! group, positions ─▶ Progress of each partition ─▶ History (the last two minutes) ─▶ Finding
//!                        ▲ measure: ends and times
//! ```
//!
//! Only [`measure`] asks anybody. The rest is pure, and gets the time as an argument.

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

/// What a node remembers of the groups that it coordinates. Callable from any thread.
pub trait HistoryApi: Send + Sync + fmt::Debug {
    /// The history of a group, which is empty if the node has not seen it yet.
    fn history(&self, group: &str) -> History;

    /// The time by which histories are kept, and the wall clock.
    fn now(&self) -> (Duration, Timestamp);
}
