//! The transaction state that a partition publishes to readers, including its last stable offset.

use super::published::Published;
use duramen_hooks::knob;
use duramen_log::producers::{Aborted, PartitionTransactionsSnapshot};
use duramen_model::{Offset, RaftIndex};
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Once a log holds more aborted transactions than this, the partition removes the records of those transactions.
const ABORTED_PURGE_THRESHOLD: usize = 10_000;

/// The transaction state that a partition shares with its readers, as a part of [`Published`].
#[derive(Debug, Default)]
pub struct PublishedTransactions {
    /// Whether the partition has ever seen a transaction. Until then, readers take no lock.
    is_used: AtomicBool,
    view: RwLock<Option<Arc<PartitionTransactionsSnapshot>>>,
    /// The offset below which all records are covered by the saved producer table.
    saved_end: AtomicU64,
    /// The last entry that a restart is known not to need. Unlike `replay_from`, it assumes no save to succeed.
    covered_index: AtomicU64,
    /// The first entry that a restart needs besides the saved producer table, or 0 if it needs none.
    replay_from: AtomicU64,
    needs_housekeeping: AtomicBool,
    commits: AtomicU64,
    aborts: AtomicU64,
}

/// A snapshot of a partition's high watermark, last stable offset and aborted transactions. Take the snapshot before
/// reading the log, so that it lists every aborted transaction below `stable` that the read can encounter.
#[derive(Debug, Clone)]
pub struct Settled {
    pub high_watermark: Offset,
    /// The last stable offset. All transactions with records below it have ended.
    pub stable: Offset,
    pub aborted: Aborted,
    /// Whether the partition may contain transactional batches or transaction markers.
    pub has_transactions: bool,
}

impl PublishedTransactions {
    /// Returns the published open and aborted transactions, or `None` if the partition has never seen a transaction.
    pub(crate) fn view(&self) -> Option<Arc<PartitionTransactionsSnapshot>> {
        self.is_used.load(Ordering::Acquire).then(|| self.view.read().clone()).flatten()
    }

    /// Publishes a new view of the transactions. A view that is older than the current one is ignored. A restarted
    /// partition can produce such a view when it reloads its saved producer table.
    pub(crate) fn publish(&self, new: PartitionTransactionsSnapshot) {
        let new = Arc::new(new);
        let mut view = self.view.write();
        if view.as_ref().is_none_or(|known| known.applied <= new.applied) {
            *view = Some(new);
        }
        self.is_used.store(true, Ordering::Release);
    }

    pub(crate) fn saved_end(&self) -> Offset {
        Offset(self.saved_end.load(Ordering::Relaxed))
    }

    pub(crate) fn set_saved_end(&self, end: Offset) {
        self.saved_end.store(end.0, Ordering::Relaxed);
    }

    pub(crate) fn covered_index(&self) -> RaftIndex {
        RaftIndex(self.covered_index.load(Ordering::Relaxed))
    }

    pub(crate) fn set_covered_index(&self, index: RaftIndex) {
        self.covered_index.store(index.0, Ordering::Relaxed);
    }

    pub(crate) fn set_replay_from(&self, first: Option<RaftIndex>) {
        self.replay_from.store(first.map_or(0, |first| first.0), Ordering::Relaxed);
    }

    /// Returns whether the producer table needs housekeeping even if nothing more is appended.
    pub(crate) fn needs_housekeeping(&self) -> bool {
        self.needs_housekeeping.load(Ordering::Relaxed)
    }

    pub(crate) fn set_needs_housekeeping(&self, is_needed: bool) {
        self.needs_housekeeping.store(is_needed, Ordering::Relaxed);
    }

    /// Returns the numbers of commit markers and abort markers that this replica has applied since the node started.
    pub fn markers(&self) -> (u64, u64) {
        (self.commits.load(Ordering::Relaxed), self.aborts.load(Ordering::Relaxed))
    }

    pub(crate) fn count_markers(&self, commits: u64, aborts: u64) {
        if commits + aborts > 0 {
            self.commits.fetch_add(commits, Ordering::Relaxed);
            self.aborts.fetch_add(aborts, Ordering::Relaxed);
        }
    }
}

impl Published {
    /// Returns the partition's current high watermark, stable offset and aborted transactions.
    pub fn settled(&self) -> Settled {
        // Read the high watermark first, because transactions are published before the high watermark that covers them.
        let high_watermark = self.high_watermark();
        let view = self.transactions().view();
        let first_open = view.as_ref().and_then(|view| view.first_open);
        Settled {
            high_watermark,
            stable: first_open.map_or(high_watermark, |first| first.min(high_watermark)),
            has_transactions: view.is_some(),
            aborted: view.map(|view| view.aborted.clone()).unwrap_or_default(),
        }
    }

    /// Returns the offset below which records may be removed from the log. Records must stay until they are below the
    /// last stable offset and covered by the saved producer table, because recovery needs them to determine the outcome
    /// of their transactions.
    pub fn removable(&self) -> Offset {
        let Settled { stable, has_transactions, .. } = self.settled();
        if has_transactions { stable.min(self.transactions().saved_end()) } else { stable }
    }

    /// Returns the last entry that may be removed from the log. Later entries are uncommitted, or a restart needs them
    /// to bring the saved producer table up to date.
    pub(crate) fn removable_index(&self) -> RaftIndex {
        match self.transactions().replay_from.load(Ordering::Relaxed) {
            0 => self.committed_index(),
            first => self.committed_index().min(RaftIndex(first - 1)),
        }
    }

    /// Returns whether it is time to remove the records of aborted transactions. It is once more than `ABORTED_PURGE_THRESHOLD`
    /// such transactions end below the last stable offset.
    pub fn wants_purge(&self, Settled { stable, aborted, .. }: &Settled) -> bool {
        // Do not count transactions below the log's start, which are about to be dropped.
        let start = self.view().map_or(Offset(0), |view| view.start());
        aborted.count_before(*stable).saturating_sub(aborted.count_before(start))
            > knob!("transactions.aborted-purge-threshold", ABORTED_PURGE_THRESHOLD, [3, 10])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(applied: u64, first_open: Option<u64>) -> PartitionTransactionsSnapshot {
        PartitionTransactionsSnapshot {
            applied: Offset(applied),
            first_open: first_open.map(Offset),
            ..Default::default()
        }
    }

    #[test]
    fn the_stable_offset_does_not_go_back_when_a_restart_publishes_an_older_table() {
        let published = Published::default();
        published.transactions().publish(view(9, Some(7)));
        assert_eq!(published.settled().stable, Offset(0), "never above the high watermark");
        published.commit(Offset(9));
        published.transactions().publish(view(4, Some(2)));
        assert_eq!(published.settled().stable, Offset(7));
    }

    #[test]
    fn only_a_table_with_transactions_holds_retention_back() {
        let published = Published::default();
        published.commit(Offset(9));
        published.transactions().set_saved_end(Offset(3));
        assert_eq!(published.removable(), Offset(9));
        published.transactions().publish(view(9, Some(7)));
        assert_eq!(published.removable(), Offset(3));
        published.transactions().set_saved_end(Offset(9));
        assert_eq!(published.removable(), Offset(7));
    }
}
