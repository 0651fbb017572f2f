//! While a backup reads, no replica of the node removes or compacts records. Otherwise a key could lose its old value
//! before the backup's end, and have its new one after it.

use super::compactor::Compactor;
use super::session::Session;
use crate::api::compaction::CompactionState;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Keeps all records of the node until it is dropped.
#[derive(Debug)]
pub(crate) struct RecordsHold(Arc<Compactor>);

impl Compactor {
    pub fn hold(self: &Arc<Self>) -> RecordsHold {
        self.holds.fetch_add(1, Ordering::SeqCst);
        RecordsHold(Arc::clone(self))
    }

    /// How many backups hold the node.
    pub fn holds(&self) -> usize {
        self.holds.load(Ordering::SeqCst)
    }

    pub fn is_held(&self) -> bool {
        self.holds() > 0
    }
}

impl Drop for RecordsHold {
    fn drop(&mut self) {
        self.0.holds.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Session {
    pub fn is_held(&self) -> bool {
        self.plan().compactor.is_held()
    }

    /// Notes that housekeeping was put off, so that it comes again without new writes.
    pub fn wait_for_backup(&self) {
        let state = self.state();
        state.remind_each_round(true);
        let mut notes = state.notes();
        if self.plan().has_passes() && !notes.status.state.is_trouble() {
            notes.enter(CompactionState::Queued, "passes wait until a backup has ended".into());
        }
    }
}
