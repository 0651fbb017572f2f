//! What a partition publishes of its transactions, and how far its records are settled.

use crate::log::producers::{Aborted, TransactionView};
use crate::partition::published::Published;
use duramen_model::Offset;
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// With more aborted transactions than this in its log, a partition removes their records.
const ABORTED_KEPT: usize = 10_000;

/// Part of [`Published`].
#[derive(Debug, Default)]
pub struct PublishedTransactions {
    /// Whether there ever was one. Until then readers take no lock.
    is_used: AtomicBool,
    view: RwLock<Option<Arc<TransactionView>>>,
    /// The saved table of producers accounts for all records below this offset.
    saved_end: AtomicU64,
    needs_housekeeping: AtomicBool,
    commits: AtomicU64,
    aborts: AtomicU64,
}

/// The ends of a partition at one moment. Take it before a read: it has all aborted transactions that the log has
/// from then on below `stable`.
#[derive(Debug, Clone)]
pub struct Settled {
    pub high_watermark: Offset,
    /// All transactions with records below this offset have ended.
    pub stable: Offset,
    pub aborted: Aborted,
    /// False if the partition has neither transactional batches nor markers.
    pub has_transactions: bool,
}

impl PublishedTransactions {
    /// `None` until the partition has seen a transaction.
    pub(crate) fn view(&self) -> Option<Arc<TransactionView>> {
        self.is_used.load(Ordering::Acquire).then(|| self.view.read().clone()).flatten()
    }

    /// Replaces the view, unless the new one is older: a partition that restarts reads its table again.
    pub(crate) fn publish(&self, new: TransactionView) {
        let new = Arc::new(new);
        let mut view = self.view.write();
        if view.as_ref().is_none_or(|known| known.applied <= new.applied) {
            *view = Some(new);
        }
        self.is_used.store(true, Ordering::Release);
    }

    pub(super) fn saved_end(&self) -> Offset {
        Offset(self.saved_end.load(Ordering::Relaxed))
    }

    pub(crate) fn saved_upto(&self, end: Offset) {
        self.saved_end.store(end.0, Ordering::Relaxed);
    }

    /// Whether housekeeping has work even if nothing is appended.
    pub(crate) fn needs_housekeeping(&self) -> bool {
        self.needs_housekeeping.load(Ordering::Relaxed)
    }

    pub(super) fn set_needs_housekeeping(&self, is_needed: bool) {
        self.needs_housekeeping.store(is_needed, Ordering::Relaxed);
    }

    /// The markers that this replica has applied since the node started: commits and aborts.
    pub fn markers(&self) -> (u64, u64) {
        (self.commits.load(Ordering::Relaxed), self.aborts.load(Ordering::Relaxed))
    }

    pub(super) fn count_markers(&self, (commits, aborts): (u64, u64)) {
        if commits + aborts > 0 {
            self.commits.fetch_add(commits, Ordering::Relaxed);
            self.aborts.fetch_add(aborts, Ordering::Relaxed);
        }
    }
}

impl Published {
    /// The partition's ends and its aborted transactions at this moment.
    pub fn settled(&self) -> Settled {
        // In this order: the transactions are published before the high watermark that they cover.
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

    /// The log may lose the records below this offset. A start could not tell what became of later ones.
    pub fn removable(&self) -> Offset {
        let Settled { stable, has_transactions, .. } = self.settled();
        if has_transactions { stable.min(self.transactions().saved_end()) } else { stable }
    }

    /// Whether so many aborted transactions end below the stable offset that their records should be removed.
    pub fn wants_purge(&self, Settled { stable, aborted, .. }: &Settled) -> bool {
        // Those below the log's start are about to be dropped.
        let start = self.view().map_or(Offset(0), |view| view.start());
        aborted.count_before(*stable).saturating_sub(aborted.count_before(start)) > ABORTED_KEPT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(applied: u64, first_open: Option<u64>) -> TransactionView {
        TransactionView {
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
        published.transactions().saved_upto(Offset(3));
        assert_eq!(published.removable(), Offset(9));
        published.transactions().publish(view(9, Some(7)));
        assert_eq!(published.removable(), Offset(3));
        published.transactions().saved_upto(Offset(9));
        assert_eq!(published.removable(), Offset(7));
    }
}
