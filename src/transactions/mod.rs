//! Transactions in a running node. The coordinator's decisions are made by the pure state machine in
//! [`duramen_services::transactions`]. This module runs that state machine, and implements the partition side of
//! transactions.
//!
//! Start reading at `coordinator.rs`, which handles client requests. `markers.rs` delivers the outcome to the
//! participants, `watch.rs` finishes transactions that timed out or were left by an earlier coordinator, and `pause.rs`
//! pauses commits for a backup. `orphans.rs` aborts the transactions that a recovery has left without a coordinator.
//!
//! In a partition, `propose.rs` passes batches and markers to the raft actor, which admits them by the rules in
//! `sequences/` and publishes the result (`raft_actor.rs`, `settled.rs`). `isolation.rs` hides open and aborted
//! transactions from readers, and `open_log.rs` keeps the data that transactions need durable. The on-disk format is in
//! [`crate::log::producers`].

pub(crate) mod coordinator;
pub(crate) mod explain;
pub(crate) mod isolation;
pub(crate) mod log_metrics;
mod markers;
pub(crate) mod metrics;
mod open_log;
mod orphans;
pub(crate) mod pause;
mod propose;
mod raft_actor;
pub(crate) mod sequences;
pub mod settled;
mod watch;
