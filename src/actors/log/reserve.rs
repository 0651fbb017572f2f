//! Decides which writes of a log may use the disk *reserve*, the space kept free to recover from a full disk.
//!
//! Elections must keep working even while a full disk rejects client records. Retention removes only committed records,
//! and after a restart a Raft group learns what is committed only by electing a leader.

use super::open_log::OpenLogWithJobState;
use crate::log::producers::ProducerTable;
use crate::log::{Appended, Entry, EntryPayload, LogError, Priority, stable};
use crate::partition::published::Phase;
use crate::raft::{HARD_STATE_FILE, HARD_STATE_MAGIC, HARD_STATE_VERSION, HardState};
use duramen_model::RaftIndex;
use std::sync::Arc;

/// The disk space that the file of an empty producer table takes.
const TABLE_OVERHEAD_BYTES: u64 = 4096;

impl OpenLogWithJobState {
    /// Appends entries. If the disk is full, retries with the disk reserve for entries that are needed to commit or to
    /// free space.
    pub fn append_entries(&mut self, entries: &[Entry]) -> Result<Appended, LogError> {
        let appended = self.log.append(entries);
        if !appended.as_ref().is_err_and(LogError::is_disk_full) {
            return appended;
        }
        // Once the replica is known to be full, client records may use the reserve too. The raft actor then passes them
        // on only if the leader cannot commit without them.
        let is_known_full = matches!(*self.plan.published.phase(), Phase::Full { .. });
        let priority = match self.plan.shared.priority {
            _ if !entries.iter().any(has_client_records) => self.priority_of_commits(),
            Priority::Records if is_known_full => Priority::Commit,
            Priority::Records => return appended,
            own => own,
        };
        self.log.append_as(priority, entries)
    }

    /// Replaces the file that holds the replica's term and vote. This may use the disk reserve, because the extra space
    /// is needed only until the new file has replaced the old one.
    pub fn write_hard_state(&mut self, state: HardState) -> Result<(), LogError> {
        let path = self.plan.directory.join(HARD_STATE_FILE);
        let disk = self.plan.disk.as_ref();
        let content = state.encode();
        let write = || stable::write(disk, &path, HARD_STATE_MAGIC, HARD_STATE_VERSION, &content);
        match write() {
            Err(error) if error.is_disk_full() => {
                self.log.space().using_ballast(self.priority_of_commits(), write)?;
            }
            outcome => outcome?,
        }
        self.saved_hard_state = Some(state);
        Ok(())
    }

    /// Saves the producer table, and returns whether it did so. When the disk reserve runs low, the table is saved only
    /// if the log is about to free space by removing records.
    pub fn save_producers_if_room(
        &mut self,
        upto: RaftIndex,
        table: &ProducerTable,
    ) -> Result<bool, LogError> {
        let space = Arc::clone(self.log.space());
        let priority = if self.can_free_space() { Priority::Freeing } else { Priority::Upkeep };
        // A large table has megabytes. Its file is smaller than its memory.
        let bytes = table.memory_bytes() as u64 + TABLE_OVERHEAD_BYTES;
        let claim = (priority == Priority::Upkeep).then(|| space.claim(bytes, priority));
        if matches!(&claim, Some(Err(error)) if error.is_disk_full()) {
            return Ok(false);
        }
        space.using_ballast(priority, || self.save_producers(upto, table)).map(|()| true)
    }

    /// Returns the priority with which votes, Raft's own entries and transaction markers may use the disk reserve. A
    /// partition that can free space gets a higher priority, so that other partitions cannot use up the space it needs.
    fn priority_of_commits(&self) -> Priority {
        let bounds = self.plan.published.settled();
        let has_open_transaction = bounds.stable < bounds.high_watermark;
        let frees = self.plan.shared.priority == Priority::Freeing
            || has_open_transaction
            || self.can_free_space();
        if frees { Priority::Freeing } else { Priority::Commit }
    }

    /// Returns whether housekeeping would remove any records once the whole log is committed. May block on the disk.
    fn can_free_space(&self) -> bool {
        let published = &self.plan.published;
        published.needed_from().max(published.deleted_before()) > self.log.view().start()
            || self.plan.excess().is_some()
            || self.log.has_expired_records()
    }
}

/// Returns whether an entry has records from clients, as opposed to Raft's own data or transaction markers. Markers
/// must be writable on a full disk, because an open transaction keeps retention from freeing space.
fn has_client_records(entry: &Entry) -> bool {
    match &entry.payload {
        EntryPayload::Internal(_) => false,
        EntryPayload::Data(groups) => {
            groups.iter().flat_map(|group| group.batches()).any(|(header, _)| !header.is_control())
        }
    }
}
