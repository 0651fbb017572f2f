//! Runs one pass of a replica on the compactor's thread.

use super::session::{Session, Turn};
use super::state::Request;
use crate::actors::log::jobs::Report;
use crate::actors::log::worker::Stop;
use crate::api::compaction::CompactionState;
use crate::log::cold::Change;
use crate::log::compact::{Pass, Step};
use crate::log::producers::Aborted;
use crate::log::{LogError, LogView};
use crate::model::Offset;
use slog::info;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

/// How often a pass that waits for its job checks whether the log has ended.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after a pass that changed nothing.
const PAUSE: Duration = Duration::from_secs(10);

/// Tells a pass whether its change was listed.
pub(in crate::actors::log) type SwitchAnswer = SyncSender<Result<bool, LogError>>;

/// A pass that waits for its turn.
pub(super) struct PassTask {
    pub session: Arc<Session>,
    pub log: Arc<LogView>,
    /// It reads the log up to here. No transaction before this offset is open.
    pub until: Offset,
    /// No tombstone from this offset on expires.
    pub kept_from: Offset,
    pub aborted: Aborted,
    /// Whether it is the pass that a client asked for.
    pub is_requested: bool,
}

impl PassTask {
    /// Blocks. A panic restarts the partition.
    pub fn run(self) {
        self.session.worker.run(|| -> Result<(), Stop> {
            if let Some(_inside) = self.session.enter() {
                self.run_inside();
            }
            Ok(())
        });
    }

    fn run_inside(&self) {
        let (session, begun) = (&*self.session, self.session.now());
        let before = self.extent();
        session.work.lock().pass = Turn::Running;
        let outcome = if self.is_wanted() { self.steps() } else { Ok(false) };
        // Dropping it removes its file, which must happen inside the fence.
        let unlisted = session.work.lock().change.take();
        drop(unlisted);
        let outcome = if self.is_wanted() { outcome } else { Ok(false) };
        match &outcome {
            Ok(true) => self.finished(session.now().saturating_sub(begun)),
            Ok(false) => {}
            Err(error) => session.failed("the pass", error),
        }
        let mut work = session.work.lock();
        work.pass = Turn::None;
        if self.extent() == before {
            work.pause_until = session.now() + PAUSE;
        }
        let mut notes = session.state().notes();
        // A request that came meanwhile is still new, and gets a pass of its own.
        if self.is_requested && notes.request != Request::New && !matches!(outcome, Ok(false)) {
            notes.request = Request::Passed;
        }
        drop((notes, work));
        session.worker.reports.log.complete(Report::PassEnded);
    }

    /// What every pass with an effect changes.
    fn extent(&self) -> (Offset, Offset, u64) {
        let view = self.session.store.view();
        (view.end(), view.list().compacted, view.size_bytes())
    }

    fn is_wanted(&self) -> bool {
        let work = self.session.work.lock();
        let is_ended = self.session.is_over() || self.session.is_held();
        !is_ended && !work.is_pass_stale && work.source.is_none()
    }

    /// Returns whether the pass has reached its end.
    fn steps(&self) -> Result<bool, LogError> {
        let session = &*self.session;
        session.state().notes().enter(CompactionState::Running, "a pass runs".into());
        let (log, store) = (Arc::clone(&self.log), Arc::clone(&session.store));
        let aborted = self.aborted.within(log.start()..self.until);
        let pass = Pass::new(log, store, session.plan().rules.clone(), self.until);
        let mut pass = pass.keeping_tombstones_from(self.kept_from);
        let mut go_on = |progress| {
            session.state().progressed(progress);
            self.is_wanted()
        };
        loop {
            let now = session.worker.plan.clock.wall();
            match pass.step(now, &|header| aborted.holds(header), &mut go_on)? {
                Step::Switch(change) => {
                    if !self.switch(change)? {
                        return Ok(false);
                    }
                }
                Step::Finished => return Ok(true),
                Step::Cancelled | Step::Superseded => return Ok(false),
            }
        }
    }

    /// Has the open log list a change. Returns whether it did.
    fn switch(&self, change: Change) -> Result<bool, LogError> {
        let session = &*self.session;
        session.work.lock().change = Some(Box::new(change));
        let (answer, answered) = sync_channel(1);
        session.worker.reports.log.complete(Report::ColdFileWritten(answer));
        loop {
            match answered.recv_timeout(LOOK_INTERVAL) {
                Ok(outcome) => return outcome,
                Err(RecvTimeoutError::Timeout) if !session.is_over() => {}
                Err(_) => return Ok(false),
            }
        }
    }

    fn finished(&self, took: Duration) {
        let (plan, view) = (&self.session.worker.plan, self.session.store.view());
        info!(plan.logger, "a pass ended"; "cold_end" => view.end().0,
            "cold_bytes" => view.size_bytes(), "elapsed_ms" => took.as_millis() as u64);
        let status = &mut self.session.state().notes().status;
        status.passes += 1;
        (status.last_pass, status.last_pass_took) = (Some(plan.clock.wall()), took);
    }
}
