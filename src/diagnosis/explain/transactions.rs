//! Explains which transaction is blocking a partition's readers.

use super::rules::LISTED_PER_KIND_MAX;
use super::wording::plural;
use super::{Explanation, NodeDiagnosticSnapshot, PartitionFacts, Reason, StuckTransactionMarker};
use duramen_model::format_duration;
use std::time::Duration;

/// The age at which an open transaction counts as a problem. This is the default transaction timeout of Kafka's
/// clients.
const LONG_OPEN_THRESHOLD: Duration = Duration::from_secs(60);

/// Returns a description of the oldest open transaction, and its age.
fn oldest(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<(String, Duration)> {
    let open = partition_facts.oldest_transaction?;
    let age = Duration::from_millis(facts.wall.0.saturating_sub(open.since.0).max(0) as u64);
    let behind = partition_facts.status.high_watermark.0.saturating_sub(open.first_offset.0);
    let owner = match facts.cluster.transactions.get(&open.producer_id) {
        Some((id, client)) => format!("\"{id}\" (client {client})"),
        None => format!("producer {} (epoch {})", open.producer_id, open.epoch),
    };
    let sentence = format!(
        "readers of committed records stop at the stable offset {}, {} before the end: a transaction of \
         {owner} begins there, and has been open for {}",
        open.first_offset,
        plural(behind as usize, "offset"),
        format_duration(age)
    );
    Some((sentence, age))
}

/// Returns the explanation for the oldest open transaction. A young transaction is not reported as a problem.
pub(super) fn explain_open_transaction(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let (sentence, age) = oldest(partition_facts, facts)?;
    let is_long = age >= LONG_OPEN_THRESHOLD;
    let reason = if is_long { Reason::OpenTransaction } else { Reason::Serving };
    Some(Explanation {
        sentence,
        since: Some(age),
        next: "readers and retention continue when it commits, aborts or reaches its timeout".into(),
        advice: "`duramen transaction list` shows its id and client; `duramen transaction abort` ends it, and discards its records".into(),
        ..Explanation::blank(partition_facts.path(), reason)
    })
}

/// Returns explanations for the first few transactions whose markers this node cannot deliver.
pub(super) fn explain_undelivered_markers(
    facts: &NodeDiagnosticSnapshot,
) -> impl Iterator<Item = Explanation> {
    facts.cluster.stuck_markers.iter().take(LISTED_PER_KIND_MAX).map(|marker| {
        let StuckTransactionMarker { id, participant, error, failing_for: lasts, .. } = marker;
        let advice = if marker.is_partition {
            format!("duramen explain {participant}")
        } else {
            "duramen cluster health".into()
        };
        Explanation {
            sentence: format!(
                "the transaction of \"{id}\" cannot end: its marker is not stored in {participant}: {error}"
            ),
            since: Some(*lasts),
            next: "its outcome is decided; the marker is sent again, and the producer waits".into(),
            advice,
            ..Explanation::blank(&format!("{}/transactions", facts.tree.path), Reason::ServiceFailing)
        }
    })
}
