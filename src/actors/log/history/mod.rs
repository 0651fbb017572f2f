//! Carries out what [`crate::history`] decides about a replica's old records.
//!
//! The log actor runs the state machine ([`runner`]). The node's [`Compactor`] runs passes ([`pass`]). Passes and
//! copies ([`copy`]) only write files that are not listed. The list changes in jobs of the log alone ([`list`]), so in
//! one order with the log's own changes. [`crate::actors::tier`] makes the requests to the store.

mod compactor;
mod context;
mod copy;
mod list;
mod measure;
mod pass;
mod published;
mod runner;
mod session;

pub(crate) use compactor::Compactor;
pub(crate) use context::{ColdPeers, HistoryContext, Holds, RecordsHold};
pub(super) use copy::CopyTask;
pub(super) use pass::WrittenFile;
pub(crate) use published::PublishedHistory;
pub(crate) use runner::HistoryEvent;
pub(super) use runner::Runner;
pub(super) use session::Session;
