//! Transactions in a running node. The coordinator's decisions are the pure state machine
//! [`duramen_services::transactions`]; this module runs it, and holds the partitions' side.
//!
//! Start with `coordinator.rs`, which takes the requests of clients. `markers.rs` then delivers the outcome to the
//! participants, `watch.rs` finishes what timed out or what an earlier coordinator left, and `pause.rs` holds commits
//! back for a backup.
//!
//! In a partition, `propose.rs` passes batches and markers to the raft actor, which admits them by `sequences/` and
//! publishes the result (`raft_actor.rs`, `settled.rs`). `isolation.rs` hides open and aborted transactions from
//! readers, and `open_log.rs` keeps the log from losing what they need. The stored form is [`crate::log::producers`].

pub(crate) mod coordinator;
pub(crate) mod explain;
pub(crate) mod isolation;
pub(crate) mod log_metrics;
mod markers;
pub(crate) mod metrics;
mod open_log;
pub(crate) mod pause;
mod propose;
mod raft_actor;
pub(crate) mod sequences;
pub mod settled;
mod watch;
