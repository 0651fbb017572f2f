//! Tracks the topics and consumer groups in earlier backups of the same Kafka cluster.
//!
//! Kafka's listings silently omit whatever the user may not describe. A new backup replaces the earlier ones, so such
//! an omission could lose data. Each earlier topic or group that is no longer listed is therefore requested by name.

use super::{KafkaBackupKind, KafkaBackupOptions, TopicSelection};
use crate::base::EARLIER_MAX;
use crate::history::read_file;
use crate::{BackupError, Manifest, load, names, open};
use duramen_log::batch::{self, BatchLimits};
use duramen_model::{FIRST_TOPIC, TopicId, TopicName};
use duramen_services::groups::StoredGroupOffset;
use duramen_store::Store;
use std::collections::BTreeSet;

/// The selected topics that earlier backups of Kafka contain, and the groups with committed offsets for those topics.
#[derive(Default)]
pub(super) struct EarlierKafkaBackupContents {
    pub topics: BTreeSet<TopicName>,
    pub groups: BTreeSet<String>,
    /// The consumer groups in the backups that `--keep` would delete.
    pub endangered_groups: BTreeSet<String>,
    /// The topics that are no longer selected, and that are in backups which `--keep` would otherwise delete.
    pub abandoned_topics: BTreeSet<TopicName>,
}

impl EarlierKafkaBackupContents {
    /// Reads the topics and groups of this Kafka cluster's newest backup. With `keep`, also reads those of the older
    /// backups that will be deleted once the new backup is complete.
    pub async fn read(
        store: &Store,
        cluster_id: &str,
        options: &KafkaBackupOptions,
    ) -> Result<Self, BackupError> {
        let keep = options.keep;
        let mut earlier = Self::default();
        let searched_max = if keep.is_some() { usize::MAX } else { EARLIER_MAX };
        let mut is_newest = true;
        let mut age_in_series = 0;
        for name in names(store).await?.iter().rev().take(searched_max) {
            let manifest = match open(store, Some(name)).await {
                Ok(manifest) if manifest.cluster_id == cluster_id => manifest,
                Err(error) if error.is_of_store() => return Err(error),
                // Skipping an unreadable manifest is safe, because it also stops `surplus_backups` from pruning.
                Ok(_) | Err(_) => continue,
            };
            let is_in_series = manifest.series == options.run.series;
            age_in_series += u32::from(is_in_series);
            let is_surplus = is_in_series && keep.is_some_and(|keep| age_in_series >= keep);
            if is_newest || is_surplus {
                earlier.add(store, &manifest, &options.topics, is_surplus).await?;
            }
            is_newest = false;
            if keep.is_none() {
                break;
            }
        }
        Ok(earlier)
    }

    async fn add(
        &mut self,
        store: &Store,
        manifest: &Manifest,
        selection: &TopicSelection,
        is_surplus: bool,
    ) -> Result<(), BackupError> {
        let Ok(catalogue) = manifest.snapshot() else { return Ok(()) };
        for topic in catalogue.topics.values().filter(|topic| topic.internal().is_some()) {
            let groups = groups_in(store, manifest, topic.id, selection).await?;
            if is_surplus {
                self.endangered_groups.extend(groups.iter().cloned());
            }
            self.groups.extend(groups);
        }
        for name in copied_topics(manifest) {
            if selection.selects(name.as_str()) {
                self.topics.insert(name);
            } else if is_surplus {
                self.abandoned_topics.insert(name);
            }
        }
        Ok(())
    }
}

/// Returns the topics that a backup has copied from Kafka. A backup of duramen has none.
pub(crate) fn copied_topics(manifest: &Manifest) -> BTreeSet<TopicName> {
    if KafkaBackupKind::of(manifest).is_none() {
        return BTreeSet::new();
    }
    let mut topics = manifest.snapshot().map(|catalogue| catalogue.topics).unwrap_or_default();
    topics.retain(|name, topic| {
        // Every catalogue has the default topic `log`. That topic came from Kafka only if its partitions' `cut_id`
        // identifies a Kafka topic.
        let is_from_kafka = name.as_str() != FIRST_TOPIC
            || manifest.partitions.iter().any(|it| it.topic == topic.id && it.cut_id != 0);
        is_from_kafka && topic.internal().is_none()
    });
    topics.keys().cloned().collect()
}

/// Returns the consumer groups that have committed offsets for the selected topics in this backup. Missing and damaged
/// files are skipped, because damage to an old backup must not prevent a new one.
async fn groups_in(
    store: &Store,
    manifest: &Manifest,
    offsets_topic: TopicId,
    selection: &TopicSelection,
) -> Result<BTreeSet<String>, BackupError> {
    let mut groups = BTreeSet::new();
    for (partition, file) in manifest.files().filter(|(of, _)| of.topic == offsets_topic) {
        let bytes = match load(store, partition, file).await {
            Ok(bytes) => bytes,
            Err(error) if error.is_of_store() => return Err(error),
            Err(_) => continue,
        };
        read_file(file, bytes, partition.start, &mut |batches| {
            let records = batch::records(batches, BatchLimits::STORED).map_while(Result::ok);
            let offsets = records
                .filter_map(|(_, record)| StoredGroupOffset::read(&record.key?, &record.value?));
            let selected =
                offsets.filter(|stored| selection.selects(stored.topic_partition.topic.as_str()));
            groups.extend(selected.map(|stored| stored.group));
        });
    }
    Ok(groups)
}
