//! Erases old files of the journal, so that records which their logs have removed do not stay readable here.
//!
//! A file is erased only when no log needs it, and after the list has stopped naming it.

use super::ages::slots_in;
use super::writer::{Journal, JournalWriterState};
use super::{FOLDER, LogKey, file_path};
use crate::log::LogError;
use crate::log::commit_log::{sync_failed, write_failed};
use std::time::Duration;

impl Journal {
    /// Expires the files that have held copies for `age_max`, counted from the first call that saw them. Returns
    /// whether [`Journal::erase_expired`] has work. Does not block.
    pub fn expire(&self, now: Duration, age_max: Duration) -> bool {
        let mut state = self.state.lock();
        state.ages.look(now, age_max);
        state.ages.expired() != 0
    }

    /// Stops writing to expired files, and erases those that no log needs. Blocks.
    ///
    /// # Errors
    /// Fails if the list cannot be written or a file cannot be removed. The next call retries.
    pub fn erase_expired(&self) -> Result<(), LogError> {
        let mut writing = self.writing.lock();
        let expired = self.state.lock().ages.expired();
        self.erase(&mut writing, expired)
    }

    /// Returns the logs that must sync their segments before all expired files can be erased.
    pub fn holders_of_expired(&self) -> Vec<LogKey> {
        let state = self.state.lock();
        state.pins.holding(state.ages.expired()).collect()
    }

    /// Whether any file may hold copies.
    pub fn has_files(&self) -> bool {
        self.state.lock().ages.written() != 0
    }

    /// Erases all files that no log needs, and closes the others. Call it after the logs were closed. Blocks.
    ///
    /// # Errors
    /// Fails if the list cannot be written, in which case the old list stays valid, or if a file cannot be removed.
    pub fn close(&self) -> Result<(), LogError> {
        self.forbid();
        let mut writing = self.writing.lock();
        *writing = JournalWriterState::default();
        let written = self.state.lock().ages.written();
        self.erase(&mut writing, written)
    }

    /// Stops writing rounds to these files, and erases those that no log needs. A log only begins to need a file during
    /// a round, and holding `writing` excludes rounds.
    pub(super) fn erase(
        &self,
        writing: &mut JournalWriterState,
        slots: u8,
    ) -> Result<(), LogError> {
        writing.current.take_if(|current| slots & 1 << current.open.listed.slot != 0);
        let state = self.state.lock();
        let going = slots & !state.pins.slots();
        let mut kept = state.held.files.clone();
        let salt = state.held.salt.unwrap_or(0);
        drop(state);
        if going == 0 {
            return Ok(());
        }
        kept.retain(|file| going & 1 << file.listed.slot == 0);
        let mut listed = kept.clone();
        if writing.current.is_some()
            && let Some(current) = listed.last_mut()
        {
            current.listed.end_bytes = None;
        }
        // Write the list even if none of these files is known to be listed, because an earlier write of the list may
        // have failed half-way.
        self.write_list(&listed, salt)?;
        self.state.lock().held.files = kept;
        for path in slots_in(going).map(|slot| file_path(&self.data_dir, slot)) {
            let failed = |source| write_failed("removal", &path, source);
            if self.disk.exists(&path).map_err(failed)? {
                self.disk.remove(&path).map_err(failed)?;
            }
        }
        let folder = self.data_dir.join(FOLDER);
        self.disk.sync_dir(&folder).map_err(|source| sync_failed(&folder, source))?;
        self.state.lock().ages.erased(going);
        Ok(())
    }
}
