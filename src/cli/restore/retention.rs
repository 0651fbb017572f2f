//! Warns about topics that exceed their size limit, from which retention will delete records soon after the restore.

use crate::cli::store_flags::note;
use duramen::backup::{Manifest, Partition};
use duramen_model::{TopicName, format_size};

/// Prints a note for each topic that has a partition larger than its `retention_bytes`. Each pair in `topics` is a
/// topic's name in the backup and its name after the restore.
pub(super) fn note_over_limit(manifest: &Manifest, topics: &[(TopicName, TopicName)]) {
    // An unreadable catalogue can be ignored here, because the restore itself reports that error.
    let Ok((catalogue, _)) = manifest.snapshot() else { return };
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
