//! Checks whether a batch is valid for its producer's transaction state, and within the partition's limits.

use duramen_api::partition::ProduceError;
use duramen_api::producers::TransactionFault;
use duramen_hooks::injected::{InjectedBug, is_injected};
use duramen_log::batch::{BatchFacts, BatchKind, ProducerBatch};
use duramen_log::producers::ProducerTransactionState;
use std::time::Duration;

/// The maximum number of open transactions in a partition.
pub(super) const OPEN_MAX: usize = 10_000;
/// The maximum number of aborted transactions in a partition's log, which keeps the producer table small enough for a
/// Raft snapshot. At this limit, new transactions are rejected. Compaction normally removes aborted transactions much
/// earlier, but an open transaction can block compaction.
pub(super) const ABORTED_MAX: usize = 1_000_000;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Checks whether the producer's transaction state allows a batch that is neither fenced nor a duplicate.
///
/// `number` identifies the transaction that the batch was enlisted in. `state` takes in-flight batches into account.
/// The last argument holds the partition's counts of open and aborted transactions.
pub(super) fn admit(
    batch: &ProducerBatch,
    number: Option<u32>,
    state: ProducerTransactionState,
    (open, aborted): (usize, usize),
) -> Result<(), ProduceError> {
    let BatchFacts { producer_id: id, epoch, .. } = batch.facts;
    if batch.kind == BatchKind::Plain {
        // Only the coordinator may raise a transactional producer's epoch. Otherwise any client could fence that
        // producer.
        if state.open_epoch.is_some() || state.epoch.is_some_and(|known| epoch > known) {
            let reason = format!(
                "producer {id} uses transactions, and the batch is in none; send it inside one"
            );
            return Err(TransactionFault::Conflict.error(&reason));
        }
        return Ok(());
    }
    match (number, state.open_epoch) {
        // Reject a batch that arrives after its transaction's marker. It would either open a transaction that nobody
        // ends, or become part of a later one.
        (Some(number), _)
            if number <= state.last_marker && !is_injected(InjectedBug::StoreLateBatches) =>
        {
            let reason = format!(
                "the batch of producer {id} came after the marker; send it in a new transaction"
            );
            Err(TransactionFault::Ended.error(&reason))
        }
        (_, Some(open_epoch)) if open_epoch == epoch => Ok(()),
        (None, _) => {
            let reason = format!(
                "producer {id} has nothing open here in epoch {epoch}; send the batch again"
            );
            Err(TransactionFault::NotEnlisted.error(&reason))
        }
        (Some(_), Some(other)) => {
            let reason = format!(
                "one of producer {id} from epoch {other} is still open; see `duramen transaction list`"
            );
            Err(TransactionFault::Conflict.error(&reason))
        }
        (Some(_), None) if open >= OPEN_MAX || aborted >= ABORTED_MAX => {
            let message = format!(
                "the partition has {open} open transactions (at most {OPEN_MAX}) and {aborted} aborted ones \
                 (at most {ABORTED_MAX}); nothing was stored: end the oldest, which `duramen transaction list` shows"
            );
            Err(ProduceError::Overloaded { message, retry_after: RETRY_AFTER })
        }
        (Some(_), None) => Ok(()),
    }
}

pub(super) fn too_many_producers() -> ProduceError {
    let message = "the leader has no room for another producer; nothing was stored: retry, reuse \
                   producers, or raise node.memory_bytes";
    ProduceError::Overloaded { message: message.into(), retry_after: RETRY_AFTER }
}
