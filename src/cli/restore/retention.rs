//! Finds the topics from which retention will delete records soon after the restore.

use crate::cli::store_flags::note;
use duramen_backup::{Manifest, Partition};
use duramen_commands::{Failure, FailureClass};
use duramen_model::Timestamp;
use duramen_model::{TopicName, format_size};

/// Fails if all records of a partition are older than its topic's `retention_age`. For a failover, records that had
/// already expired when the backup was taken do not count.
pub(super) fn check_not_expired(
    manifest: &Manifest,
    topics: &[(TopicName, TopicName)],
    now: Timestamp,
    is_failover: bool,
) -> Result<(), Failure> {
    let Ok(catalogue) = manifest.snapshot() else { return Ok(()) };
    let newest = |partition: &Partition| partition.files.iter().filter_map(|it| it.newest()).max();
    let expires = |from: &TopicName| {
        let topic = catalogue.topics.get(from).filter(|topic| topic.settings.has_retention())?;
        let age = topic.settings.duration("retention_age").map(|age| age.as_millis() as u64);
        let age = i64::try_from(age.or(manifest.retention_age_ms)?).ok()?;
        let since = if is_failover { manifest.taken_ms.saturating_sub(age) } else { i64::MIN };
        let partitions = manifest.partitions.iter().filter(|it| it.topic == topic.id);
        partitions.filter_map(newest).find(|it| (since..now.0.saturating_sub(age)).contains(&it.0))
    };
    let expired = topics.iter().filter(|(from, _)| expires(from).is_some());
    let expired: Vec<_> = expired.map(|(_, name)| name.as_str()).collect();
    if expired.is_empty() {
        return Ok(());
    }
    let error = format!("retention would at once empty partitions of {}", expired.join(", "));
    Err(Failure::new(FailureClass::BadInput, error)
        .cause("their records are older than the topic's retention_age")
        .advice("keep the records with --no-retention, or let them go with --apply-retention"))
}

/// Prints a note for each topic that has a partition larger than its `retention_bytes`. Each pair in `topics` is a
/// topic's name in the backup and its name after the restore.
pub(super) fn note_over_limit(manifest: &Manifest, topics: &[(TopicName, TopicName)]) {
    // An unreadable catalogue can be ignored here, because the restore itself reports that error.
    let Ok(catalogue) = manifest.snapshot() else { return };
    for (from, name) in topics {
        let topic = catalogue.topics.get(from).filter(|topic| topic.settings.has_retention());
        let Some(topic) = topic else { continue };
        let Some(limit) = topic.settings.bytes("retention_bytes") else { continue };
        let partitions = manifest.partitions.iter().filter(|it| it.topic == topic.id);
        let largest = partitions.map(bytes_of).max().unwrap_or(0);
        if largest > limit {
            note(&format!(
                "{name} is over its retention_bytes ({}), with up to {} in a partition: the oldest records beyond the \
                 limit may be removed within seconds, unless you restore with --no-retention",
                format_size(limit),
                format_size(largest)
            ));
        }
    }
}

fn bytes_of(partition: &Partition) -> u64 {
    partition.files.iter().map(|file| file.bytes).sum()
}
