//! The state that metrics and `explain` report for the transactions that this node coordinates. The node's transaction
//! task keeps it up to date.

use duramen_observe::metrics::{Snapshot, catalogue as of};
use duramen_services::transactions::{TransactionOutcomeCounters, TransactionStats};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The transactional id and client of each transaction that stays open in a local partition, by producer id.
pub type TransactionNames = BTreeMap<i64, (String, String)>;

/// A transaction that cannot complete because one of its markers has not been stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StuckTransactionMarker {
    /// The transactional id.
    pub id: String,
    /// The participant that lacks the marker, for example `partition orders/3`.
    pub participant: String,
    /// Whether the participant is a partition, and not a group.
    pub is_partition: bool,
    /// The last error from sending the transaction marker.
    pub error: String,
    /// How long the attempts to write the transaction marker have been failing.
    pub failing_for: Duration,
}

#[derive(Debug, Default)]
pub struct TransactionMetrics {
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
