//! The transaction coordinator. Its decisions are made by the pure state machine in
//! [`duramen_services::transactions`]. This module runs that state machine.
//!
//! Start reading at `coordinator.rs`, which handles client requests. `markers.rs` delivers the outcome to the
//! participants, `watch.rs` finishes transactions that timed out or were left by an earlier coordinator, and `pause.rs`
//! pauses commits for a backup. `orphans.rs` aborts the transactions that a recovery has left without a coordinator.
//!
//! A partition admits batches and markers by the rules in `duramen_actors::partition::sequences`.

pub mod coordinator;
mod markers;
pub mod metrics;
mod orphans;
pub mod pause;
mod watch;
