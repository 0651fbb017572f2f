//! The state that a replica saves beside its log: its vote, and the table of producers.

use super::plan::LogPlan;
use super::worker::LogWorkerFailure;
use crate::raft::RecoveredProducerState;
use duramen_log::batch::{BatchKind, producer_batches};
use duramen_log::producers;
use duramen_log::{LogError, LogView, Recovered, stable};
use duramen_model::{Disposition, RaftIndex, with_causes};
use duramen_raft::{
    HARD_STATE_FILE, HARD_STATE_LOST, HARD_STATE_MAGIC, HARD_STATE_VERSION, HardState,
};
use slog::warn;

/// The maximum number of entries in one read while replaying the log to update the saved producer table.
const CATCH_UP_ENTRIES: u64 = 4096;
/// The size limit of one such read, in bytes.
const CATCH_UP_BYTES: u64 = 4 << 20;

/// Recovers the state of idempotent producers. Starts from the saved producer table, and reads the log entries that the
/// table does not cover.
pub(super) fn recover_producers(
    plan: &LogPlan,
    view: &LogView,
    recovered: &Recovered,
) -> Result<RecoveredProducerState, LogWorkerFailure> {
    let first = recovered.first_index;
    let last = recovered.last_index;
    let (upto, table) = producers::load_matching(plan.disk.as_ref(), &plan.directory, first, last)?;
    plan.published.transactions().set_saved_end(view.load_end_of(upto).unwrap_or_default());
    plan.published.transactions().set_covered_index(upto);
    let mut behind = Vec::new();
    let mut damage = None;
    let mut has_transactions = table.has_transactions();
    let mut next = upto.next();
    while next <= last {
        match view.entries(next, CATCH_UP_ENTRIES, CATCH_UP_BYTES) {
            Ok(entries) => {
                next = next.plus(entries.len() as u64);
                for entry in entries.iter().filter(|entry| entry.is_data) {
                    let facts: Vec<_> = producer_batches(&entry.payload).collect();
                    has_transactions |= facts.iter().any(|batch| batch.kind != BatchKind::Plain);
                    if !facts.is_empty() {
                        behind.push((entry.index, entry.base, facts));
                    }
                }
            }
            // Skip the corrupt entry, so that the rest of the log stays available. Clients that read this entry get the
            // same error.
            Err(error @ LogError::Corrupt { .. }) => {
                plan.published.damage().note(&error);
                warn!(plan.logger, "the batches of idempotent producers in an entry are lost";
                    "index" => next.0, "error" => with_causes(&error));
                next = next.next();
                damage.get_or_insert(error);
            }
            Err(error) => return Err(error.into()),
        }
    }
    match damage {
        // Quarantine the replica, because the damaged entry may have opened or aborted a transaction. Without the
        // entry, consumers would see that transaction's records as committed.
        Some(error) if has_transactions => {
            let reason =
                format!("the outcome of transactions cannot be read: {}", with_causes(&error));
            Err(LogWorkerFailure { reason, disposition: Disposition::Quarantine, shortage: None })
        }
        _ => Ok(RecoveredProducerState { upto, table, behind }),
    }
}

/// Reads the file that holds the replica's Raft term and vote. Returns `None` if the replica may start without one.
pub(super) fn read_hard_state(
    plan: &LogPlan,
    last_index: RaftIndex,
) -> Result<Option<HardState>, LogWorkerFailure> {
    let path = plan.directory.join(HARD_STATE_FILE);
    let may_have_peers = || plan.shared.single_node.as_ref().is_some_and(|it| !it.is_single_node());
    match stable::read(plan.disk.as_ref(), &path, HARD_STATE_MAGIC, HARD_STATE_VERSION) {
        // The file is durable before the first entry, so it was lost. The replica could vote twice in a term, and would
        // take the group's initial voters for its members.
        Err(LogError::FileMissing { file }) if last_index > RaftIndex(0) && may_have_peers() => {
            Err(LogError::FileDamaged { file, reason: HARD_STATE_LOST.into() }.into())
        }
        Err(LogError::FileMissing { .. }) => Ok(None),
        Err(error) => Err(error.into()),
        Ok((version, bytes)) => {
            HardState::decode(version, plan.me, &bytes).map(Some).map_err(|error| {
                let reason = format!("{}: {error}", path.display());
                LogWorkerFailure { reason, disposition: error.disposition(), shortage: None }
            })
        }
    }
}

/// Replaces the file that holds the replica's Raft term and vote. Blocks until the change is durable.
pub(super) fn save_hard_state(plan: &LogPlan, state: &HardState) -> Result<(), LogError> {
    let path = plan.directory.join(HARD_STATE_FILE);
    stable::write(plan.disk.as_ref(), &path, HARD_STATE_MAGIC, HARD_STATE_VERSION, &state.encode())
}
