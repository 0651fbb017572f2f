//! The context that a task needs to write to a replica's directory, when it compacts records or copies cold files. The
//! context is valid until the log actor stops.

use super::{HistoryEvent, NodeHistoryState};
use crate::log::plan::{CounterIncrementGuard, LogPlan};
use crate::log::worker::LogWorker;
use crate::partition::history::PublishedHistory;
use duramen_history::objects::{read_floor, save_floor};
use duramen_history::{CompactionFailure, Event};
use duramen_log::cold::ColdFileStore;
use duramen_log::{Log, LogError};
use duramen_model::{Offset, with_causes};
use duramen_supervision::{FenceToken, FencedDiskWriteGuard};
use slog::warn;
use std::fmt;
use std::sync::Arc;

pub(crate) struct HistoryTaskDeps {
    pub(super) worker: LogWorker,
    fence: FenceToken,
    pub store: Arc<ColdFileStore>,
    /// The replica's start offset at the time when tiering was enabled. See [`Event::Opened`].
    pub(super) floor: Option<Offset>,
}

impl fmt::Debug for HistoryTaskDeps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HistoryTaskDeps")
    }
}

impl HistoryTaskDeps {
    /// Opens the cold files and publishes them. This function blocks. The caller must hold the log's write fence, and
    /// must have opened the log.
    pub(crate) fn open(
        worker: &LogWorker,
        fence: &FenceToken,
        log: &Log,
    ) -> Result<Arc<Self>, LogError> {
        let plan = &worker.plan;
        let store = ColdFileStore::open(Arc::clone(&plan.disk), &plan.directory)?;
        let store = Arc::new(store.with_space(Arc::clone(log.space())));
        let floor = load_floor(plan, store.view().start_with(log.view().start()));
        plan.published.history().publish_store(Arc::clone(&store));
        Ok(Arc::new(Self { worker: worker.clone(), fence: fence.clone(), store, floor }))
    }

    /// Returns whether a running backup forbids removing records. The state machine checks this before it starts
    /// compaction or retention, and these check again before they remove anything.
    pub fn is_held(&self) -> bool {
        self.node().backup_holds.is_held()
    }

    /// Saves and reports the start offset of a replica that has just become tiered. This method blocks, and the caller
    /// must hold the log's write fence.
    pub(crate) fn begin_tiering(&self, log_start: Offset) {
        let floor = load_floor(&self.worker.plan, self.store.view().start_with(log_start));
        self.report(Event::TieringBegan { floor });
    }

    pub(super) fn node(&self) -> &NodeHistoryState {
        &self.worker.plan.shared.history
    }

    pub(super) fn published(&self) -> &PublishedHistory {
        self.worker.plan.published.history()
    }

    pub(super) fn report(&self, event: Event) {
        self.worker.reports.log.complete(HistoryEvent(event));
    }

    /// Whether the log actor has stopped.
    pub(super) fn has_stopped(&self) -> bool {
        self.worker.reports.is_actor_stopped()
    }

    /// Acquires the guards needed to write to the replica's directory, or returns `None` if the log actor has stopped.
    /// While they are held, the log counts as open, so the directory cannot be deleted or reused by another replica.
    pub(super) fn enter(&self) -> Option<(FencedDiskWriteGuard<'_>, CounterIncrementGuard)> {
        // Mark the log as open before checking the actor. A log is closed only after its actor has stopped, so if the
        // actor is still running, the code that later closes the log is sure to see the mark.
        let open = self.worker.plan.count_open();
        let fenced = self.fence.enter().ok()?;
        if self.has_stopped() {
            return None;
        }
        Some((fenced, open))
    }

    /// Logs a failure of `what`, and schedules a check of any damaged files.
    pub(super) fn report_failure(&self, what: &str, error: &LogError) -> CompactionFailure {
        self.worker.plan.published.damage().note(error);
        warn!(self.worker.plan.logger, "{what} failed"; "error" => with_causes(error));
        CompactionFailure::from_log_error(what, error)
    }
}

/// Loads the offset at which a replica's tiering began, or saves `local_start` as that offset if none is saved yet. A
/// failure does not stop the replica, because tiering may be the only way to free its full disk.
fn load_floor(plan: &LogPlan, local_start: Offset) -> Option<Offset> {
    plan.published.tier()?;
    let disk = &*plan.disk;
    let directory = &plan.directory;
    let mut found = None;
    let outcome = read_floor(disk, directory).and_then(|saved| {
        found = Some(saved.unwrap_or(local_start));
        saved.map_or_else(|| save_floor(disk, directory, local_start), |_| Ok(()))
    });
    if let Err(error) = outcome {
        warn!(plan.logger, "tiering's start offset is not saved"; "error" => with_causes(&error));
    }
    found
}
