//! What an open log does differently for a partition with transactions.

use crate::actors::log::open_log::OpenLog;
use crate::log::producers::{self, ProducerTable};
use crate::log::{Entry, EntryPayload, LogError};
use duramen_model::{Durability, Offset, RaftIndex};

impl OpenLog {
    /// How safe these entries must be. Transactions are synced at every durability: a power cut must take neither
    /// a marker, nor a record that is committed afterwards.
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

    /// Publishes the table of a snapshot. Call it after the log's reset to `start`, before the high watermark moves.
    pub fn publish_installed(&self, table: &ProducerTable, start: Offset) {
        let published = self.plan.published.transactions();
        published.saved_upto(start);
        if table.has_transactions() {
            published.publish(table.transaction_view());
        }
    }

    /// Saves the table of producers, which has the entries up to `upto`.
    pub fn save_producers(
        &mut self,
        upto: RaftIndex,
        table: &ProducerTable,
    ) -> Result<(), LogError> {
        if table.has_transactions() {
            // After a power cut the log must not end before the table.
            let _synced = self.log.sync()?;
        }
        producers::save(self.plan.disk.as_ref(), &self.plan.directory, upto, table)?;
        if let Some(end) = self.log.view().end_of(upto) {
            self.plan.published.transactions().saved_upto(end);
        }
        Ok(())
    }
}
