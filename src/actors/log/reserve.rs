//! Decides which writes of a log may use the disk *reserve*, the space kept free to recover from a full disk.
//!
//! Elections must keep working even while a full disk rejects client records. Retention removes only committed records,
//! and after a restart a Raft group learns what is committed only by electing a leader.

use super::open_log::OpenLogWithJobState;
use super::saved_state::save_hard_state;
use crate::partition::published::Phase;
use duramen_log::{Appended, Entry, EntryPayload, LogError, Priority};
use duramen_raft::HardState;

impl OpenLogWithJobState {
    /// Appends entries. If the disk is full, retries with the disk reserve for entries that are needed to commit or to
    /// free space. Entries for the journal may stay in memory.
    pub fn append_entries(
        &mut self,
        entries: &[Entry],
        wants_journal: bool,
    ) -> Result<Appended, LogError> {
        let appended =
            if wants_journal { self.log.append_to_tail(entries) } else { self.log.append(entries) };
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
        self.checkpoint.cancel_commit_write();
        let write = || save_hard_state(&self.plan, &state);
        match write() {
            Err(error) if error.is_disk_full() => {
                self.log.space().using_ballast(self.priority_of_commits(), write)?;
            }
            outcome => outcome?,
        }
        self.saved_hard_state = Some(state);
        Ok(())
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
    pub(super) fn can_free_space(&self) -> bool {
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
