//! The changes of a replica's list of cold files. All are made by jobs of the log, inside the fence.

use super::SwitchAnswer;
use super::session::Turn;
use crate::actors::log::open_log::OpenLog;
use crate::actors::log::worker::Stop;
use crate::api::compaction::CompactionState;
use crate::log::cold::{Change, ColdList};
use crate::log::{LogError, Removed, ResetTo};
use crate::model::{Disposition, Offset};
use crate::observe::Wait;
use slog::info;

impl OpenLog {
    /// Lists the file that a pass has written, unless the pass is no longer wanted.
    pub(in crate::actors::log) fn switch_cold(&self, answer: &SwitchAnswer) -> Result<(), Stop> {
        let _fenced = self.pass.enter()?;
        self.waits(Wait::Tend);
        let mut work = self.cold.work.lock();
        let is_wanted = !work.is_pass_stale && work.source.is_none() && !self.cold.is_held();
        let change = work.change.take_if(|_| is_wanted);
        drop(work);
        let start = self.log.view().start();
        match change.map_or(Ok(false), |change| self.cold.store.switch(*change, start)) {
            Err(error) if error.disposition() != Disposition::TellCaller => Err(error.into()),
            outcome => {
                // The pass stops waiting when the log ends.
                let _ = answer.send(outcome);
                Ok(())
            }
        }
    }

    /// Removes the cold records below `deleted`, and those that retention no longer allows.
    pub(in crate::actors::log) fn trim_cold(&self, deleted: Offset) -> Result<(), LogError> {
        let work = self.cold.work.lock();
        let (is_copying, is_passing) = (work.source.is_some(), work.pass == Turn::Running);
        drop(work);
        if is_copying || self.cold.store.view().is_empty() {
            return Ok(());
        }
        self.remove_cold(self.cold.store.view().remove_before(deleted))?;
        // Or a pass of a busy topic might never end.
        if is_passing {
            return Ok(());
        }
        let (options, log_bytes) = (&self.plan.options, self.log.view().size_bytes());
        let (age_max, bytes_max) = (options.retention_age_max, options.retention_bytes_max);
        let now = self.plan.clock.wall();
        let view = self.cold.store.view();
        self.remove_cold(
            self.bound_by_store(&view, view.retain(age_max, bytes_max, log_bytes, now)),
        )
    }

    fn remove_cold(&self, change: Option<Change>) -> Result<(), LogError> {
        let Some(change) = change else { return Ok(()) };
        let (store, log_start) = (&self.cold.store, self.log.view().start());
        let bytes = store.view().size_bytes().saturating_sub(change.list().size_bytes());
        let switched = self.unless_fatal(store.switch(change, log_start), "cold files stay")?;
        if switched == Some(true) && bytes > 0 {
            self.plan.metrics.retired_bytes.add(bytes);
            info!(self.plan.logger, "retention removed cold files"; "bytes" => bytes,
                "log_start" => store.view().start_with(log_start).0);
        }
        Ok(())
    }

    /// In place of `Log::retain`: removes the segments below `removable` that the cold files cover.
    pub(in crate::actors::log) fn release_to_cold(
        &mut self,
        removable: Offset,
    ) -> Result<Removed, LogError> {
        if self.log.is_aged() {
            let closed = self.log.close_segment();
            self.unless_fatal(closed, "an old segment stays open")?;
        }
        let view = self.cold.store.view();
        self.log.keep_after(self.plan.published.committed_index());
        self.log.truncate_before(if view.is_empty() {
            Offset(0)
        } else {
            view.end().min(removable)
        })
    }

    /// Resets the log, and replaces all cold files by those of `list`, which are here.
    pub(in crate::actors::log) fn reset_with_cold(
        &mut self,
        start: ResetTo,
        list: &ColdList,
    ) -> Result<(), LogError> {
        let (store, state) = (&self.cold.store, self.cold.state());
        let mut work = self.cold.work.lock();
        (work.is_pass_stale, work.source, state.notes().copied) = (true, None, None);
        let is_copying = work.is_copying;
        drop(work);
        // A copy for another snapshot removes files that it does not need. The leader sends a snapshot again.
        if is_copying || !store.missing(list)?.is_empty() {
            let file = self.plan.directory.display().to_string();
            let source = std::io::Error::other("the snapshot's cold files are not all here");
            return Err(LogError::ReadFailed { file, position_bytes: 0, source });
        }
        store.save_ahead(&list.taken_at(self.plan.clock.wall()))?;
        state.set_installing(true);
        // If anything but a full disk fails from here on, recovery publishes the list.
        self.log.reset(start).inspect_err(|error| state.set_installing(!error.is_disk_full()))?;
        // The log is reset, so no error may count as a refused append.
        store.reload().map_err(|error| LogError::Poisoned { cause: error.to_string() })?;
        state.set_installing(false);
        state.remind_each_round(state.is_in_use());
        let mut notes = state.notes();
        notes.damage = None;
        notes.enter(CompactionState::Clean, String::new());
        Ok(())
    }
}
