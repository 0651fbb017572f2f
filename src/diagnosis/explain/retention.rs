//! Explains why a partition keeps older or more records than its retention settings allow.

use super::{Explanation, NodeDiagnosticSnapshot, PartitionFacts, Reason};
use duramen_model::format_size;

/// Reports a record with a future timestamp, which can keep its segment and all later ones from expiring.
pub(super) fn explain_future_timestamp(partition_facts: &PartitionFacts) -> Option<Explanation> {
    let (offsets, timestamp) = partition_facts.future_timestamp.clone()?;
    let first = offsets.start;
    let end = offsets.end;
    Some(Explanation {
        sentence: format!(
            "retention by age may stop at offset {first}: a record from there to before {end} has the \
             timestamp {}, which is in the future",
            timestamp.rfc3339()
        ),
        next: "its age counts from when its segment closes, unless it was stored before cluster \
               protocol 17: then it and all later records stay until its timestamp is old enough"
            .into(),
        advice: format!(
            "delete the records before offset {end} (kafka-delete-records), or set retention_bytes; \
             the topic setting message.timestamp.after.max.ms rejects such records"
        ),
        ..Explanation::blank(partition_facts.path(), Reason::BadClient)
    })
}

/// Explains when a replica that exceeds its size limit will free space, and how to free it sooner.
pub(super) fn too_large(
    partition_facts: &PartitionFacts,
    facts: &NodeDiagnosticSnapshot,
) -> Option<Explanation> {
    let excess = facts.cluster.oversized_replicas.get(partition_facts.name())?;
    let topic = partition_facts.name().split('/').next().unwrap_or_default();
    let setting = if excess.is_local_limit { "local_retention_bytes" } else { "retention_bytes" };
    let open = format_size(excess.open_bytes);
    let closes_at = format_size(excess.open_bytes_max);
    let mut advice = String::new();
    let next = if let Some(file_bytes) = excess.kept_file_bytes.or(excess.kept_segment_bytes) {
        advice = format!(
            "to remove all records of the topic now: duramen topic alter {topic} --set \
             retention_age=1s --yes, and once they are gone, set retention_age back"
        );
        format!(
            "its oldest file has {}, and stays until the newer records alone reach the limit",
            format_size(file_bytes)
        )
    } else if excess.open_bytes > excess.limit_bytes && !excess.closes_for_store {
        advice = format!(
            "to close that segment now, which on a nearly full disk removes all its records: \
             duramen topic alter {topic} --set segment_age_max=1s, and afterwards --set segment_age_max="
        );
        if !excess.rolls_early {
            advice +=
                "; for smaller segments from then on, set retention_bytes for the topic again";
        }
        if excess.open_bytes < excess.open_bytes_max {
            format!(
                "the open segment has {open}, and stays at least until it is closed, at \
                 {closes_at} or by its age"
            )
        } else {
            format!("the open segment has {open}, and is closed by the next append")
        }
    } else if partition_facts.tiering.is_some() {
        "space is freed as soon as the oldest segments are in the store".into()
    } else {
        "the oldest segments are deleted within a minute, unless a backup, a transaction, \
         compaction or a follower needs them, or the node is cut off from its cluster"
            .into()
    };
    let has = format_size(excess.size_bytes);
    let limit = format_size(excess.limit_bytes);
    let sentence = format!("it has {has}, more than {setting} ({limit}): {next}");
    Some(Explanation {
        sentence,
        next,
        advice,
        ..Explanation::blank(partition_facts.path(), Reason::Housekeeping)
    })
}
