//! Carries out what [`crate::history`] decides about a replica's old records.
//!
//! Start with [`log_actor`], where the log actor runs the state machine. It calls two other actors ([`calls`]):
//! [`crate::actors::compactor`] executes compaction runs ([`pass`]), and [`crate::actors::tiering`] makes the requests
//! to the store.
//!
//! Compaction runs and copies ([`copy`]) only write files that are not listed yet. The list of cold files changes only
//! in jobs of the log ([`list`]), so those changes are ordered with the log's own.

mod calls;
mod context;
mod copy;
mod list;
mod log_actor;
mod measure;
pub(crate) mod pass;
mod published;
mod session;

pub(crate) use context::{BackupHoldCounter, ColdPeers, HistoryContext, RecordsHold};
pub(crate) use copy::ColdCopyTask;
pub(crate) use log_actor::HistoryEvent;
pub(crate) use log_actor::HistoryRunner;
pub(crate) use pass::WrittenFile;
pub(crate) use published::PublishedHistory;
pub(crate) use session::HistorySession;
