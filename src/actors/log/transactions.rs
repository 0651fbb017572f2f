//! The parts of `OpenLogWithJobState` that handle partitions with transactions.

use super::open_log::OpenLogWithJobState;
use crate::log::producers::{self, ProducerTable};
use crate::log::{Entry, EntryPayload, LogError};
use duramen_model::{Durability, Offset, RaftIndex};

impl OpenLogWithJobState {
    /// Returns the durability that these entries require. Transactional entries are always fsynced, because a power cut
    /// must not lose a transaction marker, or a record of a transaction that later commits.
    pub fn durability_of(&self, entries: &[Entry]) -> Durability {
        let has_transactions = |entry: &Entry| match &entry.payload {
            EntryPayload::Data(groups) => groups.iter().any(|group| group.has_transactions()),
            EntryPayload::Internal(_) => false,
        };
        if entries.iter().any(has_transactions) {
            Durability::Fsync
        } else {
            self.config.durability
        }
    }

    /// Publishes a snapshot's producer table. Call this after the log is reset to `start`, and before the high
    /// watermark advances.
    pub fn publish_installed(&self, table: &ProducerTable, start: Offset) {
        let published = self.plan.published.transactions();
        published.set_saved_end(start);
        if table.has_transactions() {
            published.publish(table.transaction_view());
        }
    }

    /// Saves the producer table, which covers the entries up to `upto`.
    pub fn save_producers(
        &mut self,
        upto: RaftIndex,
        table: &ProducerTable,
    ) -> Result<(), LogError> {
        if table.has_transactions() {
            // Sync the log first, so that after a power cut the saved table cannot cover entries that the log lost.
            let _synced = self.log.sync()?;
        }
        producers::save(self.plan.disk.as_ref(), &self.plan.directory, upto, table)?;
        if let Some(end) = self.log.view().load_end_of(upto) {
            self.plan.published.transactions().set_saved_end(end);
        }
        Ok(())
    }
}
