//! Executes one compaction run of a replica, on a thread that the compactor starts.

use super::HistoryTaskDeps;
use crate::log::Work;
use crate::log::jobs::Report;
use duramen_history::{CompactionFailure, CompactionRunOutcome, Event};
use duramen_log::cold::Change;
use duramen_log::compact::{
    CompactionMode, CompactionRun, CompactionStepOutcome, TopicCompactionRules,
};
use duramen_log::producers::Aborted;
use duramen_log::{LogError, LogView};
use duramen_model::Offset;
use duramen_supervision::ExitReason;
use parking_lot::Mutex;
use slog::{error, info};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use std::{fmt, io};

/// The interval at which a compaction run checks that the log actor is still running, while it waits for the log to
/// accept a new cold file. Without this check, the run would wait for ever if the log's thread hung.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A compaction run's request to change the list of cold files. The run waits until it gets a response or the request
/// is dropped.
#[derive(Debug)]
pub(crate) struct ColdFileListChangeRequest {
    /// The change to apply. Dropping an unapplied change deletes its file, which requires the log's write fence. The
    /// compaction run therefore shares this slot, so that it can take an unapplied change back and drop it itself.
    pub(super) change: Arc<Mutex<Option<Change>>>,
    /// The channel that tells the compaction run whether the change was applied.
    pub(super) reply: SyncSender<Result<bool, LogError>>,
}

/// A compaction run that waits for the compactor.
pub(crate) struct CompactionRunTask {
    /// The partition's name, as `TOPIC/N`.
    pub partition: String,
    pub session: Arc<HistoryTaskDeps>,
    pub cancel: Arc<AtomicBool>,
    pub log: Arc<LogView>,
    /// The compaction rules. The run is cancelled if they change.
    pub rules: TopicCompactionRules,
    /// The offset up to which the compaction run reads the log. No open transaction starts before this offset.
    pub until: Offset,
    /// The offset from which all tombstones are kept.
    pub keep_tombstones_from: Offset,
    pub aborted: Aborted,
}

impl fmt::Debug for CompactionRunTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} until {}", self.partition, self.until)
    }
}

impl CompactionRunTask {
    /// Runs the compaction while holding the log's write fence. This method blocks. A panic leaves the replica intact,
    /// because compaction writes only new files that are not in use yet.
    pub fn run(&self) -> CompactionRunOutcome {
        match self.session.enter() {
            Some(_inside) => self.run_inside(),
            None => CompactionRunOutcome::Abandoned { has_changed: false },
        }
    }

    /// Logs that the compaction thread could not be started, and returns the outcome for the replica.
    pub fn report_spawn_failure(&self, source: io::Error) -> CompactionRunOutcome {
        let file = self.session.worker.plan.directory.display().to_string();
        let error = LogError::WriteFailed { action: "start of a thread", file, source };
        CompactionRunOutcome::Failed(self.session.report_failure("compaction", &error))
    }

    /// Logs a panic of the compaction run, and returns the outcome for the replica.
    pub fn report_panic(&self, exit: &ExitReason) -> CompactionRunOutcome {
        error!(self.session.worker.plan.logger, "compaction panicked"; "error" => %exit);
        CompactionRunOutcome::Failed(CompactionFailure::failed(format!(
            "compaction failed and will be retried: it {exit}"
        )))
    }

    fn run_inside(&self) -> CompactionRunOutcome {
        let plan = &self.session.worker.plan;
        let before = self.extent();
        let started_at = plan.clock.monotonic();
        let _running = plan.begin_background_work(Work::Compaction);
        let outcome = if self.is_wanted() { self.run_steps() } else { Ok(false) };
        let has_changed = self.extent() != before;
        match if self.is_wanted() { outcome } else { Ok(false) } {
            Ok(true) => {
                let took = plan.clock.monotonic().saturating_sub(started_at);
                let (end, _, bytes) = self.extent();
                info!(plan.logger, "compaction finished"; "cold_end" => end.0, "cold_bytes" => bytes,
                    "elapsed_ms" => took.as_millis() as u64);
                CompactionRunOutcome::Finished { took, has_changed }
            }
            Ok(false) => CompactionRunOutcome::Abandoned { has_changed },
            Err(error) => {
                CompactionRunOutcome::Failed(self.session.report_failure("compaction", &error))
            }
        }
    }

    /// Returns the cold files' end offset, compacted offset and size. Comparing these values before and after a
    /// compaction run shows whether the run changed anything.
    fn extent(&self) -> (Offset, Offset, u64) {
        let view = self.session.store.view();
        (view.end(), view.list().compacted, view.size_bytes())
    }

    fn is_wanted(&self) -> bool {
        !(self.session.has_stopped()
            || self.session.is_held()
            || self.cancel.load(Ordering::SeqCst))
    }

    /// Executes the steps of the run. Returns whether it ran to completion.
    fn run_steps(&self) -> Result<bool, LogError> {
        let session = &*self.session;
        session.report(Event::PassBegan);
        let _key_map = (self.rules.mode == CompactionMode::ByKey)
            .then(|| session.node().memory.charge(self.rules.map_bytes_max));
        let log = Arc::clone(&self.log);
        let store = Arc::clone(&session.store);
        let aborted = self.aborted.within(log.start()..self.until);
        let pass = CompactionRun::new(log, store, self.rules.clone(), self.until);
        let mut pass = pass.keeping_tombstones_from(self.keep_tombstones_from);
        let mut go_on = |progress| {
            session.published().set_progress(progress);
            self.is_wanted()
        };
        loop {
            let now = session.worker.plan.clock.wall();
            match pass.step(now, &|header| aborted.holds(header), &mut go_on)? {
                CompactionStepOutcome::Switch(change) => {
                    if !self.switch(change)? {
                        return Ok(false);
                    }
                    session.store.run_deferred_removals(|| !session.has_stopped())?;
                }
                CompactionStepOutcome::Finished => return Ok(true),
                CompactionStepOutcome::Cancelled | CompactionStepOutcome::Superseded => {
                    return Ok(false);
                }
            }
        }
    }

    /// Asks the open log to apply a change to the list of cold files. Returns whether the change was applied.
    fn switch(&self, change: Change) -> Result<bool, LogError> {
        let change = Arc::new(Mutex::new(Some(change)));
        let (reply, response) = sync_channel(1);
        let written = ColdFileListChangeRequest { change: Arc::clone(&change), reply };
        self.session.worker.reports.log.complete(Report::ColdFileWritten(written));
        let outcome = loop {
            match response.recv_timeout(POLL_INTERVAL) {
                Ok(outcome) => break outcome,
                Err(RecvTimeoutError::Timeout) if !self.session.has_stopped() => {}
                Err(_) => break Ok(false),
            }
        };
        let unlisted = change.lock().take();
        drop(unlisted);
        outcome
    }
}
