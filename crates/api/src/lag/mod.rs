//! Measures how far a consumer group lags behind, and diagnoses why. Start reading at `GroupPartitionProgress` in
//! `progress.rs`.
//!
//! ```text
//! committed offsets ─▶ progress of each partition ─▶ history (the last two minutes) ─▶ diagnosis
//!                        ▲ measure: ends and times
//! ```
//!
//! Only [`measure`] sends requests. Everything else is pure, and takes the time as an argument.

mod findings;
pub mod gaps;
mod history;
mod progress;
mod rates;
pub mod share;
#[cfg(test)]
mod tests;
mod wording;

pub use findings::{GroupDiagnosis, GroupDiagnosisKind, Severity, diagnose_group};
pub use history::{GroupLagHistory, LOOK_INTERVAL};
pub use progress::{
    GroupPartitionProgress, OffsetTimestampCache, measure, oldest, progress_of, total, total_lag,
    unread,
};
pub use wording::quoted;

use duramen_model::Timestamp;
use std::fmt;
use std::time::Duration;

/// Provides the lag histories of the consumer groups that a node coordinates. Callable from any thread.
pub trait LagHistoryApi: Send + Sync + fmt::Debug {
    /// Returns the lag history of a consumer group. The history is empty if the node has not sampled the group yet.
    fn history(&self, group: &str) -> GroupLagHistory;

    /// Returns the current time on the monotonic clock that the samples use, and on the wall clock.
    fn now(&self) -> (Duration, Timestamp);
}
