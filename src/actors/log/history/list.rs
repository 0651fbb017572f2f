//! Changes a replica's list of cold files. Every change runs as a job of the log, and holds the log's write fence.

use super::ColdFileListChangeRequest;
use crate::log::open_log::OpenLogWithJobState;
use crate::log::worker::LogWorkerFailure;
use duramen_history::Event;
use duramen_log::cold::{Change, ColdList};
use duramen_log::{Local, LogError, Removed, ResetTo, RetentionInputs};
use duramen_model::{Disposition, Offset};
use duramen_observe::Wait;
use slog::info;
use std::sync::Arc;

impl OpenLogWithJobState {
    /// Adds the file that a compaction run has written to the list of cold files, unless a backup has begun.
    pub(crate) fn switch_cold(
        &self,
        written: &ColdFileListChangeRequest,
    ) -> Result<(), LogWorkerFailure> {
        let _fenced = self.fence.enter()?;
        self.set_wait_reason(Wait::Tend);
        let change = written.change.lock().take_if(|_| !self.cold.is_held());
        let start = self.log.view().start();
        match change.map_or(Ok(false), |change| self.cold.store.switch(change, start)) {
            Err(error) if error.disposition() != Disposition::TellCaller => Err(error.into()),
            outcome => {
                // A failed send is ignored. It means that the compaction run stopped waiting, as it does when the log
                // actor stops.
                let _ = written.reply.send(outcome);
                Ok(())
            }
        }
    }

    /// Removes the records in cold files that are below `deleted`.
    pub(crate) fn delete_cold(&self, deleted: Offset) -> Result<(), LogError> {
        self.remove_cold(self.cold.store.view().remove_before(deleted))
    }

    /// Removes the records in cold files that exceed the retention limits and are below `granted`. Returns the offset up
    /// to which records exceed the limits.
    pub(crate) fn retain_cold(
        &self,
        inputs: RetentionInputs,
        granted: Offset,
    ) -> Result<Offset, LogError> {
        let age_max = inputs.now.and(self.config.options.retention_age_max);
        let bytes_max = self.config.options.retention_bytes_max;
        let now = inputs.now.unwrap_or_default();
        let view = self.cold.store.view();
        let change = if self.config.tier.is_some() {
            view.evict(age_max, bytes_max, self.log.view().size_bytes(), now)
        } else {
            let local = Local { log: self.log.view(), cold: Arc::clone(&view) };
            view.retain(age_max, bytes_max, local.bytes_after_cold(), now)
        };
        let wanted = change.map_or(view.start(), |change| change.list().start);
        let wanted = wanted.max(inputs.expired_before.min(view.end()));
        self.delete_cold(wanted.min(granted))?;
        Ok(wanted)
    }

    fn remove_cold(&self, change: Option<Change>) -> Result<(), LogError> {
        let Some(change) = change else { return Ok(()) };
        let store = &self.cold.store;
        let log_start = self.log.view().start();
        let bytes = store.view().size_bytes().saturating_sub(change.list().size_bytes());
        let switched = self.unless_fatal(store.switch(change, log_start), "cold files stay")?;
        if switched == Some(true) && bytes > 0 {
            self.plan.metrics.retired_bytes.add(bytes);
            info!(self.plan.logger, "retention removed cold files"; "bytes" => bytes,
                "log_start" => store.view().start_with(log_start).0);
        }
        Ok(())
    }

    /// Removes the segments below offset `removable` whose records are now in cold files. A replica with cold files
    /// calls this instead of `Log::retain`.
    pub(crate) fn release_to_cold(&mut self, removable: Offset) -> Result<Removed, LogError> {
        if self.log.is_aged() {
            let closed = self.log.close_segment();
            self.unless_fatal(closed, "an old segment stays open")?;
        }
        let view = self.cold.store.view();
        self.log.keep_after(self.removable_index());
        self.log.truncate_before(if view.is_empty() {
            Offset(0)
        } else {
            view.end().min(removable)
        })
    }

    /// Installs a snapshot by resetting the log and replacing its cold files with those in `list`. These files must
    /// already have been copied to this replica.
    pub(crate) fn reset_with_cold(
        &mut self,
        start: ResetTo,
        list: &ColdList,
        is_copying: bool,
    ) -> Result<(), LogError> {
        let store = &self.cold.store;
        let state = self.cold.published();
        // Reject the reset if cold files are missing, or if a running copy for another snapshot might still remove
        // some. The leader will resend its snapshot.
        if is_copying || !store.missing(list)?.is_empty() {
            let file = self.plan.directory.display().to_string();
            let source = std::io::Error::other("the snapshot's cold files are not all here");
            return Err(LogError::ReadFailed { file, position_bytes: 0, source });
        }
        store.save_ahead(&list.adopted_at(self.plan.clock.wall()))?;
        state.set_installing(true);
        self.plan.published.table().inspect(|table| table.discard());
        // A full disk leaves the old log in use. After any other error, the installation stays marked as in progress
        // until recovery publishes the list of cold files.
        self.log.reset(start).inspect_err(|error| state.set_installing(!error.is_disk_full()))?;
        // The log has already been reset, so an error here is fatal. It must not look like a rejected append, which
        // would mean that nothing has changed.
        store.reload().map_err(|error| LogError::Poisoned { cause: error.to_string() })?;
        state.set_installing(false);
        self.cold.report(Event::Reset);
        Ok(())
    }
}
