//! Carries out what [`duramen_history`] decides about a replica's old records.
//!
//! Start with `log_actor`, where the log actor runs the state machine. It calls two other actors (`calls`):
//! [`crate::compactor`] executes compaction runs (`compaction_run`), and [`crate::tiering`] makes the
//! requests to the object store.
//!
//! Compaction and the copying of a leader's cold files (`copy`) write only new files, which are not in the replica's
//! list of cold files yet. That list is changed only by log jobs (`list`), so its changes are ordered with the log's
//! other writes.

mod ages;
mod calls;
pub(crate) mod compaction_run;
mod context;
mod copy;
mod list;
mod log_actor;
mod measure;
mod session;

pub(crate) use compaction_run::ColdFileListChangeRequest;
pub use context::{ColdFilePeerClient, NodeHistoryState, RetentionHoldCounter, RetentionHoldGuard};
pub(crate) use copy::ColdFileCopyTask;
pub(crate) use log_actor::HistoryEvent;
pub(crate) use log_actor::HistoryRunner;
pub(crate) use session::HistoryTaskDeps;
