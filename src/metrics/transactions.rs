//! Metrics of the transactions in partitions.

use duramen_actors::handle::PartitionHandle;
use duramen_api::partition::PartitionApi;
use duramen_observe::metrics::{Snapshot, catalogue as of};

/// Adds the transaction metrics of the partitions in `group`, aggregated, to the snapshot. If none of them has seen a
/// transaction, the metrics are added only if `whole` is set.
pub(super) fn read(
    snapshot: &mut Snapshot,
    place: [&str; 2],
    group: &[&PartitionHandle],
    whole: bool,
) {
    let mut stable = 0;
    let mut open = 0;
    let mut aborted = 0;
    let mut commits = 0;
    let mut aborts = 0;
    let mut age_ms = 0;
    let mut is_shown = whole;
    for partition in group {
        let settled = partition.published().settled();
        let transactions = partition.transactions_to_report();
        let markers = partition.published().transactions().markers();
        is_shown |= settled.has_transactions;
        stable += partition.stable_offset().0;
        open += transactions.len();
        aborted += settled.aborted.len();
        commits += markers.0;
        aborts += markers.1;
        if let Some(oldest) = transactions.first() {
            age_ms = age_ms.max(partition.age_ms(oldest));
        }
    }
    if !is_shown {
        return;
    }
    snapshot.number(&of::LOG_STABLE_OFFSET, &place, stable as f64);
    snapshot.number(&of::LOG_TRANSACTIONS_OPEN, &place, open as f64);
    snapshot.number(&of::LOG_TRANSACTION_AGE, &place, age_ms as f64 / 1000.0);
    snapshot.number(&of::LOG_TRANSACTIONS_ABORTED, &place, aborted as f64);
    for (outcome, count) in [("commit", commits), ("abort", aborts)] {
        snapshot.number(&of::LOG_MARKERS, &[place[0], place[1], outcome], count as f64);
    }
}
