//! The state that a partition's actors keep and publish. Nothing here knows an actor.
//!
//! Start with [`published`], from which reads are served. It includes the state of old records (`history.rs`,
//! `tiered.rs`), of transactions (`settled.rs`) and of the key index ([`table`]). `sequences/` admits producers' batches,
//! [`gather`] decides when a flush starts, and [`peers`] sends Raft messages. `facts.rs` is what a replica reports for
//! diagnosis.

pub mod ack_hold;
pub(crate) mod commit_demand;
pub(crate) mod commit_wait;
pub mod entry_memory;
pub mod facts;
pub mod gather;
pub mod group_problem;
pub mod history;
pub mod peers;
pub mod published;
pub mod rollback;
pub(crate) mod sequences;
pub mod service_failures;
pub(crate) mod settled;
pub mod table;
pub mod tiered;
