//! The parts of `OpenLogWithJobState` that handle partitions with transactions.

use super::open_log::OpenLogWithJobState;
use duramen_log::producers::ProducerTable;
use duramen_log::{Entry, EntryPayload};
use duramen_model::{Durability, Offset};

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
}
