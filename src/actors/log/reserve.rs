//! Decides which writes of a log may use the disk's reserve.
//!
//! Retention removes only committed records, and after a restart a group knows what is committed only once it has
//! elected a leader. So elections must go on when records are refused.

use super::open_log::OpenLog;
use crate::log::producers::ProducerTable;
use crate::log::{Appended, Entry, EntryPayload, LogError, Priority, stable};
use crate::partition::published::Phase;
use crate::raft::{HARD_STATE_FILE, HARD_STATE_MAGIC, HARD_STATE_VERSION, HardState};
use duramen_model::RaftIndex;
use std::sync::Arc;

impl OpenLog {
    /// Appends entries. On a full disk, uses the reserve if the entries help to free space.
    pub fn append_entries(&mut self, entries: &[Entry]) -> Result<Appended, LogError> {
        let appended = self.log.append(entries);
        if !appended.as_ref().is_err_and(LogError::is_disk_full) {
            return appended;
        }
        // A replica that is known to be full gets records only if its leader cannot commit without them.
        let is_known_full = matches!(*self.plan.published.phase(), Phase::Full { .. });
        let priority = match self.plan.shared.priority {
            _ if !entries.iter().any(has_client_records) => self.priority_of_commits(),
            Priority::Records if is_known_full => Priority::Commit,
            Priority::Records => return appended,
            own => own,
        };
        self.log.append_as(priority, entries)
    }

    /// Replaces the file with the replica's term and vote. That needs space only for a moment.
    pub fn write_hard_state(&self, state: &HardState) -> Result<(), LogError> {
        let path = self.plan.directory.join(HARD_STATE_FILE);
        let disk = self.plan.disk.as_ref();
        let content = state.encode();
        let write = || stable::write(disk, &path, HARD_STATE_MAGIC, HARD_STATE_VERSION, &content);
        match write() {
            Err(error) if error.is_disk_full() => {
                self.log.space().using_ballast(self.priority_of_commits(), write)
            }
            outcome => outcome,
        }
    }

    /// Saves the table of producers. When the reserve runs low, only a log that is about to remove records does so.
    /// Returns whether it was saved.
    pub fn save_producers_if_room(
        &mut self,
        upto: RaftIndex,
        table: &ProducerTable,
    ) -> Result<bool, LogError> {
        let space = Arc::clone(self.log.space());
        let priority = if self.can_free_space() { Priority::Freeing } else { Priority::Upkeep };
        if priority == Priority::Upkeep && !space.has_room(priority) {
            return Ok(false);
        }
        space.using_ballast(priority, || self.save_producers(upto, table)).map(|()| true)
    }

    /// Returns the space priority of writes that are needed to commit. Partitions that can free space come first, so
    /// that they make progress however many other partitions there are.
    fn priority_of_commits(&self) -> Priority {
        let settled = self.plan.published.settled();
        let has_open_transaction = settled.stable < settled.high_watermark;
        let frees = self.plan.shared.priority == Priority::Freeing
            || has_open_transaction
            || self.can_free_space();
        if frees { Priority::Freeing } else { Priority::Commit }
    }

    /// Whether housekeeping would remove records if all were committed. Blocks.
    fn can_free_space(&self) -> bool {
        let published = &self.plan.published;
        published.needed_from().max(published.deleted_before()) > self.log.view().start()
            || self.plan.excess().is_some()
            || self.log.has_expired_records()
    }
}

/// Returns `false` for Raft's own entries and for transaction markers. Markers are exempt because an open transaction
/// holds back retention.
fn has_client_records(entry: &Entry) -> bool {
    match &entry.payload {
        EntryPayload::Internal(_) => false,
        EntryPayload::Data(groups) => {
            groups.iter().flat_map(|group| group.batches()).any(|(header, _)| !header.is_control())
        }
    }
}
