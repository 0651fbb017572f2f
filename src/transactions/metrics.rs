//! The state that metrics and `explain` report for the transactions that this node coordinates. The node's transaction
//! task keeps it up to date.

use crate::diagnosis::explain::{StuckTransactionMarker, TransactionNames};
use duramen_observe::metrics::Snapshot;
use duramen_observe::metrics::catalogue as of;
use duramen_services::transactions::{TransactionOutcomeCounters, TransactionStats};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct TransactionMetrics {
    pub outcomes: Arc<TransactionOutcomeCounters>,
    pub summary: Mutex<TransactionStats>,
    /// The transaction markers whose delivery keeps failing, by transactional id.
    pub failures: Mutex<BTreeMap<Arc<str>, StuckTransactionMarker>>,
    /// The transactional ids of long-open transactions in this node's partitions, whichever node coordinates them.
    pub names: Mutex<TransactionNames>,
}

impl TransactionMetrics {
    pub fn add_to_snapshot(&self, snapshot: &mut Snapshot) {
        let TransactionOutcomeCounters { committed, aborted, timed_out, fenced } = &*self.outcomes;
        for (outcome, counter) in [
            ("committed", committed),
            ("aborted", aborted),
            ("timed_out", timed_out),
            ("fenced", fenced),
        ] {
            snapshot.counter(&of::TRANSACTIONS, &[outcome], counter);
        }
        let TransactionStats { ids, unfinished, oldest } = *self.summary.lock();
        snapshot.number(&of::TRANSACTIONAL_IDS, &[], ids as f64);
        snapshot.number(&of::TRANSACTIONS_UNFINISHED, &[], unfinished as f64);
        snapshot.number(&of::TRANSACTION_OLDEST, &[], oldest.as_secs_f64());
    }
}
