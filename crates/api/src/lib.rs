//! What a front end or a service may ask of a node: find, propose, read, describe,
//! change, observe. Traits with their types, which the crate `duramen` implements, and the
//! tables that these publish: which nodes there are, and which replicas lead.
//!
//! Internal to duramen: only the types that its released modules name are stable.

pub mod addresses;
#[doc(hidden)]
pub mod append;
pub mod changes;
pub mod compaction;
#[doc(hidden)]
pub mod conditions;
pub mod confirm;
pub mod control;
#[doc(hidden)]
pub mod current_topic;
pub mod directory;
pub mod ends;
pub mod groups;
#[doc(hidden)]
pub mod keys;
pub mod lag;
pub mod leadership;
#[doc(hidden)]
pub mod names;
pub mod observe;
pub mod partition;
mod partition_errors;
mod partition_object;
mod parts;
pub mod plugins;
pub mod presence;
pub mod producers;
pub mod queue;
pub mod readers;
pub mod readiness;
mod reads;
mod reason;
mod record_faults;
pub mod replicas;
#[doc(hidden)]
pub mod schemas;
pub mod tiering;
pub mod topics;
pub mod transactions;

// Released types name this path.
#[doc(hidden)]
pub use transactions as coordinator;
