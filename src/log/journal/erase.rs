//! Erases old journal files, so that records which were deleted from their logs do not stay readable in the journal.
//!
//! A file is erased only when no log needs it, and only after it has been removed from the `JOURNAL` list.

use super::ages::slots_in;
use super::writer::{Journal, JournalWriterState};
use super::{FOLDER, LogKey, file_path, marker};
use crate::LogError;
use crate::commit_log::{sync_failed, write_failed};
use duramen_hooks::coverage_point;
use std::time::Duration;

impl Journal {
    /// Marks the journal files that have held data for `age_max` as expired. A file's age counts from the first call
    /// after it was written. Returns whether any file awaits [`Journal::erase_expired`]. Does not block.
    pub fn expire(&self, now: Duration, age_max: Duration) -> bool {
        let mut state = self.state.lock();
        state.ages.expire_older_than(now, age_max);
        state.ages.expired() != 0 || !state.unlinked.is_empty()
    }

    /// Stops writing to expired journal files, and erases those that no log needs for recovery. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the list of journal files cannot be written, or if a file cannot be removed. The next call retries.
    pub fn erase_expired(&self) -> Result<(), LogError> {
        self.free_unlinked();
        let mut writer = self.writer.lock();
        let expired = self.state.lock().ages.expired();
        self.erase(&mut writer, expired)?;
        // Freeing the files' pages and blocks takes tens of milliseconds, during which appends must continue.
        drop(writer);
        self.free_unlinked();
        Ok(())
    }

    /// Closes the files that `erase` has removed, which frees their space. Callers also do so before they erase,
    /// because rewriting the list may need that space. Blocks on disk I/O, but not while it holds the `state` lock.
    fn free_unlinked(&self) {
        let unlinked = std::mem::take(&mut self.state.lock().unlinked);
        drop(unlinked);
    }

    /// Returns the logs that must sync their segments before all expired files can be erased.
    pub fn holders_of_expired(&self) -> Vec<LogKey> {
        let state = self.state.lock();
        state.pins.holding(state.ages.expired()).collect()
    }

    /// Returns whether any journal file may hold copies of log entries.
    pub fn has_files(&self) -> bool {
        self.state.lock().ages.written() != 0
    }

    /// Closes the journal, and erases the files that no log needs for recovery. Call it after the logs have been
    /// closed. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if a file cannot be removed, or if the list of journal files cannot be written. In the latter case, the
    /// previous list stays valid.
    pub fn close(&self) -> Result<(), LogError> {
        self.forbid();
        let mut writer = self.writer.lock();
        *writer = JournalWriterState::default();
        self.free_unlinked();
        let written = self.state.lock().ages.written();
        self.erase(&mut writer, written)?;
        self.free_unlinked();
        Ok(())
    }

    /// Stops writing to the journal files in the bitmask `slots`, and erases those that no log needs. No log can begin
    /// to need a file meanwhile, because that takes a journal write, and the caller holds the `writer` lock.
    ///
    /// The removed files stay open, and keep their space, until `free_unlinked` is called.
    pub(super) fn erase(&self, writer: &mut JournalWriterState, slots: u8) -> Result<(), LogError> {
        writer.current.take_if(|current| slots & 1 << current.open.listed.slot != 0);
        let state = self.state.lock();
        let to_erase = slots & !state.pins.slots();
        let mut kept = state.contents.files.clone();
        let salt = state.contents.salt.unwrap_or(0);
        drop(state);
        if to_erase == 0 {
            return Ok(());
        }
        kept.retain(|file| to_erase & 1 << file.listed.slot == 0);
        let mut listed = kept.clone();
        if writer.current.is_some()
            && let Some(current) = listed.last_mut()
        {
            current.listed.end_bytes = None;
        }
        // Always rewrite the `JOURNAL` list before removing files. If an earlier write of the list failed half-way, the
        // list on disk may name files that the list in memory does not.
        self.write_list(&listed, salt)?;
        coverage_point!("journal.unlisted-before-erase");
        if kept.is_empty() {
            marker::remove(&*self.disk, &self.data_dir);
        }
        self.state.lock().contents.files = kept;
        let mut unlinked = Vec::new();
        for path in slots_in(to_erase).map(|slot| file_path(&self.data_dir, slot)) {
            let failed = |source| write_failed("removal", &path, source);
            if self.disk.exists(&path).map_err(failed)? {
                // If the file cannot be opened, its removal is merely slower.
                unlinked.extend(self.disk.open(&path).ok());
                self.disk.remove(&path).map_err(failed)?;
            }
        }
        let folder = self.data_dir.join(FOLDER);
        self.disk.sync_dir(&folder).map_err(|source| sync_failed(&folder, source))?;
        let mut state = self.state.lock();
        state.ages.erased(to_erase);
        state.unlinked.extend(unlinked);
        Ok(())
    }
}
