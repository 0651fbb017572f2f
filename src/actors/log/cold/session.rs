//! What one generation of an open log shares with the pass or the copy that it has started.

use super::state::{ColdState, with_repair};
use super::{ColdPlan, ColdSource};
use crate::actors::log::plan::Counted;
use crate::actors::log::worker::Worker;
use crate::api::compaction::CompactionState;
use crate::log::LogError;
use crate::log::cold::{Change, ColdStore};
use crate::model::{Offset, with_causes};
use crate::supervision::{FenceGuard, FencePass};
use parking_lot::Mutex;
use slog::warn;
use std::sync::Arc;
use std::time::Duration;

/// How long after a failure no pass or copy starts by itself.
const RETRY_AFTER: Duration = Duration::from_secs(30);

pub(in crate::actors::log) struct Session {
    pub(super) worker: Worker,
    pass: FencePass,
    pub store: Arc<ColdStore>,
    /// Locked before the notes of [`ColdState`].
    pub(super) work: Mutex<Work>,
}

/// The work on other threads. A pass and a copy never run together: they may write files of the same name.
#[derive(Default)]
pub(super) struct Work {
    pub pass: Turn,
    /// The log was reset since the pass was queued.
    pub is_pass_stale: bool,
    /// What the pass wants the open log to list.
    pub change: Option<Box<Change>>,
    /// The leader's files that are wanted here. Meanwhile the own list stays as it is: it may name some of them.
    pub source: Option<Arc<ColdSource>>,
    pub is_copying: bool,
    /// After a failure: when to try again.
    pub retry_at: Duration,
    /// After a pass that changed nothing: when the next may start. Else one would follow another without end.
    pub pause_until: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Turn {
    #[default]
    None,
    Queued,
    Running,
}

impl Session {
    /// Opens the cold files and publishes them. Blocks; call it inside the fence, after the log is open.
    pub fn open(
        worker: &Worker,
        pass: &FencePass,
        log_start: Offset,
    ) -> Result<Arc<Self>, LogError> {
        let plan = &worker.plan;
        let store = Arc::new(ColdStore::open(Arc::clone(&plan.disk), &plan.directory)?);
        super::tier::load_floor(plan, store.view().start_with(log_start));
        plan.published.cold().opened(Arc::clone(&store));
        let (worker, pass) = (worker.clone(), pass.clone());
        Ok(Arc::new(Self { worker, pass, store, work: Mutex::default() }))
    }

    /// Whether `Log::retain` may run. It would leave a gap behind cold files, or behind those that a pass is writing.
    pub fn allows_retention(&self) -> bool {
        self.store.view().is_empty() && self.work.lock().pass != Turn::Running
    }

    pub(super) fn plan(&self) -> &ColdPlan {
        &self.worker.plan.shared.cold
    }

    pub(super) fn state(&self) -> &ColdState {
        self.worker.plan.published.cold()
    }

    pub(super) fn now(&self) -> Duration {
        self.worker.plan.clock.monotonic()
    }

    /// Whether the log's actor has ended.
    pub(super) fn is_over(&self) -> bool {
        self.worker.reports.is_over()
    }

    /// Permits writing to the replica's directory; `None` if this generation has ended. The log counts as open
    /// meanwhile, so that the directory is neither deleted nor given to a replica with another fence.
    pub(super) fn enter(&self) -> Option<(FenceGuard<'_>, Counted)> {
        // Counted first: the log is closed only after its actor has ended.
        let open = self.worker.plan.opened();
        let fenced = self.pass.enter().ok().filter(|_| !self.is_over())?;
        Some((fenced, open))
    }

    /// Reports a failure of `what`, which has changed nothing, and puts off the next attempt.
    pub(super) fn failed(&self, what: &str, error: &LogError) {
        self.worker.plan.published.damage().note(error);
        let cause = with_causes(error);
        warn!(self.worker.plan.logger, "{what} failed"; "error" => &cause);
        let (state, reason) = match error {
            LogError::DiskFull { .. } => (
                CompactionState::DiskFull,
                format!("{what} stopped: {cause}; it is tried again when the disk has room"),
            ),
            LogError::Corrupt { .. } | LogError::Undecodable { .. } => {
                (CompactionState::Damaged, with_repair(&format!("{what} stopped: {cause}")))
            }
            _ => (CompactionState::Failed, format!("{what} failed, and is tried again: {cause}")),
        };
        self.work.lock().retry_at = self.now() + RETRY_AFTER;
        self.state().notes().enter(state, reason);
        self.state().remind_each_round(true);
    }
}
